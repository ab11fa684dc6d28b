//! The log lines for limits. Without them, a client that waits or is disconnected has no explanation.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Time between two equal lines for one limit. An attacker can reach most limits thousands of times in a second.
const INTERVAL: Duration = Duration::from_secs(10);

/// The names of the limits that this process has logged.
static LOGGED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// A limit, as the log names it.
pub struct Limit {
    name: &'static str,
    cure: &'static str,
    refusals: Mutex<State>,
    /// Counted apart from refusals, so that a wait does not suppress a warning.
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
    /// `name` has to match a row of the table of limits in `docs/reference/limits.md`.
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

    /// Logs that a request waits for its turn, at most once in ten seconds. The level is info, because a healthy
    /// member under load does that, and warnings raise alerts.
    pub fn delays(&self) {
        if let Some(times) = self.count(&self.waits, Instant::now()) {
            tracing::info!(limit = self.name, times, cure = self.cure, "a limit delays requests");
        }
    }

    /// Whether this process has logged the limit with this name. Tests ask this, because they share the log and the interval.
    pub fn was_logged(name: &str) -> bool {
        LOGGED.lock().contains(name)
    }

    /// Returns the count since the last line, if the next one is due.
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
