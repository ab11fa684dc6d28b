//! Tries today's programs with those of an earlier release.
//!
//! `cargo xtask previous COMMIT` builds that release, and names the directory of its programs in
//! `KEELSON_PREVIOUS`. With that variable, these trials run instead of all others.

mod rollout;

use std::path::Path;

use conformance::mistakes;
use conformance::script::pairing::Agreement;
use conformance::script::{self, Script};
use conformance::trial::{self, Trial};
use testkit::tools::Tools;

use crate::mistakes::{parallel_sequences, selected_seeds};

/// The sequences of mistakes, unless `KEELSON_MISTAKE_SEEDS` selects others.
const MISTAKE_SEEDS: &str = "0..24";

pub(crate) fn trials(programs: &Path) -> Vec<Trial> {
    let mut trials = Vec::new();
    for (name, members) in [("cluster_upgrades_and_goes_back", 3), ("sole_member_upgrades_and_goes_back", 1)]
    {
        trials.push(with_both(name, programs, move |old, new| {
            trial::runtime()?.block_on(rollout::upgrade_and_go_back(old, new, members))
        }));
    }

    let scripts = ["cluster", "etcdctl", "our_tools"].into_iter().flat_map(script::in_directory);
    for script in scripts.filter(Script::runs_tools) {
        let name = format!("tools::{}", script.name);
        trials.push(with_both(&name, programs, move |old, new| exchange_tools(&script, old, new)));
    }

    trials.push(with_both("mistakes_do_no_more_harm", programs, |old, new| {
        mistakes::run_beside_release(old, new, &selected_seeds(MISTAKE_SEEDS)?, parallel_sequences())
    }));
    trials
}

/// A trial that gets the programs of the earlier release, and then today's.
fn with_both(
    name: &str,
    programs: &Path,
    work: impl FnOnce(&Tools, &Tools) -> Result<(), String> + Send + 'static,
) -> Trial {
    let old_server = programs.join("etcd");
    Trial::old(format!("previous::{name}"), move |tools| {
        let old = Tools { ours: old_server, ..tools.clone() };
        work(&old.with_our_tools(), &tools.with_our_tools())
    })
}

fn exchange_tools(script: &Script, old: &Tools, new: &Tools) -> Result<(), String> {
    let agreement = Agreement::find(script, old, &old.ours)?;
    agreement.check(script, old, &new.ours).map_err(|error| format!("old tools, new server: {error}"))?;
    agreement.check(script, new, &old.ours).map_err(|error| format!("new tools, old server: {error}"))
}
