//! Lets writers take turns by bytes.
//!
//! A write waits for all earlier entries of the log. So while several callers write, only a few megabytes may
//! be in progress, and further writes wait here, where other callers can overtake them. A lone writer is not
//! limited, because it delays no other writer, and is faster with more bytes in progress.
//!
//! A turn ends with its write, or after [`TURN_MAX`]. So turns hold writes back only while they arrive faster
//! than a usual disk takes them, and not because the members are far apart or a message was lost.
//!
//! All members share the log, so a much smaller write through another member counts as a second caller. One
//! of similar size does not, because a lone client may spread its writes over the members.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use types::ErrorKind;

use super::fair_pool::{BUSY_CLIENTS, CallerId, FairPool, Permit, Requester};

/// Smaller writes are not counted, and never wait here. The limit on the number of writes bounds their bytes.
const COUNTED_BYTES_MIN: u64 = 2 << 10;

/// While fewer bytes are in progress or waiting, a write begins without identifying its caller.
const BUSY_BYTES: u64 = 512 << 10;

/// The bytes in progress that callers share. One caller's share has room for two writes of a megabyte, so
/// that one can be applied while the other is written.
const SHARED_BYTES_MAX: u64 = 3 << 20;

/// A write that takes longer than this is waiting for the network or a disk, and others need not wait with
/// it. One caller then gets at least 22 MB/s.
pub(super) const TURN_MAX: Duration = Duration::from_millis(50);

/// A write through another member is taken for that of another caller if it is this many times smaller.
const SMALLER_FACTOR: u64 = 8;

/// A caller counts as a writer for this long after its last write. That is longer than the usual intervals of
/// heartbeats.
const WRITER_LIFETIME: Duration = Duration::from_secs(60);

static BYTES: logging::Limit = logging::Limit::new("bytes of writes in progress on a member", BUSY_CLIENTS);

pub(super) struct WriteBytes {
    /// The bytes of the counted writes that are in progress or waiting.
    pending: AtomicU64,
    smallest_write_elsewhere: Arc<AtomicU64>,
    writers: Mutex<RecentWriters>,
    shared: FairPool,
}

impl WriteBytes {
    pub(super) fn new(places: usize, timeout: Duration, smallest_write_elsewhere: Arc<AtomicU64>) -> Self {
        WriteBytes {
            pending: AtomicU64::new(0),
            smallest_write_elsewhere,
            writers: Mutex::default(),
            shared: FairPool::new(&BYTES, SHARED_BYTES_MAX, places, timeout),
        }
    }

    /// Whether the next write has to call [`wait_for_turn`](Self::wait_for_turn).
    #[inline]
    pub(super) fn is_busy(&self) -> bool {
        self.pending.load(Relaxed) >= BUSY_BYTES
    }

    /// Counts a write as pending until the result is dropped. Returns `None` for a small write.
    #[inline]
    pub(super) fn count(&self, bytes: u64) -> Option<PendingBytes<'_>> {
        if bytes < COUNTED_BYTES_MIN {
            return None;
        }
        self.pending.fetch_add(bytes, Relaxed);
        Some(PendingBytes { pending: &self.pending, bytes })
    }

    /// Returns `None` at once if the write is small, or its caller is the only writer.
    pub(super) async fn wait_for_turn(
        &self,
        requester: Requester,
        bytes: u64,
    ) -> Result<Option<Permit>, ErrorKind> {
        let smallest = self.smallest_write_elsewhere.swap(u64::MAX, Relaxed);
        let has_other_elsewhere = smallest < COUNTED_BYTES_MIN.max(bytes / SMALLER_FACTOR);

        // Small writes are recorded too, because their callers are the ones to protect.
        let has_others = self.writers.lock().record(&requester.caller, has_other_elsewhere, Instant::now());
        if !has_others || bytes < COUNTED_BYTES_MIN {
            return Ok(None);
        }
        self.shared.acquire(&requester, bytes, bytes).await.map(Some)
    }
}

pub(super) struct PendingBytes<'a> {
    pending: &'a AtomicU64,
    bytes: u64,
}

impl Drop for PendingBytes<'_> {
    fn drop(&mut self) {
        self.pending.fetch_sub(self.bytes, Relaxed);
    }
}

#[derive(Default)]
struct RecentWriters {
    last: Option<(CallerId, Instant)>,
    /// The time of the latest write by a caller other than the last one.
    other_at: Option<Instant>,
}

impl RecentWriters {
    /// Records a write. Returns whether another caller counts as a writer.
    fn record(&mut self, caller: &CallerId, has_other_elsewhere: bool, now: Instant) -> bool {
        let previous = self.last.replace((caller.clone(), now));
        if let Some((previous, at)) = previous
            && (previous != *caller || has_other_elsewhere)
        {
            self.other_at = Some(at);
        }
        self.other_at.is_some_and(|at| now < at + WRITER_LIFETIME)
    }
}
