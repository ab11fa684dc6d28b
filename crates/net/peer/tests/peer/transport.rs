//! Messages between members, and how members notice that others are gone.

#![allow(clippy::disallowed_methods, reason = "tests use unbounded channels")]

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use peer::codec::{Codec, Decoder};
use peer::{CallError, QUEUE_MESSAGES, Transport};
use prost::Message as _;
use proto::raftpb::{Entry, Message, MessageType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tracing::field::{Field, Visit};
use tracing::span;
use types::MemberId;

use crate::common::*;

/// The number of streams from one peer.
const BOTH: usize = 2;

async fn pair() -> (Node, Node) {
    let (mut one, mut two) = (Node::start(ONE).await, Node::start(TWO).await);
    one.add(&two);
    two.add(&one);
    one.streams(BOTH).await;
    two.streams(BOTH).await;
    (one, two)
}

/// Opens a stream as another member does.
async fn open(node: &Node, path: &str, from: MemberId) -> Incoming {
    let socket = TcpStream::connect(node.address).await.unwrap();
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await.unwrap();
    tokio::spawn(connection);
    let request = request("GET", path, from, node.id, Empty::<Bytes>::new());
    let response = sender.send_request(request).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.headers()["x-server-version"], "3.7.1");
    assert_eq!(response.headers()["x-etcd-cluster-id"], CLUSTER.to_string());
    response.into_body()
}

/// The next bytes of a stream; `None` if it has ended.
async fn next(stream: &mut Incoming) -> Option<Bytes> {
    let frame = with_timeout(stream.frame()).await?;
    Some(frame.unwrap().into_data().unwrap())
}

async fn read(stream: &mut Incoming, decoder: &mut Decoder) -> Message {
    loop {
        if let Some(message) = decoder.next_message().unwrap() {
            return message;
        }
        decoder.push(&next(stream).await.unwrap());
    }
}

fn append(from: MemberId, to: MemberId, index: u64) -> Message {
    Message {
        log_term: 1,
        index,
        commit: index,
        entries: vec![Entry { term: 1, index: index + 1, ..Default::default() }],
        ..message(MessageType::MsgApp, from, to, 1)
    }
}

