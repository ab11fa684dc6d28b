//! One client can't stop the writes of the others, and the operator can see who it is.

mod compaction;
mod prefix_quota;

use std::net::SocketAddr;

use compaction::*;
use conformance::trial::{Trial, TrialResult};
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use prefix_quota::*;
use proto::etcdserverpb::{PutRequest, StatusRequest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::command::etcdctl;
use testkit::grpc::channel;
use testkit::login::User;
use testkit::tools::Tools;
use testkit::{Cluster, Server, eventually};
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

/// Starts three members, the first `ours` of which run Keelson. Some get a flag. Member 0 leads.
async fn start_cluster(tools: &Tools, ours: usize, flags: &[(usize, &str)]) -> TrialResult<Cluster> {
    let mut cluster = Cluster::new(&tools.member_binaries(ours), &[])?;
    for &(number, flag) in flags {
        cluster[number].add_flag(flag);
    }
    cluster.launch().await?;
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
    let server =
        Server::start(&tools.ours, &["--warning-unary-request-duration=1ns", "--bcrypt-cost=4"]).await?;
    enable_auth(tools, server.address()).await?;
    for command in ["put k v", "get k", "lease grant 60"] {
        run(tools, server.address(), &format!("--user=root:pw {command}")).await?;
    }

    for request in ["Put", "Range", "LeaseGrant", "Authenticate"] {
        let line =
            server.wait_for_log_fields(&["request stats", &format!(r#""request":"{request}""#)]).await?;
        let remote: SocketAddr = line["remote"].as_str().ok_or(line.to_string())?.parse()?;
        assert!(remote.ip().is_loopback() && remote.port() != 0, "{line}");
        assert_eq!(line["user"], "root", "{line}");
    }
    Ok(())
}

async fn large_forbidden_put_is_refused_before_the_log(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &["--bcrypt-cost=4"]).await?;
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
