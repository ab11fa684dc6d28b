//! Embedded members in directories that the caller names.

use std::fs;

use keelson::embed::Member;
use keelson::messages::MemberAddRequest;
use testkit::Server;
use testkit::ports::Ports;

use crate::common::{connect, get, put};

/// The two have log files of different sizes, so each writes more than the smaller size.
pub(crate) async fn directory_passes_between_the_library_and_the_binary() {
    let value = "v".repeat(1 << 20);
    let write = async |endpoint: &str, key: &str| {
        let client = connect(endpoint).await;
        for _ in 0..5 {
            put(&client, key, &value).await.unwrap();
        }
    };

    let parent = tempfile::tempdir().unwrap();
    let data_dir = parent.path().join("data");
    let member = Member::start_in(&data_dir).unwrap();
    write(member.endpoint(), "first").await;
    member.stop().unwrap();

    let mut server = Server::start_with_data(testkit::tools::ours(), &data_dir, Ports::free()).await.unwrap();
    write(&server.endpoint(), "second").await;
    assert!(Member::start_in(server.data_dir()).is_err());
    server.kill();

    let member = Member::start_in(server.data_dir()).unwrap();
    write(member.endpoint(), "third").await;
    member.stop().unwrap();

    server.launch().await.unwrap();
    let client = connect(&server.endpoint()).await;
    for key in ["first", "second", "third"] {
        assert!(get(&client, key).await == value, "{key}");
    }
}

pub(crate) async fn directory_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let first = Member::start_in(&dir).unwrap();
    let error = Member::start_in(&dir).unwrap_err().to_string();
    assert!(error.contains("lock"), "{error}");
    put(&connect(first.endpoint()).await, "a", "1").await.unwrap();

    drop(first);
    let second = Member::start_in(&dir).unwrap();
    assert_eq!(get(&connect(second.endpoint()).await, "a").await, "1");
}

pub(crate) async fn damaged_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    Member::start_in(&dir).unwrap().stop().unwrap();
    let name = "0000000000000000-0000000000000000.wal";
    let log = dir.path().join("member/wal").join(name);
    let mut bytes = fs::read(&log).unwrap();
    bytes[40] ^= 0xff;
    fs::write(&log, &bytes).unwrap();

    let error = Member::start_in(&dir).unwrap_err().to_string();
    assert!(error.contains(name), "{error}");
    assert!(fs::read(&log).unwrap() == bytes);

    assert!(Member::start_in(&log).is_err());
    assert!(Member::start_in("").is_err());
}

pub(crate) async fn directory_of_a_larger_cluster_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start_in(&dir).unwrap();
    let silent_peer = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let peer_url = format!("http://{}", silent_peer.local_addr().unwrap());
    let add = MemberAddRequest { peer_ur_ls: vec![peer_url], ..Default::default() };
    connect(member.endpoint()).await.member_add(add).await.unwrap();
    member.stop().unwrap();

    let error = Member::start_in(&dir).unwrap_err().to_string();
    assert!(error.contains("a cluster with other members"), "{error}");
}
