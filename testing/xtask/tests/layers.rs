//! Checks the layers that ARCHITECTURE.md describes: crates depend only on lower layers, and the core can't
//! do I/O, because none of its dependencies can.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde_json::Value;

/// The crates of this workspace that each crate may depend on directly. A new dependency is a decision: add
/// it here, and explain it in ARCHITECTURE.md.
const ALLOWED: &[(&str, &[&str])] = &[
    // Vocabulary and codecs.
    ("types", &[]),
    ("proto", &[]),
    ("grpc", &["proto", "watch"]),
    ("cli", &["types"]),
    ("terminal", &[]),
    // Core.
    ("mvcc", &["types", "proto"]),
    ("lease", &["types"]),
    ("auth", &["types", "proto"]),
    ("watch", &["types", "proto"]),
    ("prefix_usage", &[]),
    ("consensus", &["types", "proto"]),
    ("state_machine", &["types", "proto", "mvcc", "lease", "auth"]),
    ("raft_node", &["types", "proto", "consensus"]),
    ("json_gateway", &["proto"]),
    ("lock_queue", &["proto"]),
    ("fair_queue", &[]),
    ("doctor", &["types"]),
    // Files, connections and formats.
    ("disk", &[]),
    ("failpoint", &["types"]),
    ("logging", &[]),
    ("wal", &["types", "proto", "disk"]),
    ("store", &["types", "proto", "mvcc", "disk"]),
    ("bbolt", &["disk"]),
    ("tasks", &[]),
    ("dialer", &["tasks"]),
    ("tls", &["tasks", "dialer"]),
    ("http2", &[]),
    ("http2_limits", &["http2"]),
    ("grpc_encoding", &[]),
    ("diagnostics", &["types", "proto"]),
    ("peer", &["types", "proto", "disk", "tasks", "dialer", "tls"]),
    (
        "discovery",
        &["types", "proto", "grpc", "tasks", "dialer", "tls", "peer"],
    ),
    (
        "snapshot_db",
        &[
            "types",
            "proto",
            "mvcc",
            "state_machine",
            "disk",
            "store",
            "bbolt",
        ],
    ),
    ("state_transfer", &["types", "proto", "mvcc", "disk", "store"]),
    // A member.
    ("initial_cluster", &["types", "state_machine", "dialer"]),
    (
        "settings",
        &[
            "types",
            "auth",
            "logging",
            "tls",
            "peer",
            "discovery",
            "initial_cluster",
        ],
    ),
    (
        "data_dir",
        &[
            "types",
            "proto",
            "mvcc",
            "lease",
            "consensus",
            "state_machine",
            "disk",
            "logging",
            "wal",
            "store",
            "snapshot_db",
            "state_transfer",
            "initial_cluster",
        ],
    ),
    (
        "metrics",
        &["types", "proto", "state_machine", "diagnostics", "settings"],
    ),
    (
        "replica",
        &[
            "tasks",
            "types",
            "proto",
            "mvcc",
            "lease",
            "auth",
            "watch",
            "prefix_usage",
            "consensus",
            "state_machine",
            "raft_node",
            "disk",
            "failpoint",
            "wal",
            "store",
            "tls",
            "peer",
            "snapshot_db",
            "state_transfer",
            "initial_cluster",
            "settings",
            "data_dir",
            "metrics",
        ],
    ),
    (
        "server",
        &[
            "tasks",
            "types",
            "proto",
            "grpc",
            "mvcc",
            "lease",
            "auth",
            "watch",
            "prefix_usage",
            "consensus",
            "state_machine",
            "json_gateway",
            "lock_queue",
            "fair_queue",
            "doctor",
            "disk",
            "failpoint",
            "logging",
            "store",
            "dialer",
            "tls",
            "http2",
            "http2_limits",
            "grpc_encoding",
            "diagnostics",
            "peer",
            "discovery",
            "snapshot_db",
            "initial_cluster",
            "settings",
            "data_dir",
            "metrics",
            "replica",
        ],
    ),
    // Clients and programs.
    (
        "client",
        &["types", "proto", "lock_queue", "tasks", "dialer", "tls"],
    ),
    (
        "proxy",
        &[
            "tasks",
            "types",
            "proto",
            "grpc",
            "dialer",
            "tls",
            "http2",
            "http2_limits",
            "grpc_encoding",
            "diagnostics",
            "client",
        ],
    ),
    (
        "etcd",
        &[
            "tasks",
            "types",
            "cli",
            "proto",
            "terminal",
            "disk",
            "failpoint",
            "logging",
            "dialer",
            "tls",
            "diagnostics",
            "settings",
            "server",
            "client",
            "proxy",
        ],
    ),
    (
        "etcdctl",
        &[
            "types", "proto", "doctor", "cli", "terminal", "dialer", "tls", "client",
        ],
    ),
    (
        "etcdutl",
        &[
            "types",
            "cli",
            "disk",
            "logging",
            "snapshot_db",
            "initial_cluster",
            "data_dir",
        ],
    ),
    // Testing.
    ("testkit", &[]),
    ("proto_codegen", &[]),
    (
        "simulator",
        &[
            "types",
            "proto",
            "mvcc",
            "lease",
            "watch",
            "consensus",
            "state_machine",
            "raft_node",
            "disk",
            "wal",
            "store",
            "snapshot_db",
            "state_transfer",
            "initial_cluster",
            "data_dir",
        ],
    ),
    ("conformance", &["proto", "grpc", "tls", "testkit"]),
    ("docs_tests", &["types", "testkit"]),
    ("benchmark", &["proto", "grpc", "dialer", "testkit"]),
    ("xtask", &[]),
];

