//! The newest batches, in memory.
//!
//! ```text
//!   synced                       unsynced
//!   [batch] [batch] [batch]      [batch] [batch]
//!   on disk, kept for readers    the next sync writes these
//! ```
//!
//! A batch is added at the back and can be read at once. After the batch is synced, its changes are added to
//! the open segment. The batch stays in memory for a while, because readers and watchers mostly need recent
//! changes. The oldest batch is removed when the synced batches exceed their memory limit.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use mvcc::{Change, SealedBatch, TableChange};
use types::Revision;

/// Batches in the order they were appended.
#[derive(Default)]
pub(crate) struct Tail {
    batches: VecDeque<Recent>,
    /// Changes before this revision are no longer in memory.
    dropped_before: Revision,
    /// How many batches, from the front, are synced.
    synced: usize,
    /// Memory of the synced batches in bytes.
    synced_memory: u64,
    unsynced_bytes: u64,
    /// Changes in unsynced batches that the key index has dropped.
    dead: BTreeSet<Revision>,
}

#[derive(Clone)]
struct Recent {
    batch: Arc<SealedBatch>,
    /// The last revision in this batch, or in an earlier one if this batch has no changes.
    last: Revision,
}

impl Recent {
    /// Guesses the index of `rev` in the batch, assuming that all transactions have as many changes as the
    /// last one. The assumption often holds, and a correct guess avoids a binary search with a cache miss at
    /// each step.
    fn guess(&self, rev: Revision) -> usize {
        let changes_of_txn = self.last.sub as usize + 1;
        let txns_from_end = (self.last.main - rev.main) as usize + 1;
        let from_end = txns_from_end.saturating_mul(changes_of_txn);
        self.batch.changes.len().saturating_sub(from_end) + rev.sub as usize
    }
}

impl Tail {
    pub(crate) fn push(&mut self, batch: SealedBatch) {
        let before = self.batches.back().map_or(Revision::default(), |recent| recent.last);
        let last = batch.changes.last().map_or(before, |change| change.rev);
        assert!(batch.changes.first().is_none_or(|change| before < change.rev), "revisions ascend");
        self.unsynced_bytes += batch.bytes.len() as u64;
        self.batches.push_back(Recent { batch: Arc::new(batch), last });
    }

    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes
    }

    /// Bytes of the live changes in unsynced batches.
    pub(crate) fn unsynced_live_bytes(&self) -> u64 {
        let changes = self.unsynced().flat_map(|batch| &batch.changes);
        let live = changes.filter(|change| !self.dead.contains(&change.rev));
        live.map(|change| u64::from(change.len())).sum()
    }

    /// The batches to write next, oldest first.
    pub(crate) fn unsynced(&self) -> impl Iterator<Item = &Arc<SealedBatch>> {
        self.batches.range(self.synced..).map(|recent| &recent.batch)
    }

    /// The compacted changes in unsynced batches.
    pub(crate) fn dead(&self) -> &BTreeSet<Revision> {
        &self.dead
    }

    /// Marks the oldest unsynced batch as synced, and returns its revisions that are already compacted.
    /// Removes old synced batches until the rest take at most `keep` bytes of memory.
    pub(crate) fn mark_synced(&mut self, keep: u64) -> BTreeSet<Revision> {
        let Some(Recent { batch, last }) = self.batches.get(self.synced) else {
            return BTreeSet::new();
        };
        let later = self.dead.split_off(&next_revision(*last));
        self.synced += 1;
        self.synced_memory += memory(batch);
        self.unsynced_bytes -= batch.bytes.len() as u64;
        while self.synced_memory > keep && self.synced > 0 {
            let Some(oldest) = self.batches.pop_front() else {
                break;
            };
            self.dropped_before = oldest.last;
            self.synced -= 1;
            self.synced_memory -= memory(&oldest.batch);
        }
        std::mem::replace(&mut self.dead, later)
    }

    /// Returns the change at `rev`, if it is in memory.
    pub(crate) fn find(&self, rev: Revision) -> Option<&Change> {
        if rev < self.dropped_before {
            return None;
        }
        // Compare revisions as single integers: that needs no branches, which a binary search would
        // mispredict.
        let number = |rev: Revision| i128::from(rev.main) << 32 | i128::from(rev.sub);
        let at = self.batches.partition_point(|recent| number(recent.last) < number(rev));
        let recent = self.batches.get(at)?;
        let changes = &recent.batch.changes;
        if let Some(change) = changes.get(recent.guess(rev)).filter(|change| change.rev == rev) {
            return Some(change);
        }
        let i = changes.partition_point(|change| number(change.rev) < number(rev));
        changes.get(i).filter(|change| change.rev == rev)
    }

    /// The first revision in memory. All later ones are in memory, too.
    pub(crate) fn first(&self) -> Option<Revision> {
        self.batches.iter().find_map(|recent| recent.batch.changes.first()).map(|change| change.rev)
    }

    /// The changes from `rev` on.
    pub(crate) fn changes_from(&self, rev: Revision) -> impl Iterator<Item = &Change> {
        let at = self.batches.partition_point(|recent| recent.last < rev);
        let changes = self.batches.range(at..).flat_map(|recent| &recent.batch.changes);
        changes.skip_while(move |change| change.rev < rev)
    }

    /// Marks the change at `rev` as dead (compacted), if it is in an unsynced batch. Returns the number of
    /// newly dead bytes.
    pub(crate) fn mark_dead(&mut self, rev: Revision) -> u64 {
        let at = self.batches.partition_point(|recent| recent.last < rev);
        let Some(change) = (at >= self.synced).then(|| self.find(rev)).flatten() else {
            return 0;
        };
        let len = u64::from(change.len());
        if self.dead.insert(rev) { len } else { 0 }
    }
}

/// Approximate memory of a batch in bytes. A small transaction takes several times the size of its records.
fn memory(batch: &SealedBatch) -> u64 {
    let changes = size_of::<Change>() * batch.changes.len();
    let tables = size_of::<TableChange>() * batch.tables.len();
    (size_of::<Recent>() + size_of::<SealedBatch>() + changes + tables + batch.bytes.len()) as u64
}

/// The smallest revision above `rev`.
pub(crate) fn next_revision(rev: Revision) -> Revision {
    match rev.sub.checked_add(1) {
        Some(sub) => Revision::new(rev.main, sub),
        None => Revision::new(rev.main + 1, 0),
    }
}
