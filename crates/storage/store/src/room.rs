//! Keeps dead (compacted) records from filling the store.
//!
//! The store's *limit* is its quota or the size that its disk allows, whichever is smaller. As the store
//! approaches the limit, it reacts in three stages:
//!
//! 1. It is *crowded*: rewriting frees dead records although that copies more than it frees.
//! 2. It is *short of space*: rewriting takes large steps, so that slow syncs do not hold it back.
//! 3. Writers wait for rewriting: see [`Store::admit`].

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::Store;
use crate::rewrite_plan::{NEGLIGIBLE_DEAD_PART, is_crowded};

/// The store is short of space when less than its limit divided by this number is left.
const SHORT_ROOM_PART: u64 = 10;

/// A write at the quota waits this long for rewriting to start. That covers several intervals of maintenance,
/// and ends before `etcdctl` gives up.
const START_WAIT_MAX: Duration = Duration::from_secs(3);

/// On a nearly full disk, a write waits at most this long for rewriting, and is then accepted.
const DISK_WAIT_MAX: Duration = Duration::from_secs(3);

/// What to do with a write that adds data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Accept,
    /// Rewriting is making room. Ask again shortly.
    Wait,
    /// The write exceeds the quota, and rewriting cannot change that.
    Full,
}

/// The results of the latest step of rewriting. Requests read them instead of waiting for the disk.
pub(crate) struct Room {
    /// The size of the store's segments plus the free space on its disk.
    disk_bytes: AtomicU64,
    /// False if rewriting has nothing to do, or has failed.
    pub is_rewriting: AtomicBool,
}

impl Default for Room {
    fn default() -> Self {
        Room { disk_bytes: AtomicU64::new(u64::MAX), is_rewriting: AtomicBool::new(false) }
    }
}

impl Store {
    /// Decides on a write of `cost` bytes that has `waited` so far. Does no I/O.
    ///
    /// Records count as dead only when they are [marked](Self::mark_dead), so [`Admission::Full`] is not
    /// final while a compaction is in progress.
    pub fn admit(&self, cost: u64, waited: Duration) -> Admission {
        let quota = self.quota();
        let is_rewriting = self.room.is_rewriting.load(Relaxed);

        if self.size() + cost >= quota {
            let can_fit = self.size_after_rewriting() + cost < quota;
            let has_given_up = !is_rewriting && waited >= START_WAIT_MAX;
            if can_fit && !has_given_up { Admission::Wait } else { Admission::Full }
        } else if is_rewriting && waited < DISK_WAIT_MAX && self.dead_records_fill_disk() {
            Admission::Wait
        } else {
            Admission::Accept
        }
    }

    /// Whether freeing space is now more important than the latency of requests.
    pub fn is_short_of_space(&self) -> bool {
        let limit = self.limit();
        self.size() > limit - limit / SHORT_ROOM_PART || self.dead_records_fill_disk()
    }

    /// A lower estimate of the bytes that rewriting can free.
    pub fn reclaimable_bytes(&self) -> u64 {
        self.size().saturating_sub(self.size_after_rewriting())
    }

    pub(crate) fn measure_disk(&self) {
        let written = self.size().saturating_sub(self.backlog().bytes);
        self.room.disk_bytes.store(written.saturating_add(self.free_bytes()), Relaxed);
    }

    /// Whether dead records take too much of the room below the limit.
    pub(crate) fn is_crowded(&self) -> bool {
        // While a backup keeps replaced files open, rewriting uses more of the disk, until the backup is
        // aborted. So rewriting for the disk's sake is put off for as long as writers are not affected.
        let spares_backup = self.removed.bytes_in_use() > 0 && !self.dead_records_fill_disk();
        let limit = if spares_backup { self.quota() } else { self.limit() };
        is_crowded(self.size(), self.size_in_use(), limit)
    }

    /// Whether the store may become [crowded](Self::is_crowded) by growing, without a compaction.
    pub(crate) fn is_half_full(&self) -> bool {
        self.size() > self.limit() / 2
    }

    /// An upper estimate of the store's size after rewriting, which leaves a few dead bytes in each segment,
    /// and those that are held for the archive.
    fn size_after_rewriting(&self) -> u64 {
        let in_use = self.size_in_use();
        in_use + in_use / (NEGLIGIBLE_DEAD_PART - 1) + self.held_bytes()
    }

    /// Whether the disk is nearly full, and dead records take more of it than is left for new ones. Writers
    /// wait from here on, well before the limit, because rewriting and the raft log need free space too.
    fn dead_records_fill_disk(&self) -> bool {
        let size = self.size();
        let dead = size.saturating_sub(self.size_in_use());
        let free = self.room.disk_bytes.load(Relaxed).saturating_sub(size);
        let left = self.disk_limit().saturating_sub(size);
        self.is_below_reserve(free) && dead > left && dead > size / NEGLIGIBLE_DEAD_PART
    }

    fn limit(&self) -> u64 {
        self.quota().min(self.disk_limit())
    }

    fn quota(&self) -> u64 {
        self.options.quota_bytes.unwrap_or(u64::MAX)
    }

    /// The size at which `cluster_policy::full_disk` takes the disk for full: the free space is below half of
    /// `Options::disk_reserve`, and below the store's own size.
    fn disk_limit(&self) -> u64 {
        let disk_bytes = self.room.disk_bytes.load(Relaxed);
        disk_bytes - disk_bytes.min(self.options.disk_reserve) / 2
    }
}
