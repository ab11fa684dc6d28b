//! Breaks down the time of a slow request, for the warning in the log.
//!
//! Each loop adds up how long it has worked. A request reads these sums when it begins, and again if it was
//! slow, which costs two atomic loads per request. The differences show what the loops did during the
//! request, not how long the request's own steps took.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The time that the loops have worked since the process started.
#[derive(Debug, Default)]
pub struct LoopTimes {
    fsync_ns: AtomicU64,
    apply_ns: AtomicU64,
}

/// The time and the loops' totals when a request began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestStart {
    pub at: Instant,
    fsync_ns: u64,
    apply_ns: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TimeSpent {
    pub total: Duration,
    /// The time in which the raft log was being written and synced.
    pub fsync: Duration,
    /// The time in which entries were being applied.
    pub apply: Duration,
    /// The time that the result took from the apply loop to the request handler.
    pub send: Duration,
    /// The remaining time, which was spent in queues or waiting for other members.
    pub queue: Duration,
}

impl LoopTimes {
    /// Adds the time of a write to the raft log.
    pub(crate) fn add_fsync(&self, took: Duration) {
        self.fsync_ns.fetch_add(took.as_nanos() as u64, Relaxed);
    }

    /// Adds the time of applying a batch.
    pub(crate) fn add_apply(&self, took: Duration) {
        self.apply_ns.fetch_add(took.as_nanos() as u64, Relaxed);
    }

    pub(crate) fn start_request(&self) -> RequestStart {
        RequestStart {
            at: Instant::now(),
            fsync_ns: self.fsync_ns.load(Relaxed),
            apply_ns: self.apply_ns.load(Relaxed),
        }
    }

    /// Splits the time from `start` to `now` into phases. `returned_at` is when the apply loop returned the
    /// result.
    ///
    /// Each phase is capped at the time not yet assigned. The sum could otherwise exceed the total, because
    /// the loops run in parallel and may have begun their work before the request.
    pub(crate) fn time_spent(
        &self,
        start: &RequestStart,
        returned_at: Option<Instant>,
        now: Instant,
    ) -> TimeSpent {
        let total = now.saturating_duration_since(start.at);
        let mut left = total;
        let mut part = |time: Duration| {
            let part = time.min(left);
            left -= part;
            part
        };
        let worked = |sum: &AtomicU64, before| Duration::from_nanos(sum.load(Relaxed) - before);
        let send = part(returned_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at)));
        let fsync = part(worked(&self.fsync_ns, start.fsync_ns));
        let apply = part(worked(&self.apply_ns, start.apply_ns));
        TimeSpent { total, fsync, apply, send, queue: left }
    }
}

impl RequestStart {
    pub(crate) fn elapsed(&self) -> Duration {
        self.at.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn request_time_counts_the_rest_as_queue() {
        let loop_times = LoopTimes::default();
        loop_times.add_fsync(MS(1000));
        let start = loop_times.start_request();
        loop_times.add_fsync(MS(300));
        loop_times.add_apply(MS(20));
        let spent = loop_times.time_spent(&start, Some(start.at + MS(390)), start.at + MS(400));
        let expected =
            TimeSpent { total: MS(400), fsync: MS(300), apply: MS(20), send: MS(10), queue: MS(70) };
        assert_eq!(spent, expected);
    }

    #[test]
    fn request_time_parts_do_not_exceed_the_total() {
        let loop_times = LoopTimes::default();
        let start = loop_times.start_request();
        loop_times.add_fsync(MS(300));
        loop_times.add_apply(MS(200));
        let spent = loop_times.time_spent(&start, None, start.at + MS(400));
        assert_eq!((spent.fsync, spent.apply, spent.queue), (MS(300), MS(100), MS(0)));
    }
}
