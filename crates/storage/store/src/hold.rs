//! Retains the changes that the archive (the continuous backup) has not received yet.
//!
//! A compaction only marks changes as dead: they stay in their segments until the segments are rewritten. A
//! *hold* postpones the rewriting, and so retains the changes without copying them, even across restarts.
//! `Manifest::complete_after` records the revision after which no change has been dropped.
//!
//! The segments have no index of table changes, so the latest ones are kept in memory, together with the
//! tables as they were before those changes.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use mvcc::record::{Content, Frame};
use mvcc::{SealedBatch, TableChange};
use types::Index;

use crate::segment::Segment;
use crate::writer::apply_table_change;
use crate::{Store, Tables};

/// Memory limit for retained table changes. Above the limit, the oldest changes are discarded.
const ROW_BYTES_MAX: usize = 16 << 20;

/// A change in one of etcd's buckets other than `key`, with its position in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldRow {
    /// Raft index of the last entry in the batch that made this change.
    pub index: Index,
    /// The table change comes after the key changes of this main revision.
    pub revision: i64,
    pub change: TableChange,
}

pub(crate) struct Hold {
    revision: i64,
    /// All table changes after this raft index are in `rows`.
    index: Index,
    /// The tables before the changes in `rows`.
    tables: Arc<Tables>,
    rows: VecDeque<HeldRow>,
    row_bytes: usize,
}

impl Store {
    /// Retains changes for the archive: from now on, rewriting drops no change after `revision`, and the
    /// table changes after raft index `index` stay in memory. The first call must not run concurrently with
    /// [`append`](Self::append).
    pub fn hold(&self, revision: i64, index: Index) {
        let appended = self.state.read().appended.applied_index;
        if let Some(hold) = &mut *self.hold.lock() {
            hold.revision = revision;
            return hold.forget_rows(index.min(appended));
        }

        let tables = Arc::new(self.rescue_snapshot().tables().clone());
        let first = Hold { revision, index: appended, tables, rows: VecDeque::new(), row_bytes: 0 };
        *self.hold.lock() = Some(first);
    }

    /// Returns the table changes after the raft entry at `index`, or `None` if some of them are no longer
    /// retained.
    pub fn rows_after(&self, index: Index) -> Option<Vec<HeldRow>> {
        let hold = self.hold.lock();
        let hold = hold.as_ref().filter(|hold| hold.index <= index)?;
        let start = hold.rows.partition_point(|row| row.index <= index);
        Some(hold.rows.range(start..).cloned().collect())
    }

    /// Like [`rows_after`](Self::rows_after), but also returns the tables as they were before those changes.
    pub fn tables_and_rows_after(&self, index: Index) -> Option<(Tables, Vec<HeldRow>)> {
        let (tables, mut rows) = {
            let hold = self.hold.lock();
            let hold = hold.as_ref().filter(|hold| hold.index <= index)?;
            (Arc::clone(&hold.tables), Vec::from_iter(hold.rows.iter().cloned()))
        };

        let mut tables = Arc::unwrap_or_clone(tables);
        let earlier = rows.partition_point(|row| row.index <= index);
        for row in rows.drain(..earlier) {
            apply_table_change(&mut tables, &row.change);
        }
        Some((tables, rows))
    }

    /// Bytes of compacted records that rewriting cannot free yet, because the archive still needs their
    /// segments.
    pub fn held_bytes(&self) -> u64 {
        let sealed = self.state.read().sealed.clone();
        let revision = self.held_after();
        let held = sealed.iter().filter(|segment| segment.ends_after(revision));
        held.map(|segment| segment.extent(i64::MAX)).map(|extent| extent.payload - extent.live).sum()
    }

    pub(crate) fn held_after(&self) -> i64 {
        self.hold.lock().as_ref().map_or(i64::MAX, |hold| hold.revision)
    }
}

impl Segment {
    pub(crate) fn ends_after(&self, main: i64) -> bool {
        self.revisions.last().is_some_and(|last| last.main > main)
    }
}

impl Hold {
    /// Retains the table changes of `batch`. They are copied, so that they do not keep the whole batch in
    /// memory.
    pub(crate) fn add_rows(&mut self, batch: &SealedBatch) {
        let mut offset = 0;
        while let Ok(frame) = Frame::decode(&batch.bytes[offset..]) {
            if let Ok((Content::Table(change), _)) = Content::read(&batch.bytes, offset) {
                let row = HeldRow {
                    index: batch.commit.applied_index,
                    revision: frame.rev.main,
                    change: TableChange {
                        table: change.table,
                        key: Bytes::copy_from_slice(&change.key),
                        value: change.value.as_deref().map(Bytes::copy_from_slice),
                    },
                };
                self.row_bytes += row.bytes();
                self.rows.push_back(row);
            }
            offset += frame.len();
        }

        while self.row_bytes > ROW_BYTES_MAX {
            self.forget_rows(self.rows[0].index);
        }
    }

    /// Forgets the table changes up to the entry at `index`.
    fn forget_rows(&mut self, index: Index) {
        self.index = self.index.max(index);
        let count = self.rows.partition_point(|row| row.index <= index);
        for row in self.rows.drain(..count) {
            self.row_bytes -= row.bytes();
            apply_table_change(Arc::make_mut(&mut self.tables), &row.change);
        }
    }

    /// Forgets all table changes, because the store's content is replaced by the state at `index`.
    pub(crate) fn restart_at(&mut self, index: Index, tables: Arc<Tables>) {
        *self = Hold { revision: self.revision, index, tables, rows: VecDeque::new(), row_bytes: 0 };
    }
}

impl HeldRow {
    fn bytes(&self) -> usize {
        size_of::<HeldRow>() + self.change.key.len() + self.change.value.as_ref().map_or(0, Bytes::len)
    }
}
