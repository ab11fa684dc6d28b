//! All limits of this crate, with their reasons.

/// Maximum number of queued responses per stream. If the client does not read, more of them would only become
/// old; its watchers continue from the store later.
const OUTBOX_FRAMES: usize = 1024;

/// Maximum size of a stream's queue in memory, in bytes. A thousand clients that stop reading must not cost
/// more than 256 MiB, whatever they watch.
const OUTBOX_BYTES: usize = 192 << 10;

/// Maximum number of watchers per stream, including those that a compaction has ended. Each takes some 300
/// bytes and its key.
const STREAM_WATCHERS: usize = 100_000;

/// Revisions are merged into one response up to this many bytes of events. That is large enough to make the
/// cost of headers and locks negligible, and small enough for several responses to fit into an outbox.
const RESPONSE_BYTES: usize = 64 << 10;

/// etcd's default of `--max-request-bytes`.
const MAX_REQUEST_BYTES: usize = 1536 << 10;

/// etcd fragments responses that are larger than the request limit plus this.
const FRAGMENT_SLACK_BYTES: usize = 512 << 10;

/// Maximum number of revisions that are read at once for watchers that are catching up. One read delays the
/// synced watchers, so it should take about a millisecond.
const CATCH_UP_REVISIONS: i64 = 1000;

/// Maximum number of bytes in such a read. A single larger revision is still read completely.
const CATCH_UP_BYTES: usize = 1 << 20;

/// Maximum number of watchers that are served from one read. The others need another read.
const CATCH_UP_WATCHERS: usize = 4096;

/// The limits of a hub.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Responses in one outbox.
    pub outbox_frames: usize,
    /// Bytes in one outbox, shared bytes counted as if they were not.
    pub outbox_bytes: usize,
    /// Watchers of one stream.
    pub stream_watchers: usize,
    /// Bytes of events up to which several revisions share a response.
    pub response_bytes: usize,
    /// Size in bytes from which on a response is split, if the client can take it in pieces.
    pub fragment_bytes: usize,
    /// Revisions of one read for watchers that catch up.
    pub catch_up_revisions: i64,
    /// Bytes of one read for watchers that catch up.
    pub catch_up_bytes: usize,
    /// Watchers served from one read.
    pub catch_up_watchers: usize,
    /// Bytes by which the buffers for encoding are sized.
    pub memory_bytes: usize,
    /// Bytes of all large responses in transit. A watcher that needs more for one revision is cancelled,
    /// unless it takes fragments.
    pub revision_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            outbox_frames: OUTBOX_FRAMES,
            outbox_bytes: OUTBOX_BYTES,
            stream_watchers: STREAM_WATCHERS,
            response_bytes: RESPONSE_BYTES,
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
    /// Bytes that may be encoded at once for the watchers of some events. Further responses are deferred.
    pub(crate) fn fan_out_bytes(&self) -> usize {
        self.memory_bytes / 4
    }

    /// Derives the size from which responses are fragmented from the server's `--max-request-bytes`.
    pub fn with_max_request_bytes(self, max_request_bytes: usize) -> Self {
        Limits { fragment_bytes: max_request_bytes.saturating_add(FRAGMENT_SLACK_BYTES), ..self }
    }
}
