//! Trials that run scripts.

use std::path::Path;
use std::sync::Arc;

use testkit::tools::Tools;

use crate::script::compare::{Step, compare};
use crate::script::differences::DIFFERENCES;
use crate::script::{self, Script, session, tool_differences};
use crate::trial::{Trial, TrialError, require_recorded_version};

/// The trials of the scripts in a directory. The first of each needs no etcd: our server and our tools
/// respond as recorded. The others show that the real etcd still does, and that the tools of each work with
/// the other's server.
pub fn of_directory(directory: &str) -> Vec<Trial> {
    let mut trials = Vec::new();
    for script in script::in_directory(directory).into_iter().map(Arc::new) {
        let with_etcd = |suffix: &str, work: fn(&Script, &Tools) -> Result<(), String>| {
            let script = script.clone();
            let trial = Trial::new(format!("{} {suffix}", script.name), move |tools| {
                require_recorded_version(tools)?;
                work(&script, tools).map_err(TrialError::Failed)
            });
            trial.with_etcd()
        };
        trials.push(with_etcd("as recorded", check_recording));
        if script.runs_tools() {
            trials
                .push(with_etcd("with the tools of etcd", |script, tools| check(script, tools, &tools.ours)));
            trials.push(with_etcd("with the server of etcd", |script, tools| {
                check(script, &tools.with_our_tools(), &tools.reference)
            }));
        }
        trials.push(Trial::new(script.name.clone(), move |tools| {
            check(&script, &tools.with_our_tools(), &tools.ours)
        }));
    }
    trials
}

/// The number of attempts that the real etcd has to respond as recorded. It starts a watcher shortly before
/// it knows the watcher's options, so on a busy machine the first events of a history may lack their previous
/// values. And it never responds to a membership change that its raft drops, for instance during an election.
const ATTEMPTS: usize = 4;

/// Compares the responses of a server and of tools with the recorded ones, except for the known differences.
fn check(script: &Script, tools: &Tools, server: &Path) -> Result<(), String> {
    let mut recorded = script.recorded()?;
    let mut ours = session::run(tools, server, &script.text);
    if script.runs_tools() && tools.etcdctl.parent() != tools.reference.parent() {
        for Step { response, .. } in recorded.iter_mut().chain(&mut ours.steps) {
            *response = tool_differences::in_common(response);
        }
    }
    let differences = if server == tools.reference { &[] } else { DIFFERENCES };
    let mut report = compare(&recorded, &ours.steps, differences);
    if let Err(error) = ours.recording {
        report.push_str(&error);
    }
    if report.is_empty() {
        Ok(())
    } else {
        Err(format!("the responses differ (- recorded, + now):\n{report}"))
    }
}

/// The real etcd has to respond as recorded, unless its responses are recorded again.
fn check_recording(script: &Script, tools: &Tools) -> Result<(), String> {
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
            return script.record(&recording);
        }
        match first_change(&script.text, &recording) {
            None => return Ok(()),
            Some(found) => change = found,
        }
    }
    Err(format!("the real etcd does not say what is recorded (UPDATE=1 records it):\n{change}"))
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
