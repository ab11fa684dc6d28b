//! One client can't stop the writes of the others, and the operator can see who it is.

mod compaction;
mod prefix_quota;

use std::net::SocketAddr;

use compaction::*;
use conformance::cluster::Cluster;
use conformance::cluster::network::Network;
use conformance::command::etcdctl;
use conformance::grpc_client::channel;
use conformance::login::User;
use conformance::trial::{Trial, TrialResult};
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use prefix_quota::*;
use proto::etcdserverpb::{PutRequest, StatusRequest};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use testkit::eventually;
use testkit::server::Server;
use testkit::tools::Tools;
use tonic::{Code, Status};

pub(crate) fn trials() -> Vec<Trial> {
    macro_rules! trial {
        ($work:ident) => {
            Trial::new(stringify!($work), async |tools| $work(&tools.with_our_tools()).await)
        };
    }
    vec![
        trial!(compact_when_full_acts_for_a_follower_with_a_smaller_quota),
        trial!(compact_when_full_acts_for_an_etcd_member).with_etcd(),
        trial!(compact_when_full_ends_the_alarm_although_most_of_each_file_is_live),
        trial!(compact_when_full_pauses_for_live_keys_and_names_their_prefix),
        trial!(compact_when_full_does_not_take_compacted_records_for_history),
        trial!(compact_when_full_waits_for_the_archive),
        trial!(prefix_quota_refuses_only_new_keys_of_the_full_directory),
        trial!(prefix_quota_of_many_keys_follows_restarts_deletions_and_an_undo),
        trial!(du_does_not_wait_for_the_quotas_of_a_silent_endpoint).with_etcd(),
        trial!(prefix_quota_is_shown_only_to_those_with_permission),
        trial!(prefix_quota_counts_the_writes_that_etcd_members_let_pass).with_etcd(),
        trial!(slow_requests_are_logged_with_address_and_user),
        trial!(large_forbidden_put_is_refused_before_the_log),
    ]
}

async fn start(tools: &Tools, flags: &[&str]) -> TrialResult<Server> {
    Ok(Server::start(&tools.ours, &Vec::from_iter(flags.iter().map(ToString::to_string))).await?)
}

/// Starts three members, the first `ours` of which run Keelson. Some get a flag. Member 0 leads.
async fn start_cluster(tools: &Tools, ours: usize, flags: &[(usize, &str)]) -> TrialResult<Cluster> {
    let mut cluster = Cluster::start(Network::relayed()?, &tools.member_binaries(ours), &[]).await?;
    for &(number, flag) in flags {
        cluster.stop(number).await?;
        cluster.server_mut(number).add_flag(flag.to_owned());
        cluster.launch(number).await?;
    }
    cluster.move_leader(0).await?;
    Ok(cluster)
}

/// A put whose value can't be compressed.
fn put_request(key: &str, value_bytes: usize) -> PutRequest {
    let mut value = vec![0; value_bytes];
    StdRng::seed_from_u64(rand::random()).fill(&mut value[..]);
    PutRequest { key: key.to_owned().into(), value: value.into(), ..PutRequest::default() }
}

async fn put(at: SocketAddr, key: &str, value_bytes: usize) -> Result<(), Status> {
    KvClient::new(channel(at)).put(put_request(key, value_bytes)).await.map(drop)
}

async fn put_eventually(at: SocketAddr, key: &str, value_bytes: usize) -> TrialResult {
    eventually("a put passes", async || put(at, key, value_bytes).await.map_err(|it| it.to_string())).await?;
    Ok(())
}

/// Waits for a line of the log that has all `texts`, and returns its fields.
async fn logged(server: &Server, texts: &[&str]) -> TrialResult<Value> {
    let find = async || {
        let mut lines = server.log_lines().into_iter();
        lines.find(|line| texts.iter().all(|text| line.contains(text))).ok_or_else(|| server.log_end())
    };
    Ok(serde_json::from_str(&eventually(&texts.join(", "), find).await?)?)
}

async fn run(tools: &Tools, at: SocketAddr, command: &str) -> Result<String, String> {
    etcdctl(tools, at, &Vec::from_iter(command.split(' '))).await
}

/// Turns authentication on, with root and a user `guest` who may do nothing.
async fn enable_auth(tools: &Tools, at: SocketAddr) -> TrialResult {
    for command in ["user add root:pw", "user add guest:pw", "user grant-role root root", "auth enable"] {
        run(tools, at, command).await?;
    }
    Ok(())
}

async fn slow_requests_are_logged_with_address_and_user(tools: &Tools) -> TrialResult {
    let server = start(tools, &["--warning-unary-request-duration=1ns", "--bcrypt-cost=4"]).await?;
    enable_auth(tools, server.address()).await?;
    for command in ["put k v", "get k", "lease grant 60"] {
        run(tools, server.address(), &format!("--user=root:pw {command}")).await?;
    }

    for request in ["Put", "Range", "LeaseGrant", "Authenticate"] {
        let line = logged(&server, &["request stats", &format!(r#""request":"{request}""#)]).await?;
        let remote: SocketAddr = line["remote"].as_str().ok_or(line.to_string())?.parse()?;
        assert!(remote.ip().is_loopback() && remote.port() != 0, "{line}");
        assert_eq!(line["user"], "root", "{line}");
    }
    Ok(())
}

async fn large_forbidden_put_is_refused_before_the_log(tools: &Tools) -> TrialResult {
    let server = start(tools, &["--bcrypt-cost=4"]).await?;
    let at = server.address();
    enable_auth(tools, at).await?;
    for command in ["role add r", "role grant-permission r write own", "user grant-role guest r"] {
        run(tools, at, &format!("--user=root:pw {command}")).await?;
    }

    // Log in only once, because a login adds an entry.
    let guest = User::new("guest", "pw");
    guest.log_in(channel(at)).await?;
    let root = User::root();
    root.log_in(channel(at)).await?;

    let put_as_guest =
        async |key: &str| KvClient::new(channel(at)).put(guest.request(put_request(key, 16 << 10))).await;
    let raft_index = async || {
        let status = MaintenanceClient::new(channel(at)).status(root.request(StatusRequest {})).await;
        status.map(|status| status.into_inner().raft_index)
    };

    let before = raft_index().await?;
    let refusal = put_as_guest("other").await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied);
    assert_eq!(refusal.message(), "etcdserver: permission denied");
    assert_eq!(raft_index().await?, before);

    put_as_guest("own").await?;
    assert_eq!(raft_index().await?, before + 1);
    Ok(())
}
