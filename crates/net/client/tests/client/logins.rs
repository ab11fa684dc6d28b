//! A client with a password goes on after a restore, and reports a password that is no longer valid.

use std::path::Path;
use std::time::Duration;

use client::{Client, Config, ErrorKind, KeepAlive, User};
use proto::etcdserverpb::*;
use testkit::{Server, eventually, on_each_server};
use tokio::time::timeout;

use crate::common::{get, put, watch};
use crate::histories::{Accident, save, suffer};

on_each_server! {
    client_logs_in_again_after_a_restore,
}

/// etcd refuses an old token once its new log is as long as the old one was. So the old log must be longer
/// than all that the test appends after the restore.
const OLD_LOG_ENTRIES: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(120);

async fn client_logs_in_again_after_a_restore(program: &Path) {
    let mut server = start_with_users(program).await;
    let root = log_in(&server, "root").await;
    root.lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    for _ in 0..OLD_LOG_ENTRIES {
        root.put(put("old", "1")).await.unwrap();
    }
    let backup = save(&root, &server).await;

    // Each kind of request has its own client, so that none profits from another's login.
    let reader = log_in(&server, "root").await;
    let stream_reader = log_in(&server, "root").await;
    let writer = log_in(&server, "root").await;
    let impatient = log_in(&server, "root").await.with_timeout(Duration::from_millis(500));
    let renewer = log_in(&server, "root").await;
    let mut watcher = log_in(&server, "root").await.watch(watch("new")).await.unwrap();
    change_password(&root, "other", "not in the backup").await;
    let outdated = connect(&server, "other", "not in the backup").await;

    suffer(Accident::Restore, &mut server, program, &backup).await;

    let read = async { assert_eq!(reader.range(get("old")).await.unwrap().count, 1) };
    let stream = async { stream_reader.snapshot().next().await.unwrap().unwrap() };
    let read_in_time = eventually("a short call succeeds", async || {
        impatient.range(get("old")).await.map_err(|error| error.to_string())
    });
    let renew = async { renewer.keep_alive(7).await.unwrap().next().await.unwrap().unwrap() };
    let refused = async {
        assert_eq!(outdated.range(get("old")).await.unwrap_err().kind(), Some(ErrorKind::AuthFailed));
    };
    let write = async {
        // Only a write that the member has refused may be repeated by the client, and etcd refuses none.
        let first = writer.put(put("new", "1")).await;
        assert_eq!(first.is_ok(), program == testkit::tools::ours(), "{first:?}");
        if let Err(error) = first {
            assert!(error.may_have_taken_effect(), "{error:?}");
            writer.put(put("new", "1")).await.unwrap();
        }
        assert_eq!(writer.range(get("new")).await.unwrap().kvs[0].version, 1);
        assert_eq!(watcher.next().await.unwrap().unwrap().events.len(), 1);
    };
    let all = async { tokio::join!(read, stream, read_in_time, renew, refused, write) };
    let ((), _, read_in_time, renewed, (), ()) = timeout(TIMEOUT, all).await.unwrap();
    read_in_time.unwrap();
    assert_eq!(renewed.ttl, 600);
}

/// This runs only with Keelson, because older releases of etcd renew a lease without a valid token.
#[tokio::test]
async fn leases_end_with_the_refusal_of_the_login() {
    let server = start_with_users(testkit::tools::ours()).await;
    let root = log_in(&server, "root").await;
    let client = log_in(&server, "other").await;
    let mut leases = Vec::new();
    for id in [1, 2] {
        client.lease_grant(LeaseGrantRequest { ttl: 8, id }).await.unwrap();
        leases.push(client.keep_alive(id).await.unwrap());
    }

    change_password(&root, "other", "changed").await;

    for kept in leases {
        assert_eq!(end_of(kept).await.kind(), Some(ErrorKind::AuthFailed));
    }
}

async fn end_of(mut kept: KeepAlive) -> client::Error {
    loop {
        if let Err(error) = kept.next().await.unwrap() {
            return error;
        }
    }
}

/// Starts a server with the users `root` and `other`.
async fn start_with_users(program: &Path) -> Server {
    let server = Server::start(program, &["--bcrypt-cost=4"]).await.unwrap();
    let client = Client::connect(Config::new([server.endpoint()])).await.unwrap();
    for name in ["root", "other"] {
        let user = AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() };
        client.user_add(user).await.unwrap();
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: "root".into() };
        client.user_grant_role(grant).await.unwrap();
    }
    client.auth_enable(AuthEnableRequest {}).await.unwrap();
    server
}

async fn log_in(server: &Server, name: &str) -> Client {
    connect(server, name, "secret").await
}

async fn connect(server: &Server, name: &str, password: &str) -> Client {
    let user = Some(User::Password { name: name.into(), password: password.into() });
    let config = Config {
        user,
        dial_timeout: TIMEOUT,
        call_timeout: Some(TIMEOUT),
        ..Config::new([server.endpoint()])
    };
    Client::connect(config).await.unwrap()
}

async fn change_password(root: &Client, name: &str, password: &str) {
    let request =
        AuthUserChangePasswordRequest { name: name.into(), password: password.into(), ..Default::default() };
    root.user_change_password(request).await.unwrap();
}
