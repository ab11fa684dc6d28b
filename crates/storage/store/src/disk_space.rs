//! Detects a nearly full disk, on which optional background work must stop.
//!
//! A member stops if its raft log cannot be written, so optional work does not use the last
//! [`Options::disk_reserve`](crate::Options) bytes. Rewriting continues, because it frees more space than it
//! takes.

use crate::Store;

impl Store {
    /// Whether the free disk space is below `Options::disk_reserve`.
    pub fn is_disk_nearly_full(&self) -> bool {
        self.is_below_reserve(self.free_bytes())
    }

    /// Whether snapshots should be dropped to free space: the disk is nearly full, and the replaced segments
    /// that snapshots keep open are larger than the remaining free space.
    pub fn needs_space_of_snapshots(&self) -> bool {
        let kept = self.removed.bytes_in_use();
        kept > 0 && self.free_bytes() < kept.min(self.options.disk_reserve)
    }

    /// Whether a disk with this much free space is nearly full.
    pub fn is_below_reserve(&self, free_bytes: u64) -> bool {
        free_bytes < self.options.disk_reserve
    }

    pub fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(&self.dir)
    }
}
