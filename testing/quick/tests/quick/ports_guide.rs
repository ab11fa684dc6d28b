//! Checks each port of three members against docs/reference/ports.md.
//!
//! `docs_tests` runs the page's own commands, for which it needs a network namespace and several programs.
//! These members have free ports of loopback instead.

use std::net::SocketAddr;

use conformance::trial::{TrialResult, assert_contains, assert_fails_with};
use testkit::certificates::{self, Authority, Template};
use testkit::command::{etcdctl, run_on_thread};
use testkit::tools::Tools;
use testkit::{Cluster, Server, eventually, http};

/// A busy machine must not cause an election, during which any request may fail.
const FLAGS: [&str; 1] = ["--election-timeout=5000"];

pub(crate) async fn follow(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&tools.member_binaries(3), &FLAGS)?;

    // The metrics port responds before there is a quorum.
    members[0].spawn()?;
    let metrics = members[0].metrics_address();
    eventually("the first member lives", async || get(metrics, "/livez").await).await?;
    assert_fails_with(get(metrics, "/readyz").await, "503");

    members[1..].iter_mut().try_for_each(Server::spawn)?;
    members.ready().await?;
    assert_contains(&members[0].etcdctl(tools, &["put", "mykey", "myvalue"]).await?, "OK");
    for member in members.iter() {
        assert_contains(&member.etcdctl(tools, &["get", "mykey"]).await?, "mykey\nmyvalue");
        check_http(member).await?;
    }

    check_login(tools, members[1].address()).await
}

async fn check_http(member: &Server) -> TrialResult {
    let metrics = member.metrics_address();
    let peer = member.ports.at(member.ports.peer);

    assert_contains(&get(member.address(), "/version").await?, r#""etcdserver":"3.7."#);
    assert_contains(&get(metrics, "/health").await?, r#""health":"true""#);
    assert_contains(&get(metrics, "/metrics").await?, "\netcd_server_has_leader 1\n");
    for check in ["data_corruption", "serializable_read", "linearizable_read"] {
        assert_contains(&get(metrics, "/readyz?verbose").await?, &format!("[+]{check} ok"));
    }

    // Only the client port gives keys. These are `mykey` and `myvalue` in base64.
    let read_key = async |address| request(address, "POST", "/v3/kv/range", r#"{"key":"bXlrZXk="}"#).await;
    assert_contains(&read_key(member.address()).await?, r#""value":"bXl2YWx1ZQ==""#);
    assert_fails_with(read_key(peer).await, "404");
    assert_fails_with(read_key(metrics).await, "404");
    Ok(())
}

async fn check_login(tools: &Tools, address: SocketAddr) -> TrialResult {
    let run = async |line: &str| etcdctl(tools, address, &Vec::from_iter(line.split(' '))).await;
    run("user add root:password").await?;
    run("auth enable").await?;

    assert_contains(&run("--user=root:password put key value").await?, "OK");
    assert_fails_with(run("put key value").await, "user name is empty");
    Ok(())
}

pub(crate) async fn follow_with_tls(tools: &Tools) -> TrialResult {
    let mut members = Cluster::new(&tools.member_binaries(3), &FLAGS)?;
    members.use_tls_for_peers();
    let directory = members[0].directory().to_owned();
    let [ca, cert, key] = ["ca.crt", "etcd.crt", "etcd.key"].map(|name| directory.join(name));

    let authority = Authority::new("etcd-ca")?;
    let pair = authority.sign(&Template::new("etcd", 1))?;
    certificates::write(&ca, authority.pem())?;
    certificates::write(&cert, pair.cert)?;
    certificates::write(&key, pair.key)?;

    for member in members.iter_mut() {
        for prefix in ["--", "--peer-"] {
            member.add_flag(format!("{prefix}cert-file={}", cert.display()));
            member.add_flag(format!("{prefix}key-file={}", key.display()));
            member.add_flag(format!("{prefix}trusted-ca-file={}", ca.display()));
            member.add_flag(format!("{prefix}client-cert-auth"));
        }
        member.use_tls_for_clients();
    }
    members.launch().await?;

    let run = async |member: &Server, words: &[&str]| {
        let endpoints = format!("--endpoints=https://{}", member.address());
        let ca = format!("--cacert={}", ca.display());
        run_on_thread(&tools.etcdctl, &[&[endpoints.as_str(), &ca], words].concat()).await
    };
    let cert = format!("--cert={}", cert.display());
    let key = format!("--key={}", key.display());
    assert_contains(&run(&members[0], &[&cert, &key, "put", "mykey", "myvalue"]).await?, "OK");
    assert_contains(&run(&members[2], &[&cert, &key, "get", "mykey"]).await?, "myvalue");
    assert_fails_with(run(&members[2], &["get", "mykey"]).await, "certificate");
    Ok(())
}

async fn get(address: SocketAddr, path: &str) -> Result<String, String> {
    request(address, "GET", path, "").await
}

/// Returns the body of a successful response. The error has any other status.
async fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> Result<String, String> {
    let response = http::request(address, method, path, body).await.map_err(|error| error.to_string())?;
    let body = response.text();
    if response.status == "200 OK" { Ok(body) } else { Err(format!("{path}: {}: {body}", response.status)) }
}
