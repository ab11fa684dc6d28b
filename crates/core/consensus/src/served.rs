//! Tracks the followers to which the leader has sent a snapshot, until they have caught up.
//!
//! Such a follower needs every entry after its snapshot. If the log were compacted as usual during the
//! transfer, the follower would need another snapshot, and under steady writes it would never catch up.

use std::collections::BTreeMap;

use raft::{ProgressState, Raft};
use types::Index;

use crate::log::Log;

/// After this many election timeouts without a message from a follower, entries are no longer kept for it. A
/// follower that is installing a snapshot still responds to heartbeats.
const SILENT_TIMEOUTS_MAX: usize = 5;

/// Maps the ID of each follower that is catching up after a snapshot to the ticks since its last message.
#[derive(Default)]
pub(crate) struct ServedFollowers(BTreeMap<u64, usize>);

impl ServedFollowers {
    /// Adds the followers that wait for a snapshot, and removes those that have all committed entries.
    pub(crate) fn update(&mut self, leader: &Raft<Log>) {
        for (id, progress) in leader.prs().iter() {
            if progress.state == ProgressState::Snapshot {
                self.0.entry(*id).or_default();
            } else if progress.matched >= leader.raft_log.committed {
                self.0.remove(id);
            }
        }
    }

    pub(crate) fn receive_message(&mut self, from: u64) {
        self.0.entry(from).and_modify(|silent_ticks| *silent_ticks = 0);
    }

    pub(crate) fn tick(&mut self) {
        self.0.values_mut().for_each(|silent_ticks| *silent_ticks += 1);
    }

    /// Returns the index after which the tracked followers need every entry. Ignores followers that are
    /// silent or need another snapshot anyway.
    pub(crate) fn needed_after(&self, leader: &Raft<Log>) -> Option<Index> {
        let base = leader.store().first() - 1;
        let silent_ticks_max = SILENT_TIMEOUTS_MAX * leader.election_timeout();
        let responding = self.0.iter().filter(|(_, ticks)| **ticks < silent_ticks_max);
        let followers = responding.filter_map(|(id, _)| leader.prs().get(*id));
        let needed = followers.map(|progress| match progress.state {
            // The driver sends the state as of the end of the transfer, which may be much newer than
            // `pending_snapshot`.
            ProgressState::Snapshot => progress.pending_snapshot.max(base),
            ProgressState::Probe => progress.next_idx.saturating_sub(1),
            ProgressState::Replicate => progress.matched,
        });
        needed.filter(|after| *after >= base).min()
    }
}
