//! Flow control and snapshot reports for followers that are slow, unreachable or far behind.

use raft::{ProgressState, SnapshotStatus};
use types::MemberId;

use super::Consensus;

/// Maximum bytes of unacknowledged entries per follower. At the limit, the follower gets no more entries
/// until it responds.
const INFLIGHT_BYTES_MAX: u64 = 64 << 20;

impl Consensus {
    /// Reports that a message to member `id` was lost. Replication to that member slows down until it
    /// responds.
    pub fn report_unreachable(&mut self, id: MemberId) {
        self.node.report_unreachable(id.0);
        self.finish_input();
    }

    /// Reports whether a snapshot has arrived at member `id`.
    pub fn report_snapshot(&mut self, id: MemberId, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        // Raise `pending_snapshot` to the last compacted index, because the follower received newer state
        // than raft-rs recorded. Otherwise raft-rs would send another snapshot without probing the follower
        // first.
        let base = self.node.store().first() - 1;
        if let Some(progress) = self.node.raft.mut_prs().get_mut(id.0)
            && progress.state == ProgressState::Snapshot
        {
            progress.pending_snapshot = progress.pending_snapshot.max(base);
        }
        self.node.report_snapshot(id.0, status);
        self.finish_input();
    }

    /// Stops sending entries to followers with too many unacknowledged bytes, and resumes when they have
    /// fewer.
    pub(super) fn throttle(&mut self) {
        let raft = &self.node.raft;
        let mut changed = Vec::new();
        for (&id, progress) in raft.prs().iter() {
            let replicating = progress.state == ProgressState::Replicate && id != raft.id;
            let bytes = raft.store().bytes_between(progress.matched, progress.next_idx.saturating_sub(1));
            let throttle = replicating && bytes >= INFLIGHT_BYTES_MAX.min(self.config.cache_bytes_max);
            if throttle != self.throttled.contains(&id) {
                // Throttle by shrinking raft-rs's window to the number of messages in flight. Each heartbeat
                // response still frees one slot, so a lost message is still noticed.
                let window = if throttle { progress.ins.count().max(1) } else { self.config.max_inflight };
                changed.push((id, throttle, window));
            }
        }

        for (id, throttle, window) in changed {
            self.node.raft.adjust_max_inflight_msgs(id, window);
            if throttle {
                self.throttled.insert(id);
            } else {
                self.throttled.remove(&id);
            }
        }
    }
}
