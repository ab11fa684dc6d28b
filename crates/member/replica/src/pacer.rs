//! Makes long background work pause, so that it leaves its CPU core to client writes.
//!
//! The kernel often lets a busy thread finish its time slice of several milliseconds before it runs one that
//! was just woken, and a write wakes several threads in turn. Yielding does not change that reliably. A low
//! priority would starve the work on a busy machine, perhaps while it holds a lock. So the work sleeps often
//! and briefly while clients write. At other times it only yields, for the sake of reads and of the next
//! write.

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
/// Like [`QUIET_AFTER`], if a client waits for the work. This covers a write on a fast disk, and the gap
/// between two writes of one caller. A few writes per second then hardly delay a backup.
const QUIET_AFTER_IF_AWAITED: Duration = Duration::from_millis(3);

/// Paces the work of one thread.
pub struct Pacer {
    status: Arc<SharedStatus>,
    pace: Mutex<Pace>,
}

impl Pacer {
    pub fn new(status: &Arc<SharedStatus>) -> Self {
        Pacer::with(status, QUIET_AFTER)
    }

    /// Paces work that a client waits for, such as a backup.
    pub(crate) fn for_awaited_work(status: &Arc<SharedStatus>) -> Self {
        Pacer::with(status, QUIET_AFTER_IF_AWAITED)
    }

    fn with(status: &Arc<SharedStatus>, quiet_after: Duration) -> Self {
        let pace = Pace::new(Instant::now(), WriteProgress::of(status), quiet_after);
        Pacer { pace: Mutex::new(pace), status: status.clone() }
    }

    /// Sleeps or yields if that is due. Call this after each short step of a job, without holding a lock that
    /// requests need.
    pub fn pause(&self) {
        let mut pace = self.pace.lock();
        match pace.next_step(Instant::now(), WriteProgress::of(&self.status)) {
            Step::Work => {}
            Step::Sleep => {
                std::thread::sleep(PAUSE);
                pace.working_since = Instant::now();
            }
            Step::Yield => tasks::yield_core(),
        }
    }
}

/// Changes when a write enters the log, and again when it is applied.
#[derive(Clone, Copy, PartialEq, Eq)]
struct WriteProgress {
    logged: Index,
    applied: Index,
}

impl WriteProgress {
    fn of(status: &SharedStatus) -> Self {
        WriteProgress { logged: status.last_logged_write(), applied: status.applied() }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Work,
    Sleep,
    Yield,
}

struct Pace {
    quiet_after: Duration,
    working_since: Instant,
    progress: WriteProgress,
    /// The time at which `progress` was last seen to change. It is `None` while no client writes.
    last_write: Option<Instant>,
}

impl Pace {
    fn new(now: Instant, progress: WriteProgress, quiet_after: Duration) -> Self {
        Pace { quiet_after, working_since: now, progress, last_write: None }
    }

    fn next_step(&mut self, now: Instant, progress: WriteProgress) -> Step {
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.last_write = Some(now);
        }
        self.last_write.take_if(|last_write| now - *last_write >= self.quiet_after);

        match self.last_write {
            Some(_) if now - self.working_since >= WORK => Step::Sleep,
            Some(_) => Step::Work,
            None => Step::Yield,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: WriteProgress = WriteProgress { logged: 7, applied: 7 };
    const LOGGED: WriteProgress = WriteProgress { logged: 8, applied: 7 };
    const APPLIED: WriteProgress = WriteProgress { logged: 8, applied: 8 };

    #[test]
    fn pacer_pauses_only_while_clients_write() {
        let start = Instant::now();
        let mut pace = Pace::new(start, IDLE, QUIET_AFTER);
        assert_eq!(pace.next_step(start + WORK, IDLE), Step::Yield, "there was no write");
        let written = start + 2 * WORK;
        assert_eq!(pace.next_step(written, APPLIED), Step::Sleep);
        pace.working_since = written;
        assert_eq!(pace.next_step(written + WORK / 2, APPLIED), Step::Work, "it has just paused");
        assert_eq!(pace.next_step(written + WORK, APPLIED), Step::Sleep);
        assert_eq!(pace.next_step(written + QUIET_AFTER, APPLIED), Step::Yield);
    }

    #[test]
    fn pacer_pauses_for_a_logged_write_but_not_while_it_lacks_a_quorum() {
        let start = Instant::now();
        let mut pace = Pace::new(start, IDLE, QUIET_AFTER_IF_AWAITED);
        let logged = start + WORK;
        assert_eq!(pace.next_step(logged, LOGGED), Step::Sleep);
        assert_eq!(pace.next_step(logged + QUIET_AFTER_IF_AWAITED, LOGGED), Step::Yield);
        assert_eq!(pace.next_step(logged + QUIET_AFTER, APPLIED), Step::Sleep);
    }
}
