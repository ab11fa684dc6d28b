//! Wakes the clock thread of the raft loop before its next tick.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
pub struct ClockSignal {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    is_round_requested: bool,
    is_closed: bool,
}

impl ClockSignal {
    /// Has the clock thread run a round soon.
    pub fn request_round(&self) {
        self.state.lock().is_round_requested = true;
        self.changed.notify_one();
    }

    /// Ends the clock thread.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Waits until a round is requested, but not beyond `deadline`. Returns `false` if the clock thread has to
    /// end.
    pub fn wait(&self, deadline: Instant) -> bool {
        let mut state = self.state.lock();
        while !state.is_closed
            && !state.is_round_requested
            && !self.changed.wait_until(&mut state, deadline).timed_out()
        {}
        state.is_round_requested = false;
        !state.is_closed
    }
}

/// When the clock thread wakes up next: at `planned` until that has passed, whatever else has woken it. After
/// that one tick later, or one tick after `now` if it is late.
pub fn next_wake_up(planned: Instant, now: Instant, tick: Duration) -> Instant {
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
    fn clock_signal_is_kept_until_the_clock_waits() {
        let signal = ClockSignal::default();
        let deadline = Instant::now() + Duration::from_secs(3600);
        signal.request_round();
        assert!(signal.wait(deadline));
        signal.close();
        assert!(!signal.wait(deadline));
    }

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
