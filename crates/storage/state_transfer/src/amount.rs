//! The progress of a transfer, in bytes.

use std::fmt;

/// Bytes done out of a known total. Displays as `30 % (10 of 31 MB)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Amount {
    pub done: u64,
    pub total: u64,
}

impl Amount {
    pub(crate) fn percent(self) -> u64 {
        self.done.saturating_mul(100) / self.total.max(1)
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |bytes: u64| bytes.div_ceil(1_000_000);
        let (done, total) = (megabytes(self.done), megabytes(self.total));
        write!(f, "{} % ({done} of {total} MB)", self.percent())
    }
}
