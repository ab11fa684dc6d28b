//! Writes the support bundle of `doctor --bundle`: findings, facts and metrics as JSON.
//!
//! The bundle must not contain secrets. A metric is therefore included only if all its labels are known to
//! have harmless values, because other labels may contain keys or user names.

use std::collections::BTreeMap;
use std::fs;

use doctor::metrics::Metrics;
use doctor::{ClusterFacts, Finding};
use serde::Serialize;

use super::collect::Collected;
use crate::failure::Failure;

const LABELS: [&str; 26] = [
    "From",
    "Local",
    "Remote",
    "To",
    "cluster_version",
    "code",
    "grpc_code",
    "grpc_method",
    "grpc_service",
    "grpc_type",
    "le",
    "method",
    "name",
    "op",
    "quantile",
    "result",
    "server_go_version",
    "server_id",
    "server_version",
    "stage",
    "success",
    "type",
    "version",
    "client_api_version",
    "kind",
    "state",
];

#[derive(Serialize)]
struct Bundle<'a> {
    etcdctl: &'a str,
    findings: &'a [Finding],
    facts: &'a ClusterFacts,
    /// The non-zero metric samples of each member.
    metrics: BTreeMap<&'a str, Vec<&'a str>>,
}

pub fn write(path: &str, collected: &Collected, findings: &[Finding]) -> Result<(), Failure> {
    let metrics = collected.metrics.iter();
    let bundle = Bundle {
        etcdctl: types::VERSION,
        findings,
        facts: &collected.facts,
        metrics: metrics.map(|(member, text)| (member.as_str(), harmless(text))).collect(),
    };
    let failed =
        |error: &dyn std::fmt::Display| Failure::error(format!("cannot write the bundle {path}: {error}"));
    let text = serde_json::to_string_pretty(&bundle).map_err(|error| failed(&error))?;
    fs::write(path, text + "\n").map_err(|error| failed(&error))
}

/// Returns the lines of a `/metrics` response that are safe to share. Samples with the value zero are
/// omitted.
fn harmless(metrics: &str) -> Vec<&str> {
    let is_harmless = |line: &&str| {
        let parsed = Metrics::parse(line);
        parsed.samples().iter().any(|sample| {
            let mut labels = sample.labels().iter();
            sample.value != 0.0 && labels.all(|(name, _)| LABELS.contains(&name.as_str()))
        })
    };
    metrics.lines().filter(is_harmless).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundle_omits_metrics_with_keys_and_users() {
        let text = "# HELP x\nputs 3\nzero 0\nkeys{prefix=\"/secret\"} 3\nload{user=\"bob\",type=\"Put\"} 1\n\
                    took{type=\"Put\",le=\"0.1\"} 2\n";
        assert_eq!(harmless(text), ["puts 3", "took{type=\"Put\",le=\"0.1\"} 2"]);
    }
}
