//! The part of the store that is in memory. All threads share it, and its lock is never held during I/O.

use std::ops::Range;
use std::sync::Arc;

use mvcc::{Change, KvRef, SealedBatch};
use proto::storepb::Commit;
use types::Revision;

use crate::read_cache::ReadCache;
use crate::revision_index::NewChange;
use crate::segment::{Segment, SegmentFile};
use crate::tail::Tail;

/// Maximum distance between the starts of the first and the last batch of one sync. Limits how much recovery
/// has to write again.
pub(crate) const SYNC_BYTES: u64 = 4 << 20;

pub(crate) struct StoreState {
    /// In revision order. The list is replaced as a whole, so a reader can keep using its clone.
    pub sealed: Arc<Vec<Arc<Segment>>>,
    /// The segment being written. It includes only synced batches.
    pub open: Segment,
    pub tail: Tail,
    pub read_cache: Arc<ReadCache>,
    /// The last durable commit.
    pub synced: Commit,
    /// The last appended commit.
    pub appended: Commit,
    /// Set while segments are being rewritten.
    pub rewriting: Option<DroppedDuringRewrite>,
}

/// Changes that the key index dropped while their segments were being rewritten.
pub(crate) struct DroppedDuringRewrite {
    /// The main revisions in those segments.
    pub mains: Range<i64>,
    pub dead: Vec<Revision>,
}

/// A position in the sequence of segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StorePosition {
    pub segment_id: u64,
    pub offset: u64,
}

/// The data that the next sync writes.
pub(crate) struct PendingWrite {
    pub file: Arc<SegmentFile>,
    /// Offset in the file.
    pub at: u64,
    pub batches: Vec<Arc<SealedBatch>>,
}

pub(crate) fn has_lease(change: &Change) -> bool {
    KvRef::parse(&change.kv).is_ok_and(|kv| kv.fields.lease != 0)
}

impl StoreState {
    /// All segments, in revision order.
    pub(crate) fn segments(&self) -> impl DoubleEndedIterator<Item = &Segment> {
        self.sealed.iter().map(|segment| &**segment).chain([&self.open])
    }

    /// The position just after the last synced batch.
    pub(crate) fn end(&self) -> StorePosition {
        StorePosition { segment_id: self.open.id, offset: self.open.len }
    }

    /// Returns the next batches to write to the open segment. The last of them may take the segment beyond
    /// `target` bytes. Returns `None` if everything is written.
    pub(crate) fn next_write(&self, target: u64) -> Option<PendingWrite> {
        let mut end = self.open.len;
        let mut batches = vec![];
        for batch in self.tail.unsynced() {
            if end >= target.min(self.open.len + SYNC_BYTES) {
                break;
            }
            end += batch.bytes.len() as u64;
            batches.push(Arc::clone(batch));
        }
        let idle = self.tail.unsynced().next().is_none();
        (!idle).then(|| PendingWrite { file: Arc::clone(&self.open.file), at: self.open.len, batches })
    }

    /// Marks `batch`, the oldest unsynced one, as durable. Up to `keep` bytes of synced batches stay in
    /// memory for readers.
    pub(crate) fn mark_synced(&mut self, batch: &SealedBatch, keep: u64) {
        let start = self.open.len;
        for change in &batch.changes {
            self.open.push(NewChange {
                rev: change.rev,
                tombstone: change.tombstone,
                has_lease: batch.may_name_leases && has_lease(change),
                start: start + change.offset,
                len: change.len(),
                kv_len: change.kv.len() as u32,
            });
        }
        self.open.len += batch.bytes.len() as u64;
        for dead in self.tail.mark_synced(keep) {
            self.open.mark_dead(dead);
        }
        assert!(self.synced.revision <= batch.commit.revision, "batches are synced in order");
        self.synced = batch.commit.clone();
    }

    /// Makes `next` the open segment.
    pub(crate) fn seal(&mut self, next: Segment) {
        let mut full = std::mem::replace(&mut self.open, next);
        full.revisions.shrink();
        Arc::make_mut(&mut self.sealed).push(Arc::new(full));
    }

    /// Replaces the sealed segments in `range` by `output`, the copy of their live records, if there is one.
    /// Returns the live bytes before and after.
    pub(crate) fn replace(&mut self, range: Range<usize>, output: Option<Segment>) -> [u64; 2] {
        let dead = self.rewriting.take().map_or(vec![], |rewriting| rewriting.dead);
        for (rev, output) in dead.into_iter().zip(output.iter().cycle()) {
            output.mark_dead(rev);
        }
        let after = output.as_ref().map_or(0, Segment::live_bytes);
        let replaced = Arc::make_mut(&mut self.sealed).splice(range, output.map(Arc::new));
        [replaced.map(|segment| segment.live_bytes()).sum(), after]
    }

    /// Marks the change at `rev` as dead (compacted). Returns the number of newly dead bytes.
    pub(crate) fn mark_dead(&mut self, rev: Revision) -> u64 {
        if let Some(rewriting) =
            self.rewriting.as_mut().filter(|rewriting| rewriting.mains.contains(&rev.main))
        {
            rewriting.dead.push(rev);
        }
        if rev.main >= self.open.first {
            return self.tail.mark_dead(rev) + self.open.mark_dead(rev);
        }
        segment_of(&self.sealed, rev.main).map_or(0, |segment| segment.mark_dead(rev))
    }
}

impl StoreState {
    /// Checks the invariants.
    ///
    /// # Panics
    /// If one is violated.
    pub(crate) fn check(&self) {
        let mut all = self.segments().peekable();
        while let Some(segment) = all.next() {
            segment.check();
            let (Some(last), Some(next)) = (segment.revisions.last(), all.peek()) else {
                continue;
            };
            assert!(last.main < next.first, "revision {last} is not below {}", next.first);
        }

        let newest = self
            .open
            .revisions
            .last()
            .max(self.sealed.iter().filter_map(|segment| segment.revisions.last()).max());
        assert!(
            newest.is_none_or(|newest| newest.main <= self.synced.revision),
            "segments have only synced changes"
        );
        assert!(self.synced.applied_index <= self.appended.applied_index);
    }
}

/// Returns the sealed segment whose revisions include `main`, if there is one.
pub(crate) fn segment_of(sealed: &[Arc<Segment>], main: i64) -> Option<&Arc<Segment>> {
    sealed[..sealed.partition_point(|segment| segment.first <= main)].last()
}
