//! Limits the writes of clients that are in progress on this member.
//!
//! Raft refuses proposals when too many are unapplied, and one caller must not be able to cause that for all
//! others. So once half of the limit is in use, further writes are counted per caller. At the limit, writes
//! wait for their [turn](crate::admission::fair_pool). Requests that free space have a separate limit.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use types::ErrorKind;

use crate::admission::fair_pool::{BUSY_CLIENTS, FairPool, Permit, Requester};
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
    pub fn new(timeout: Duration) -> Self {
        WriteLimit {
            ordinary: Limit::new(WRITES_MAX, timeout),
            urgent: Limit::new(URGENT_WRITES_MAX, timeout),
        }
    }

    /// Waits until a write may be proposed. The write counts as in progress until the returned `Write` is
    /// dropped.
    ///
    /// # Errors
    /// `TooManyRequests` after the timeout, or if the caller has too many waiting writes.
    pub async fn begin(
        &self,
        is_urgent: bool,
        requester: impl FnOnce() -> Requester,
    ) -> Result<Write<'_>, ErrorKind> {
        write_coalescing::count_write();
        let limit = if is_urgent { &self.urgent } else { &self.ordinary };
        if limit.uncounted.fetch_add(1, Relaxed) < limit.uncounted_max {
            return Ok(Write::Uncounted(&limit.uncounted));
        }
        limit.uncounted.fetch_sub(1, Relaxed);
        let requester = requester();
        // The future is boxed, because it is larger than that of the write, and rarely needed.
        let permit = Box::pin(limit.counted.acquire(&requester, 1, 1)).await?;
        Ok(Write::Counted { _permit: Box::new(permit) })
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
pub enum Write<'a> {
    Uncounted(&'a AtomicU64),
    Counted { _permit: Box<Permit> },
}

impl Drop for Write<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Write::Uncounted(count) = self {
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
        let begin = || limit.begin(is_urgent, || user(name, kind)).now_or_never();
        std::iter::from_fn(begin).map(Result::unwrap).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn write_limit_keeps_room_for_deletions_and_other_callers() {
        let limit = WriteLimit::new(Duration::from_secs(7));
        let writes = fill(&limit, false, "a", TurnKind::Put);
        // The uncounted half, and three quarters of the other one.
        assert_eq!(writes.len(), 2500 + 1875);
        assert_eq!(fill(&limit, true, "a", TurnKind::DeleteRange).len(), 500 + 375);
        assert_eq!(fill(&limit, true, "a", TurnKind::LeaseRevoke).len(), 500 + 375);
        assert!(!fill(&limit, false, "b", TurnKind::Put).is_empty());
        let refusal = limit.begin(false, || user("a", TurnKind::Put)).await.err();
        assert_eq!(refusal, Some(ErrorKind::TooManyRequests), "after the timeout");
        drop(writes);
        assert_eq!(fill(&limit, false, "a", TurnKind::Put).len(), 2500 + 1875);
        assert!(logging::Limit::was_logged("writes in progress on a member"));
    }
}
