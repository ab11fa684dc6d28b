//! Makes long background work pause, so that it leaves its CPU core to client writes.
//!
//! The kernel often lets a busy thread finish its time slice of several milliseconds before it runs one that
//! was just woken, and a write wakes several threads in turn. Yielding does not change that reliably. A low
//! priority would starve the work on a busy machine, perhaps while it holds a lock. So the work sleeps often
//! and briefly while clients write.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use types::Index;

use crate::shared_status::SharedStatus;

/// The work runs for this long between two pauses. A thread that needs the core waits about that long.
const WORK: Duration = Duration::from_micros(150);
/// A pause is about as long as a put on a fast disk, so that a put overlaps only one period of work.
const PAUSE: Duration = Duration::from_micros(450);
/// The work runs at full speed when there has been no write for this long.
const QUIET_AFTER: Duration = Duration::from_millis(50);

/// Paces the work of one thread.
pub struct Pacer {
    status: Arc<SharedStatus>,
    pace: Mutex<Pace>,
}

impl Pacer {
    pub fn new(status: &Arc<SharedStatus>) -> Self {
        Pacer { pace: Mutex::new(Pace::new(Instant::now(), status.applied())), status: status.clone() }
    }

    /// Sleeps if a pause is due. Call this after each short step of a job, without holding a lock that
    /// requests need.
    pub fn pause(&self) {
        let mut pace = self.pace.lock();
        match pace.is_pause_due(Instant::now(), self.status.applied()) {
            true => {
                std::thread::sleep(PAUSE);
                pace.working_since = Instant::now();
            }
            false if pace.last_write.is_none() => std::thread::yield_now(),
            false => {}
        }
    }
}

struct Pace {
    working_since: Instant,
    applied: Index,
    /// The time at which `applied` was last seen to change. It is `None` while no client writes.
    last_write: Option<Instant>,
}

impl Pace {
    fn new(now: Instant, applied: Index) -> Self {
        Pace { working_since: now, applied, last_write: None }
    }

    fn is_pause_due(&mut self, now: Instant, applied: Index) -> bool {
        if std::mem::replace(&mut self.applied, applied) != applied {
            self.last_write = Some(now);
        }
        self.last_write.take_if(|last_write| now - *last_write >= QUIET_AFTER);
        self.last_write.is_some() && now - self.working_since >= WORK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pacer_pauses_only_while_clients_write() {
        let start = Instant::now();
        let mut pace = Pace::new(start, 7);
        assert!(!pace.is_pause_due(start + WORK, 7), "there was no write");
        let written = start + 2 * WORK;
        assert!(pace.is_pause_due(written, 8));
        pace.working_since = written;
        assert!(!pace.is_pause_due(written + WORK / 2, 8), "it has just paused");
        assert!(pace.is_pause_due(written + WORK, 8));
        assert!(!pace.is_pause_due(written + QUIET_AFTER, 8));
    }
}
