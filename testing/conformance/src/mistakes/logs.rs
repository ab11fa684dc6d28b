//! Selects the lines of a member's log that an operator would read.

use std::collections::BTreeSet;

use serde_json::Value;

/// Warnings that follow from any member being down, or from a busy machine.
const NOISE: &[&str] = &[
    "request stats",
    "serving /health false",
    "took too long",
    "slow fdatasync",
    "lost TCP streaming connection",
    "peer became inactive",
    "failed to reach the peer URL",
    "failed to get version",
    "prober detected unhealthy status",
    "failed to send out heartbeat",
    "check file permission",
    "Running http and grpc server on single port",
    "simple token is not cryptographically signed",
];

/// A line of the log. What a process prints outside its log has no level.
struct Line<'a> {
    text: &'a str,
    level: Option<String>,
    message: String,
}

impl<'a> Line<'a> {
    fn parse(text: &'a str) -> Self {
        let json: Value = serde_json::from_str(text).unwrap_or_default();
        Line {
            text,
            level: json["level"].as_str().map(str::to_owned),
            message: json["msg"].as_str().unwrap_or(text).to_owned(),
        }
    }

    fn is_problem(&self) -> bool {
        let is_wait = self.message.starts_with("waiting");
        (self.level.as_deref() != Some("info") || is_wait)
            && !NOISE.iter().any(|it| self.message.contains(it))
    }
}

/// Warnings, errors and reasons to wait. Of those with the same message, it has the last one.
pub(crate) fn problems(log: &[String]) -> Vec<&str> {
    let mut messages = BTreeSet::new();
    let lines = log.iter().rev().map(|text| Line::parse(text));
    let lines = lines.filter(|line| line.is_problem() && messages.insert(line.message.clone()));
    let mut problems: Vec<_> = lines.map(|line| line.text).collect();
    problems.reverse();
    problems
}

/// Whether a process has logged a reason for its end. A panic is none.
pub(crate) fn explains_exit(log: &[String]) -> bool {
    let is_reason = |line: Line<'_>| {
        matches!(line.level.as_deref(), Some("error" | "fatal"))
            || line.text.contains("removed from the cluster")
    };
    log.iter().any(|text| is_reason(Line::parse(text))) && !log.iter().any(|text| text.contains("panicked"))
}
