//! Makes a connection thread that is busy with writes read its sockets less often.
//!
//! Waking up for a request costs more CPU time than handling it, and a write that arrives among many others
//! waits for the next group commit anyway. So before such a thread waits for its sockets, it pauses, and then
//! finds several requests at once. Network cards coalesce their interrupts for the same reason. A pause ends
//! as soon as results of writes arrive.
//!
//! Reads and lease renewals would gain nothing for the delay, so a thread that serves them does not pause.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;

use replica::pending::PendingRequests;

/// The minimum number of pending writes at which a thread pauses.
const PENDING_MIN: usize = 8;
/// Writes that have just finished still count as pending if at least `RECENTLY_PENDING_MIN` were pending
/// before, because their callers are about to send the next writes. With fewer callers, counting them would
/// cost throughput.
const RECENTLY_PENDING_MIN: usize = 20;
/// The pause grows with the number of pending writes, because the latency of each write does too.
const PAUSE_PER_PENDING: Duration = Duration::from_micros(30);
const PAUSE_MAX: Duration = Duration::from_millis(1);
/// The number of consecutive writes after which a thread may pause. So a pause delays at most one read per
/// `WRITES_IN_A_ROW_MIN` writes.
const WRITES_IN_A_ROW_MIN: usize = 64;

thread_local! {
    /// This is set only on the threads that serve clients.
    static PENDING: OnceCell<Arc<PendingRequests>> = const { OnceCell::new() };
    static WRITES_IN_A_ROW: Cell<usize> = const { Cell::new(0) };
}

/// Enables pauses on the current thread's runtime.
pub async fn enable(pending: Arc<PendingRequests>) {
    PENDING.with(|known| drop(known.set(pending)));
}

#[inline]
pub(crate) fn count_write() {
    WRITES_IN_A_ROW.set(WRITES_IN_A_ROW.get().saturating_add(1));
}

/// Counts a request that does not wait for the log.
#[inline]
pub fn count_read() {
    WRITES_IN_A_ROW.set(0);
}

/// A runtime calls this when it has no task to run.
pub fn pause_if_due() {
    PENDING.with(|pending| {
        if let Some(pending) = pending.get()
            && let Some(pause) = pause(pending.counts_of_this_runtime())
        {
            pending.wait_for_results(pause);
        }
    });
}

fn pause((pending, recently_pending): (usize, usize)) -> Option<Duration> {
    let pending = match recently_pending {
        RECENTLY_PENDING_MIN.. => pending.max(recently_pending),
        _ => pending,
    };
    let is_due = pending >= PENDING_MIN && WRITES_IN_A_ROW.get() >= WRITES_IN_A_ROW_MIN;
    is_due.then(|| PAUSE_MAX.min(PAUSE_PER_PENDING * pending as u32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_coalescing_pauses_longer_with_more_pending_writes() {
        (0..WRITES_IN_A_ROW_MIN).for_each(|_| count_write());
        let pauses = [0, 7, 8, 20, 5000].map(|pending| pause((pending, 0)).map(|pause| pause.as_micros()));
        assert_eq!(pauses, [None, None, Some(240), Some(600), Some(1000)]);
    }

    #[test]
    fn write_coalescing_expects_new_writes_after_many_results() {
        (0..WRITES_IN_A_ROW_MIN).for_each(|_| count_write());
        let pauses = [(0, 19), (0, 20), (30, 20)].map(|counts| pause(counts).map(|pause| pause.as_micros()));
        assert_eq!(pauses, [None, Some(600), Some(900)]);
    }

    #[test]
    fn write_coalescing_does_not_pause_a_thread_that_serves_reads() {
        for _ in 0..2 {
            count_read();
            for _ in 0..WRITES_IN_A_ROW_MIN {
                assert_eq!(pause((100, 100)), None);
                count_write();
            }
            assert!(pause((100, 100)).is_some());
        }
    }
}
