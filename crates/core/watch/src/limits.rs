//! All limits of this crate, with their reasons.

/// Maximum number of queued responses per stream. If the client does not read, further responses would only
/// go stale in the queue. Instead, the client's watchers catch up from the store later.
const OUTBOX_FRAMES: usize = 1024;

/// Maximum size of a stream's queue in memory, in bytes. A thousand clients that stop reading must not cost
/// more than 256 MiB, whatever they watch.
const OUTBOX_BYTES: usize = 192 << 10;

/// The limits of one stream's queue during a burst of new events. etcd queues 128 responses, but its clients
/// start reading while a batch of writes is still being applied.
pub(crate) const BURST_FRAMES: usize = 4096;
pub(crate) const BURST_BYTES: usize = 16 << 20;

/// No stream may have a burst while the queued new events of all streams take this much memory.
const ALL_BURSTS_BYTES: usize = 32 << 20;

/// The budget for the responses of watchers that are catching up, unless the memory limit is lower.
const BUDGET_BYTES: usize = 512 << 20;

/// Large replays wait while this much is being collected, or is being sent to clients that read. More would
/// not make them faster.
const PACING_BYTES: usize = 16 << 20;

/// Maximum number of revisions in one response to a watcher that is catching up, as in etcd.
const REPLAY_REVISIONS: usize = 1000;

/// Maximum number of watchers per stream, including those that a compaction has cancelled. Each takes about
/// 300 bytes plus its key.
const STREAM_WATCHERS: usize = 100_000;

/// The size of the smallest read of history, and of the fragments of a revision that exceeds the memory
/// limit. It is large enough to make the cost of headers and locks negligible, and small enough for several
/// parts to fit into an outbox.
const PART_BYTES: usize = 64 << 10;

/// etcd's default of `--max-request-bytes`.
const MAX_REQUEST_BYTES: usize = 1536 << 10;

/// etcd fragments responses that are larger than the request limit plus this slack.
const FRAGMENT_SLACK_BYTES: usize = 512 << 10;

/// Maximum number of revisions that are read at once for watchers that are catching up. One read delays the
/// synced watchers, so it should take about a millisecond.
const CATCH_UP_REVISIONS: i64 = 1000;

/// Maximum number of bytes in one catch-up read. A single larger revision is still read completely.
const CATCH_UP_BYTES: usize = 1 << 20;

/// Maximum number of watchers that are served from one catch-up read. The others need another read.
const CATCH_UP_WATCHERS: usize = 4096;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of responses in one outbox.
    pub outbox_frames: usize,
    /// Maximum bytes in one outbox. Bytes that are shared with other outboxes count in full.
    pub outbox_bytes: usize,
    /// Maximum number of watchers per stream.
    pub stream_watchers: usize,
    /// Maximum memory of the queued new events of all streams, up to which outboxes may exceed their limits.
    pub bursts_bytes: usize,
    /// Maximum number of revisions in one response to a watcher that is catching up.
    pub replay_revisions: usize,
    /// The size of the smallest read of history, and of the fragments of a revision that exceeds the memory.
    pub part_bytes: usize,
    /// The size in bytes from which a response is split, if the watcher has enabled fragments.
    pub fragment_bytes: usize,
    /// Maximum number of revisions in one catch-up read.
    pub catch_up_revisions: i64,
    /// Maximum number of bytes in one catch-up read.
    pub catch_up_bytes: usize,
    /// Maximum number of watchers served from one catch-up read.
    pub catch_up_watchers: usize,
    /// The member's memory budget for responses. The budgets for bursts, replays and encoding derive from it.
    pub memory_bytes: usize,
    /// Maximum total bytes of all large responses in transit. A watcher that needs more for a single revision
    /// is cancelled, unless it has enabled fragments.
    pub revision_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            outbox_frames: OUTBOX_FRAMES,
            outbox_bytes: OUTBOX_BYTES,
            stream_watchers: STREAM_WATCHERS,
            bursts_bytes: ALL_BURSTS_BYTES,
            replay_revisions: REPLAY_REVISIONS,
            part_bytes: PART_BYTES,
            fragment_bytes: 0,
            catch_up_revisions: CATCH_UP_REVISIONS,
            catch_up_bytes: CATCH_UP_BYTES,
            catch_up_watchers: CATCH_UP_WATCHERS,
            memory_bytes: usize::MAX,
            revision_bytes: usize::MAX,
        }
        .with_max_request_bytes(MAX_REQUEST_BYTES)
    }
}

impl Limits {
    /// Maximum bytes encoded at once when a revision is delivered to its watchers. Responses that
    /// exceed this budget are encoded later, in parts.
    pub(crate) fn fan_out_bytes(&self) -> usize {
        self.memory_bytes / 4
    }

    pub(crate) fn all_bursts_bytes(&self) -> usize {
        self.bursts_bytes.min(self.memory_bytes / 4)
    }

    /// No further large replay is queued while large responses of this size are unread.
    pub(crate) fn budget_bytes(&self) -> usize {
        self.memory_bytes.min(BUDGET_BYTES)
    }

    pub(crate) fn pacing_bytes(&self) -> usize {
        (self.budget_bytes() / 4).min(PACING_BYTES)
    }

    /// The size at which the response to a watcher that is catching up is cut. It is half of the budget,
    /// because such a response is in memory twice while its chunks are joined.
    pub fn replay_bytes(&self) -> usize {
        self.budget_bytes() / 2
    }

    /// Sets `fragment_bytes` from the server's `--max-request-bytes`, as etcd does.
    pub fn with_max_request_bytes(self, max_request_bytes: usize) -> Self {
        Limits { fragment_bytes: max_request_bytes.saturating_add(FRAGMENT_SLACK_BYTES), ..self }
    }
}
