//! The apply loop: owns the state machine, and creates new revisions.
//!
//! It applies all queued entries as one batch. [`write_order::complete_batch`] then appends the batch to the
//! store in memory, publishes the new revision, and only then returns the results. The loop does no I/O
//! except to read values for transactions.
//!
//! The loop has a thread, but waking that thread costs as much as applying ten entries. So the thread that
//! learns of a commit applies it if that cannot delay its other work. The log thread applies short batches.
//! The other threads also carry heartbeats, so they apply only a lone put that reads nothing. Entries stay in
//! order, because a thread takes them from the queue only while it holds the lock on the [`Applier`].

mod applier;
mod completion;
mod entry_metrics;
mod member_log;
mod publish;
mod version_log;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use state_machine::is_plain_put;

use self::applier::ApplyError;
use crate::loops::work::Committed;
use crate::queue::Queue;

pub(crate) use self::applier::Applier;

/// The maximum number of queued entries. It exceeds the backlog at which requests are refused, so clients get
/// an error before the raft loop has to wait. After a snapshot, the queue may grow beyond this limit: see
/// `raft::apply_queue`.
pub(crate) const COMMITTED_MAX: usize = 2 * raft_node::BACKLOG_MAX as usize;

/// The log thread applies a batch itself only up to this many entries and bytes. That takes a fraction of a
/// millisecond, during which the next group commit is still gathering its proposals.
const LOG_THREAD_ENTRIES_MAX: usize = 128;
const LOG_THREAD_BYTES_MAX: usize = 96 << 10;

/// An entry that needs a damaged value retries after each pause until the value is repaired. After ten
/// seconds in total, the apply loop fails.
const REPAIR_PAUSE: Duration = Duration::from_millis(20);
const REPAIR_PAUSES_MAX: u32 = 500;

/// The queue of committed entries, and the applier behind a lock, so that several threads can apply them.
pub(crate) struct ApplyLoop {
    queue: Arc<Queue<Committed>>,
    /// It is `None` once the loop has ended, and after a failure, so that later entries are not applied to a
    /// state that lacks the failed one.
    applier: Mutex<Option<Applier>>,
}

impl ApplyLoop {
    /// Creates a loop that applies the entries in `queue`, and publishes the initial state.
    pub(crate) fn new(queue: Arc<Queue<Committed>>, applier: Applier) -> Self {
        applier.head.mvcc().set_yield_core(tasks::yield_core);
        applier.head.mvcc().set_wait_for_repair(|pauses| {
            std::thread::sleep(REPAIR_PAUSE);
            pauses < REPAIR_PAUSES_MAX
        });
        applier.publish_recovered();
        applier.publish_auth();
        ApplyLoop { queue, applier: Mutex::new(Some(applier)) }
    }

    /// Runs the apply thread until the queue is closed.
    pub(crate) fn run(&self) {
        let mut committed = Vec::new();
        while self.queue.wait_for_items() {
            let mut applier = self.applier.lock();
            self.queue.drain_now(&mut committed);
            self.apply_or_stop(&mut applier, &mut committed);
        }
        // The store is closed next, so wait for any other thread that is still applying.
        *self.applier.lock() = None;
    }

    /// Applies the queued entries on the calling log thread. Wakes the apply thread instead if the entries
    /// are many or large, or if applying them could block.
    pub(crate) fn apply_if_short(&self) {
        self.apply_if(|_, entries| is_short(entries));
    }

    /// Like [`apply_if_short`](Self::apply_if_short), for a thread that must never wait for a disk.
    pub(crate) fn apply_if_lone_put(&self) {
        self.apply_if(|applier, entries| match entries.front() {
            Some(Committed::Entry(entry)) if entries.len() == 1 => is_plain_put(&mut applier.head, entry),
            _ => false,
        });
    }

    fn apply_if(&self, accepts: impl FnOnce(&mut Applier, &VecDeque<Committed>) -> bool) {
        let mut committed = Vec::new();
        if let Some(mut locked) = self.applier.try_lock()
            && let Some(applier) = &mut *locked
            && !applier.replica.store.backlog().is_full()
            && !applier.replica.store.has_known_damage()
            && self.queue.drain_if(&mut committed, |entries| accepts(applier, entries))
        {
            self.apply_or_stop(&mut locked, &mut committed);
        } else {
            self.queue.wake();
        }
    }

    fn apply_or_stop(&self, locked: &mut Option<Applier>, committed: &mut Vec<Committed>) {
        let committed = committed.drain(..);
        let Some(applier) = locked else { return };
        match tasks::guarded(|| applier.apply_committed(committed)) {
            Some(Ok(())) => return,
            // An embedded member has had a panic, and is stopping.
            None => {}
            Some(Err(ApplyError::Entry(error))) => applier.failure.report_entry(error),
            Some(Err(ApplyError::Snapshot(error))) => {
                applier.failure.report("cannot install the snapshot from the leader", error)
            }
        }
        *locked = None;
        self.queue.close();
    }
}

/// Whether the log thread may apply these entries itself.
fn is_short(entries: &VecDeque<Committed>) -> bool {
    let bytes = |next: &Committed| match next {
        Committed::Entry(entry) => entry.data().len(),
        Committed::Snapshot(_) | Committed::FirstLogIndex(_) | Committed::SnapshotWanted(_) => usize::MAX,
    };
    entries.len() <= LOG_THREAD_ENTRIES_MAX
        && entries.iter().map(bytes).fold(0, usize::saturating_add) <= LOG_THREAD_BYTES_MAX
}
