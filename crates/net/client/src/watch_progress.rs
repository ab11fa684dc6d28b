//! The progress requests of one watch stream.
//!
//! A progress response says that all watchers of the stream have received everything up to a revision. It
//! covers only the watchers that existed when the server handled the request. With etcd, this can happen:
//!
//! 1. The client requests progress, and the server queues a response with revision 100.
//! 2. The client creates a watcher that starts at revision 50.
//! 3. The confirmation of that watcher overtakes the queued response.
//! 4. The response seems to cover the new watcher, which would skip revisions 50 to 100 after a reconnect.
//!
//! A response does not name its request, and a server drops requests while a watcher is catching up. But
//! responses keep the order of their requests. So this module keeps a lower bound for the number of requests
//! that can no longer get a response.

use std::time::Duration;

use tokio::time::Instant;

/// etcd queues 128 responses for a stream, in addition to the one that it is sending. The confirmation of a
/// watcher cannot overtake more than these.
const OVERTAKEN_MAX: u64 = 129;
/// A request without a response is repeated after this time, because the server may have dropped it.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The limit for these repetitions. A server drops all requests while a watcher's start is in the future.
const REPEATS_MAX: u32 = 20;

/// The point in its stream at which a watcher was created.
#[derive(Clone, Copy, Default)]
pub(crate) struct Creation {
    /// The number of progress requests that were sent before the request to create the watcher.
    pub earlier_requests: u64,
    /// The store's revision after the creation.
    pub revision: i64,
}

#[derive(Default)]
pub(crate) struct ProgressRequests {
    /// The number of requests on the stream so far.
    pub sent: u64,
    /// At least this many of the first requests have been answered or dropped.
    settled: u64,
}

impl ProgressRequests {
    /// Records the confirmation of a watcher.
    pub(crate) fn watcher_confirmed(&mut self, creation: Creation) {
        self.settle(creation.earlier_requests.saturating_sub(OVERTAKEN_MAX));
    }

    /// Records a response to one watcher, which the server has queued behind all earlier progress responses.
    pub(crate) fn watcher_served(&mut self, creation: Creation) {
        self.settle(creation.earlier_requests);
    }

    /// Records a progress response for the whole stream, which has the watchers of these `creations`.
    pub(crate) fn answered(&mut self, revision: i64, creations: impl Iterator<Item = Creation>) {
        // The server reached this revision only after it had created these watchers.
        let covered = creations.filter(|creation| creation.revision < revision);
        self.settle(covered.map(|creation| creation.earlier_requests).max().unwrap_or(0));
        self.settled += 1;
    }

    /// Whether the latest response certainly belongs to a request that was sent after the creation.
    pub(crate) fn covers(&self, creation: Creation) -> bool {
        self.settled > creation.earlier_requests
    }

    fn settle(&mut self, requests: u64) {
        self.settled = self.settled.max(requests);
    }
}

/// The schedule on which the latest progress request of a caller is repeated.
#[derive(Default)]
pub(crate) struct Repeats {
    /// The time of the next repetition, if there is one.
    pub due: Option<Instant>,
    left: u32,
}

impl Repeats {
    pub(crate) fn starting(now: Instant) -> Self {
        Repeats { due: Some(now + REPEAT_INTERVAL), left: REPEATS_MAX }
    }

    /// Records the repetition that was due.
    pub(crate) fn advance(&mut self, now: Instant) {
        self.left -= 1;
        self.due = (self.left > 0).then(|| now + REPEAT_INTERVAL);
    }
}
