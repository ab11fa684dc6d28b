//! Limits the writes of clients that are in progress on this member.
//!
//! Raft refuses proposals when too many are unapplied, and one caller must not be able to cause that for all
//! others. So once half of the limit is in use, further writes are counted per caller. At the limit, writes
//! wait for their [turn](crate::admission::fair_pool). Requests that free space have a separate limit.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use types::ErrorKind;

use crate::admission::fair_pool::{BUSY_CLIENTS, FairPool, Permit, Requester};
use crate::admission::write_bytes::{PendingBytes, TURN_MAX, WriteBytes};
use crate::admission::write_coalescing;

/// The limit for writes in progress that may add data. Raft refuses proposals when the same number of
/// committed ones is not applied.
const WRITES_MAX: u64 = 5000;

/// The limit for writes in progress that only free space. Raft accepts a longer backlog for such writes,
/// which all members share.
const URGENT_WRITES_MAX: u64 = 1000;

/// The maximum number of waiting writes. A waiting write takes as much memory as a proposed one.
const PLACES: usize = 16_384;

static WRITES: logging::Limit = logging::Limit::new("writes in progress on a member", BUSY_CLIENTS);

pub struct WriteLimit {
    /// For requests that may add data.
    ordinary: Limit,
    /// For deletions, and revocations of leases.
    urgent: Limit,
    bytes: WriteBytes,
}

struct Limit {
    /// The number of writes, half of the limit, that are not counted per caller. Counting adds to the cost of
    /// each write, and matters only under load.
    uncounted_max: u64,
    uncounted: AtomicU64,
    counted: FairPool,
}

impl WriteLimit {
    /// `timeout` is the longest time that a write waits.
    pub fn new(timeout: Duration, smallest_write_elsewhere: Arc<AtomicU64>) -> Self {
        WriteLimit {
            ordinary: Limit::new(WRITES_MAX, timeout),
            urgent: Limit::new(URGENT_WRITES_MAX, timeout),
            bytes: WriteBytes::new(PLACES, timeout, smallest_write_elsewhere),
        }
    }

    /// Waits until a write that adds `bytes` of data may be proposed. The write counts as in progress until
    /// the returned `Write` is dropped.
    ///
    /// # Errors
    /// `TooManyRequests` after the timeout, or if the caller has too many waiting writes.
    pub async fn begin(
        &self,
        is_urgent: bool,
        bytes: u64,
        requester: impl Fn() -> Requester,
    ) -> Result<Write<'_>, ErrorKind> {
        write_coalescing::count_write();

        // Wait for the bytes first, so that a large write holds no place that a small one could use. The
        // futures are boxed, because they are larger than that of the write, and rarely needed.
        let is_busy = self.bytes.is_busy();
        let pending = self.bytes.count(bytes);
        let turn = if is_busy {
            Box::pin(self.bytes.wait_for_turn(requester(), bytes)).await?.map(Box::new)
        } else {
            None
        };

        let limit = if is_urgent { &self.urgent } else { &self.ordinary };
        let uncounted = limit.uncounted.fetch_add(1, Relaxed);
        let place = if uncounted < limit.uncounted_max {
            Place::Uncounted(&limit.uncounted)
        } else {
            limit.uncounted.fetch_sub(1, Relaxed);
            let permit = Box::pin(limit.counted.acquire(&requester(), 1, 1)).await?;
            Place::Counted { _permit: Box::new(permit) }
        };
        Ok(Write { _place: place, _pending: pending, turn })
    }
}

impl Limit {
    fn new(max: u64, timeout: Duration) -> Self {
        let uncounted_max = max / 2;
        Limit {
            uncounted_max,
            uncounted: AtomicU64::new(0),
            counted: FairPool::new(&WRITES, max - uncounted_max, PLACES, timeout),
        }
    }
}

/// A write in progress.
pub struct Write<'a> {
    _place: Place<'a>,
    _pending: Option<PendingBytes<'a>>,
    turn: Option<Box<Permit>>,
}

impl Write<'_> {
    /// Waits for the `result` of the write. Its turn is released after `TURN_MAX` at the latest.
    pub async fn finish<F: Future>(mut self, mut result: Pin<&mut F>) -> F::Output {
        if let Some(turn) = self.turn.take() {
            // Boxed, because few writes have a turn, and the timer is large.
            let in_time = Box::pin(tokio::time::timeout(TURN_MAX, result.as_mut())).await;
            drop(turn);
            if let Ok(output) = in_time {
                return output;
            }
        }
        result.await
    }
}

/// A write's part of a [`Limit`].
enum Place<'a> {
    Uncounted(&'a AtomicU64),
    Counted { _permit: Box<Permit> },
}

impl Drop for Place<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Place::Uncounted(count) = self {
            count.fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;

    use super::*;
    use crate::admission::fair_pool::{CallerId, TurnKind};

    fn user(name: &'static str, kind: TurnKind) -> Requester {
        let caller = CallerId::User(Bytes::from_static(name.as_bytes()));
        Requester { caller, kind }
    }

