//! Probes a peer at an interval: whether it responds, how long that takes, and whether its clock differs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use jiff::Timestamp;

use crate::STREAM_TIMEOUT;
use crate::client::CallError;
use crate::peer::Peer;

/// The interval between probes. It is shorter than the idle timeout of etcd members, so that the connection
/// is reused.
const INTERVAL: Duration = Duration::from_secs(4);
const RESPONSE_BYTES_MAX: usize = 4 << 10;
/// A warning is logged if the peer's clock differs from the local clock by more than this.
const DRIFT: Duration = Duration::from_secs(1);

/// Probes `peer` periodically, until the peer is removed.
pub(crate) async fn probe(peer: Arc<Peer>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(url) = peer.url() else { continue };
        let began = Instant::now();
        match request_time(&peer, &url).await {
            Ok(peer_time) => {
                let took = began.elapsed();
                peer.metrics.round_trip(took);
                check_drift(&peer, peer_time, took);
            }
            Err(error) => peer.log_once(&format!("{error} ({url})")),
        }
    }
}

/// Sends a probe. Returns the peer's current time, if the response contains it.
async fn request_time(peer: &Peer, url: &str) -> Result<Option<Timestamp>, CallError> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = http::Uri::from_static("/raft/probing");
    let response = peer.shared.client.call(url, request, STREAM_TIMEOUT, RESPONSE_BYTES_MAX).await?;
    let response: Option<serde_json::Value> = serde_json::from_slice(response.body()).ok();
    Ok(response.and_then(|response| response["Now"].as_str()?.parse().ok()))
}

fn check_drift(peer: &Peer, peer_time: Option<Timestamp>, took: Duration) {
    let Some(peer_time) = peer_time else { return };
    // The peer has read its clock about halfway through the request.
    let drift = Timestamp::now().duration_since(peer_time).unsigned_abs().saturating_sub(took / 2);
    if drift > DRIFT {
        tracing::warn!(
            "remote-peer-id" = %peer.id,
            "clock-drift" = %types::go::duration(drift),
            "rtt" = %types::go::duration(took),
            "prober found high clock drift"
        );
    }
}
