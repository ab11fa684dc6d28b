//! Calls of the client to our server and to etcd's.

use std::path::Path;
use std::time::Duration;

use client::{Cause, Client, Config, Error, User};
use proto::etcdserverpb::*;
use testkit::on_each_server;
use testkit::ports::Ports;
use testkit::tools::ours;

use crate::common::{get, put, start, watch};

on_each_server! {
    client_makes_calls_of_every_kind,
    server_errors_keep_their_code_and_message,
    token_is_renewed_when_the_server_has_forgotten_it,
}

async fn client_makes_calls_of_every_kind(program: &Path) {
    let (server, client) = start(program).await;
    let mut watcher = client.watch(watch("a")).await.unwrap();
    let lease = client.lease_grant(LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap();
    assert_eq!(lease.id, 7);
    let mut kept = client.keep_alive(7).await.unwrap();
    assert_eq!(kept.next().await.unwrap().unwrap().ttl, 60);
    client.put(put("a", "1")).await.unwrap();
    assert_eq!(client.range(get("a")).await.unwrap().kvs[0].value, "1");
    let event = watcher.next().await.unwrap().unwrap();
    assert_eq!(event.events[0].kv.as_ref().unwrap().value, "1");
    let status = client.at(&server.endpoint()).unwrap().status(StatusRequest {}).await.unwrap();
    assert!(status.db_size > 0);
    let (mut snapshot, mut size) = (client.snapshot(), 0);
    while let Some(part) = snapshot.next().await {
        size += part.unwrap().blob.len();
    }
    // The database has whole pages, and is followed by its hash.
    assert_eq!(size % 4096, 32);
    client.lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    assert_eq!(client.keep_alive_once(7).await.unwrap_err(), Error::LeaseGone { lease: 7 });
}

async fn server_errors_keep_their_code_and_message(program: &Path) {
    let (_server, client) = start(program).await;
    let refusal = client.put(put("", "1")).await.unwrap_err();
    let message = "etcdserver: key is not provided".to_owned();
    let code = tonic::Code::InvalidArgument;
    assert_eq!(refusal, Error::Server { code, message });
}

async fn token_is_renewed_when_the_server_has_forgotten_it(program: &Path) {
    let (mut server, client) = start(program).await;
    client
        .user_add(AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() })
        .await
        .unwrap();
    client
        .user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() })
        .await
        .unwrap();
    client.auth_enable(AuthEnableRequest {}).await.unwrap();
    let mut config = Config::new([server.endpoint()]);
    let user = |password: &str| User::Password { name: "root".into(), password: password.into() };
    config.user = Some(user("wrong"));
    let refusal = Client::connect(config.clone()).await.err().unwrap();
    let message = "etcdserver: authentication failed, invalid user ID or password";
    assert_eq!(refusal.server_message(), Some(message));
    config.user = Some(user("secret"));
    let root = Client::connect(config).await.unwrap();
    root.put(put("a", "1")).await.unwrap();
    // Servers keep tokens only in memory.
    server.stop().await.unwrap();
    server.launch().await.unwrap();
    root.range(get("a")).await.unwrap();
}

#[tokio::test]
async fn deadline_error_names_the_unreachable_member() {
    let endpoint = format!("127.0.0.1:{}", Ports::next());
    let client = Client::connect(Config::new([&*endpoint])).await.unwrap();
    let hasty = client.with_timeout(Duration::from_millis(300));
    let Error::Deadline(Some(last)) = hasty.put(put("a", "1")).await.unwrap_err() else {
        panic!("it did not wait for a connection")
    };
    assert_eq!((last.endpoint, last.cause), (endpoint, Cause::Refused));
}

#[tokio::test]
async fn deadline_error_says_whether_the_call_was_sent() {
    let (server, connected) = start(ours()).await;
    connected.reached().await.unwrap();
    server.freeze().unwrap();
    let timeout = Duration::from_millis(300);
    // The server's threads may respond until the signal has reached them.
    let sent = loop {
        if let Err(error) = connected.with_timeout(timeout).put(put("a", "1")).await {
            break error;
        }
    };
    assert!(!sent.is_unsent(), "{sent:?}");

    for endpoint in [server.endpoint(), format!("127.0.0.1:{}", Ports::next())] {
        let client = Client::connect(Config::new([endpoint])).await.unwrap().with_timeout(timeout);
        for error in [
            client.put(put("a", "1")).await.unwrap_err(),
            client.kv().watch("a", 0).await.unwrap_err(),
            client.range_stream(get("a")).next().await.unwrap().unwrap_err(),
        ] {
            assert!(error.is_unsent() && error.is_transient(), "{error:?}");
        }
    }
}
