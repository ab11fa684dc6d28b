//! Divides the memory limit of the process among its caches and buffers.
//!
//! A budget is an upper bound: each cache has a size of its own, and uses the lower of the two. So nothing changes
//! without a limit, and no cache is smaller under a limit of 2 GiB or more. The budgets leave room for the key index,
//! which can't be bounded, and for freed memory that the allocator has not returned yet.

/// Memory that even an idle member takes.
const BASE_BYTES: u64 = 16 << 20;

/// Memory that a member with few keys takes beside its requests while it writes large values.
const BUSY_BYTES: u64 = 64 << 20;

/// Lower limits are treated as this one, so that no budget is too small to make progress.
const LIMIT_MIN: u64 = 32 << 20;

/// The limit in bytes, if there is one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit(pub Option<u64>);

impl MemoryLimit {
    /// Applied entries that are kept for lagging followers, and entries on their way to one follower.
    pub fn log_cache_bytes(self) -> u64 {
        self.share(16)
    }

    /// Entries that leader and follower keep while the follower installs a snapshot.
    pub fn transfer_log_bytes(self) -> u64 {
        self.share(4)
    }

    /// One part of a transfer of state.
    pub fn transfer_part_bytes(self) -> u64 {
        self.share(64)
    }

    /// Entries after the last raft snapshot, which a start may have to apply again.
    pub fn replay_bytes(self) -> u64 {
        self.share(8)
    }

    /// All large requests in progress. Each is in memory as it was received and in the log of every member, and the
    /// allocator returns both only a while after they are freed.
    pub fn requests_bytes(self) -> Option<u64> {
        let part_of_rest = self.0?.saturating_sub(BUSY_BYTES) / 16;
        Some(part_of_rest.max(self.share(32)))
    }

    /// The first bytes of all requests that wait for [`requests_bytes`](Self::requests_bytes).
    pub fn waiting_requests_bytes(self) -> u64 {
        self.share(8)
    }

    /// All responses in transit.
    pub fn responses_bytes(self) -> u64 {
        self.share(4)
    }

    /// The largest range that is read at once if it could be read in pieces.
    pub fn whole_range_bytes(self) -> u64 {
        self.share(8)
    }

    /// The size above which a response that has to be in memory can't fit. This is no budget: a smaller one is served
    /// even if the member may not survive it, because a refusal would break clients for which it does.
    pub fn response_bytes_max(self) -> u64 {
        self.0.map_or(u64::MAX, |limit| limit.max(LIMIT_MIN) - BASE_BYTES)
    }

    /// The same for a response that is in memory twice: as it was read, and encoded.
    pub fn copied_response_bytes_max(self) -> u64 {
        self.0.map_or(u64::MAX, |_| self.response_bytes_max() / 2)
    }

    /// The size above which the changes of one request are refused. The index of their keys needs memory too.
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
