//! Exchanges with the peers which archive history each member continues, and its retention.
//! `docs/formats/peer.md` describes the request.

use std::time::Duration;

use archive::Recorded;
use bytes::Bytes;
use cluster::member_client::MemberClient;
use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::Archiver;
use super::record::Entry;

/// The peer path that returns the member's archive history and retention. A member without an archive
/// responds with 204; etcd and release 0.3.0 respond with 404.
pub const RUNS_PATH: &str = "/keelson/runs";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Response {
    #[serde(flatten)]
    entry: Entry,
    /// `None` from release 0.4.0, which has a retention but does not report it.
    retention_secs: Option<u64>,
    /// Release 0.4.0 requires these three fields, and takes their default values to mean that the member
    /// knows nothing.
    run: u64,
    earlier_runs: Vec<(u64, u64)>,
    has_history: bool,
}

impl Archiver {
    /// Returns the body of the response to [`RUNS_PATH`]. Returns `None` until the member has caught up,
    /// because until then its data may descend from another bootstrap or restore than the cluster's.
    pub fn runs_json(&self) -> Option<Vec<u8>> {
        let record = self.record.get();
        let response = Response {
            entry: record.entry,
            retention_secs: Some(record.retention_secs),
            ..Response::default()
        };
        serde_json::to_vec(&response).ok().filter(|_| self.state.lock().is_uploading)
    }

    /// Requests the peers' records, and returns the histories that they and this member have recorded.
    ///
    /// Saves the peers' retentions in this member's record file. If that file names no history yet, also
    /// saves a peer's history, because the peers may be removed before this member first reaches the bucket.
    pub(super) fn query_peers(&self) -> Vec<Recorded> {
        let (client, mut peers) = (MemberClient::of(&self.replica), self.replica.members());
        peers.retain(|it| it.id != self.replica.id && !self.state.lock().is_stopping);
        let query = async |urls: &[String]| match client.get(urls, RUNS_PATH, Bytes::new()).await.ok()? {
            (StatusCode::OK, body) => serde_json::from_slice(&body).ok(),
            (StatusCode::NO_CONTENT | StatusCode::NOT_FOUND, _) => {
                Some(Response { retention_secs: Some(0), ..Response::default() })
            }
            _ => None,
        };
        let responses = self.runtime.block_on(tasks::join_all(peers.iter().map(|it| query(&it.peer_urls))));
        let (url, mut histories) = (&self.config.url, Vec::new());
        self.record.change(|record| {
            for (peer, response) in peers.iter().zip(responses) {
                let Some(response) = response else { continue };
                record.retentions.insert(peer.id.to_string(), response.retention_secs);
                histories.extend(response.entry.seen_from(url).map(|it| Recorded { is_own: false, ..it }));
                if record.entry == Entry::default() {
                    record.entry = response.entry;
                }
            }
            histories.extend(record.entry.seen_from(url));
        });
        histories
    }

    /// Returns the longest retention of any member. Until every member that has ever started has reported its
    /// retention, returns [`Duration::MAX`], so that nothing expires.
    pub(super) fn retention(&self) -> Duration {
        let (record, mut peers) = (self.record.get(), self.replica.members());
        peers.retain(|it| it.id != self.replica.id && !it.name.is_empty());
        let mut reported = peers.iter().map(|it| *record.retentions.get(&it.id.to_string())?);
        let longest = reported.try_fold(record.retention_secs, |longest, secs| Some(longest.max(secs?)));
        longest.map_or(Duration::MAX, Duration::from_secs)
    }
}
