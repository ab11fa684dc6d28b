//! Lets long work offer its CPU core to other threads, without starving on a busy host.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// After a yield, the work runs this many times as long as the yield took before it yields again. On a busy
/// host, each yield gives a whole time slice to another program, so constant yielding would starve the work.
const WORK_PER_YIELD: u32 = 8;
/// Limits the time between two yields, because a single one can take very long if the process is stopped.
const WORK_AFTER_YIELD_MAX: Duration = Duration::from_millis(100);

thread_local! {
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Lets a thread that waits for this core run, unless the calling thread has just lost much time that way.
/// Call this after each short step of long work, without holding a lock that requests need.
pub fn yield_core() {
    yield_if_due(Instant::now(), || {
        std::thread::yield_now();
        Instant::now()
    });
}

/// `yield_now` returns the time at which the thread runs again.
fn yield_if_due(now: Instant, yield_now: impl FnOnce() -> Instant) {
    if NEXT_YIELD.get().is_none_or(|next| now >= next) {
        let ended = yield_now();
        NEXT_YIELD.set(Some(ended + WORK_AFTER_YIELD_MAX.min((ended - now) * WORK_PER_YIELD)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_yields_seldom_if_each_yield_costs_a_time_slice() {
        let yields_again = |took: Duration, worked: Duration| {
            let start = Instant::now();
            NEXT_YIELD.set(None);
            yield_if_due(start, || start + took);

            let (later, mut has_yielded) = (start + took + worked, false);
            yield_if_due(later, || {
                has_yielded = true;
                later
            });
            has_yielded
        };

        let slice = Duration::from_millis(3);
        assert!(yields_again(Duration::from_micros(1), Duration::from_micros(20)), "the host is idle");
        assert!(!yields_again(slice, slice));
        assert!(yields_again(slice, slice * WORK_PER_YIELD));
        assert!(yields_again(Duration::from_secs(60), WORK_AFTER_YIELD_MAX));
    }
}