    /// Begins writes until the next one would have to wait.
    fn fill<'a>(
        limit: &'a WriteLimit,
        is_urgent: bool,
        name: &'static str,
        kind: TurnKind,
    ) -> Vec<Write<'a>> {
        let begin = || limit.begin(is_urgent, 0, || user(name, kind)).now_or_never();
        std::iter::from_fn(begin).map(Result::unwrap).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn write_limit_keeps_room_for_deletions_and_other_callers() {
        let limit = WriteLimit::new(Duration::from_secs(7), Arc::default());
        let writes = fill(&limit, false, "a", TurnKind::Put);
        // The uncounted half, and three quarters of the other one.
        assert_eq!(writes.len(), 2500 + 1875);
        assert_eq!(fill(&limit, true, "a", TurnKind::DeleteRange).len(), 500 + 375);
        assert_eq!(fill(&limit, true, "a", TurnKind::LeaseRevoke).len(), 500 + 375);
        assert!(!fill(&limit, false, "b", TurnKind::Put).is_empty());
        let refusal = limit.begin(false, 0, || user("a", TurnKind::Put)).await.err();
        assert_eq!(refusal, Some(ErrorKind::TooManyRequests), "after the timeout");
        drop(writes);
        assert_eq!(fill(&limit, false, "a", TurnKind::Put).len(), 2500 + 1875);
        assert!(logging::Limit::was_logged("writes in progress on a member"));
    }

    const MEGABYTE: u64 = 1_000_000;

    fn try_put<'a>(limit: &'a WriteLimit, name: &'static str, bytes: u64) -> Option<Write<'a>> {
        limit.begin(false, bytes, || user(name, TurnKind::Put)).now_or_never().map(Result::unwrap)
    }

    /// Begins as many of 40 large puts as need not wait.
    fn flood<'a>(limit: &'a WriteLimit, name: &'static str) -> Vec<Write<'a>> {
        (0..40).map_while(|_| try_put(limit, name, MEGABYTE)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn write_bytes_are_limited_only_while_another_caller_writes() {
        let limit = WriteLimit::new(Duration::from_secs(7), Arc::default());
        let writes = flood(&limit, "noisy");
        assert_eq!(writes.len(), 40);
        assert!(try_put(&limit, "quiet", 300).is_some());
        drop(writes);

        let writes = flood(&limit, "noisy");
        assert_eq!(writes.len(), 3, "one that makes the member busy, and a share of two");
        assert!(try_put(&limit, "quiet", MEGABYTE).is_some());
        assert!(try_put(&limit, "noisy", 300).is_some());
        drop(writes);

        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(flood(&limit, "noisy").len(), 40);
    }

    #[tokio::test(start_paused = true)]
    async fn write_bytes_are_limited_while_a_caller_writes_through_another_member() {
        let elsewhere = Arc::new(AtomicU64::new(5));
        let limit = WriteLimit::new(Duration::from_secs(7), elsewhere.clone());
        assert_eq!(flood(&limit, "noisy").len(), 40, "earlier writes do not count");

        for (bytes, admitted) in [(300, 3), (6000, 3), (100_000, 3), (500_000, 40), (1_000_000, 40)] {
            elsewhere.fetch_min(bytes, Relaxed);
            assert_eq!(flood(&limit, "noisy").len(), admitted, "beside a write of {bytes} bytes");

            tokio::time::advance(Duration::from_secs(60)).await;
            assert_eq!(flood(&limit, "noisy").len(), 40);
        }
    }

    /// Puts `bytes` into a cluster that needs `latency` for a write. Returns how long it waited for its turn.
    async fn slow_put(limit: Arc<WriteLimit>, bytes: u64, latency: Duration) -> Duration {
        let began = tokio::time::Instant::now();
        let write = limit.begin(false, bytes, || user("noisy", TurnKind::Put)).await.unwrap();
        let waited = began.elapsed();
        write.finish(std::pin::pin!(tokio::time::sleep(latency))).await;
        waited
    }

    /// Returns a limit at which callers compete.
    fn shared_limit() -> Arc<WriteLimit> {
        let limit = Arc::new(WriteLimit::new(Duration::from_secs(7), Arc::default()));
        drop([("noisy", MEGABYTE), ("noisy", 300), ("quiet", 300)].map(|(name, n)| try_put(&limit, name, n)));
        assert_eq!(flood(&limit, "noisy").len(), 3);
        limit
    }

    #[tokio::test(start_paused = true)]
    async fn write_bytes_do_not_delay_a_steady_load_whatever_the_latency() {
        for latency in [140, 500, 5000].map(Duration::from_millis) {
            let limit = shared_limit();
            let mut puts = Vec::new();
            for _ in 0..100 {
                puts.push(tokio::spawn(slow_put(limit.clone(), 1_200_000, latency)));
                tokio::time::sleep(Duration::from_millis(60)).await;
            }
            for put in puts {
                assert_eq!(put.await.unwrap(), Duration::ZERO, "with a latency of {latency:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn write_bytes_of_lost_writes_do_not_block_later_ones() {
        let limit = shared_limit();
        for _ in 0..4 {
            tokio::spawn(slow_put(limit.clone(), 800_000, Duration::from_secs(7)));
        }
        tokio::task::yield_now().await;
        assert_eq!(slow_put(limit, 800_000, Duration::ZERO).await, TURN_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn write_bytes_let_another_caller_overtake_waiting_writes() {
        let limit = WriteLimit::new(Duration::from_secs(7), Arc::default());
        let _uncounted = [try_put(&limit, "noisy", MEGABYTE), try_put(&limit, "quiet", 300)];
        let mut writes = flood(&limit, "noisy");

        let put = |name, bytes| Box::pin(limit.begin(false, bytes, move || user(name, TurnKind::Put)));
        let mut earlier = put("noisy", MEGABYTE);
        let mut later = put("quiet", MEGABYTE * 3 / 2);
        assert!(earlier.as_mut().now_or_never().is_none());
        assert!(later.as_mut().now_or_never().is_none());

        writes.pop();
        let _later = later.now_or_never().unwrap().unwrap();
        assert!(earlier.now_or_never().is_none());
    }
}
