//! Transfers of databases between members.

use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::StatusCode;
use prost::Message as _;
use proto::raftpb::{Message, MessageType};
use sim_disk::Keep;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::common::*;

const NAME: &str = "/0000000000000005.snap.db";

fn snapshot() -> Message {
    Message { index: 5, ..message(MessageType::MsgSnap, ONE, TWO, 3) }
}

/// A few MiB without repetitions.
fn database() -> Vec<u8> {
    (0..1_u32 << 20).flat_map(u32::to_be_bytes).collect()
}

async fn pair() -> (Node, Node) {
    let (one, two) = (Node::start(ONE).await, Node::start(TWO).await);
    one.add(&two);
    (one, two)
}

/// Sends these pieces of a database that is announced with `len` bytes.
async fn send(one: &Node, len: usize, portions: impl Iterator<Item = Bytes>) {
    let (sender, body) = mpsc::channel(1);
    one.transport.send_snapshot(snapshot(), len as u64, body);
    for portion in portions {
        // This fails after the transfer was aborted.
        let _ = with_timeout(sender.send(portion)).await;
    }
}

fn portions(database: &[u8]) -> impl Iterator<Item = Bytes> {
    database.chunks(70_001).map(Bytes::copy_from_slice)
}

fn envelope(message: &Message) -> BytesMut {
    let mut bytes = BytesMut::from(&(message.encoded_len() as u64).to_be_bytes()[..]);
    bytes.extend(message.encode_to_vec());
    bytes
}

#[tokio::test]
async fn snapshot_database_arrives_complete_and_durable() {
    let (mut one, mut two) = pair().await;
    let database = database();
    send(&one, database.len(), portions(&database)).await;
    two.wait_for(Event::Snapshot(snapshot(), NAME.into())).await;
    one.wait_for(Event::SnapshotSent(TWO, true)).await;
    // Only synced data is left after a crash.
    let files = two.disk.after_crash(Keep::None).files();
    let [(path, content)] = <[_; 1]>::try_from(Vec::from_iter(files)).unwrap();
    assert_eq!(path, Path::new(NAME));
    assert!(content == database);
}

#[tokio::test]
async fn snapshot_that_ends_early_leaves_no_file() {
    let (mut one, mut two) = pair().await;
    let database = database();
    let half = &database[..database.len() / 2];
    send(&one, database.len(), portions(half)).await;
    one.wait_for(Event::SnapshotSent(TWO, false)).await;
    no_file_and_no_snapshot(&mut two).await;
}

#[tokio::test]
async fn snapshot_longer_than_announced_is_rejected() {
    let (mut one, mut two) = pair().await;
    let database = database();
    send(&one, database.len() - 1, portions(&database)).await;
    one.wait_for(Event::SnapshotSent(TWO, false)).await;
    no_file_and_no_snapshot(&mut two).await;
}

#[tokio::test]
async fn snapshot_rejected_by_inspection_leaves_no_file() {
    let (mut one, mut two) = pair().await;
    two.set_inspect(|_| Err("it is of yesterday".to_owned()));
    send(&one, 4, std::iter::once(Bytes::from_static(b"data"))).await;
    one.wait_for(Event::SnapshotSent(TWO, false)).await;
    no_file_and_no_snapshot(&mut two).await;
}

#[tokio::test]
async fn snapshot_is_saved_under_the_index_found_by_inspection() {
    let (mut one, mut two) = pair().await;
    two.set_inspect(|message| Ok(Message { index: 9, ..message }));
    send(&one, 4, std::iter::once(Bytes::from_static(b"data"))).await;
    let name = "/0000000000000009.snap.db";
    let expected = Message { index: 9, ..snapshot() };
    two.wait_for(Event::Snapshot(expected, name.into())).await;
    one.wait_for(Event::SnapshotSent(TWO, true)).await;
    let files = two.disk.after_crash(Keep::None).files();
    assert_eq!(files.keys().collect::<Vec<_>>(), [Path::new(name)]);
}

/// Waits until the temporary file is removed.
async fn no_file_and_no_snapshot(two: &mut Node) {
    two.next_where(|event| match event {
        Event::Snapshot(..) => panic!("{event:?}"),
        Event::FileRemoved(_) => Some(()),
        _ => None,
    })
    .await;
    assert!(two.disk.files().is_empty(), "{:?}", two.disk.files().keys());
}

