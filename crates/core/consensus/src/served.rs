//! The followers that a leader has sent a snapshot, until they have caught up.
//!
//! Such a follower needs every entry after that snapshot. If the log were compacted as usual while the snapshot is sent
//! and installed, the follower would need the next one, and under steady writes it would never catch up.

use std::collections::BTreeSet;

use raft::{ProgressState, Raft};
use types::Index;

use crate::log::Log;

#[derive(Default)]
pub(crate) struct ServedFollowers(BTreeSet<u64>);

impl ServedFollowers {
    /// Adds the followers that wait for a snapshot, and removes those that have all committed entries.
    pub(crate) fn update(&mut self, leader: &Raft<Log>) {
        for (id, progress) in leader.prs().iter() {
            if progress.state == ProgressState::Snapshot {
                self.0.insert(*id);
            } else if progress.matched >= leader.raft_log.committed {
                self.0.remove(id);
            }
        }
    }

    /// The index after which they need all entries. Those that need another snapshot anyway do not count.
    pub(crate) fn needed_after(&self, leader: &Raft<Log>) -> Option<Index> {
        let base = leader.store().first() - 1;
        let followers = self.0.iter().filter_map(|id| leader.prs().get(*id));
        let needed = followers.map(|progress| match progress.state {
            // The driver sends the state as of the end of the transfer, which may be much later than this index.
            ProgressState::Snapshot => progress.pending_snapshot.max(base),
            ProgressState::Probe => progress.next_idx.saturating_sub(1),
            ProgressState::Replicate => progress.matched,
        });
        needed.filter(|after| *after >= base).min()
    }
}
