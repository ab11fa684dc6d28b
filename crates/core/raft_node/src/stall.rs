//! Detects that writes can't complete although raft appears healthy.
//!
//! Heartbeats and read indexes do not wait for a disk. So a cluster whose disks hang keeps its leader and
//! serves linearizable reads, and only its writes time out.

use types::{ErrorKind, Index};

/// The reason why writes do not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// An append to this member's log has not become durable within the request timeout.
    OwnLog,
    /// This member leads and has uncommitted entries, but has committed none within the request timeout.
    Quorum,
}

impl From<Stall> for ErrorKind {
    fn from(stall: Stall) -> Self {
        match stall {
            Stall::OwnLog => ErrorKind::LogStalled,
            Stall::Quorum => ErrorKind::CommitStalled,
        }
    }
}

/// The operations that are pending at a tick.
pub(crate) struct Waits {
    /// When the oldest append that is not yet durable was given to the driver.
    pub appending_since_ms: Option<u64>,
    /// The commit index, if this member leads and has uncommitted entries.
    pub committing_after: Option<Index>,
}

#[derive(Default)]
pub(crate) struct StallDetector {
    /// The last value of `committing_after`, and the time when it took that value.
    committing: Option<(Index, u64)>,
    stall: Option<Stall>,
}

impl StallDetector {
    pub(crate) fn tick(&mut self, now_ms: u64, timeout_ms: u64, waits: Waits) {
        self.committing = waits.committing_after.map(|index| match self.committing {
            Some((same, since_ms)) if same == index => (index, since_ms),
            _ => (index, now_ms),
        });
        let has_expired = |since_ms: u64| now_ms - since_ms >= timeout_ms;
        self.stall = if waits.appending_since_ms.is_some_and(has_expired) {
            Some(Stall::OwnLog)
        } else if self.committing.is_some_and(|(_, since_ms)| has_expired(since_ms)) {
            Some(Stall::Quorum)
        } else {
            None
        };
    }

    pub(crate) fn stall(&self) -> Option<Stall> {
        self.stall
    }
}
