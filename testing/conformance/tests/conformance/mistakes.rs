//! Sequences of operators' mistakes.
//!
//! `KEELSON_SEED` and `KEELSON_ROUNDS` select them. `KEELSON_MISTAKE_PARALLEL` of them run at a time (3).

use conformance::mistakes;
use conformance::mistakes::{parallel_sequences, selected_seeds};
use conformance::trial::Trial;

/// The seeds of an ordinary test run. They have a restored cluster, wiped members, a damaged log, a late
/// mount, a partial restore, a new token, removed members that return together, a rollout without volumes,
/// a cluster of one with a member's address, clusters that are grown and shrunk by editing flags, and an
/// interrupted first start. None needs `faketime`.
const SEEDS: &str = "7,15,68,75,93,170,304,331,361";
/// These have a forgotten member, Go members that differ, and a forced start after a restore by Go's
/// `etcdutl`.
const SEEDS_WITH_GO: &str = "38,41,230";

pub(crate) fn trials() -> Vec<Trial> {
    let trial = |name: &str, with_go: bool, usual: &'static str| {
        let trial = Trial::new(name, async move |tools| {
            mistakes::run(tools, &selected_seeds(usual)?, with_go, parallel_sequences())?;
            Ok(())
        });
        trial.with_etcd_if(with_go)
    };
    vec![
        trial("cluster_survives_mistakes", false, SEEDS),
        trial("cluster_with_etcd_survives_mistakes", true, SEEDS_WITH_GO),
    ]
}
