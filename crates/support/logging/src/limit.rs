//! Logs when a resource limit is reached. Without these lines, nothing would explain why a client waits or is
//! disconnected.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The minimum time between two log lines about the same limit, counted separately for refusals and delays.
/// An attacker can hit most limits thousands of times per second.
const INTERVAL: Duration = Duration::from_secs(10);

/// The names of the limits that this process has logged.
static LOGGED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// A resource limit that logs when it is reached, with its name and advice for the operator.
pub struct Limit {
    name: &'static str,
    cure: &'static str,
    refusals: Mutex<State>,
    /// Delays are counted separately from refusals, so that the line for a delay does not suppress the
    /// warning for a refusal.
    waits: Mutex<State>,
}

struct State {
    logged_at: Option<Instant>,
    /// The number of times that the limit was reached since the last line.
    times: u64,
}

impl State {
    const NEW: State = State { logged_at: None, times: 0 };
}

impl Limit {
    /// Creates a limit. `name` must match a row of the table in `docs/reference/limits.md`, and `cure` is the
    /// advice for the operator.
    pub const fn new(name: &'static str, cure: &'static str) -> Self {
        Limit { name, cure, refusals: Mutex::new(State::NEW), waits: Mutex::new(State::NEW) }
    }

    /// Logs that a client has reached the limit, at most once in ten seconds.
    pub fn reached(&self, client: Option<IpAddr>) {
        if let Some(times) = self.count(&self.refusals, Instant::now()) {
            tracing::warn!(
                limit = self.name,
                "remote-addr" = client.map(|address| address.to_canonical().to_string()),
                times,
                cure = self.cure,
                "a limit was reached"
            );
        }
    }

    /// Logs that the limit delays a request, at most once in ten seconds. The level is info, because delays
    /// are normal on a healthy member under load, and warnings raise alerts.
    pub fn delays(&self) {
        if let Some(times) = self.count(&self.waits, Instant::now()) {
            tracing::info!(limit = self.name, times, cure = self.cure, "a limit delays requests");
        }
    }

    /// Whether this process has ever logged the limit `name`. Tests call this function instead of reading the
    /// log, because all tests in a process share the log and its rate limit.
    pub fn was_logged(name: &str) -> bool {
        LOGGED.lock().contains(name)
    }

    /// Counts one occurrence. If the next line is due, returns the number of occurrences since the last line.
    fn count(&self, state: &Mutex<State>, now: Instant) -> Option<u64> {
        let mut state = state.lock();
        state.times += 1;
        if state.logged_at.is_some_and(|at| now < at + INTERVAL) {
            return None;
        }
        state.logged_at = Some(now);
        LOGGED.lock().insert(self.name);
        Some(std::mem::take(&mut state.times))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_logged_at_once_and_then_at_intervals_with_a_count() {
        let (limit, start) = (Limit::new("name", "cure"), Instant::now());
        let counts =
            [0, 1, 9, 10, 11].map(|secs| limit.count(&limit.refusals, start + Duration::from_secs(secs)));
        assert_eq!(counts, [Some(1), None, None, Some(3), None]);
        assert_eq!(limit.count(&limit.waits, start), Some(1));
    }
}
