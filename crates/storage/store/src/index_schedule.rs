//! Decides when to write an index checkpoint and when to discard one.
//!
//! A checkpoint speeds up startup but costs disk space: its own size, plus all later tombstones, which
//! rewriting must keep as long as the checkpoint exists. When that cost grows large, a new checkpoint
//! replaces the old one. If the disk has no room for a new one, the store runs without a checkpoint.
//!
//! A checkpoint is written at the pace of background work, and shutdown does not wait for it. So a restart
//! right after a bulk load reads more segments than usual.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::Store;
use crate::error::SyncError;
use crate::index_writer::IndexCoverage;
use crate::writer::Writer;

pub(crate) enum IndexAction {
    Keep,
    Write,
    Discard,
}

/// Size of the compacted tombstones that rewriting keeps because the index checkpoint needs them. Cached,
/// because counting is slow.
#[derive(Clone, Copy)]
pub(crate) struct KeptTombstones {
    /// [`Writer::tombstones_kept_after`] and [`Store::dead_marks`] at the time of the count.
    as_of: (i64, u64),
    bytes: u64,
}

impl Writer {
    pub(crate) fn next_index_action(&mut self, store: &Store) -> Result<IndexAction, SyncError> {
        let kept = self.kept_tombstone_bytes(store)?;
        let (bytes, negligible) = (self.index_coverage.bytes(), store.options.segment_bytes_min);
        // A change takes less space in a checkpoint than in its record. So a checkpoint of over twice the
        // records' size consists mostly of changes that no longer exist.
        let is_oversized = bytes > negligible + 2 * store.plain_bytes();
        let frees_space = is_oversized || kept >= negligible;

        // A new checkpoint is worthwhile if it lets rewriting free about as much space as the checkpoint
        // takes.
        let is_due = is_oversized
            || kept >= negligible.max(bytes.min(store.size_in_use()))
            || self.unread_bytes(store) >= self.index_checkpoint_interval(store);
        if !is_due && !frees_space {
            return Ok(IndexAction::Keep);
        }

        Ok(match self.has_room_for_checkpoint(store) {
            true if is_due => IndexAction::Write,
            false if frees_space => IndexAction::Discard,
            _ => IndexAction::Keep,
        })
    }

    /// Bytes of the compacted tombstones that rewriting has to keep for the index checkpoint.
    pub(crate) fn kept_tombstone_bytes(&mut self, store: &Store) -> Result<u64, SyncError> {
        let after = self.tombstones_kept_after();
        if after == i64::MAX {
            return Ok(0);
        }

        let as_of = (after, store.dead_marks.load(Ordering::Acquire));
        if let Some(kept) = self.kept_tombstones.filter(|kept| kept.as_of == as_of) {
            return Ok(kept.bytes);
        }

        // Sync first: the count covers only segments, and some tombstones may still be only in memory.
        self.sync(store)?;
        let (sealed, open) = {
            let state = store.state.read();
            (Arc::clone(&state.sealed), state.open.freeze())
        };

        let segments = sealed.iter().map(|segment| &**segment).chain([&open]);
        let bytes = segments.map(|segment| segment.kept_tombstone_bytes(after)).sum();
        self.kept_tombstones = Some(KeptTombstones { as_of, bytes });
        Ok(bytes)
    }

    /// Whether a new checkpoint would leave the disk reserve free. The checkpoint's size is not known in
    /// advance, so each failed attempt doubles the estimate. This keeps the number of attempts small.
    fn has_room_for_checkpoint(&self, store: &Store) -> bool {
        let estimate = self.index_coverage.bytes().max(2 * self.abandoned_index_bytes);
        !store.is_below_reserve(store.free_bytes().saturating_sub(estimate))
    }

    /// Number of bytes in segments that a restart would have to read, because the index checkpoint does not
    /// cover them.
    fn unread_bytes(&self, store: &Store) -> u64 {
        let state = store.state.read();
        let sealed = state.sealed.iter();
        let unread = sealed.filter(|segment| !self.index_coverage.has_segment(segment.id));
        unread.map(|segment| segment.len).sum::<u64>() + state.open.len
    }

    /// A new checkpoint is due once the segments that the current one does not cover reach the returned size.
    /// The result is at least the current checkpoint's size, so checkpoints at most double the bytes written.
    fn index_checkpoint_interval(&self, store: &Store) -> u64 {
        if matches!(self.index_coverage, IndexCoverage::Unusable) {
            0
        } else {
            store.options.index_checkpoint_min.max(self.index_coverage.bytes())
        }
    }
}

#[cfg(test)]
mod tests {
    use sim_disk::SimDisk;

    use super::*;
    use crate::Options;

    #[test]
    fn index_checkpoint_of_an_emptied_store_is_replaced_unless_its_size_is_negligible() {
        let (store, _) = Store::open(Arc::new(SimDisk::new()), "/kv", Options::default()).unwrap();
        let action_at = |bytes| {
            let mut writer = store.writer.lock();
            writer.index_coverage = IndexCoverage::Checkpoint { revision: 1, bytes, segments: [].into() };
            writer.next_index_action(&store).unwrap()
        };

        let negligible = store.options.segment_bytes_min;
        assert!(matches!(action_at(negligible), IndexAction::Keep));
        assert!(matches!(action_at(negligible + 1), IndexAction::Write));
    }
}