#[tokio::test]
async fn snapshot_on_a_full_disk_leaves_no_file() {
    let (mut one, mut two) = pair().await;
    two.disk.set_capacity(Some(1 << 20));
    let database = database();
    send(&one, database.len(), portions(&database)).await;
    one.wait_for(Event::SnapshotSent(TWO, false)).await;
    no_file_and_no_snapshot(&mut two).await;
}

/// etcd's sender also waits this long. Sending everything again would not make the disk faster.
#[tokio::test]
async fn snapshot_sender_waits_an_hour_for_the_response() {
    let mut one = Node::start(ONE).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    one.transport.add_peer(TWO, &[url]);
    send(&one, 4, std::iter::once(Bytes::from_static(b"data"))).await;
    let mut connection = loop {
        let (mut socket, _) = with_timeout(listener.accept()).await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"data") && with_timeout(socket.read_buf(&mut request)).await.unwrap() > 0 {
            if request.starts_with(b"GET") {
                break;
            }
        }
        if request.starts_with(b"POST /raft/snapshot") {
            break socket;
        }
    };
    tokio::time::pause();
    for _ in 0..60 {
        tokio::time::advance(Duration::from_secs(60)).await;
        tokio::task::yield_now().await;
    }
    tokio::time::resume();
    let response = b"HTTP/1.1 204 No Content\r\n\r\n";
    connection.write_all(response).await.unwrap();
    let arrived = one.next_where(|event| match event {
        Event::SnapshotSent(TWO, arrived) => Some(arrived),
        _ => None,
    });
    assert!(arrived.await);
}

#[tokio::test]
async fn snapshot_to_an_unreachable_or_unknown_peer_fails() {
    let (mut one, mut two) = pair().await;
    two.end_process().await;
    send(&one, 4, std::iter::once(Bytes::from_static(b"data"))).await;
    one.wait_for(Event::SnapshotSent(TWO, false)).await;
    one.transport.remove_peer(TWO);
    send(&one, 4, std::iter::once(Bytes::from_static(b"data"))).await;
    one.wait_for(Event::SnapshotSent(TWO, false)).await;
}

#[tokio::test]
async fn snapshot_errors_have_the_status_and_text_of_etcd() {
    let mut two = Node::start(TWO).await;
    two.mark_removed(ONE);
    let other = types::MemberId(0x33);
    let vote = message(MessageType::MsgVote, other, TWO, 1);
    let misaddressed = message(MessageType::MsgSnap, other, ONE, 1);
    let too_long = (64_u64 << 20) + 1;
    let too_long_text =
        format!("failed to decode raft message (a length of {too_long} is above the limit)\n");
    for (body, status, text) in [
        (envelope(&vote), StatusCode::BAD_REQUEST, "wrong raft message type\n"),
        (BytesMut::from(&too_long.to_be_bytes()[..]), StatusCode::BAD_REQUEST, &too_long_text),
        (
            BytesMut::from(&b"short"[..]),
            StatusCode::BAD_REQUEST,
            "failed to decode raft message (unexpected EOF)\n",
        ),
        (
            envelope(&misaddressed),
            StatusCode::PRECONDITION_FAILED,
            "cannot process message to mismatch member\n",
        ),
        (
            envelope(&snapshot()),
            StatusCode::FORBIDDEN,
            r#"{"message":"cannot process message from removed member"}"#,
        ),
    ] {
        let response = call(&two.url, request("POST", "/raft/snapshot", other, TWO, body.freeze())).await;
        assert_eq!((response.status(), &response.body()[..]), (status, text.as_bytes()));
    }
    assert!(two.disk.files().is_empty());
    assert!(!two.pending_events().iter().any(|event| matches!(event, Event::Snapshot(..))));
}

#[tokio::test]
async fn snapshot_connection_that_breaks_leaves_no_file() {
    let mut two = Node::start(TWO).await;
    let mut socket = TcpStream::connect(two.address).await.unwrap();
    let envelope = envelope(&snapshot());
    let head = format!(
        "POST /raft/snapshot HTTP/1.1\r\nhost: two\r\nx-server-from: 11\r\nx-server-version: 3.7.1\r\n\
         x-min-cluster-version: 3.0.0\r\nx-etcd-cluster-id: {CLUSTER}\r\ncontent-length: {}\r\n\r\n",
        envelope.len() + 100,
    );
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.write_all(&envelope).await.unwrap();
    socket.write_all(b"not a hundred bytes").await.unwrap();
    socket.shutdown().await.unwrap();
    let mut response = Vec::new();
    let _ = with_timeout(socket.read_to_end(&mut response)).await;
    no_file_and_no_snapshot(&mut two).await;
}
