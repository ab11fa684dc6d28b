//! Mutation testing: cargo-mutants changes the code in small ways, and a test has to fail for each change.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::process::Command;

/// The crates whose faults lose or change data.
const CRATES: [&str; 7] = [
    "store",
    "mvcc",
    "wal",
    "state_transfer",
    "data_dir",
    "state_machine",
    "raft_node",
];

/// There are thousands of mutants, and each takes a build and a run of its crate's tests. cargo-mutants 27 adds
/// all those that delete a field of a struct, because it does not apply filters to them.
const SAMPLE: usize = 150;

/// Tests the sample that a seed selects. `options` are passed to cargo-mutants. Returns whether all were caught.
pub fn run(seed: u64, options: &[String]) -> Result<bool, String> {
    let failed = |error| format!("cargo: {error}");
    let listed = cargo_mutants().arg("--list").output().map_err(failed)?;
    if !listed.status.success() {
        let reason = String::from_utf8_lossy(&listed.stderr);
        return Err(format!(
            "{reason}It needs `cargo install --locked cargo-mutants`."
        ));
    }
    let names = String::from_utf8_lossy(&listed.stdout);
    let filters = sample(names.lines().collect(), seed).map(|name| format!("--re=^{}$", escape(name)));
    let status = cargo_mutants().args(filters).args(options).status();
    Ok(status.map_err(failed)?.success())
}

fn cargo_mutants() -> Command {
    let mut cargo = Command::new("cargo");
    cargo
        .args(["mutants", "--colors=never", "--output=target"])
        .args(CRATES.map(|name| format!("--package={name}")))
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    cargo
}

fn sample(mut names: Vec<&str>, seed: u64) -> impl Iterator<Item = &str> {
    names.sort_by_cached_key(|name| BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, name)));
    names.into_iter().take(SAMPLE)
}

/// A regular expression that matches the text.
fn escape(text: &str) -> String {
    let escaped = |char: char| match char.is_ascii_punctuation() {
        true => format!("\\x{:02x}", char as u8),
        false => char.to_string(),
    };
    text.chars().map(escaped).collect()
}
