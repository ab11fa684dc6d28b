//! The ticks of the raft loop's clock thread.

use std::time::{Duration, Instant};

/// Returns the clock thread's next wake-up time: `planned` if the thread was woken early, otherwise one tick
/// after `planned`. If that time has passed too, returns one tick after `now`.
pub(crate) fn next_wake_up(planned: Instant, now: Instant, tick: Duration) -> Instant {
    match planned + tick {
        _ if now < planned => planned,
        next if now < next => next,
        _ => now + tick,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_wakes_at_each_tick_despite_requested_rounds() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let next = |planned, now| next_wake_up(at(planned), at(now), Duration::from_millis(100));
        // Requested rounds do not postpone the tick.
        assert_eq!(next(100, 10), at(100));
        assert_eq!(next(100, 99), at(100));
        assert_eq!(next(100, 101), at(200));
        // Ticks that were missed are skipped.
        assert_eq!(next(100, 250), at(350));
    }
}
