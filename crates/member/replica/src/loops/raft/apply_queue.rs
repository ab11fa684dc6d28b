//! Passes committed entries and snapshots to the apply loop.
//!
//! The raft loop normally blocks when the apply queue is full, but must not block after a snapshot.
//! Installing the snapshot takes a while, and a follower that is silent for that long falls behind the
//! leader's log and needs another snapshot.

use std::sync::Arc;

use proto::raftpb::{Entry, Snapshot};

use crate::loops::work::Committed;
use crate::queue::Queue;

/// After a snapshot, this many bytes of entries are queued without waiting. A leader keeps the same amount
/// for a follower that is catching up.
const AFTER_SNAPSHOT_BYTES: u64 = 512 << 20;

pub(crate) struct ApplyQueue {
    queue: Arc<Queue<Committed>>,
    /// This is [`AFTER_SNAPSHOT_BYTES`], or less under a memory limit.
    allowance_max: usize,
    /// The number of bytes that may still be queued without waiting.
    allowance: usize,
}

impl ApplyQueue {
    pub(crate) fn new(queue: Arc<Queue<Committed>>, budget_bytes: u64) -> Self {
        ApplyQueue { queue, allowance_max: AFTER_SNAPSHOT_BYTES.min(budget_bytes) as usize, allowance: 0 }
    }

    /// Queues a snapshot, without waking the apply loop.
    pub(crate) fn push_snapshot(&mut self, snapshot: Snapshot) {
        self.allowance = self.allowance_max;
        self.queue.push_unbounded_no_wake(Committed::Snapshot(snapshot));
    }

    /// Queues entries. Wakes the apply loop only if this call has to wait for room in the queue.
    pub(crate) fn push_entries(&mut self, entries: Vec<Entry>) {
        let entries = entries.into_iter();
        if self.allowance == 0 {
            self.queue.push_all_no_wake(entries.map(Committed::Entry));
            return;
        }
        for entry in entries {
            let bytes = size_of::<Committed>() + entry.data().len();
            self.allowance = self.allowance.saturating_sub(bytes);
            self.queue.push_unbounded_no_wake(Committed::Entry(entry));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A closed queue refuses the entries that would have to wait, so the test cannot hang.
    #[test]
    fn entries_after_a_snapshot_do_not_wait_up_to_a_limit() {
        let queue = Arc::new(Queue::new(1));
        let mut sender = ApplyQueue::new(queue.clone(), u64::MAX);
        let entry = Entry { data: Some(vec![0; 1 << 20].into()), ..Entry::default() };
        sender.push_snapshot(Snapshot::default());
        queue.close();
        (0..600).for_each(|_| sender.push_entries(vec![entry.clone()]));
        let mut queued = vec![];
        queue.drain_now(&mut queued);
        assert_eq!(queued.len(), 1 + 512);
    }
}
