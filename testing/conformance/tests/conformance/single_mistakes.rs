//! Each single mistake of an operator, on each kind of cluster.
//!
//! `KEELSON_MISTAKES=all` adds the combinations that an ordinary test run leaves out, and
//! `KEELSON_MISTAKES=etcd` runs all of them on the real etcd instead.

use conformance::mistakes::single::{self, Combination};
use conformance::trial::Trial;

/// The combinations that run by default. They are the most likely to give two clusters, two processes under
/// one ID, or advice that does not work. The last one follows etcd's guide.
const USUAL: [&str; 6] = [
    "restored_for_another::static::one_at_once",
    "restored_for_another::grown::last_two_rolling",
    "force_rolled_out::static::all_at_once",
    "force_rolled_out::static::all_rolling",
    "add_forgotten::single::two_rolling",
    "recovery_by_guide::static::all_at_once::no_flags::native::over_old_files",
];

pub(crate) fn trials() -> Vec<Trial> {
    let selection = std::env::var("KEELSON_MISTAKES").unwrap_or_default();
    let combinations = match selection.as_str() {
        "all" | "etcd" => Combination::selected(),
        "" => {
            let mut usual = Combination::all();
            usual.retain(|it| USUAL.contains(&it.to_string().as_str()));
            assert_eq!(usual.len(), USUAL.len(), "a usual combination does not exist");
            usual
        }
        _ => panic!("KEELSON_MISTAKES must be `all` or `etcd`, not {selection:?}"),
    };

    let on_etcd = selection == "etcd";
    let trial = |combination: Combination| {
        let run = move |tools: &_| single::run(tools, combination, on_etcd);
        Trial::blocking(combination.to_string(), run).with_etcd_if(on_etcd || combination.needs_etcd())
    };
    combinations.into_iter().map(trial).collect()
}
