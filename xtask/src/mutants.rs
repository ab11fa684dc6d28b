//! Mutation testing: cargo-mutants changes the code in small ways, and a test has to fail for each change.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::process::Command;
use std::{fmt, fs, io, mem};

/// The crates whose faults lose or change data.
const CRATES: [&str; 7] =
    ["store", "mvcc", "wal", "state_transfer", "data_dir", "state_machine", "raft_node"];

/// There are thousands of mutants, and each takes a build and a run of its crate's tests.
const SAMPLE: usize = 150;

const OUTPUT: &str = "target/mutants.out";

/// Tests the sample that a seed selects. `options` are passed to cargo-mutants. Returns whether all were
/// caught.
///
/// If the previous run has missed mutants, its other outcomes are kept. New tests are then checked quickly.
pub(crate) fn run(seed: u64, options: &[String]) -> Result<bool, String> {
    let failed = |error| format!("cargo: {error}");
    let in_output = |error| format!("{OUTPUT}: {error}");
    let listed = cargo_mutants().arg("--list").output().map_err(failed)?;
    if !listed.status.success() {
        let reason = String::from_utf8_lossy(&listed.stderr);
        return Err(format!("{reason}It needs `cargo install --locked cargo-mutants cargo-nextest`."));
    }
    let names = String::from_utf8_lossy(&listed.stdout);
    let names = shuffle(names.lines().collect(), seed);
    let (sample, others) = names.split_at(SAMPLE.min(names.len()));

    let mut outcomes = Outcomes::read().unwrap_or_default().kept_for(sample);
    let kept_count = outcomes.settled().count();
    skip(&Vec::from_iter(outcomes.settled().chain(others.iter().copied()))).map_err(in_output)?;

    // The exit status does not tell whether a mutant was missed if another one made a test hang.
    cargo_mutants().arg("--iterate").args(options).status().map_err(failed)?;
    outcomes.add(Outcomes::read().map_err(in_output)?);
    outcomes.write().map_err(in_output)?;

    println!("result: {outcomes}");
    if kept_count > 0 {
        println!(
            "result: {kept_count} of these outcomes are from an earlier run, which missed other mutants."
        );
    }
    Ok(outcomes.settled().count() == SAMPLE)
}

/// The names of the mutants with each outcome.
#[derive(Debug, Default, PartialEq, Eq)]
struct Outcomes {
    caught: Vec<String>,
    timed_out: Vec<String>,
    unviable: Vec<String>,
    missed: Vec<String>,
}

impl Outcomes {
    /// Each list, with the file in which cargo-mutants stores it.
    fn lists(&mut self) -> [(&'static str, &mut Vec<String>); 4] {
        [
            ("caught.txt", &mut self.caught),
            ("timeout.txt", &mut self.timed_out),
            ("unviable.txt", &mut self.unviable),
            ("missed.txt", &mut self.missed),
        ]
    }

    fn read() -> io::Result<Self> {
        let mut outcomes = Self::default();
        for (file, names) in outcomes.lists() {
            names.extend(fs::read_to_string(output().join(file))?.lines().map(str::to_owned));
        }
        Ok(outcomes)
    }

    fn write(&mut self) -> io::Result<()> {
        self.lists()
            .into_iter()
            .try_for_each(|(file, names)| fs::write(output().join(file), names.join("\n")))
    }

    fn add(&mut self, mut other: Self) {
        for ((_, names), (_, more)) in self.lists().into_iter().zip(other.lists()) {
            names.append(more);
        }
    }

    /// The outcomes that the next run with this `sample` takes over.
    fn kept_for(mut self, sample: &[&str]) -> Self {
        let has_missed = !mem::take(&mut self.missed).is_empty();
        for (_, names) in self.lists() {
            names.retain(|name| has_missed && sample.contains(&name.as_str()));
        }
        self
    }

    /// The mutants that need no further test. A test that hangs has noticed its mutant too.
    fn settled(&self) -> impl Iterator<Item = &str> {
        self.caught.iter().chain(&self.timed_out).chain(&self.unviable).map(String::as_str)
    }
}

impl fmt::Display for Outcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [caught, timed_out, unviable, missed] =
            [&self.caught, &self.timed_out, &self.unviable, &self.missed].map(Vec::len);
        write!(
            f,
            "Of {SAMPLE} mutants, {caught} made a test fail, {timed_out} made a test hang, {unviable} did \
             not compile, and {missed} were missed."
        )
    }
}

fn output() -> PathBuf {
    crate::repository().join(OUTPUT)
}

fn cargo_mutants() -> Command {
    let mut cargo = Command::new("cargo");
    cargo
        .args(["mutants", "--colors=never", "--output=target"])
        .args(["--cargo-arg=--package=tiers", "--features=tiers/long"])
        // Unlike `cargo test`, nextest can stop at the first test that fails.
        .args(["--test-tool=nextest", "--cargo-test-arg=--max-fail=1:immediate"])
        // The multiple is of the time that the tests of all crates with mutants take together.
        .arg("--timeout-multiplier=2")
        .args(CRATES.map(|name| format!("--package={name}")))
        .current_dir(crate::repository());
    cargo
}

fn shuffle(mut names: Vec<&str>, seed: u64) -> Vec<&str> {
    names.sort_by_cached_key(|name| BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, name)));
    names
}

/// Makes `--iterate` skip just these mutants. cargo-mutants 27 does not apply its filters to those that
/// delete a field.
fn skip(names: &[&str]) -> io::Result<()> {
    fs::create_dir_all(output())?;
    Outcomes::default().write()?;
    fs::write(output().join("previously_caught.txt"), names.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_are_kept_only_within_the_sample_and_after_a_miss() {
        let outcomes = |caught: &[&str], missed: &[&str]| Outcomes {
            caught: caught.iter().map(ToString::to_string).collect(),
            missed: missed.iter().map(ToString::to_string).collect(),
            ..Outcomes::default()
        };
        assert_eq!(outcomes(&["a", "x"], &["b"]).kept_for(&["a", "b"]), outcomes(&["a"], &[]));
        assert_eq!(outcomes(&["a", "b"], &[]).kept_for(&["a", "b"]), Outcomes::default());
    }
}
