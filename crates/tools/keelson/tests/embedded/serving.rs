//! Tests client requests to an embedded member.

use std::process::Command;
use std::{env, fs, thread};

use keelson::ErrorKind;
use keelson::embed::Member;
use keelson::messages::MemberListRequest;

use crate::common::{address, connect, get, put};

pub(crate) async fn twenty_members_run_at_once() {
    let starting = [(); 20].map(|()| thread::spawn(Member::start));
    let members = starting.map(|thread| thread.join().unwrap().unwrap());
    for member in &members {
        let client = connect(member.endpoint()).await;
        assert_eq!(put(&client, "owner", member.endpoint()).await.unwrap(), 2);
    }

    for member in members {
        let client = connect(member.endpoint()).await;
        assert_eq!(get(&client, "owner").await, member.endpoint());
        member.stop().unwrap();
    }
}

pub(crate) async fn member_serves_json_and_advertises_its_port() {
    let member = Member::start().unwrap();
    assert!(address(&member).ip().is_loopback());
    let body = r#"{"key": "YQ==", "value": "MQ=="}"#;
    testkit::http::request(address(&member), "POST", "/v3/kv/put", body).await.unwrap();

    let client = connect(member.endpoint()).await;
    assert_eq!(get(&client, "a").await, "1");
    let listed = client.member_list(MemberListRequest::default()).await.unwrap().members;
    assert_eq!(listed[0].name, "default");
    assert_eq!(listed[0].client_ur_ls, [member.endpoint()]);
}

/// Runs the test above in a process with variables that would make it fail.
pub(crate) async fn member_ignores_variables_and_removes_its_temporary_directory() {
    let temporary = tempfile::tempdir().unwrap();
    let output = Command::new(env::current_exe().unwrap())
        .arg("member_serves_json_and_advertises_its_port")
        .env("TMPDIR", temporary.path())
        .env("ETCD_NAME", "other")
        .env("ETCD_ENABLE_GRPC_GATEWAY", "false")
        .env("ETCD_ROOT_PASSWORD", "a password")
        .output()
        .unwrap();

    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0);
}

pub(crate) async fn member_restarts_with_its_port_data_and_flags() {
    let mut member = Member::start_with(["--max-request-bytes", "1000"]).unwrap();
    let client = connect(member.endpoint()).await;
    put(&client, "a", "1").await.unwrap();
    let mut watcher = client.kv().watch("a", 0).await.unwrap();

    member.restart().unwrap();
    assert_eq!(client.endpoints(), [member.endpoint()]);
    assert_eq!(get(&client, "a").await, "1");
    let refusal = put(&client, "a", &"v".repeat(2000)).await.unwrap_err();
    assert_eq!(refusal.kind(), Some(ErrorKind::RequestTooLarge));
    put(&client, "a", "2").await.unwrap();
    assert_eq!(watcher.next().await.unwrap().unwrap().events.len(), 1);
    member.stop().unwrap();
}

pub(crate) async fn member_refuses_flags_that_it_would_ignore() {
    for (flag, text) in [
        ("--cert-file=a.crt", "its flags are --auth"),
        ("max-txn-ops=1", "does not take"),
        ("--max-txn-ops=many", "invalid value"),
        ("--max-txn-ops", "needs an argument"),
    ] {
        let error = Member::start_with([flag]).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }

    let dir = tempfile::tempdir().unwrap();
    Member::start_with([format!("--data-dir={}", dir.path().display())]).unwrap().stop().unwrap();
    assert!(dir.path().join("member").exists());
}
