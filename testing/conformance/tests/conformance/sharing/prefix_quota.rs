//! `--prefix-quota`.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use conformance::trial::TrialResult;
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RequestOp, TxnRequest};
use testkit::grpc::channel;
use testkit::tools::Tools;
use testkit::{Server, ensure, eventually, http};
use tokio::time::timeout;
use tonic::Code;

use super::{enable_auth, put, put_eventually, put_request, run, start_cluster};

const FLAG: &str = "--prefix-quota=/r/*/=100kB";
const EXCEEDED: &str = "prefix quota exceeded";
/// Turns a command that hangs into a failure.
const HANG_TIMEOUT: Duration = Duration::from_secs(180);

fn put_op(key: &str) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(put_request(key, 100))) }
}

/// Runs a transaction within a transaction. Without compares, it takes the branch `success`.
async fn nested(at: SocketAddr, success: Vec<RequestOp>, failure: Vec<RequestOp>) -> Result<(), Code> {
    let inner = Request::RequestTxn(TxnRequest { compare: vec![], success, failure });
    let outer = TxnRequest { success: vec![RequestOp { request: Some(inner) }], ..TxnRequest::default() };
    KvClient::new(channel(at)).txn(outer).await.map(drop).map_err(|status| status.code())
}

async fn get_text(at: SocketAddr, path: &str) -> Result<String, String> {
    let response = http::request(at, "GET", path, "").await.map_err(|error| error.to_string())?;
    Ok(response.text())
}

/// Waits until the metrics show that a prefix is full, and has less than twice its quota.
async fn wait_until_full(at: SocketAddr) -> TrialResult {
    eventually("a prefix is full", async || {
        let metrics = get_text(at, "/metrics").await?;
        ensure(metrics.contains("keelson_prefix_quota_fullest_ratio 1."), "the metrics do not say so")
    })
    .await?;
    Ok(())
}

pub(super) async fn prefix_quota_refuses_only_new_keys_of_the_full_directory(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &[FLAG, "--prefix-quota=/r/a/own/=1MB"]).await?;
    let at = server.address();

    // Neither keys with a quota of their own nor history count.
    put(at, "/r/a/own/1", 200_000).await?;
    for key in ["/r/a/1", "/r/a/1", "/r/a/1", "/r/a/2"] {
        put(at, key, 60_000).await?;
    }
    let refusal = put(at, "/r/a/3", 1).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().contains(r#""/r/a/" has 120 kB, over its quota of 100 kB;"#), "{refusal}");

    assert_eq!(nested(at, vec![put_op("x"), put_op("/r/a/3")], vec![]).await, Err(Code::ResourceExhausted));
    assert_eq!(run(tools, at, "get x").await?, "");
    assert_eq!(nested(at, vec![put_op("x")], vec![put_op("/r/a/3")]).await, Ok(()));

    // The key is `/r/a/3`.
    let json = http::request(at, "POST", "/v3/kv/put", r#"{"key": "L3IvYS8z"}"#).await?;
    assert_eq!(json.status, "429 Too Many Requests");
    assert!(String::from_utf8(json.body)?.contains(EXCEEDED));

    for key in ["/r/a/1", "/r/a/own/2", "/r/b/1"] {
        put(at, key, 60_000).await?;
    }
    assert_eq!(run(tools, at, "alarm list").await?, "");

    // An update can make room too.
    put(at, "/r/a/1", 1).await?;
    Ok(put(at, "/r/a/3", 1).await?)
}

pub(super) async fn prefix_quota_of_many_keys_follows_restarts_deletions_and_an_undo(
    tools: &Tools,
) -> TrialResult {
    let mut server = Server::start(&tools.ours, &[]).await?;
    let at = server.address();
    for batch in 0..10 {
        let puts = (0..100).map(|number| put_op(&format!("/r/a/{batch}/{number}")));
        assert_eq!(nested(at, puts.collect(), vec![]).await, Ok(()));
    }
    run(tools, at, "del /r/a/0/ --prefix").await?;

    server.stop().await?;
    server.add_flag(FLAG);
    server.launch().await?;
    wait_until_full(at).await?;

    let plan = server.directory().join("plan").display().to_string();
    let undo = format!("undo /r/a/0/ --prefix --rev=11 --yes --plan-file={plan}");
    let error = run(tools, at, &undo).await.unwrap_err();
    assert!(error.contains(EXCEEDED) && error.contains("Nothing was written"), "{error}");

    run(tools, at, "del /r/a/1/ /r/a/4/").await?;
    put_eventually(at, "/r/a/new", 1).await?;
    let continued = run(tools, at, &format!("undo --continue={plan} --yes")).await?;
    assert!(continued.contains("Wrote 100 keys"), "{continued}");
    Ok(())
}

pub(super) async fn prefix_quota_is_shown_only_to_those_with_permission(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &[FLAG, "--bcrypt-cost=4"]).await?;
    let at = server.address();
    put(at, "/r/secret/1", 120_000).await?;
    enable_auth(tools, at).await?;

    for (user, expected) in [("guest", "permission denied"), ("root", EXCEEDED)] {
        let error = run(tools, at, &format!("--user={user}:pw put /r/secret/2 v")).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    wait_until_full(at).await?;
    for path in ["/metrics", "/keelson/insight"] {
        assert!(!get_text(at, path).await?.contains("/r/"), "{path}");
    }
    let usage = run(tools, at, "--user=root:pw du /r/").await?;
    assert!(usage.contains("/r/secret/  (quota: 120% of 100 kB, full)"), "{usage}");
    Ok(())
}

pub(super) async fn prefix_quota_counts_the_writes_that_etcd_members_let_pass(tools: &Tools) -> TrialResult {
    let cluster = start_cluster(tools, 1, &[(0, FLAG)]).await?;
    for key in ["/r/a/1", "/r/a/2", "/r/a/3"] {
        put_eventually(cluster[1].address(), key, 60_000).await?;
    }
    cluster.wait_for_equal_hashes().await?;
    assert!(put(cluster[0].address(), "/r/a/4", 1).await.unwrap_err().message().contains(EXCEEDED));
    Ok(put(cluster[0].address(), "/r/a/3", 1).await?)
}

pub(super) async fn du_does_not_wait_for_the_quotas_of_a_silent_endpoint(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.reference, &[]).await?;
    put(server.address(), "/r/a", 1).await?;

    let silent = TcpListener::bind("127.0.0.1:0")?;
    let command = format!("du --endpoints={} --command-timeout=24h", silent.local_addr()?);
    let usage = timeout(HANG_TIMEOUT, run(tools, server.address(), &command)).await??;
    assert!(usage.contains("/r/"), "{usage}");
    Ok(())
}