/// Crates without I/O, async code, clocks and randomness.
const CORE: &[&str] = &[
    "types",
    "proto",
    "mvcc",
    "lease",
    "auth",
    "watch",
    "prefix_usage",
    "consensus",
    "state_machine",
    "raft_node",
    "json_gateway",
    "lock_queue",
    "fair_queue",
    "doctor",
];

/// Crates that would bring I/O or an async runtime into the core.
const NOT_IN_CORE: &[&str] = &[
    "tokio",
    "hyper",
    "tonic",
    "axum",
    "mio",
    "socket2",
    "rustix",
    "disk",
    "futures-util",
];

/// This workspace's crates with the names of their dependencies, except those for development.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    dependencies_of(|kind| kind.is_null())
}

/// This workspace's crates with the names of those dependencies whose kind is selected. The kind is `dev`,
/// `build` or null.
fn dependencies_of(is_selected: fn(&Value) -> bool) -> BTreeMap<String, BTreeSet<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .output()
        .expect("cargo runs, it runs this test");
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo prints JSON");
    let packages = metadata["packages"].as_array().expect("packages");
    packages
        .iter()
        .map(|package| {
            let dependencies = package["dependencies"].as_array().expect("dependencies");
            let selected = dependencies
                .iter()
                .filter(|dependency| is_selected(&dependency["kind"]));
            let names = selected.map(|dependency| dependency["name"].as_str().expect("a name").to_owned());
            (
                package["name"].as_str().expect("a name").to_owned(),
                names.collect(),
            )
        })
        .collect()
}

#[test]
fn crates_depend_downwards_only() {
    let dependencies = dependencies();
    let allowed: BTreeMap<_, _> = ALLOWED.iter().copied().collect();
    for (name, names) in &dependencies {
        let allowed = allowed
            .get(name.as_str())
            .unwrap_or_else(|| panic!("crate {name} is not on the map"));
        for ours in names.iter().filter(|name| dependencies.contains_key(*name)) {
            assert!(
                allowed.contains(&ours.as_str()),
                "{name} must not depend on {ours}"
            );
        }
    }
}

#[test]
fn core_crates_have_no_io() {
    let dependencies = dependencies();
    for name in CORE {
        for banned in NOT_IN_CORE {
            assert!(
                !dependencies[*name].contains(*banned),
                "{name} is below the line and must not use {banned}"
            );
        }
    }
}

/// Tests get what they share from `testkit`, of which they build only a part. `conformance` would build half
/// of the workspace for them.
#[test]
fn no_crate_depends_on_conformance() {
    for (name, names) in dependencies_of(|_| true) {
        assert!(!names.contains("conformance"), "{name} must not use conformance");
    }
}

/// Only crate `dialer` looks names up. Clippy rejects lookups through the C library.
#[test]
fn names_are_looked_up_only_by_dialer() {
    // `dialer` reads the list of name servers with `resolv-conf`, and needs no library for DNS messages.
    let libraries = ["domain", "hickory-", "resolv-conf", "simple-dns"];
    let dependencies = dependencies();
    let users = dependencies.iter().filter(|(_, names)| {
        let mut names = names.iter();
        names.any(|name| libraries.iter().any(|library| name.starts_with(library)))
    });
    let users: Vec<_> = users.map(|(name, _)| name.as_str()).collect();
    assert_eq!(users, ["dialer"]);
}
