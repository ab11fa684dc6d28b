//! `etcd healthcheck --liveness` against real members. The check is not told about their metrics ports.

use std::path::Path;

use client::{Client, Config};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, MemberAddRequest};
use testkit::eventually;
use testkit::ports::Ports;
use testkit::server::{MemberConfig, Server};
use tokio::process::Command;

const ETCD: &str = env!("CARGO_BIN_EXE_etcd");

async fn healthcheck(server: &Server, peer_url: &str, args: &[&str]) -> Result<(), String> {
    let mut command = Command::new(ETCD);
    command.arg("healthcheck").args(args).env_clear();
    command.env("ETCD_LISTEN_CLIENT_URLS", format!("http://{}", server.address()));
    command.env("ETCD_LISTEN_PEER_URLS", peer_url);
    let output = command.output().await.unwrap();
    output.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

async fn assert_alive_until_frozen(server: &Server, peer_url: &str) {
    let is_alive = async || healthcheck(server, peer_url, &["--liveness"]).await;
    eventually("the member is alive", is_alive).await.unwrap();

    server.freeze().unwrap();
    let error = healthcheck(server, peer_url, &["--liveness"]).await.unwrap_err();
    assert!(error.contains("does not respond"), "{error}");
}

#[tokio::test]
async fn liveness_passes_while_a_new_member_waits_for_its_peers() {
    let wait = async |scheme: &str, joins| {
        let ports = Ports::free();
        let url = format!("{scheme}://{}", ports.at(ports.peer));
        let initial_cluster = format!("a={url},b={scheme}://{}", ports.at(Ports::next()));
        let member = MemberConfig { initial_cluster, joins, ..MemberConfig::discovered("a", ports) };
        let flags = [
            format!("--listen-peer-urls={url}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--peer-auto-tls={}", scheme == "https"),
            "--join-timeout=1h".to_owned(),
        ];
        let mut server = Server::new(Path::new(ETCD), &flags, ports, member).unwrap();
        server.spawn().unwrap();
        assert_alive_until_frozen(&server, &url).await;
        assert!(!server.has_logged("rejected connection"));
    };
    tokio::join!(wait("http", false), wait("http", true), wait("https", false), wait("https", true));
}

/// Returns a single member that is not started yet, and its peer URL.
fn single_member(scheme: &str) -> (Server, String) {
    let ports = Ports::free();
    let url = format!("{scheme}://{}", ports.at(ports.peer));
    let member = MemberConfig { initial_cluster: format!("a={url}"), ..MemberConfig::discovered("a", ports) };
    let flags = [
        format!("--listen-peer-urls={url}"),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--peer-auto-tls={}", scheme == "https"),
    ];
    (Server::new(Path::new(ETCD), &flags, ports, member).unwrap(), url)
}

#[tokio::test]
async fn liveness_fails_until_a_single_member_serves_clients() {
    for scheme in ["http", "https"] {
        // At this cost, hashing root's password delays the start for longer than the test runs.
        let (mut server, url) = single_member(scheme);
        server.set_variable("ETCD_ROOT_PASSWORD", "pw");
        server.add_flag("--bcrypt-cost=31".to_owned());
        server.spawn().unwrap();
        let is_starting = async || {
            let error = healthcheck(&server, &url, &["--liveness"]).await.unwrap_err();
            error.contains("does not serve clients yet").then_some(()).ok_or(error)
        };
        eventually("the member is starting", is_starting).await.unwrap();

        server.kill();
        server.add_flag("--bcrypt-cost=4".to_owned());
        server.launch().await.unwrap();
        healthcheck(&server, &url, &["--liveness"]).await.unwrap();
    }
}

#[tokio::test]
async fn liveness_passes_while_the_first_member_of_a_grown_cluster_waits() {
    tokio::join!(restart_without_the_added_member("http"), restart_without_the_added_member("https"));
}

async fn restart_without_the_added_member(scheme: &str) {
    let (mut server, url) = single_member(scheme);
    server.launch().await.unwrap();
    let client = Client::connect(Config::new([server.endpoint()])).await.unwrap();
    let peer_urls = vec![Ports::free().peer_url()];
    client
        .member_add(MemberAddRequest { peer_ur_ls: peer_urls, is_learner: false, promote_when_ready: false })
        .await
        .unwrap();

    server.stop().await.unwrap();
    server.spawn().unwrap();
    assert_alive_until_frozen(&server, &url).await;
}

#[tokio::test]
async fn alarm_fails_the_health_check_but_not_the_liveness_check() {
    let server = Server::start(Path::new(ETCD), &[]).await.unwrap();
    let client = Client::connect(Config::new([server.endpoint()])).await.unwrap();
    let alarm =
        AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: AlarmType::Nospace.into() };
    client.alarm(alarm).await.unwrap();

    let error = healthcheck(&server, &server.peer_url(), &[]).await.unwrap_err();
    assert!(error.contains("ALARM NOSPACE"), "{error}");
    assert_alive_until_frozen(&server, &server.peer_url()).await;
}
