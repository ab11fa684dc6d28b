//! Divides the memory limit of the process among its caches and buffers.
//!
//! Each budget is only an upper bound: a cache has its own default size, and uses the lower of the two.
//! Without a memory limit, or with one of 2 GiB or more, no cache shrinks. The budgets leave room for the key
//! index, which can't be bounded, and for freed memory that the allocator has not returned yet.

/// Memory that even an idle member takes.
const BASE_BYTES: u64 = 16 << 20;

/// Memory that a member with few keys uses while it writes large values, not counting the requests
/// themselves.
const BUSY_BYTES: u64 = 64 << 20;

/// A smaller memory limit is rounded up to this value, so that no budget is too small to make progress.
const LIMIT_MIN: u64 = 32 << 20;

/// The memory limit of the process in bytes, if there is one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit(pub Option<u64>);

impl MemoryLimit {
    /// Budget for applied entries that are kept for lagging followers, and for entries in flight to one
    /// follower.
    pub fn log_cache_bytes(self) -> u64 {
        self.share(16)
    }

    /// Budget for the entries that leader and follower keep while the follower installs a snapshot.
    pub fn transfer_log_bytes(self) -> u64 {
        self.share(4)
    }

    /// Budget for one part of a state transfer between members.
    pub fn transfer_part_bytes(self) -> u64 {
        self.share(64)
    }

    /// Budget for the keys that a follower has received in a state transfer, until it installs them.
    pub fn transfer_keys_bytes(self) -> u64 {
        self.share(16)
    }

    /// Budget for the entries after the last raft snapshot, which a restart may have to replay.
    pub fn replay_bytes(self) -> u64 {
        self.share(8)
    }

    /// Budget for all large requests in progress. The budget is small because each request is in memory both
    /// as received and in every member's log, and the allocator returns freed memory only after a delay.
    pub fn requests_bytes(self) -> Option<u64> {
        let part_of_rest = self.0?.saturating_sub(BUSY_BYTES) / 16;
        Some(part_of_rest.max(self.share(32)))
    }

    /// Budget for partly received requests that are waiting for room in
    /// [`requests_bytes`](Self::requests_bytes).
    pub fn waiting_requests_bytes(self) -> u64 {
        self.share(8)
    }

    /// Budget for all responses that are being sent.
    pub fn responses_bytes(self) -> u64 {
        self.share(4)
    }

    /// A range larger than this is read and sent in pieces where possible, instead of being held in memory as
    /// a whole.
    pub fn whole_range_bytes(self) -> u64 {
        self.share(8)
    }

    /// The size above which a response that must be held in memory can't possibly fit. Unlike a budget, this
    /// limit leaves no margin, because a margin would reject responses that do fit. A smaller response is
    /// served even if it may exhaust the memory.
    pub fn response_bytes_max(self) -> u64 {
        self.0.map_or(u64::MAX, |limit| limit.max(LIMIT_MIN) - BASE_BYTES)
    }

    /// Like `response_bytes_max`, for a response that is in memory twice: as it was read, and encoded.
    pub fn copied_response_bytes_max(self) -> u64 {
        self.0.map_or(u64::MAX, |_| self.response_bytes_max() / 2)
    }

    /// The size above which the changes of one request are rejected. The limit leaves room for the index
    /// entries of the changed keys.
    pub fn changes_bytes_max(self) -> u64 {
        self.share(3)
    }

    fn share(self, divisor: u64) -> u64 {
        self.0.map_or(u64::MAX, |limit| limit.max(LIMIT_MIN) / divisor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budgets(limit: Option<u64>) -> [u64; 8] {
        let limit = MemoryLimit(limit);
        [
            limit.log_cache_bytes(),
            limit.transfer_log_bytes(),
            limit.transfer_part_bytes(),
            limit.replay_bytes(),
            limit.responses_bytes(),
            limit.whole_range_bytes(),
            limit.response_bytes_max(),
            limit.copied_response_bytes_max(),
        ]
    }

    #[test]
    fn memory_budgets_follow_the_limit() {
        assert_eq!(budgets(None), [u64::MAX; 8]);
        assert_eq!(budgets(Some(128 << 20)), [8, 32, 2, 16, 32, 16, 112, 56].map(|mib: u64| mib << 20));
        assert_eq!(MemoryLimit(None).requests_bytes(), None);
        assert_eq!(MemoryLimit(Some(128 << 20)).requests_bytes(), Some(4 << 20));
        assert_eq!(MemoryLimit(Some(128 << 20)).waiting_requests_bytes(), 16 << 20);
        assert_eq!(budgets(Some(1)), budgets(Some(LIMIT_MIN)));
    }
}
