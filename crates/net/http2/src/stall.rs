//! Distinguishes a client that reads a response slowly from one that has stopped reading.
//!
//! A response holds memory until it is sent, so a client must not leave it unread forever. But the total
//! duration can't be limited, because a response may be large, or share a slow link with many others. So only
//! time without progress counts.

/// The minimum number of bytes that counts as progress. Otherwise a client could keep a response in memory by
/// reading a byte now and then.
pub const PROGRESS_BYTES: usize = 16 << 10;

/// How many times per stall timeout `Connection::reset_stalled` must be called.
pub const STALL_CHECKS: u32 = 6;

/// Counts the stall checks and the bytes sent since a blocked response last made progress.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stall {
    checks: u32,
    bytes: usize,
}

impl Stall {
    /// Records that the client has accepted `bytes` of this response, or of other responses that were queued
    /// before it.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= PROGRESS_BYTES {
            *self = Stall::default();
        }
    }

    /// Records a stall check at which the response was still waiting. Returns whether the response has made
    /// no progress for a whole stall timeout.
    pub(crate) fn check(&mut self) -> bool {
        self.checks += 1;
        self.checks > STALL_CHECKS
    }
}