#[tokio::test]
async fn peer_streams_keep_the_order_of_messages() {
    const COUNT: u64 = 1000;
    let (mut one, mut two) = pair().await;
    let messages = |from, to| -> Vec<_> {
        (0..COUNT)
            .flat_map(|n| [append(from, to, n), message(MessageType::MsgAppResp, from, to, n)])
            .collect()
    };
    let sent = [messages(ONE, TWO), messages(TWO, ONE)];
    one.transport.send(sent[0].clone());
    two.transport.send(sent[1].clone());
    for (to, sent) in [(&mut two, &sent[0]), (&mut one, &sent[1])] {
        let mut arrived = Vec::new();
        while arrived.len() < sent.len() {
            arrived.push(to.message().await);
        }
        for kind in [MessageType::MsgApp, MessageType::MsgAppResp] {
            let of_kind = |messages: &[Message]| -> Vec<_> {
                messages.iter().filter(|message| message.r#type() == kind).cloned().collect()
            };
            assert_eq!(of_kind(&arrived), of_kind(sent));
        }
    }
}

#[tokio::test]
async fn peer_messages_are_posted_while_there_is_no_stream() {
    let (mut one, mut two) = (Node::start(ONE).await, Node::start(TWO).await);
    one.add(&two);
    let vote = message(MessageType::MsgVote, ONE, TWO, 7);
    one.transport.send(vec![vote.clone()]);
    assert_eq!(two.message().await, vote);
    two.wait_for(Event::Served("/raft".into(), StatusCode::NO_CONTENT)).await;

    // `two` has not added `one` as a peer, but knows its URL from the request.
    let response = message(MessageType::MsgVoteResp, TWO, ONE, 7);
    two.transport.send(vec![response.clone()]);
    assert_eq!(one.message().await, response);
    one.wait_for(Event::Served("/raft".into(), StatusCode::NO_CONTENT)).await;
}

/// A linearizable read waits for a new heartbeat response, and so for all that are queued before it.
#[tokio::test]
async fn peer_heartbeats_do_not_pile_up_while_there_is_no_stream() {
    let (one, mut two) = (Node::start(ONE).await, Node::start(TWO).await);
    one.add(&two);
    let response = |term| message(MessageType::MsgHeartbeatResp, ONE, TWO, term);
    one.transport.send((1..=20).map(response).collect());
    for term in 1..=4 {
        assert_eq!(two.message().await, response(term));
    }

    one.transport.send(vec![response(21)]);
    assert_eq!(two.message().await, response(21));
}

#[tokio::test]
async fn peer_is_notified_that_it_was_removed() {
    let (mut one, two) = (Node::start(ONE).await, Node::start(TWO).await);
    two.mark_removed(ONE);
    for path in ["/raft/stream/message/11", "/raft/stream/msgapp/11"] {
        let refused = call(&two.url, request("GET", path, ONE, TWO, Bytes::new())).await;
        assert_eq!(refused.status(), StatusCode::GONE);
        assert_eq!(refused.body(), "removed member\n");
    }
    let body = message(MessageType::MsgVote, ONE, TWO, 1).encode_to_vec().into();
    let refused = call(&two.url, request("POST", "/raft", ONE, TWO, body)).await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    one.add(&two);
    one.wait_for(Event::Removed).await;
}

#[tokio::test]
async fn peer_errors_have_the_status_and_text_of_etcd() {
    let mut two = Node::start(TWO).await;
    two.transport.add_peer(ONE, &["http://127.0.0.1:9".to_owned()]);
    let vote: Bytes = message(MessageType::MsgVote, ONE, TWO, 1).encode_to_vec().into();
    let misaddressed: Bytes = message(MessageType::MsgVote, ONE, ONE, 1).encode_to_vec().into();
    let with = |name: &'static str, value: &'static str, mut request: Request<Bytes>| {
        request.headers_mut().insert(name, value.parse().unwrap());
        request
    };
    let post = |path: &str, body: &Bytes| request("POST", path, ONE, TWO, body.clone());
    let get = |path: &str| request("GET", path, ONE, TWO, Bytes::new());
    let stream = "/raft/stream/message/11";
    // A sender that receives 403 would assume that it was removed from the cluster.
    let astray_text = "cannot process message to mismatch member\n";
    for (request, status, text) in [
        (with("x-etcd-cluster-id", "c2", post("/raft", &vote)), 412, "cluster ID mismatch\n"),
        (with("x-etcd-cluster-id", "c2", get(stream)), 412, "cluster ID mismatch\n"),
        (with("x-server-version", "2.3.8", get(stream)), 412, "incompatible version\n"),
        (with("x-server-version", "", get(stream)), 412, "incompatible version\n"),
        (with("x-min-cluster-version", "3.8.0", get(stream)), 412, "incompatible version\n"),
        (with("x-raft-to", "33", get(stream)), 412, "to field mismatch\n"),
        (post("/raft", &misaddressed), 412, astray_text),
        (post("/raft", &Bytes::from_static(&[0xff])), 400, "error unmarshalling raft message\n"),
        (get("/raft/stream/else/11"), 404, "invalid path\n"),
        (get("/raft/stream/message/xyz"), 404, "invalid from\n"),
        (get("/raft/stream/message/"), 404, "invalid from\n"),
        (get("/raft/stream/message/33"), 404, "error sender not found\n"),
        (get("/raft/else"), 404, "404 page not found\n"),
        (get("/raft"), 405, "Method Not Allowed\n"),
        (post(stream, &vote), 405, "Method Not Allowed\n"),
        (post("/raft", &vote), 204, ""),
    ] {
        let requested = format!("{request:?}");
        let response = call(&two.url, request).await;
        assert_eq!(response.status(), status, "{requested}");
        assert_eq!(response.body(), text, "{requested}");
    }
    let taken = two.pending_events().into_iter().filter(|event| matches!(event, Event::Message(_)));
    assert_eq!(taken.count(), 1);
}

#[tokio::test]
async fn peer_lost_is_reported_when_its_process_ends() {
    let (mut one, mut two) = pair().await;
    two.end_process().await;
    one.wait_for(Event::Disconnected(Some(TWO))).await;
    one.wait_for(Event::Lost(TWO)).await;
    assert_eq!(one.transport.active_since(TWO), None);
}

#[tokio::test]
async fn peer_lost_is_not_reported_for_a_silent_peer() {
    let (mut one, mut two) = pair().await;
    let listener = two.stop_responding().await;
    let mut silent = Vec::new();
    while silent.len() <= 2 * BOTH {
        silent.push(with_timeout(listener.accept()).await.unwrap());
    }
    let outcome = one.pending_events();
    assert!(outcome.contains(&Event::Disconnected(Some(TWO))));
    assert!(!outcome.contains(&Event::Lost(TWO)), "{outcome:?}");
    drop((listener, silent));
    one.wait_for(Event::Lost(TWO)).await;
}

#[tokio::test]
async fn peer_queue_drops_messages_when_full_but_not_heartbeats() {
    let mut two = Node::start(TWO).await;
    two.transport.add_peer(ONE, &["http://127.0.0.1:9".to_owned()]);
    let mut stream = open(&two, "/raft/stream/message/11", ONE).await;
    let one_too_many = QUEUE_MESSAGES as u64 + 1;
    let mut messages: Vec<_> =
        (1..=one_too_many).map(|term| message(MessageType::MsgAppResp, TWO, ONE, term)).collect();
    let heartbeat = message(MessageType::MsgHeartbeat, TWO, ONE, 1);
    messages.push(heartbeat.clone());
    // This test runs on one thread, so nothing is written during this call.
    two.transport.send(messages.clone());
    two.wait_for(Event::Unreachable(ONE)).await;
    let mut decoder = Decoder::new(Codec::Message, TWO, ONE);
    assert_eq!(read(&mut stream, &mut decoder).await, heartbeat);
    for expected in &messages[..QUEUE_MESSAGES] {
        assert_eq!(read(&mut stream, &mut decoder).await, *expected);
    }
    let after = message(MessageType::MsgAppResp, TWO, ONE, 1 << 40);
    two.transport.send(vec![after.clone()]);
    assert_eq!(read(&mut stream, &mut decoder).await, after);
}

#[tokio::test]
async fn peer_is_unreachable_if_its_stream_ends_with_waiting_messages() {
    let mut two = Node::start(TWO).await;
    two.transport.add_peer(ONE, &["http://127.0.0.1:9".to_owned()]);
    let open = request("GET", "/raft/stream/msgapp/11", ONE, TWO, Empty::<Bytes>::new());
    let unread_stream = two.transport.serve(open).await;
    assert_eq!(unread_stream.status(), StatusCode::OK);
    two.transport.send(vec![append(TWO, ONE, 0)]);
    drop(unread_stream);
    assert!(
        !two.pending_events().contains(&Event::Unreachable(ONE)),
        "the thread that drops a stream may hold the lock of raft"
    );
    two.wait_for(Event::Unreachable(ONE)).await;
}

#[tokio::test]
async fn peer_stream_is_replaced_by_a_newer_one() {
    let two = Node::start(TWO).await;
    two.transport.add_peer(ONE, &["http://127.0.0.1:9".to_owned()]);
    for (path, codec, message) in [
        ("/raft/stream/msgapp/11", Codec::MsgApp, append(TWO, ONE, 0)),
        ("/raft/stream/message/11", Codec::Message, message(MessageType::MsgVote, TWO, ONE, 1)),
    ] {
        let mut older = open(&two, path, ONE).await;
        let mut newer = open(&two, path, ONE).await;
        assert_eq!(next(&mut older).await, None);
        two.transport.send(vec![message.clone()]);
        let mut decoder = Decoder::new(codec, TWO, ONE);
        assert_eq!(read(&mut newer, &mut decoder).await, message);
    }
}

#[tokio::test]
async fn peer_stream_sends_heartbeats_when_idle() {
    let two = Node::start(TWO).await;
    two.transport.add_peer(ONE, &["http://127.0.0.1:9".to_owned()]);
    let mut stream = open(&two, "/raft/stream/msgapp/11", ONE).await;
    assert_eq!(next(&mut stream).await.unwrap(), [0_u8][..]);
}

#[tokio::test]
async fn peer_is_active_while_it_has_a_stream() {
    let (mut one, mut two) = (Node::start(ONE).await, Node::start(TWO).await);
    one.add(&two);
    assert_eq!(one.transport.active_since(TWO), None);
    two.add(&one);
    one.wait_for(Event::Connected(Some(TWO))).await;
    let since = one.transport.active_since(TWO).unwrap();
    two.streams(BOTH).await;
    two.transport.send(vec![append(TWO, ONE, 0)]);
    one.message().await;
    assert_eq!(one.transport.active_since(TWO), Some(since));
    two.transport.remove_peer(ONE);
    one.wait_for(Event::Disconnected(Some(TWO))).await;
    assert_eq!(one.transport.active_since(TWO), None);
    assert_eq!(one.transport.active_since(MemberId(0x33)), None);
}

#[tokio::test]
async fn peer_client_rejects_responses_above_the_limit() {
    let two = Node::start(TWO).await;
    let probe = request("GET", "/raft/probing", ONE, TWO, Bytes::new());
    let client = peer::Client::new(None, Duration::from_secs(5));
    let outcome = client.call(&two.url, probe, Duration::from_secs(60), 3).await;
    assert_matches!(outcome, Err(CallError::TooLong));
}

#[test]
fn transport_handles_only_its_own_paths() {
    for path in ["/raft", "/raft/snapshot", "/raft/stream/msgapp/11", "/keelson/changes"] {
        assert!(Transport::is_raft_path(path), "{path}");
    }
    for path in ["/", "/members", "/rafting", "/version", "/keelson/changes/"] {
        assert!(!Transport::is_raft_path(path), "{path}");
    }
}

/// Collects the errors that are logged while a peer can't be reached.
#[derive(Clone, Default)]
struct LoggedErrors(Arc<Mutex<Vec<String>>>);

impl tracing::Subscriber for LoggedErrors {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() == tracing::Level::WARN
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn event(&self, event: &tracing::Event<'_>) {
        event.record(&mut self.clone());
    }
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

impl Visit for LoggedErrors {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "error" {
            self.0.lock().push(value.to_owned());
        }
    }
    fn record_debug(&mut self, _: &Field, _: &dyn std::fmt::Debug) {}
}

#[tokio::test]
async fn peer_errors_are_logged_once_until_it_is_reached() {
    let logged_errors = LoggedErrors::default();
    // With only one subscriber, tracing lets the first thread that reaches a log statement enable or disable
    // it for all threads. That may be the thread of another test, which has no subscriber. With two, it
    // queries both.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    let _logging = tracing::subscriber::set_default(logged_errors.clone());
    let (mut one, mut two) = (Node::start(ONE).await, Node::start(TWO).await);
    let listener = two.stop_responding().await;
    let (tell, mut dialed) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut method = [0; 3];
            if socket.read_exact(&mut method).await.is_ok() && method == *b"GET" {
                let _ = tell.send(());
            }
        }
    });
    one.add(&two);
    for round in 0..6 {
        with_timeout(dialed.recv()).await.unwrap();
        one.transport.send(vec![message(MessageType::MsgVote, ONE, TWO, round)]);
        one.wait_for(Event::Unreachable(TWO)).await;
    }
    let logged_errors = logged_errors.0.lock().clone();
    assert!(!logged_errors.is_empty());
    let different: BTreeSet<_> = logged_errors.iter().collect();
    assert_eq!(different.len(), logged_errors.len(), "{logged_errors:#?}");
}

#[tokio::test]
async fn peer_that_ends_streams_at_once_is_not_flooded_with_connections() {
    let (mut one, mut two) = (Node::start(ONE).await, Node::start(TWO).await);
    let listener = two.stop_responding().await;
    let (tell, mut requested) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut head = [0; 15];
            if socket.read_exact(&mut head).await.is_ok() {
                let _ = tell.send(head);
                let empty = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
                let _ = socket.write_all(empty).await;
                // The whole request has to be read before the connection is closed, or the response could be
                // lost.
                tokio::spawn(async move { tokio::io::copy(&mut socket, &mut tokio::io::sink()).await });
            }
        }
    });
    let began = std::time::Instant::now();
    one.add(&two);
    // The first probe is sent after 4 s, or later on a busy machine.
    let mut dials = 0;
    while !with_timeout(requested.recv()).await.unwrap().ends_with(b"probi") {
        dials += 1;
    }
    assert!(one.pending_events().contains(&Event::Disconnected(Some(TWO))));
    // Each of two streams is tried five times a second.
    let secs = began.elapsed().as_secs() + 1;
    assert!(dials < 15 * secs, "{dials} dials in {secs} s");
}
