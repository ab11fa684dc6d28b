//! Chooses how many bytes of history to read at once.
//!
//! Large reads are cheaper per byte. But the rest of a read is wasted once all outboxes are full, and a read
//! has to be repeated for each watcher that is created just after it. So reads become small after either
//! event, and then grow again.

use crate::Limits;

/// Reads grow by this part of their size. Growing slowly wastes little when an outbox fills again.
const GROWTH_DIVISOR: usize = 8;

/// Each read indexes its watchers anew, which costs about as much per watcher as reading this many bytes.
const BYTES_PER_WATCHER: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct ReadSize {
    /// The bytes beyond the smallest read.
    growth: usize,
    /// The number of watchers that the last read has served.
    watchers: usize,
}

impl ReadSize {
    /// The size of the next read. It is a power of two, because the allocator reuses a buffer only for a
    /// similar size, and each new buffer causes page faults.
    pub(crate) fn bytes(&self, limits: &Limits) -> usize {
        self.unrounded_bytes(limits).next_power_of_two().min(limits.catch_up_bytes)
    }

    fn unrounded_bytes(&self, limits: &Limits) -> usize {
        let smallest = limits.part_bytes.max(self.watchers * BYTES_PER_WATCHER);
        smallest.saturating_add(self.growth).min(limits.catch_up_bytes)
    }

    /// Records a read for `watchers` watchers, of which `unfinished` could not take all of it.
    pub(crate) fn record_read(&mut self, watchers: usize, unfinished: usize, limits: &Limits) {
        self.watchers = watchers;
        if unfinished == watchers {
            self.shrink();
        } else {
            self.growth = self.growth.saturating_add(self.unrounded_bytes(limits) / GROWTH_DIVISOR);
        }
    }

    pub(crate) fn shrink(&mut self) {
        self.growth = 0;
    }
}
