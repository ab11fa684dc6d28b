//! Trials that run scripts.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use testkit::tools::Tools;

use crate::script::compare::{Step, compare};
use crate::script::differences::DIFFERENCES;
use crate::script::pairing::Agreement;
use crate::script::{self, Script, session, tool_differences};
use crate::trial::{Trial, require_recorded_version};

/// Trials that our server and our tools respond as the scripts in a directory have recorded.
pub fn against_recordings(directory: &str) -> Vec<Trial> {
    let trial = |script: Script| {
        Trial::blocking(script.name.clone(), move |tools| {
            Ok(check(&script, &tools.with_our_tools(), &tools.ours)?)
        })
    };
    script::in_directory(directory).into_iter().map(trial).collect()
}

/// Trials that the real etcd still responds as the scripts in a directory have recorded, and that the tools
/// of each work with the other's server.
pub fn with_etcd(directory: &str) -> Vec<Trial> {
    let mut trials = Vec::new();
    for script in script::in_directory(directory).into_iter().map(Arc::new) {
        if script.runs_tools() {
            trials.extend(pairs_with_etcd(&script));
        }
        trials.push(Trial::blocking(format!("{} as recorded", script.name), move |tools| {
            require_recorded_version(tools)?;
            Ok(check_recording(&script, tools)?)
        }));
    }
    trials.into_iter().map(Trial::with_etcd).collect()
}

/// Pairs etcd's tools with our server, and the reverse. If etcd is not the recorded version, only the steps
/// count in which the two versions agree.
fn pairs_with_etcd(script: &Arc<Script>) -> [Trial; 2] {
    let agreement = Arc::new(OnceLock::new());
    [("with the tools of etcd", true), ("with the server of etcd", false)].map(|(suffix, has_our_server)| {
        let script = script.clone();
        let agreement = agreement.clone();
        Trial::blocking(format!("{} {suffix}", script.name), move |tools| {
            let clients = if has_our_server { tools.clone() } else { tools.with_our_tools() };
            let server = if has_our_server { &tools.ours } else { &tools.reference };
            if require_recorded_version(tools).is_ok() {
                return Ok(check(&script, &clients, server)?);
            }

            let agreement = agreement.get_or_init(|| Agreement::find(&script, tools, &tools.reference));
            Ok(agreement.as_ref()?.check(&script, &clients, server)?)
        })
    })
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
