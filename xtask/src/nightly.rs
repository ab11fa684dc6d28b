//! The long tests, with a new seed each night. `.github/workflows/nightly.yml` runs each part as a job.

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::SystemTime;

use crate::run_script_with;

const DEFAULT_ROUNDS: u64 = 10;

/// Crashes of a single server for each round. They take about a minute, like one round of a cluster's faults.
const CRASHES_PER_ROUND: u64 = 100;

/// Sequences of operators' mistakes for each round, without Go members and again with them.
const MISTAKES_PER_ROUND: u64 = 25;

/// Simulated clusters for each round.
const SIMULATIONS_PER_ROUND: u64 = 300;

/// Simulated hours of healthy clusters for each round. The usual ten rounds make 30 days.
const HEALTHY_HOURS_PER_ROUND: u64 = 72;

/// Sequences of faults in an archive for each round.
const ARCHIVE_SEQUENCES_PER_ROUND: u64 = 50;

/// Episodes of the oracle for the alerts in each round.
const ALERT_EPISODES_PER_ROUND: u64 = 3;

/// The usual ten rounds make a soak of an hour.
const SOAK_SECS_PER_ROUND: u64 = 360;

/// Runs a part, and returns whether each of its steps has passed. A failure does not stop the later steps.
type Part = fn(&Night) -> Vec<bool>;

const PARTS: [(&str, Part); 8] = [
    ("simulation", simulation),
    ("crashes", crashes),
    ("clusters", clusters),
    ("mistakes", mistakes),
    ("single-mistakes", single_mistakes),
    ("alerts", alerts),
    ("ageing", ageing),
    ("soak", soak),
];

/// `words` are the number of rounds and the names of parts, both of which are optional.
pub(crate) fn run(words: &[String]) -> ExitCode {
    let (rounds, names) = match rounds_and_names(words, &PARTS.map(|(name, _)| name)) {
        Ok(selection) => selection,
        Err(error) => {
            eprintln!("cargo xtask nightly: {error}");
            return ExitCode::FAILURE;
        }
    };

    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let night = Night { day: since_1970.as_secs() / 86_400, rounds };

    let mut failed = Vec::new();
    for (name, part) in PARTS {
        if names.contains(&name) && part(&night).contains(&false) {
            failed.push(name);
        }
    }
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    eprintln!("cargo xtask nightly: these parts have failed: {}", failed.join(", "));
    ExitCode::FAILURE
}

/// Parses an optional number of rounds, and some of the `known` names. Without a name, all are selected.
pub(crate) fn rounds_and_names(
    words: &[String],
    known: &[&'static str],
) -> Result<(u64, Vec<&'static str>), String> {
    let rounds = words.first().and_then(|word| word.parse::<u32>().ok());
    let names = &words[usize::from(rounds.is_some())..];
    if let Some(unknown) = names.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("{unknown} is neither a number nor one of {}", known.join(", ")));
    }
    let is_selected = |name: &&str| names.is_empty() || names.iter().any(|it| it == name);
    Ok((rounds.map_or(DEFAULT_ROUNDS, u64::from), known.iter().copied().filter(is_selected).collect()))
}

fn simulation(night: &Night) -> Vec<bool> {
    let [clusters, hours, sequences] =
        [SIMULATIONS_PER_ROUND, HEALTHY_HOURS_PER_ROUND, ARCHIVE_SEQUENCES_PER_ROUND]
            .map(|it| it * night.rounds);
    println!("result: {clusters} clusters, {hours} healthy hours, and {sequences} sequences in an archive.");
    vec![
        night.run_seeds(&["simulate", "simulation_finds_no_failure"], SIMULATIONS_PER_ROUND),
        night.run_seeds(&["simulate", "healthy_clusters_keep_their_leader"], HEALTHY_HOURS_PER_ROUND),
        night.run_seeds(
            &["test", "--workspace", "--test=archive", "generator::"],
            ARCHIVE_SEQUENCES_PER_ROUND,
        ),
    ]
}

fn crashes(night: &Night) -> Vec<bool> {
    println!("result: {} kills in each test of crashes.", night.rounds * CRASHES_PER_ROUND);
    vec![
        night.run_trials("crash::", night.rounds * CRASHES_PER_ROUND, &[]),
        night.run_trials("random_requests::", night.rounds, &[]),
        night.run_trials("permissions::", night.rounds, &[]),
    ]
}

