//! IDs for requests and leases. They are unique among all members, also after restarts, without coordination.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// Far more IDs than a member issues while one of its proposals is in progress.
const RECENT_IDS: u64 = 1 << 32;

/// Counts up from a random number, which is chosen when the process starts.
///
/// Two processes share an ID only if their 64-bit starting numbers happen to be close. With 1,000 starts that
/// use a billion IDs each, the probability is about one in 20,000.
pub struct RequestIds(AtomicU64);

impl RequestIds {
    pub fn new(first: u64) -> Self {
        RequestIds(AtomicU64::new(first))
    }

    /// A new ID. Never 0, which means "no ID" in the log.
    pub fn next(&self) -> u64 {
        match self.0.fetch_add(1, Ordering::Relaxed) {
            0 => self.next(),
            id => id,
        }
    }

    /// Whether this process has recently issued `id`.
    pub(crate) fn has_issued(&self, id: u64) -> bool {
        let age = self.0.load(Ordering::Relaxed).wrapping_sub(id);
        (1..=RECENT_IDS).contains(&age)
    }
}

/// A random number, or the time if the system has no random numbers.
pub fn random_seed() -> u64 {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH);
    getrandom::u64().unwrap_or_else(|_| now().map_or(0, |now| now.as_nanos() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_skip_zero_when_they_wrap() {
        let ids = RequestIds::new(u64::MAX - 1);
        assert_eq!([(); 4].map(|()| ids.next()), [u64::MAX - 1, u64::MAX, 1, 2]);
    }

    #[test]
    fn request_ids_of_other_members_are_told_apart() {
        let ids = RequestIds::new(u64::MAX);
        let own = [ids.next(), ids.next()];
        assert_eq!(own.map(|id| ids.has_issued(id)), [true, true]);
        assert_eq!([2, 1 << 63].map(|id| ids.has_issued(id)), [false, false]);
    }
}
