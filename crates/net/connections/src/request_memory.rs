//! Bounds the memory of the large requests of all direct calls, from their first bytes to their response.
//!
//! A request that does not fit is refused, because waiting would keep its bytes in memory. It counts with its whole size
//! once it has passed [`UNCOUNTED_BYTES_MAX`], so that the accepted ones can complete.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tonic::Status;

/// Requests up to this size are never refused.
pub(crate) const UNCOUNTED_BYTES_MAX: usize = 64 << 10;

pub struct RequestMemory {
    used: AtomicU64,
    max: u64,
    refusal: Status,
}

impl RequestMemory {
    pub fn new(max: u64, refusal: Status) -> Self {
        RequestMemory {
            used: AtomicU64::new(0),
            max,
            refusal,
        }
    }
}

/// The bytes of one request. Dropping it releases them.
pub(crate) struct Share {
    memory: Arc<RequestMemory>,
    bytes: u64,
}

impl Share {
    pub fn new(memory: &Arc<RequestMemory>) -> Self {
        Share {
            memory: Arc::clone(memory),
            bytes: 0,
        }
    }

    /// Records the size that the request has reached. The only large request may have any size.
    pub fn grow_to(&mut self, bytes: u64) -> Result<(), Status> {
        let added = bytes.saturating_sub(self.bytes);
        self.bytes += added;
        let used = self.memory.used.fetch_add(added, Relaxed) + added;
        if used > self.memory.max.max(self.bytes) {
            return Err(self.memory.refusal.clone());
        }
        Ok(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_that_exceeds_the_memory_is_refused_unless_it_is_alone() {
        let memory = Arc::new(RequestMemory::new(100, Status::unknown("full")));
        let (mut first, mut second) = (Share::new(&memory), Share::new(&memory));
        assert!(first.grow_to(60).is_ok() && second.grow_to(40).is_ok());
        assert_eq!(second.grow_to(41).unwrap_err().message(), "full");
        drop(second);
        assert!(first.grow_to(500).is_ok());
        drop(first);
        assert_eq!(memory.used.load(Relaxed), 0);
    }
}
