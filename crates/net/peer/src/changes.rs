//! Sends a lagging member the store changes that it lacks, instead of a snapshot with the whole database.
//! Crate `state_transfer` defines the content of the requests.
//!
//! As with database transfers, these requests and their responses have no timeout.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use types::MemberId;

use crate::client::full_body;
use crate::handshake::RAFT_TO;
use crate::peer::Peer;
use crate::snapshot::SendTracker;
use crate::{SnapshotOutcome, Transport};

pub(crate) const CHANGES_PATH: &str = "/keelson/changes";

/// The size limit for a response body, which is only a few numbers or one line of text.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The result of handling a request that carries store changes instead of a whole database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangesReceived {
    /// The body of the response to the sender.
    pub response: Bytes,
    /// The duration of the whole transfer. `Some` only for the transfer's last request.
    pub completed_after: Option<Duration>,
}

/// Why a request that carries store changes had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangesError {
    /// The receiver needs a whole database: it does not support such requests, or can't complete its state
    /// from changes.
    #[error("{0}")]
    NeedsDatabase(String),
    /// The same request may succeed later.
    #[error("{0}")]
    Failed(String),
}

/// Sends store changes to one lagging member. The metrics count the transfer as a snapshot, which is a failed
/// one unless [`finish`](Self::finish) is called.
pub struct ChangesSender {
    peer: Arc<Peer>,
    tracker: SendTracker,
    began: Instant,
}

impl Transport {
    /// Begins a transfer of store changes to member `to`. Returns `None` if that member is unknown.
    pub fn changes_sender(&self, to: MemberId) -> Option<ChangesSender> {
        let peer = self.find(to)?;
        Some(ChangesSender { tracker: SendTracker::new(&peer), peer, began: Instant::now() })
    }
}

impl ChangesSender {
    /// Sends a request, and returns the body of the response. Fails if the member is removed meanwhile.
    pub async fn send(&self, request: Bytes) -> Result<Bytes, ChangesError> {
        tokio::select! {
            () = self.peer.stopped() => Err(ChangesError::Failed("the member was removed".to_owned())),
            response = self.exchange(request) => response,
        }
    }

    async fn exchange(&self, body: Bytes) -> Result<Bytes, ChangesError> {
        let peer = &self.peer;
        let len = body.len();
        let failed = ChangesError::Failed;
        let url = peer.url().ok_or_else(|| failed("the peer has no URL".to_owned()))?;
        let mut request = peer.request(CHANGES_PATH, "application/protobuf", full_body(body));
        if let Ok(to) = HeaderValue::try_from(peer.id.to_string()) {
            request.headers_mut().insert(RAFT_TO, to);
        }
        let result = async {
            let (head, body) = peer
                .shared
                .client
                .send(&url, request)
                .await
                .map_err(|error| failed(error.to_string()))?
                .into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX)
                .collect()
                .await
                .map_err(|error| failed(error.to_string()))?
                .to_bytes();
            let text = || String::from_utf8_lossy(&body).trim_end().to_owned();
            match head.status {
                StatusCode::OK => Ok(body),
                StatusCode::NOT_FOUND | StatusCode::CONFLICT => Err(ChangesError::NeedsDatabase(text())),
                _ => match peer.check_response(&Response::from_parts(head, body)) {
                    Ok(()) => Err(failed("the response is empty".to_owned())),
                    Err(reason) => Err(failed(reason)),
                },
            }
        };
        let result = result.await;
        match &result {
            Ok(_) => peer.metrics.sent(len),
            Err(ChangesError::Failed(_)) => {
                peer.metrics.send_failed();
                peer.switch_url(&url);
            }
            Err(ChangesError::NeedsDatabase(_)) => {}
        }
        result
    }

    /// Records in the metrics that the transfer has succeeded.
    pub fn finish(mut self) {
        self.tracker.end(SnapshotOutcome::Done(self.began.elapsed()));
    }
}