fn clusters(night: &Night) -> Vec<bool> {
    vec![
        night.run_trials("cluster::", night.rounds, &[]),
        // One round of faults, in members with as many runtimes as they can have.
        night.run_trials("cluster::", 1, &[("GOMAXPROCS", "32")]),
        night.run_trials("slow_members::", 1, &[]),
    ]
}

fn mistakes(night: &Night) -> Vec<bool> {
    let arguments = ["conformance", "mistakes::", "--skip=single_mistakes::", "--include-ignored"];
    vec![night.run_seeds(&arguments, MISTAKES_PER_ROUND)]
}

fn single_mistakes(night: &Night) -> Vec<bool> {
    vec![night.run_trials("single_mistakes::", 1, &[("KEELSON_MISTAKES", "all")])]
}

fn soak(night: &Night) -> Vec<bool> {
    let secs = (night.rounds * SOAK_SECS_PER_ROUND).to_string();
    println!("result: {secs} seconds of load.");
    vec![night.run_trials("soak::", 1, &[("KEELSON_SOAK_SECONDS", &secs)])]
}

/// The first run has the scenarios and the usual episodes of the oracle, and the second has new episodes.
fn alerts(night: &Night) -> Vec<bool> {
    let Some(programs) = programs() else { return vec![false] };
    let count = night.rounds * ALERT_EPISODES_PER_ROUND;
    let episodes = (0..count).map(|number| format!("episode-{}", night.day * count + number));
    let run = |names: Vec<String>| {
        let reference = std::env::var("KEELSON_REFERENCE").map(|directory| format!("--etcd={directory}"));
        let options = [format!("--programs={programs}")].into_iter().chain(reference);
        run_script_with("alerts", options.chain(names)) == ExitCode::SUCCESS
    };
    vec![run(Vec::new()), run(episodes.collect())]
}

fn ageing(_: &Night) -> Vec<bool> {
    let run = |programs| run_script_with("ageing", [programs].into_iter()) == ExitCode::SUCCESS;
    vec![programs().is_some_and(run)]
}

/// Returns the directory of `KEELSON_ETCD`, or else builds the programs in `target/debug`. `None` if that
/// fails.
pub(crate) fn programs() -> Option<String> {
    if let Some(server) = std::env::var_os("KEELSON_ETCD") {
        return Some(Path::new(&server).parent()?.display().to_string());
    }
    let build =
        Command::new("cargo").args(["build", "--bin=etcd", "--bin=etcdctl", "--bin=etcdutl"]).status();
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/debug");
    build.is_ok_and(|status| status.success()).then(|| directory.to_owned())
}

struct Night {
    /// The number of days since 1970.
    day: u64,
    rounds: u64,
}

impl Night {
    /// Runs a group of conformance trials, with the day as their seed.
    fn run_trials(&self, group: &str, rounds: u64, variables: &[(&str, &str)]) -> bool {
        run_cargo(&["conformance", group, "--include-ignored"], self.day, rounds, variables)
    }

    /// Runs a test in which each round has a seed of its own. A night begins after the seeds of the last one.
    fn run_seeds(&self, arguments: &[&str], seeds_per_round: u64) -> bool {
        let seeds = self.rounds * seeds_per_round;
        run_cargo(arguments, self.day * seeds, seeds, &[])
    }
}

fn run_cargo(arguments: &[&str], seed: u64, rounds: u64, variables: &[(&str, &str)]) -> bool {
    println!("cargo {} with seed {seed} and {rounds} rounds", arguments.join(" "));
    let cargo = Command::new("cargo")
        .args(arguments)
        .env("KEELSON_CLUSTERS", "all")
        .env("KEELSON_SEED", seed.to_string())
        .env("KEELSON_ROUNDS", rounds.to_string())
        .envs(variables.iter().copied())
        .status();
    cargo.is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nightly_workflow_has_a_job_for_each_part() {
        let workflow = include_str!("../../.github/workflows/nightly.yml");
        let matrix = format!("part: [{}]", PARTS.map(|(name, _)| name).join(", "));
        assert!(workflow.contains(&matrix), "the workflow lacks `{matrix}`");
    }
}
