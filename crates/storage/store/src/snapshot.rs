//! The whole store as of one commit, without a copy of the data.
//!
//! A snapshot holds an `Arc` of each segment and a copy of the segment's dead (compacted) bits. Appending,
//! compacting and rewriting continue and do not affect the snapshot, because they never overwrite records. A
//! snapshot's memory use is one bit per change, plus the positions of the changes in the open segment, the
//! unsynced batches and the small tables (etcd's buckets other than `key`).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use mvcc::{Change, ChangeRef, ReadError, SealedBatch, Wait};
use parking_lot::FairMutexGuard;
use proto::storepb::Commit;
use types::Revision;

use crate::error::SyncError;
use crate::revision_index::BitSet;
use crate::segment::{RecordLocation, Segment, read_records, visit_records};
use crate::state::has_lease;
use crate::writer::{Writer, apply_table_change};
use crate::{Store, Tables};

/// Bytes of records that [`Changes`] reads at a time.
pub(crate) const READ_BYTES: u64 = 64 << 10;

/// Number of changes whose sizes are returned between two pauses.
const SIZES_PER_PAUSE: usize = 4096;

/// The store as of one commit.
pub struct Snapshot {
    commit: Commit,
    tables: Arc<Tables>,
    pub(crate) segments: Vec<Frozen>,
    tail: Vec<Arc<SealedBatch>>,
    dead_in_tail: BTreeSet<Revision>,
    complete_after: i64,
    pub(crate) pause: Box<dyn Fn() + Send + Sync>,
    /// Counted by [`Store::open_snapshots`].
    _counted: Arc<()>,
}

pub(crate) struct Frozen {
    pub segment: Arc<Segment>,
    pub dead: BitSet,
}

/// The metadata of a change, which is available without reading its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeSize {
    pub rev: Revision,
    pub tombstone: bool,
    /// Size of the change's `KeyValue` in bytes.
    pub kv_len: usize,
}

impl From<&Change> for ChangeSize {
    fn from(change: &Change) -> Self {
        ChangeSize { rev: change.rev, tombstone: change.tombstone, kv_len: change.kv.len() }
    }
}

impl Store {
    /// Takes a snapshot as of the last appended batch. Waits for a sync or rewrite step that is running.
    pub fn snapshot(&self) -> Result<Snapshot, SyncError> {
        Ok(self.snapshot_with(self.writer()?))
    }

    /// Like [`snapshot`](Self::snapshot), but also after a write has failed. This rescues a store that can't
    /// be opened again. It reads only records that were synced before the failure, and takes the rest from
    /// memory.
    pub fn rescue_snapshot(&self) -> Snapshot {
        self.snapshot_with(self.writer.lock())
    }

    fn snapshot_with(&self, writer: FairMutexGuard<'_, Writer>) -> Snapshot {
        // While the writer is locked, no batch becomes synced, so the writer's tables match the unsynced
        // batches.
        let mut tables = Arc::clone(&writer.tables);
        let snapshot = {
            let state = self.state.read();
            let open = Arc::new(state.open.freeze());
            let freeze = |segment: &Arc<Segment>| Frozen {
                segment: Arc::clone(segment),
                dead: segment.liveness.lock().dead.clone(),
            };
            Snapshot {
                commit: state.appended.clone(),
                tables: Arc::default(),
                segments: state.sealed.iter().chain([&open]).map(freeze).collect(),
                tail: state.tail.unsynced().cloned().collect(),
                dead_in_tail: state.tail.dead().clone(),
                complete_after: writer.manifest.complete_after.unwrap_or(i64::MAX),
                pause: Box::new(|| {}),
                _counted: Arc::clone(&self.snapshots),
            }
        };
        drop(writer);

        for change in snapshot.tail.iter().flat_map(|batch| &batch.tables) {
            apply_table_change(Arc::make_mut(&mut tables), change);
        }
        Snapshot { tables, ..snapshot }
    }
}

impl Snapshot {
    /// Makes the snapshot call `pause` at short intervals while changes or their sizes are read. No lock is
    /// held during the call.
    pub fn with_pauses(self, pause: impl Fn() + Send + Sync + 'static) -> Self {
        Snapshot { pause: Box::new(pause), ..self }
    }

    pub fn commit(&self) -> &Commit {
        &self.commit
    }

    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Sizes of the changes that [`changes`](Self::changes) returns, in the same order. Reads no files.
    pub fn sizes(&self) -> impl Iterator<Item = ChangeSize> {
        let synced = self.segments.iter().flat_map(|Frozen { segment, dead }| {
            let revisions = &segment.revisions;
            let all = (0..revisions.len()).inspect(|i| {
                if i.is_multiple_of(SIZES_PER_PAUSE) {
                    (self.pause)();
                }
            });
            let live = all.filter(|i| !dead.contains(*i));
            live.map(|i| revisions.size(i))
        });
        synced.chain(self.tail_changes(false).map(ChangeSize::from))
    }

