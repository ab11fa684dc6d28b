//! The receiving end of a stream: connects, reads messages, and connects again when the stream has ended.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use tokio::time::{sleep, timeout};

use crate::STREAM_TIMEOUT;
use crate::client::{CallError, full_body};
use crate::codec::{Codec, Decoder};
use crate::handshake::{LINEAGE_HEADER, RAFT_TO};
use crate::peer::Peer;
use crate::serve::{self, Rejection};

/// The size limit for the body of an error response, which is only one line of text.
const ERROR_TEXT_BYTES_MAX: usize = 64 << 10;
/// The delays between connection attempts, indexed by the number of consecutive failures. The delay after one
/// failure is still short, because a dead peer must be detected quickly so that another member can take over.
/// Even the longest delay is short, so that this member contacts a peer that has lost its data before that
/// peer bootstraps a new cluster.
const RETRY_DELAYS: [Duration; 4] = [
    Duration::from_millis(10),
    Duration::from_millis(10),
    Duration::from_millis(100),
    Duration::from_millis(200),
];

/// Reads one kind of stream from a peer. Runs until the peer is removed.
pub(crate) async fn read(peer: Arc<Peer>, codec: Codec) {
    let (mut failed, mut refused) = (0, 0);
    loop {
        let url = peer.url().unwrap_or_default();
        match open_stream(&peer, codec, &url).await {
            Ok(body) => {
                refused = 0;
                peer.log_stream(codec, None);
                let began = Instant::now();
                let reason = read_messages(&peer, codec, body).await;
                // Count a short-lived stream as a failure, so that the retry delay keeps growing.
                failed = if began.elapsed() < STREAM_TIMEOUT { failed + 1 } else { 0 };
                peer.log_stream(codec, Some(&reason));
            }
            Err(error) => {
                peer.switch_url(&url);
                peer.log_once(&format!("{error} ({url})"));
                refused = if matches!(error, CallError::Refused) { refused + 1 } else { 0 };
                if refused >= peer.url_count() {
                    peer.report_refused();
                }
                failed += 1;
            }
        }
        tokio::select! {
            () = sleep(RETRY_DELAYS[failed.min(RETRY_DELAYS.len() - 1)]) => {}
            () = early_retry(&peer, codec, failed) => {}
        }
    }
}

/// Returns when `connect_now` is called, but only after a minimum delay, so that two members that close each
/// other's connections don't reconnect in a busy loop.
async fn early_retry(peer: &Peer, codec: Codec, failed: usize) {
    sleep(RETRY_DELAYS[failed.min(1)]).await;
    peer.connect_requested(codec).await;
}

fn path(codec: Codec) -> &'static str {
    match codec {
        Codec::Message => serve::MESSAGE_STREAM,
        Codec::MsgApp => serve::MSGAPP_STREAM,
    }
}

async fn open_stream(peer: &Arc<Peer>, codec: Codec, url: &str) -> Result<Incoming, CallError> {
    let shared = &peer.shared;
    let mut request = Request::new(full_body(Bytes::new()));
    let target = format!("{}{}", path(codec), shared.config.id);
    *request.uri_mut() = target.parse().map_err(|_| CallError::Broken("invalid path".to_owned()))?;
    *request.headers_mut() = shared.headers();
    if let Ok(to) = HeaderValue::try_from(peer.id.to_string()) {
        request.headers_mut().insert(RAFT_TO, to);
    }
    let response = timeout(shared.config.read_timeout, shared.client.send(url, request))
        .await
        .map_err(|_| CallError::TimedOut)??;
    let (head, body) = response.into_parts();
    // Check the lineage (the bootstrap or restore that the peer's data descends from) if the header is
    // present. A peer sends it only to members of its own cluster.
    if let lineage @ Some(_) = head.headers.get(LINEAGE_HEADER)
        && !shared.incoming.admits(peer.id, peer.urls(), lineage)
    {
        return Err(CallError::Broken("the peer has another history".to_owned()));
    }
    if head.status == StatusCode::OK {
        return Ok(body);
    }
    let text = timeout(STREAM_TIMEOUT, Limited::new(body, ERROR_TEXT_BYTES_MAX).collect()).await;
    let text = text.ok().and_then(Result::ok).map(|text| text.to_bytes());
    let text = String::from_utf8_lossy(text.as_deref().unwrap_or_default()).into_owned();
    Err(CallError::Broken(match head.status {
        StatusCode::GONE => {
            shared.incoming.removed_from_cluster();
            "this member was removed from the cluster".to_owned()
        }
        StatusCode::NOT_FOUND => "the peer does not know this member yet".to_owned(),
        StatusCode::PRECONDITION_FAILED => peer.incompatibility(&head.headers, text.trim_end()),
        status => format!("the peer responded with {status}: {}", text.trim_end()),
    }))
}

/// Reads and delivers messages until the stream ends or is silent for too long. Returns why reading has
/// stopped.
async fn read_messages(peer: &Arc<Peer>, codec: Codec, mut body: Incoming) -> String {
    let _connected = peer.connected();
    let shared = &peer.shared;
    let mut decoder = Decoder::new(codec, peer.id, shared.config.id);
    let read_timeout = shared.config.read_timeout;
    loop {
        let frame = match timeout(read_timeout, body.frame()).await {
            Err(_) => return format!("no data for {}", types::go::duration(read_timeout)),
            Ok(None) => return "the peer closed the stream".to_owned(),
            Ok(Some(Err(error))) => return error.to_string(),
            Ok(Some(Ok(frame))) => frame,
        };
        let Ok(bytes) = frame.into_data() else { continue };
        peer.metrics.received(bytes.len());
        decoder.push(&bytes);
        loop {
            match decoder.next_message() {
                Ok(None) => break,
                Err(error) => return error.to_string(),
                Ok(Some(message)) => match serve::accept_message(shared, message) {
                    Ok(()) => {}
                    Err(Rejection::Refused) => peer.metrics.receive_failed(),
                    Err(rejection) => peer.log_once(rejection.text()),
                },
            }
        }
    }
}
