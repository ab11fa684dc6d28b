//! Mutation testing: cargo-mutants changes the code in small ways, and a test has to fail for each change.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::process::Command;
use std::{fmt, fs, io};

/// The crates whose faults lose or change data.
const CRATES: [&str; 7] =
    ["store", "mvcc", "wal", "state_transfer", "data_dir", "state_machine", "raft_node"];

/// There are thousands of mutants, and each takes a build and a run of its crate's tests.
const SAMPLE: usize = 150;

const OUTPUT: &str = "target/mutants.out";

/// Tests the sample that a seed selects. `options` are passed to cargo-mutants. Returns whether all were
/// caught.
pub(crate) fn run(seed: u64, options: &[String]) -> Result<bool, String> {
    let failed = |error| format!("cargo: {error}");
    let listed = cargo_mutants().arg("--list").output().map_err(failed)?;
    if !listed.status.success() {
        let reason = String::from_utf8_lossy(&listed.stderr);
        return Err(format!("{reason}It needs `cargo install --locked cargo-mutants cargo-nextest`."));
    }
    let names = String::from_utf8_lossy(&listed.stdout);
    let names = shuffle(names.lines().collect(), seed);
    skip(names.get(SAMPLE..).unwrap_or_default()).map_err(|error| format!("{OUTPUT}: {error}"))?;

    // The exit status does not tell whether a mutant was missed if another one made a test hang.
    cargo_mutants().arg("--iterate").args(options).status().map_err(failed)?;
    let verdicts = Verdicts::read().map_err(|error| format!("{OUTPUT}: {error}"))?;
    println!("result: {verdicts}");
    Ok(verdicts.have_passed())
}

/// How many mutants of the sample had each outcome.
struct Verdicts {
    caught: usize,
    timed_out: usize,
    unviable: usize,
    missed: usize,
}

impl Verdicts {
    fn read() -> io::Result<Self> {
        let output = crate::repository().join(OUTPUT);
        let count = |name| fs::read_to_string(output.join(name)).map(|names| names.lines().count());
        Ok(Self {
            caught: count("caught.txt")?,
            timed_out: count("timeout.txt")?,
            unviable: count("unviable.txt")?,
            missed: count("missed.txt")?,
        })
    }

    /// A test that hangs has noticed its mutant too. A run that ended early has not passed.
    fn have_passed(&self) -> bool {
        self.caught + self.timed_out + self.unviable == SAMPLE
    }
}

impl fmt::Display for Verdicts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { caught, timed_out, unviable, missed } = self;
        write!(
            f,
            "Of {SAMPLE} mutants, {caught} made a test fail, {timed_out} made a test hang, {unviable} did not \
             compile, and {missed} were missed."
        )
    }
}

fn cargo_mutants() -> Command {
    let mut cargo = Command::new("cargo");
    cargo
        .args(["mutants", "--colors=never", "--output=target"])
        .args(["--cargo-arg=--package=tiers", "--features=tiers/long"])
        // Unlike `cargo test`, nextest can stop at the first test that fails.
        .args(["--test-tool=nextest", "--cargo-test-arg=--max-fail=1:immediate"])
        // The multiple is of the time that the tests of all crates take, and a mutant runs those of only one.
        .arg("--timeout-multiplier=1")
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
    let output = crate::repository().join(OUTPUT);
    fs::create_dir_all(&output)?;
    fs::write(output.join("caught.txt"), "")?;
    fs::write(output.join("unviable.txt"), "")?;
    fs::write(output.join("previously_caught.txt"), names.join("\n"))
}
