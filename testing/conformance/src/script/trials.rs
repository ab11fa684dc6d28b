//! Trials that run scripts.

use std::sync::Arc;

use testkit::tools::Tools;

use crate::script::compare::{Step, compare};
use crate::script::differences::DIFFERENCES;
use crate::script::{self, Script, session};
use crate::trial::Trial;

/// Two trials for each script of a directory: our server responds as recorded, except for the known
/// differences, and the real etcd still responds as recorded. For a script that runs the real tools, one
/// trial compares both servers.
pub fn of_directory(directory: &str) -> Vec<Trial> {
    let mut trials = Vec::new();
    for script in script::in_directory(directory) {
        let name = script.name.clone();
        if script.runs_tools() {
            trials.push(Trial::new(name, move |tools| check_both(&script, tools)).with_etcd());
            continue;
        }
        let script = Arc::new(script);
        let ours = script.clone();
        trials.push(Trial::new(&*name, move |tools| check_ours(&ours, tools)));
        let recording = move |tools: &Tools| check_recording(&script, tools).map(|_| ());
        trials.push(Trial::new(format!("{name} as recorded"), recording).with_etcd());
    }
    trials
}

/// The number of attempts that the real etcd has to respond as recorded. It starts a watcher shortly before
/// it knows the watcher's options, so on a busy machine the first events of a history may lack their previous
/// values. And it never responds to a membership change that its raft drops, for instance during an election.
const ATTEMPTS: usize = 4;

fn check_ours(script: &Script, tools: &Tools) -> Result<(), String> {
    compare_responses(
        &script.recorded()?,
        session::run(tools, &tools.ours, &script.text),
        tools,
    )
}

/// Runs a script on both servers at the same time.
fn check_both(script: &Script, tools: &Tools) -> Result<(), String> {
    let (reference, ours) = std::thread::scope(|scope| {
        let reference = scope.spawn(|| check_recording(script, tools));
        let ours = scope.spawn(|| session::run(tools, &tools.ours, &script.text));
        (reference.join(), ours.join())
    });
    let reference = reference.map_err(|_| "the real etcd's session panicked")??;
    compare_responses(
        &reference,
        ours.map_err(|_| "our server's session panicked")?,
        tools,
    )
}

/// Compares the responses of our server with those of the real etcd, except for the known differences.
fn compare_responses(reference: &[Step], ours: session::Run, tools: &Tools) -> Result<(), String> {
    let differences = if tools.ours_is_newer() { DIFFERENCES } else { &[] };
    let mut report = compare(&reference[..ours.steps.len()], &ours.steps, differences);
    if let Err(error) = ours.recording {
        report.push_str(&error);
    }
    if report.is_empty() {
        Ok(())
    } else {
        Err(format!(
            "our server answers otherwise (- the real etcd, + ours):\n{report}"
        ))
    }
}

/// The responses of the real etcd. They have to be the recorded ones, unless they are recorded again.
fn check_recording(script: &Script, tools: &Tools) -> Result<Vec<Step>, String> {
    let mut change = String::new();
    for _ in 0..ATTEMPTS {
        let run = session::run(tools, &tools.reference, &script.text);
        let recording = match run.recording {
            Ok(recording) => recording,
            Err(error) => {
                change = error;
                continue;
            }
        };
        if std::env::var("UPDATE").is_ok_and(|update| update == "1") {
            script.record(&recording)?;
            return Ok(run.steps);
        }
        match first_change(&script.text, &recording) {
            None => return Ok(run.steps),
            Some(found) => change = found,
        }
    }
    Err(format!(
        "the real etcd does not say what is recorded (UPDATE=1 records it):\n{change}"
    ))
}

/// Describes the first line that differs between two versions of a script.
pub fn first_change(recorded: &str, now: &str) -> Option<String> {
    let (mut old, mut new) = (recorded.lines(), now.lines());
    for number in 1.. {
        match (old.next(), new.next()) {
            (None, None) => return None,
            (left, right) if left == right => {}
            (left, right) => {
                let [left, right] = [left, right].map(|line| line.unwrap_or("(end)"));
                return Some(format!("line {number}\n  - {left}\n  + {right}"));
            }
        }
    }
    None
}
