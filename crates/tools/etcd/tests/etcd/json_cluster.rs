//! Small clusters, and calls to them through the JSON gateway, as Patroni makes them.

use std::path::Path;

use serde_json::{Value, json};
pub(crate) use testkit::server::NO_TOKEN;
use testkit::{Cluster, Server};

/// The server that cargo has built for these tests.
pub(crate) fn ours() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_etcd"))
}

/// Starts a cluster with authentication. Returns its members, the leader first, and a token of root.
pub(crate) async fn start_with_root<const N: usize>(flags: &[&str]) -> ([Server; N], String) {
    let mut cluster = Cluster::new(&[ours(); N], &[flags, &["--bcrypt-cost=4"]].concat()).unwrap();
    cluster.set_variable("ETCD_ROOT_PASSWORD", "pw");
    cluster.launch().await.unwrap();
    let token = log_in_as_root(&cluster[0]).await;
    (leader_first(cluster).await, token)
}

/// The members of a running cluster, beginning with the leader.
pub(crate) async fn leader_first<const N: usize>(mut cluster: Cluster) -> [Server; N] {
    let leader = cluster.leader().await.unwrap();
    cluster.swap(0, leader);
    cluster.into_members()
}

pub(crate) async fn log_in_as_root(server: &Server) -> String {
    let login = call(server, NO_TOKEN, "auth/authenticate", json!({"name": "root", "password": "pw"})).await;
    login["token"].as_str().unwrap().to_owned()
}

/// Returns the response, which may be an error.
pub(crate) async fn call(server: &Server, token: &str, method: &str, request: Value) -> Value {
    server.json(token, method, request).await.unwrap()
}
