//! The two variables that control all randomized tests, and the command that repeats a failed test.
//!
//! * `KEELSON_SEED` is the seed. A test that tries several seeds begins with this one, or else with 0.
//! * `KEELSON_ROUNDS` is the number of rounds. For a test that tries several seeds, each seed is a round.

use std::cell::Cell;
use std::{env, thread, vec};

const SEED: &str = "KEELSON_SEED";
const ROUNDS: &str = "KEELSON_ROUNDS";

/// The other variables that change what a test does.
const SELECTIONS: [&str; 7] = [
    "KEELSON_CLUSTERS",
    "KEELSON_FAULTS",
    "KEELSON_MISTAKES",
    "KEELSON_SOAK_SECONDS",
    "KEELSON_ETCD",
    "KEELSON_REFERENCE",
    "KEELSON_PREVIOUS",
];

thread_local! {
    /// The seed that this thread's test is trying, if the test tries several.
    static CURRENT_SEED: Cell<Option<u64>> = const { Cell::new(None) };
    static HAS_PRINTED: Cell<bool> = const { Cell::new(false) };
}

/// The seed of a test. It is 1 by default.
pub fn seed() -> u64 {
    number(SEED).unwrap_or(1)
}

/// The number of rounds of a test that has `usual` rounds by default.
pub fn rounds(usual: usize) -> usize {
    number(ROUNDS).map_or(usual, |rounds| rounds as usize)
}

/// Whether the variables replace the usual seeds. A test can expect only its usual seeds to reach every case.
pub fn are_selected() -> bool {
    number(SEED).is_some() || number(ROUNDS).is_some()
}

/// The seeds of a test that tries the seeds `usual` by default. `KEELSON_SEED` alone selects only that seed.
pub fn selected(usual: impl IntoIterator<Item = u64>) -> Vec<u64> {
    select(Vec::from_iter(usual), number(SEED), number(ROUNDS))
}

fn select(usual: Vec<u64>, seed: Option<u64>, rounds: Option<u64>) -> Vec<u64> {
    if seed.is_none() && rounds.is_none() {
        return usual;
    }
    let first = seed.unwrap_or(0);
    Vec::from_iter(first..first.saturating_add(rounds.unwrap_or(1)))
}

/// Iterates over [`selected`]. If the test fails in the loop, the printed command repeats only that seed.
pub fn each(usual: impl IntoIterator<Item = u64>) -> EachSeed {
    EachSeed(selected(usual).into_iter())
}

/// Makes the printed command repeat this seed, for a test that tries its seeds on other threads.
pub fn report_failed(seed: u64) {
    CURRENT_SEED.set(Some(seed));
}

#[derive(Debug)]
pub struct EachSeed(vec::IntoIter<u64>);

impl Iterator for EachSeed {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let seed = self.0.next();
        CURRENT_SEED.set(seed);
        seed
    }
}

impl Drop for EachSeed {
    fn drop(&mut self) {
        print_command_after_panic();
    }
}

/// Reads a number from an environment variable.
///
/// # Panics
/// If the value is not a number, because the test must not silently run with another one.
pub fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text:?}")))
}

/// The command that repeats a test of this program, which has just failed on this thread.
pub fn command_to_repeat(test: &str) -> String {
    let from_environment = |name: &str| Some(format!("{name}={}", env::var(name).ok()?));
    let mut words = match CURRENT_SEED.take() {
        Some(seed) => vec![format!("{SEED}={seed}")],
        None => Vec::from_iter([SEED, ROUNDS].into_iter().filter_map(from_environment)),
    };
    words.extend(SELECTIONS.into_iter().filter_map(from_environment));

    // Cargo appends a hash to the name of a test program.
    let program = env::current_exe().unwrap_or_default();
    let program = program.file_name().unwrap_or_default().to_string_lossy();
    let target = program.rsplit_once('-').map_or(&*program, |(target, _)| target);
    words.push(format!("cargo test --workspace --test {target} -- --include-ignored --exact '{test}'"));
    words.join(" ")
}

/// The runner of trials calls this when a thread begins another test. The runner prints the command that
/// repeats that test, so this module must not.
pub fn begin_trial() {
    CURRENT_SEED.set(None);
    HAS_PRINTED.set(true);
}

/// Prints the command once if a `#[test]` is failing. Its thread has the name of the test.
pub(crate) fn print_command_after_panic() {
    if thread::panicking()
        && !HAS_PRINTED.replace(true)
        && let Some(test) = thread::current().name()
        && test != "main"
    {
        eprintln!("To repeat this test: {}", command_to_repeat(test));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_select_the_first_seed_and_the_number_of_seeds() {
        assert_eq!(select(vec![3, 9], None, None), [3, 9]);
        assert_eq!(select(vec![3, 9], Some(40), None), [40]);
        assert_eq!(select(vec![3, 9], None, Some(3)), [0, 1, 2]);
        assert_eq!(select(vec![3, 9], Some(40), Some(2)), [40, 41]);
    }

    #[test]
    fn command_repeats_only_the_seed_that_failed() {
        let failed = EachSeed(vec![5, 7, 9].into_iter()).find(|seed| *seed == 7);
        let command = command_to_repeat("group::name");
        assert_eq!(failed, Some(7));
        assert!(command.starts_with("KEELSON_SEED=7 ") && !command.contains(ROUNDS), "{command}");
        assert!(command.ends_with("--test testkit -- --include-ignored --exact 'group::name'"), "{command}");
    }
}
