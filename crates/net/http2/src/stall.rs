//! Tells a response that its client reads slowly from one that it has stopped reading.
//!
//! A response keeps memory until it is sent, so a client must not leave it waiting without end. But how long a response
//! takes says nothing: it may be large, or share a slow link with many others. So only time without progress counts.

/// This many bytes count as progress. Otherwise a client could keep a response by taking a byte now and then.
pub const PROGRESS_BYTES: usize = 16 << 10;

/// The checks into which a driver divides its timeout.
pub const STALL_CHECKS: u32 = 6;

/// The state of a blocked response since its last progress.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stall {
    checks: u32,
    bytes: usize,
}

impl Stall {
    /// Records that the client has taken bytes of the response, or of others whose turn came first.
    pub fn advance(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= PROGRESS_BYTES {
            *self = Stall::default();
        }
    }

    /// Counts a check that finds the response waiting. Returns whether it has made no progress for a whole timeout.
    pub fn check(&mut self) -> bool {
        self.checks += 1;
        self.checks > STALL_CHECKS
    }
}
