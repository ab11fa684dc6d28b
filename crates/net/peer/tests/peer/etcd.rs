//! A cluster of two members: a transport and the original etcd.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use http::{Request, StatusCode};
use prost::Message as _;
use proto::raftpb::{Message, MessageType};
use testkit::tools;
use types::{ClusterId, MemberId};

use crate::common::*;

/// The first member of a cluster with two, and the port for the second one, which it waits for.
struct Etcd {
    process: Child,
    url: String,
    second: TcpListener,
    _data: tempfile::TempDir,
}

impl Etcd {
    fn start() -> Self {
        let listen = || TcpListener::bind("127.0.0.1:0").unwrap();
        let url = |listener: &TcpListener| format!("http://{}", listener.local_addr().unwrap());
        let (client, peer, second) = (listen(), listen(), listen());
        let (client_url, peer_url) = (url(&client), url(&peer));
        let data = tempfile::tempdir().unwrap();
        drop((client, peer));
        let mut process = Command::new(tools::etcd())
            .args(["--name=first", "--data-dir"])
            .arg(data.path())
            .arg(format!("--listen-client-urls={client_url}"))
            .arg(format!("--advertise-client-urls={client_url}"))
            .arg(format!("--listen-peer-urls={peer_url}"))
            .arg(format!("--initial-advertise-peer-urls={peer_url}"))
            .arg(format!("--initial-cluster=first={peer_url},second={}", url(&second)))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        let serves = |line: &String| line.contains("\"serving peer traffic\"");
        assert!(log.by_ref().map_while(Result::ok).any(|line| serves(&line)));
        // Its log has to be read, or it would block when the pipe is full.
        std::thread::spawn(move || log.for_each(drop));
        Etcd { process, url: peer_url, second, _data: data }
    }

    /// The cluster, and the members by their peer URLs.
    async fn members(&self) -> (ClusterId, BTreeMap<String, MemberId>) {
        let response = get(&self.url, "/members").await;
        assert_eq!(response.status(), StatusCode::OK);
        let cluster = response.headers()["x-etcd-cluster-id"].to_str().unwrap();
        let cluster = ClusterId(u64::from_str_radix(cluster, 16).unwrap());
        let members: serde_json::Value = serde_json::from_slice(response.body()).unwrap();
        let member = |member: &serde_json::Value| {
            let url = member["peerURLs"][0].as_str().unwrap().to_owned();
            (url, MemberId(member["id"].as_u64().unwrap()))
        };
        (cluster, members.as_array().unwrap().iter().map(member).collect())
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn get(url: &str, path: &str) -> http::Response<Bytes> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = path.parse().unwrap();
    call(url, request).await
}

#[tokio::test]
#[ignore = "needs the real etcd: cargo xtask compare"]
async fn etcd_peer_port_responds_to_our_client() {
    let etcd = Etcd::start();
    let version: serde_json::Value = serde_json::from_slice(get(&etcd.url, "/version").await.body()).unwrap();
    assert!(version["etcdserver"].as_str().unwrap().starts_with("3."));
    let (_, members) = etcd.members().await;
    assert_eq!(members.len(), 2);
    let to = members[&etcd.url];
    let body = message(MessageType::MsgHeartbeat, ONE, to, 1).encode_to_vec();
    let refused = call(&etcd.url, request("POST", "/raft", ONE, to, body.into())).await;
    assert_eq!(refused.status(), StatusCode::PRECONDITION_FAILED);
    assert_eq!(refused.body(), "cluster ID mismatch\n");
}

/// The response of a follower that agrees to everything.
fn follower_response(message: &Message) -> Option<Message> {
    let kind = match message.r#type() {
        MessageType::MsgPreVote => MessageType::MsgPreVoteResp,
        MessageType::MsgVote => MessageType::MsgVoteResp,
        MessageType::MsgApp => MessageType::MsgAppResp,
        MessageType::MsgHeartbeat => MessageType::MsgHeartbeatResp,
        _ => return None,
    };
    Some(Message {
        r#type: kind as i32,
        from: message.to,
        to: message.from,
        term: message.term,
        index: message.index + message.entries.len() as u64,
        context: message.context.clone(),
        ..Default::default()
    })
}

#[tokio::test]
#[ignore = "needs the real etcd: cargo xtask compare"]
async fn etcd_leader_replicates_to_our_transport() {
    // The entries for two members, the leader's first entry and its name, which need more than one append.
    const ENOUGH: u64 = 4;
    let etcd = Etcd::start();
    let (cluster, members) = etcd.members().await;
    let first = members[&etcd.url];
    let second = *members.values().find(|id| **id != first).unwrap();
    let listener = etcd.second.try_clone().unwrap();
    let mut node = Node::start_at(listener, second, cluster, None);
    node.transport.add_peer(first, std::slice::from_ref(&etcd.url));
    node.wait_for(Event::Connected(Some(first))).await;
    let mut last = 2;
    loop {
        let message = node.message().await;
        assert_eq!((message.from, message.to), (first.0, second.0));
        if let Some(newest) = message.entries.last() {
            let indexes: Vec<_> = message.entries.iter().map(|entry| entry.index).collect();
            assert_eq!(indexes, Vec::from_iter(message.index + 1..=newest.index));
            assert!(message.index <= last, "there is a gap");
            last = newest.index;
        }
        if message.commit >= ENOUGH {
            break;
        }
        node.transport.send(follower_response(&message).into_iter().collect());
    }
    assert!(last >= ENOUGH);
}
