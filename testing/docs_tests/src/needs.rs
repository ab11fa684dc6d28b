//! Checks whether the machine has what a test needs. If not, the test counts as ignored and gives the reason.
//! With `KEELSON_DEPLOY=all`, which `cargo xtask deploy` sets after it has installed everything, the test
//! fails instead.

use std::env;

use libtest_mimic::{Failed, Trial};

/// The kind of the trials that [`trial_with_etcd`] makes.
pub const WITH_ETCD: &str = "needs the real etcd";

/// A trial that runs unless something is lacking.
pub fn trial(
    name: &str,
    lacks: Option<String>,
    run: impl FnOnce() -> Result<(), Failed> + Send + 'static,
) -> Trial {
    let Some(lacks) = lacks else {
        return Trial::test(name, run);
    };
    let is_promised = env::var("KEELSON_DEPLOY").is_ok_and(|promise| promise == "all");
    eprintln!("{name}: not here: {lacks}");
    Trial::test(name, || Err(lacks.into())).with_ignored_flag(!is_promised)
}

/// A trial that needs the real etcd, which counts as ignored unless it is asked for (`cargo xtask compare`).
pub fn trial_with_etcd(name: &str, run: impl FnOnce() -> Result<(), Failed> + Send + 'static) -> Trial {
    Trial::test(name, run).with_kind(WITH_ETCD).with_ignored_flag(true)
}

/// Says that a program is not on this machine, if so.
pub fn program(name: &str) -> Option<String> {
    let path = env::var_os("PATH").unwrap_or_default();
    if env::split_paths(&path).any(|folder| folder.join(name).is_file()) {
        None
    } else {
        Some(format!("there is no {name}"))
    }
}

/// Says which of these programs is not on this machine, if so.
pub fn programs(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| program(name))
}
