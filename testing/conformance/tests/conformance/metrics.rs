//! The metrics of a cluster under load: all that the official dashboards and alerts use, with the types and
//! labels that etcd's list gives.

use std::collections::BTreeSet;

use conformance::trial::{Trial, TrialResult};
use testkit::metrics::{Label, Scrape, Selector};
use testkit::tools::Tools;
use testkit::{Cluster, eventually};

pub(crate) fn trials() -> Vec<Trial> {
    vec![Trial::new("metrics_satisfy_the_official_mixin_and_match_the_list_of_etcd", check_metrics)]
}

/// The error codes that the alerts for failing requests select.
const BAD_CODES: &[&str] = &[
    "Unknown",
    "FailedPrecondition",
    "ResourceExhausted",
    "Internal",
    "Unavailable",
    "DataLoss",
    "DeadlineExceeded",
];

/// The selectors in the official mixin (`contrib/mixin` of etcd 3.7): names, conditions on labels, and the
/// labels that queries group by. Labels that Prometheus adds, such as `job`, are left out.
const MIXIN: &[Selector] = &[
    ("etcd_disk_backend_commit_duration_seconds_bucket", &[Label::Exists("le")]),
    ("etcd_disk_wal_fsync_duration_seconds_bucket", &[Label::Exists("le")]),
    ("etcd_mvcc_db_total_size_in_bytes", &[]),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", &[]),
    ("etcd_network_client_grpc_received_bytes_total", &[]),
    ("etcd_network_client_grpc_sent_bytes_total", &[]),
    ("etcd_network_peer_received_bytes_total", &[]),
    ("etcd_network_peer_round_trip_time_seconds_bucket", &[Label::Exists("To"), Label::Exists("le")]),
    ("etcd_network_peer_sent_bytes_total", &[]),
    ("etcd_network_peer_sent_failures_total", &[Label::Exists("To")]),
    ("etcd_server_has_leader", &[]),
    ("etcd_server_leader_changes_seen_total", &[]),
    ("etcd_server_proposals_applied_total", &[]),
    ("etcd_server_proposals_committed_total", &[]),
    ("etcd_server_proposals_failed_total", &[]),
    ("etcd_server_proposals_pending", &[]),
    ("etcd_server_quota_backend_bytes", &[]),
    ("grpc_server_handled_total", &[Label::IsOneOf("grpc_code", BAD_CODES)]),
    (
        "grpc_server_handled_total",
        &[
            Label::Is("grpc_type", "unary"),
            Label::IsOneOf("grpc_code", BAD_CODES),
            Label::Exists("grpc_method"),
            Label::Exists("grpc_service"),
        ],
    ),
    ("grpc_server_handled_total", OPEN_WATCHES),
    ("grpc_server_handled_total", OPEN_RENEWALS),
    (
        "grpc_server_handling_seconds_bucket",
        &[Label::IsNot("grpc_method", "Defragment"), Label::Is("grpc_type", "unary"), Label::Exists("le")],
    ),
    ("grpc_server_started_total", &[Label::Is("grpc_type", "unary")]),
    ("grpc_server_started_total", OPEN_WATCHES),
    ("grpc_server_started_total", OPEN_RENEWALS),
    ("process_resident_memory_bytes", &[]),
];

const OPEN_WATCHES: &[Label] =
    &[Label::Is("grpc_service", "etcdserverpb.Watch"), Label::Is("grpc_type", "bidi_stream")];
const OPEN_RENEWALS: &[Label] =
    &[Label::Is("grpc_service", "etcdserverpb.Lease"), Label::Is("grpc_type", "bidi_stream")];

/// Prefixes of metrics that we don't have. `crates/member/metrics/src/tests/etcd.rs` gives the reasons.
const OMITTED: [&str; 5] = [
    "etcd_debugging_disk_backend_commit_rebalance_",
    "etcd_debugging_disk_backend_commit_spill_",
    "etcd_debugging_store_reads_",
    "etcd_debugging_store_writes_",
    "etcd_grpc_proxy_",
];

/// A line of etcd's list of metrics.
struct Listed {
    name: &'static str,
    kind: &'static str,
    labels: BTreeSet<&'static str>,
    buckets: &'static str,
}

fn list() -> Vec<Listed> {
    let list = include_str!("../../../../crates/member/metrics/tests/data/metrics.txt");
    let lines = list.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let listed = lines.map(|line| {
        let columns: Vec<_> = line.split('\t').collect();
        Listed {
            name: columns[0],
            kind: columns[1],
            labels: columns[2].split(',').filter(|label| *label != "-").collect(),
            buckets: columns[3],
        }
    });
    listed.filter(|listed| !OMITTED.iter().any(|omitted| listed.name.starts_with(omitted))).collect()
}

async fn check_metrics(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start(&tools.member_binaries(3), &["--metrics=extensive"]).await?;
    let leader = cluster.leader().await?;
    cluster[leader].put("a", "b").await?;
    cluster[leader].get("a").await?;
    // The metric for failed sends exists after the first failure.
    cluster[(leader + 1) % 3].kill();
    let cluster = &cluster;
    let scrape = eventually("the mixin finds all it selects", async || {
        let scrape = Scrape::of(&cluster[leader]).await?;
        let missing: Vec<_> =
            MIXIN.iter().filter(|selector| scrape.select(**selector).next().is_none()).collect();
        if missing.is_empty() { Ok(scrape) } else { Err(format!("nothing is selected by {missing:?}")) }
    })
    .await?;
    let differences = compare(&scrape, &list());
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

/// The differences between a server's metrics and the list.
fn compare(scrape: &Scrape, list: &[Listed]) -> Vec<String> {
    let mut differences = Vec::new();
    for listed in list {
        let name = listed.name;
        match scrape.kinds.get(name) {
            // A family with labels exists after its first use.
            None if listed.labels.is_empty() => differences.push(format!("{name} is not shown")),
            Some(kind) if kind != listed.kind => differences.push(format!("{name} is a {kind}")),
            _ => {}
        }
        for sample in scrape.of_family(name) {
            let labels = sample.labels.keys().map(String::as_str);
            let labels: BTreeSet<_> = labels.filter(|label| *label != "le").collect();
            if labels != listed.labels {
                differences.push(format!("{name} has labels {labels:?}"));
                break;
            }
        }
        let bounds = scrape.bounds(name).len();
        let count =
            listed.buckets.strip_suffix(')').and_then(|exp| exp.rsplit_once(',')?.1.parse::<usize>().ok());
        if let Some(count) = count.filter(|count| bounds > 0 && bounds != *count) {
            differences.push(format!("{name} has {bounds} buckets and not {count}"));
        }
    }
    let listed: BTreeSet<_> = list.iter().map(|listed| listed.name).collect();
    let ours = |name: &str| name.starts_with("keelson_");
    let unknown = scrape.kinds.keys().filter(|name| !listed.contains(name.as_str()) && !ours(name));
    differences.extend(unknown.map(|name| format!("{name} is no metric of etcd's")));
    differences
}
