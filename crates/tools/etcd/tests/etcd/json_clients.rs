//! States of a healthy cluster in which a JSON client such as Patroni must not get stuck.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::relay::{Mode, Relay};
use testkit::server::{MemberConfig, Server};
use testkit::{ensure, eventually, http};
use tokio::net::TcpStream;

use crate::json_cluster::{NO_TOKEN, call, log_in_as_root, logged, members, start, start_with_root};

fn local_read() -> Value {
    json!({"key": "YQ==", "serializable": true})
}

#[tokio::test]
async fn token_from_before_a_restore_is_refused_without_waiting_for_its_index() {
    // With this election timeout, the member would wait for longer than the test does.
    let ([server], _) = start_with_root(&["--election-timeout=50000"]).await;
    let read = call(&server, "s3cret.1000000", "kv/range", local_read());
    let refusal = tokio::time::timeout(Duration::from_secs(60), read).await.unwrap();

    assert_eq!(refusal["message"], "etcdserver: invalid auth token");
    assert!(logged(&server, "invalid auth token").await[0]["remote-addr"].is_string());
    assert!(!server.has_logged("s3cret"));
}

#[tokio::test]
async fn only_patroni_gets_the_message_in_the_field_error_too() {
    let ([server], _) = start_with_root(&[]).await;
    let message = "etcdserver: user name is empty";
    for (agent, expected) in [
        ("Patroni/3.2.2 Python/3.11.2 Linux", json!({"code": 3, "error": message, "message": message})),
        ("curl/8.0.0", json!({"code": 3, "message": message})),
    ] {
        let stream = TcpStream::connect(server.address()).await.unwrap();
        let headers = format!("User-Agent: {agent}\r\n");
        let body = local_read().to_string();
        let response = http::exchange(stream, server.address(), "POST", "/v3/kv/range", &headers, body).await;
        assert_eq!(serde_json::from_slice::<Value>(&response.unwrap().body).unwrap(), expected);
    }
}

/// Lets the peers of a member that is not started yet reach it only through the returned relay.
async fn relay_peers_of(server: &mut Server) -> Relay {
    let relay = Relay::to(&server.ports.at(server.ports.peer).to_string()).await;
    let advertised_port = relay.endpoint.parse::<SocketAddr>().unwrap().port();
    server.set_member(MemberConfig {
        advertised_port,
        ..MemberConfig::discovered(server.name(), server.ports)
    });
    relay
}

/// The lagging member is a learner, so that the voter commits the login while all peer traffic is cut.
#[tokio::test]
async fn lagging_member_accepts_a_token_that_it_has_not_applied_yet() {
    // With this election timeout, the call does not time out while the learner is cut off.
    let [mut voter, mut lagging] = members(&["--election-timeout=50000"]);
    let relays = [relay_peers_of(&mut voter).await, relay_peers_of(&mut lagging).await];
    let urls = [&voter, &lagging].map(|server| format!("{}={}", server.name(), server.peer_url()));
    voter.add_flag(format!("--initial-cluster={}", urls[0]));
    voter.set_variable("ETCD_ROOT_PASSWORD", "pw");
    voter.launch().await.unwrap();
    let member = json!({"peerURLs": [lagging.peer_url()], "isLearner": true});
    let added = call(&voter, &log_in_as_root(&voter).await, "cluster/member/add", member).await;
    assert!(added["member"].is_object(), "{added}");
    lagging.add_flag(format!("--initial-cluster={}", urls.join(",")));
    lagging.add_flag("--initial-cluster-state=existing".to_owned());
    lagging.launch().await.unwrap();

    relays.iter().for_each(|relay| relay.set(Mode::Refuses));
    let token = log_in_as_root(&voter).await;

    // The learner can get the login only after its log has shown that the call waits for the voter.
    let waiting_reads = || {
        let lines = lagging.log_lines();
        lines.iter().filter(|line| line.contains("waiting for ReadIndex response took too long")).count()
    };
    let earlier_reads = waiting_reads();
    let call_waits = async || ensure(waiting_reads() > earlier_reads, "the learner has not logged it");
    let mut read = pin!(call(&lagging, &token, "kv/range", local_read()));
    tokio::select! {
        response = &mut read => panic!("the learner did not wait for the login: {response}"),
        waited = eventually("the call waits", call_waits) => waited.unwrap(),
    }
    relays.iter().for_each(|relay| relay.set(Mode::Open));

    let response = read.await;
    assert!(response["header"].is_object(), "{response}");
}

#[tokio::test]
async fn learner_closes_the_connection_for_calls_that_a_voter_can_serve() {
    let [mut voter, mut learner] = members(&[]);
    voter.add_flag(format!("--initial-cluster={}={}", voter.name(), voter.peer_url()));
    voter.launch().await.unwrap();
    let member = json!({"peerURLs": [learner.peer_url()], "isLearner": true});
    assert!(call(&voter, NO_TOKEN, "cluster/member/add", member).await["member"].is_object());
    learner.add_flag("--initial-cluster-state=existing".to_owned());
    learner.launch().await.unwrap();

    for method in ["kv/put", "lease/keepalive", "watch", "auth/authenticate", "cluster/member/list"] {
        let path = format!("/v3/{method}");
        let response = http::request(learner.address(), "POST", &path, r#"{"key":"YQ=="}"#).await;
        assert!(response.is_err(), "{method}: {response:?}");
    }
    logged(&learner, "closed a JSON client's connection, so that it tries another member").await;

    assert_eq!(call(&learner, NO_TOKEN, "kv/range", local_read()).await["header"]["revision"], "1");
    assert_eq!(call(&learner, NO_TOKEN, "maintenance/status", json!({})).await["isLearner"], true);
    let refusal = call(&learner, NO_TOKEN, "maintenance/alarm", json!({})).await;
    assert_eq!(refusal["message"], "etcdserver: rpc not supported for learner");
}

#[tokio::test]
async fn incomplete_new_cluster_reports_version_3_0_only_to_its_members() {
    let mut servers = members::<3>(&[]);
    start(&mut servers[..2]).await;

    let ports = servers[0].ports;
    for (port, expected) in [(ports.peer, "3.0.0"), (ports.client, "3.5.0")] {
        let has_version = async || {
            let body = http::request(ports.at(port), "GET", "/version", "").await.unwrap().body;
            let versions: Value = serde_json::from_slice(&body).unwrap();
            if versions["etcdcluster"] == expected { Ok(()) } else { Err(versions.to_string()) }
        };
        eventually(expected, has_version).await.unwrap();
    }
}

#[tokio::test]
async fn client_of_api_v2_is_logged_once() {
    let [mut server] = members(&[]);
    server.launch().await.unwrap();
    for path in ["/v2/machines", "/v2/keys/service"] {
        assert_eq!(http::request(server.address(), "GET", path, "").await.unwrap().status, "404 Not Found");
    }
    server.stop().await.unwrap();

    let lines = logged(&server, "a client uses API v2, which is not supported").await;
    assert!(matches!(&lines[..], [line] if line["remote-addr"].is_string()), "{lines:?}");
}
