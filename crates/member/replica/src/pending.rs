//! Returns the results of proposals from the apply loop to the request handlers.
//!
//! Client connections are distributed over a few single-threaded runtimes. Waking a task of another thread
//! costs a system call, so the apply loop does not wake each request handler. It adds the results of a whole
//! batch to one list per runtime, and wakes a single task of each runtime. That task passes the results on.

use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use state_machine::Outcome;
use tokio::sync::{Notify, oneshot};
use types::ErrorKind;

pub type ProposalResult = Result<Done, ErrorKind>;

/// The result of an applied proposal.
#[derive(Debug)]
pub struct Done {
    pub outcome: Outcome,
    /// The main revision after the entry.
    pub revision: i64,
    /// When the apply loop returned the result.
    pub returned_at: Instant,
}

/// Identifies a proposal. It is part of the raft entry.
pub type RequestId = u64;

/// Proposals whose result is awaited.
pub struct PendingRequests {
    requests: Mutex<HashMap<RequestId, Pending, BuildHasherDefault<IdHasher>>>,
    runtimes: Vec<RuntimeResults>,
}

/// A fast hasher for request IDs. It need not resist collision attacks, because this member assigns the IDs
/// itself.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64((*byte).into());
        }
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = (self.0 ^ id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

struct Pending {
    /// The index of the runtime on which the result is awaited.
    runtime: usize,
    /// When the caller began to wait, in milliseconds since the process started.
    began_ms: u64,
    sender: oneshot::Sender<ProposalResult>,
}

/// Results for the tasks of one runtime.
#[derive(Default)]
struct RuntimeResults {
    /// Number of pending proposals that were registered on this runtime.
    pending: AtomicUsize,
    /// The value that `pending` had just before the last results were returned.
    recently_pending: AtomicUsize,
    results: Mutex<Vec<(oneshot::Sender<ProposalResult>, ProposalResult)>>,
    /// Wakes the task that passes results on.
    added: Notify,
    /// Wakes the runtime's thread in [`PendingRequests::wait_for_results`].
    added_for_thread: Condvar,
}

thread_local! {
    static RUNTIME_INDEX: Cell<usize> = const { Cell::new(0) };
}

/// The index of the connection runtime that this thread runs; 0 on all other threads.
pub(crate) fn runtime_index() -> usize {
    RUNTIME_INDEX.get()
}

impl PendingRequests {
    /// `runtimes` is the number of connection runtimes.
    pub fn new(runtimes: usize) -> Arc<Self> {
        Arc::new(PendingRequests {
            requests: Mutex::default(),
            runtimes: (0..runtimes.max(1)).map(|_| RuntimeResults::default()).collect(),
        })
    }

    /// Passes results on to the tasks of runtime number `runtime`, and never returns. Must be spawned on that
    /// runtime.
    pub async fn deliver_results(self: Arc<Self>, runtime: usize) {
        RUNTIME_INDEX.set(runtime);
        let runtime = &self.runtimes[runtime];
        let mut results = Vec::new();
        loop {
            runtime.added.notified().await;
            std::mem::swap(&mut results, &mut *runtime.results.lock());
            if !results.is_empty() {
                let before = runtime.pending.load(Relaxed) + results.len();
                runtime.recently_pending.store(before, Relaxed);
            }
            for (sender, result) in results.drain(..) {
                // The caller may have stopped waiting. The entry is applied regardless.
                let _ = sender.send(result);
            }
        }
    }

    /// Blocks the calling runtime's thread until a result for that runtime arrives or `timeout` passes.
    pub fn wait_for_results(&self, timeout: Duration) {
        let runtime = &self.runtimes[runtime_index()];
        let mut results = runtime.results.lock();
        if results.is_empty() {
            runtime.added_for_thread.wait_for(&mut results, timeout);
        }
    }

    /// Registers a proposal before it is made. The result is returned on the runtime of the caller.
    pub(crate) fn register(&self, id: RequestId, began_ms: u64) -> oneshot::Receiver<ProposalResult> {
        let (sender, receiver) = oneshot::channel();
        let runtime = runtime_index();
        self.runtimes[runtime].pending.fetch_add(1, Relaxed);
        self.requests.lock().insert(id, Pending { runtime, began_ms, sender });
        receiver
    }

    pub(crate) fn is_awaited(&self, id: RequestId) -> bool {
        self.requests.lock().contains_key(&id)
    }

    /// Removes a proposal whose result is no longer awaited.
    pub(crate) fn remove(&self, id: RequestId) {
        if let Some(Pending { runtime, .. }) = self.requests.lock().remove(&id) {
            self.runtimes[runtime].pending.fetch_sub(1, Relaxed);
        }
    }

    /// Returns how many proposals are pending on the caller's runtime: now, and just before the last results
    /// were returned.
    pub fn counts_of_this_runtime(&self) -> (usize, usize) {
        let runtime = &self.runtimes[runtime_index()];
        (runtime.pending.load(Relaxed), runtime.recently_pending.load(Relaxed))
    }

    pub fn count(&self) -> usize {
        self.requests.lock().len()
    }

    /// Returns when the oldest pending proposal began, in milliseconds since the process started.
    pub(crate) fn oldest_ms(&self) -> Option<u64> {
        self.requests.lock().values().map(|pending| pending.began_ms).min()
    }

    /// Fails each pending proposal for which `error(id, began_ms)` returns an error. Returns the number of
    /// failed proposals.
    ///
    /// Raft may still commit these proposals, so the error must be one of [`ErrorKind::UNKNOWN_OUTCOME`].
    pub fn fail(&self, error: impl Fn(RequestId, u64) -> Option<ErrorKind>) -> u64 {
        // The list is copied, because `error` may take other locks.
        let all: Vec<_> = self.requests.lock().iter().map(|(id, pending)| (*id, pending.began_ms)).collect();
        let failure = |(id, began_ms)| {
            let error = error(id, began_ms)?;
            debug_assert!(ErrorKind::UNKNOWN_OUTCOME.contains(&error), "{error}");
            Some((id, Err(error)))
        };
        let failed: Vec<_> = all.into_iter().filter_map(failure).collect();
        let count = failed.len() as u64;
        self.complete(failed);
        count
    }

    /// Delivers the results of a batch to the callers that wait for them. The results of other members'
    /// proposals are ignored.
    pub fn complete(&self, results: impl IntoIterator<Item = (RequestId, ProposalResult)>) {
        let mut runtimes_to_wake = 0u64;
        {
            let mut requests = self.requests.lock();
            for (id, result) in results {
                let Some(Pending { runtime, sender, .. }) = requests.remove(&id) else {
                    continue;
                };
                self.runtimes[runtime].pending.fetch_sub(1, Relaxed);
                self.runtimes[runtime].results.lock().push((sender, result));
                runtimes_to_wake |= 1 << (runtime % 64);
            }
        }
        for (index, runtime) in self.runtimes.iter().enumerate() {
            if runtimes_to_wake & 1 << (index % 64) != 0 {
                runtime.added.notify_one();
                runtime.added_for_thread.notify_one();
            }
        }
    }
}

/// This limit is logged when raft has more proposals than it can take.
pub(crate) static BACKLOG: logging::Limit = logging::Limit::new(
    "proposals not yet applied",
    "check the disk with `etcdctl doctor`, and find the busiest clients with `etcdctl top`",
);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pending_proposals_fail_by_age_and_only_once() {
        let pending = PendingRequests::new(1);
        tasks::spawn(pending.clone().deliver_results(0));
        let (old, mut new) = (pending.register(1, 100), pending.register(2, 200));
        assert_eq!(pending.oldest_ms(), Some(100));
        let expire = || pending.fail(|_, began_ms| (began_ms < 150).then_some(ErrorKind::Timeout));
        assert_eq!((expire(), expire()), (1, 0));
        assert_eq!(old.await.unwrap().unwrap_err(), ErrorKind::Timeout);
        assert!(new.try_recv().is_err());
        assert_eq!(pending.oldest_ms(), Some(200));
        assert_eq!(pending.counts_of_this_runtime(), (1, 2));
        for id in [1, 2, 2] {
            pending.remove(id);
        }
        assert_eq!(pending.counts_of_this_runtime(), (0, 2));
    }

    #[test]
    fn pending_result_ends_the_wait_of_its_thread() {
        let pending = PendingRequests::new(1);
        let _result = pending.register(1, 0);
        std::thread::scope(|scope| {
            scope.spawn(|| pending.complete([(1, Err(ErrorKind::Timeout))]));
            pending.wait_for_results(Duration::MAX);
            assert_eq!(pending.runtimes[0].results.lock().len(), 1);
        });
    }
}
