//! The warning for a limit that etcd lacks. Without it, a client that waits or is disconnected has no explanation.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Time between two warnings for one limit. An attacker can reach most limits thousands of times in a second.
const INTERVAL: Duration = Duration::from_secs(10);

/// The names of the limits that this process has logged.
static LOGGED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// A limit, as the log names it.
pub struct Limit {
    name: &'static str,
    cure: &'static str,
    state: Mutex<State>,
}

struct State {
    logged_at: Option<Instant>,
    /// The number of times that the limit was reached since the last warning.
    times: u64,
}

impl Limit {
    /// `name` has to match a row of the table of limits in `docs/operating/security.md`.
    pub const fn new(name: &'static str, cure: &'static str) -> Self {
        let state = Mutex::new(State {
            logged_at: None,
            times: 0,
        });
        Limit { name, cure, state }
    }

    /// Logs that a client has reached the limit, at most once in ten seconds.
    pub fn reached(&self, client: Option<IpAddr>) {
        if let Some(times) = self.count(Instant::now()) {
            tracing::warn!(
                limit = self.name,
                "remote-addr" = client.map(|address| address.to_canonical().to_string()),
                times,
                cure = self.cure,
                "a limit was reached"
            );
        }
    }

    /// Whether this process has logged the limit with this name. Tests ask this, because they share the log and the interval.
    pub fn was_logged(name: &str) -> bool {
        LOGGED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .contains(name)
    }

    /// Returns the count since the last warning, if the next one is due.
    fn count(&self, now: Instant) -> Option<u64> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.times += 1;
        if state.logged_at.is_some_and(|at| now < at + INTERVAL) {
            return None;
        }
        state.logged_at = Some(now);
        LOGGED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(self.name);
        Some(std::mem::take(&mut state.times))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_logged_at_once_and_then_at_intervals_with_a_count() {
        let (limit, start) = (Limit::new("name", "cure"), Instant::now());
        let counts = [0, 1, 9, 10, 11].map(|secs| limit.count(start + Duration::from_secs(secs)));
        assert_eq!(counts, [Some(1), None, None, Some(3), None]);
    }
}
