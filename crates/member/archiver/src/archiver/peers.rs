//! Exchanges the runs in the members' records. `docs/formats/peer.md` describes the request.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use archive::{EarlierRun, PeerRecord};
use bytes::Bytes;
use cluster::member_client::MemberClient;
use http::StatusCode;
use replica::Replica;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use types::Index;

use super::Archiver;

/// Returns the runs of a member. Those without an archive respond with 204, and Go and release 0.3.0 with 404.
pub const RUNS_PATH: &str = "/keelson/runs";

#[derive(Serialize, Deserialize)]
struct Runs {
    run: u64,
    earlier_runs: Vec<(u64, Index)>,
    has_history: bool,
}

impl Archiver {
    /// The body of the response to [`RUNS_PATH`]. `None` until the archive has started.
    pub fn runs_json(&self) -> Option<Vec<u8>> {
        let record = self.record.get()?;
        let runs = Runs {
            run: record.run,
            earlier_runs: record
                .earlier_runs
                .iter()
                .map(|it| (it.run, it.last_index))
                .collect(),
            has_history: record.history().is_some(),
        };
        serde_json::to_vec(&runs).ok()
    }

    pub(super) fn ask(&self, replica: &Arc<Replica>, runtime: &Handle, id: u64) -> PeerRecord {
        let members = replica.members();
        let Some(member) = members.iter().find(|it| it.id.0 == id) else {
            return PeerRecord::Absent;
        };
        if self.is_stopping.load(Ordering::SeqCst) {
            return PeerRecord::NoResponse;
        }
        let client = MemberClient::of(replica);
        match runtime.block_on(client.get(&member.peer_urls, RUNS_PATH, Bytes::new())) {
            Ok((StatusCode::OK, body)) => {
                serde_json::from_slice(&body).map_or(PeerRecord::NoResponse, Runs::into_record)
            }
            Ok((StatusCode::NO_CONTENT | StatusCode::NOT_FOUND, _)) => PeerRecord::Absent,
            _ => PeerRecord::NoResponse,
        }
    }
}

impl Runs {
    fn into_record(self) -> PeerRecord {
        let earlier_runs = self.earlier_runs.into_iter();
        PeerRecord::Runs {
            run: self.run,
            earlier_runs: earlier_runs
                .map(|(run, last_index)| EarlierRun { run, last_index })
                .collect(),
            has_history: self.has_history,
        }
    }
}