    /// Iterates over the changes that are not compacted, in revision order, reading them in chunks. The
    /// iterator ends after an error.
    ///
    /// If a compaction is in progress, the changes that it has not dropped yet are included.
    pub fn changes(&self) -> Changes<'_> {
        self.changes_from(Revision::default())
    }

    /// Like [`changes`](Self::changes), but faster for a caller that keeps no change.
    pub fn visit_changes(
        &self,
        visit: &mut dyn FnMut(ChangeRef<'_>) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let mut changes = self.changes();
        while let Some(locations) = changes.next_locations() {
            visit_records(&locations, visit)?;
        }
        self.tail_changes(false).try_for_each(|change| visit(change.into()))
    }

    /// Like [`changes`](Self::changes), but only the puts that attached a key to a lease. The others are not
    /// read.
    pub fn changes_with_lease(&self) -> Changes<'_> {
        self.changes_with_lease_from(Revision::default())
    }

    /// Like [`changes_with_lease`](Self::changes_with_lease), but only the changes at or after `from`.
    pub fn changes_with_lease_from(&self, from: Revision) -> Changes<'_> {
        Changes { only_with_lease: true, ..self.changes_from(from) }
    }

    /// Like [`changes`](Self::changes), but only the changes at or after `from`.
    pub fn changes_from(&self, from: Revision) -> Changes<'_> {
        let before = |frozen: &Frozen| frozen.segment.revisions.last().is_none_or(|last| last < from);
        let segment = self.segments.iter().take_while(|frozen| before(frozen)).count();
        let change = self.segments.get(segment);
        Changes {
            snapshot: self,
            only_with_lease: false,
            with_dead: false,
            segment,
            change: change.map_or(0, |frozen| frozen.segment.revisions.seek(from)),
            tail_from: from,
            ready: VecDeque::new(),
            failed: false,
        }
    }

    /// Returns all changes at or after `from`, including compacted ones. Returns `None` if rewriting has
    /// already removed some of them.
    pub fn all_changes_from(&self, from: Revision) -> Option<Changes<'_>> {
        (from.main > self.complete_after).then(|| Changes { with_dead: true, ..self.changes_from(from) })
    }

    pub(crate) fn tail_changes(&self, with_dead: bool) -> impl Iterator<Item = &Change> {
        let changes = self.tail.iter().flat_map(|batch| &batch.changes);
        changes.filter(move |change| with_dead || !self.dead_in_tail.contains(&change.rev))
    }
}

/// Iterates over the changes of a [`Snapshot`].
pub struct Changes<'a> {
    snapshot: &'a Snapshot,
    only_with_lease: bool,
    with_dead: bool,
    segment: usize,
    change: usize,
    /// Unsynced changes before this revision are skipped.
    tail_from: Revision,
    ready: VecDeque<Change>,
    failed: bool,
}

impl Iterator for Changes<'_> {
    type Item = Result<Change, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.ready.is_empty() && self.segment <= self.snapshot.segments.len() && !self.failed {
            if let Err(error) = self.read_more() {
                self.failed = true;
                return Some(Err(error));
            }
        }
        self.ready.pop_front().map(Ok)
    }
}

impl Changes<'_> {
    fn read_more(&mut self) -> Result<(), ReadError> {
        let Some(locations) = self.next_locations() else {
            let tail = self.snapshot.tail_changes(self.with_dead);
            let tail = tail.filter(|change| change.rev >= self.tail_from);
            let selected = tail.filter(|change| !self.only_with_lease || has_lease(change));
            self.ready.extend(selected.cloned());
            self.segment += 1;
            return Ok(());
        };
        read_records(&locations, Wait::Yes, |i, record| self.ready.push_back(locations[i].change(record)))
    }

    /// Moves past the records of one read, and returns their locations, or `None` after the last segment.
    fn next_locations(&mut self) -> Option<Vec<RecordLocation>> {
        let Frozen { segment, dead } = self.snapshot.segments.get(self.segment)?;
        (self.snapshot.pause)();
        let mut locations: Vec<RecordLocation> = vec![];
        let mut bytes = 0;
        while self.change < segment.revisions.len() && bytes < READ_BYTES {
            let is_selected = !self.only_with_lease || segment.revisions.has_lease(self.change);
            if is_selected && (self.with_dead || !dead.contains(self.change)) {
                bytes += u64::from(segment.revisions.kv_len(self.change));
                locations.push(segment.location(self.change));
            }
            self.change += 1;
        }

        if self.change == segment.revisions.len() {
            self.segment += 1;
            self.change = 0;
        }
        Some(locations)
    }
}
