//! The state that readers and the apply loop share, and views of it at a fixed revision.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use types::{ErrorKind, KeyRange, Revision};

use crate::cost::Slices;
use crate::hash::CompactionHashes;
use crate::range::{Gathered, Reader};
use crate::{
    Cursor, KeyIndex, KeyMeta, KeyParts, RangeError, RangeOptions, RangeResult, RestoredChange, Values, Wait,
};

/// The key index and the values. Revisions from the compact revision to the current one can be read.
pub struct Mvcc {
    pub(crate) index: RwLock<KeyIndex>,
    pub(crate) values: Arc<dyn Values>,
    pub(crate) hashes: CompactionHashes,
    pub(crate) bump_row: Mutex<Option<Revision>>,
    pub(crate) wait_for_repair: OnceLock<fn(u32) -> bool>,
    pub(crate) yield_core: OnceLock<fn()>,
    current: AtomicI64,
    compacted: AtomicI64,
    /// The compact revision that the last call of `replace` installed; -1 if it was never called.
    pub(crate) replaced_at: AtomicI64,
}

#[derive(Clone, Debug, Default)]
pub struct CompactStep {
    /// Revisions that the index has dropped. The store may discard their records.
    pub dropped: Vec<Revision>,
    /// Number of keys visited in this step, out of [`Mvcc::keys`].
    pub passed: usize,
    /// Whether the whole index has been walked.
    pub done: bool,
}

impl Mvcc {
    /// Combines `index` with the `values` of all its revisions. For a new store, `current` is
    /// [`Revision::FIRST`] and `compacted` is -1.
    pub fn new(index: KeyIndex, values: Arc<dyn Values>, current: i64, compacted: i64) -> Arc<Self> {
        Arc::new(Mvcc {
            index: RwLock::new(index),
            values,
            hashes: CompactionHashes::default(),
            bump_row: Mutex::default(),
            wait_for_repair: OnceLock::new(),
            yield_core: OnceLock::new(),
            current: AtomicI64::new(current),
            compacted: AtomicI64::new(compacted),
            replaced_at: AtomicI64::new(-1),
        })
    }

    /// Sets the function with which a [`WriteTxn`](crate::WriteTxn) waits for the repair of a damaged value.
    /// A transaction has to wait because it cannot be rolled back. `wait` gets the number of earlier
    /// attempts, and returns whether to read the value again. Only the first call has an effect.
    pub fn set_wait_for_repair(&self, wait: fn(u32) -> bool) {
        let _ = self.wait_for_repair.set(wait);
    }

    /// Sets the function that a large range calls between its pieces, so that a thread that waits for a CPU
    /// core is not delayed by the whole range. Only the first call has an effect.
    pub fn set_yield_core(&self, yield_core: fn()) {
        let _ = self.yield_core.set(yield_core);
    }

    /// The newest main revision that may be read.
    pub fn current(&self) -> i64 {
        self.current.load(Ordering::Acquire)
    }

    /// The compact revision, which is the oldest main revision that may be read; -1: never compacted.
    pub fn compacted(&self) -> i64 {
        self.compacted.load(Ordering::Acquire)
    }

    /// Like [`compacted`](Self::compacted), but waits for a [`replace`](Self::replace) in progress, which may
    /// already have replaced the values.
    pub(crate) fn settled_compacted(&self) -> i64 {
        let _not_replacing = self.index.read();
        self.compacted()
    }

    /// Number of keys in the index, including deleted ones whose history is still kept.
    pub fn keys(&self) -> usize {
        self.index.read().len()
    }

    /// Makes the history up to `current` visible to readers, and refuses reads below `compacted`. The values
    /// of all revisions up to `current` must be readable already.
    pub fn publish(&self, current: i64, compacted: i64) {
        debug_assert!(compacted <= current && current >= self.current() && compacted >= self.compacted());
        self.current.store(current, Ordering::Release);
        self.compacted.store(compacted, Ordering::Release);
    }

    /// Replaces the history by that of another member: the same history up to a later revision, possibly with
    /// a later compact revision. `swap` must replace the values, so that they contain every revision in
    /// `index`.
    ///
    /// A reader at a revision that both histories contain gets the same result from either, even if it uses
    /// the old index with the new values or the reverse. A reader below the new compact revision gets an
    /// error, as after any compaction.
    pub fn replace(&self, index: KeyIndex, current: i64, compacted: i64, swap: impl FnOnce()) {
        debug_assert!(compacted <= current && current >= self.current() && compacted >= self.compacted());
        let mut live = self.index.write();
        swap();
        let old = std::mem::replace(&mut *live, index);
        self.hashes.clear();
        self.replaced_at.store(compacted, Ordering::Relaxed);
        // Store `current` before `compacted`, so that a reader that gets `Compacted` and retries finds a
        // readable revision.
        self.current.store(current, Ordering::Release);
        self.compacted.store(compacted, Ordering::Release);
        drop(live);
        drop(old);
    }

    /// A view of the current revision.
    pub fn view(self: &Arc<Self>) -> View {
        View { mvcc: Arc::clone(self), rev: self.current() }
    }

    /// A view of the older revision `rev`. Returns `FutureRev` or `Compacted` if `rev` cannot be read. Unlike
    /// with [`RangeOptions::revision`], results report `rev` as the current revision.
    pub fn view_at(self: &Arc<Self>, rev: i64) -> Result<View, ErrorKind> {
        if rev > self.current() {
            return Err(ErrorKind::FutureRev);
        }
        if rev < self.compacted() {
            return Err(ErrorKind::Compacted);
        }
        Ok(View { mvcc: Arc::clone(self), rev })
    }

    /// Reads a range at the newest revision, or at the one in the options.
    pub fn range(self: &Arc<Self>, options: &RangeOptions, wait: Wait) -> Result<RangeResult, RangeError> {
        self.range_reserving(options, wait, &mut |_| false)
    }

    /// Like [`range`](Self::range), but can raise `max_bytes` during the read. If all keys are found and the
    /// result exceeds the limit, `reserve` is called with the result's size or an estimate. If `reserve`
    /// returns `true`, that size becomes the limit, so the read need not be repeated.
    pub fn range_reserving(
        self: &Arc<Self>,
        options: &RangeOptions,
        wait: Wait,
        reserve: &mut dyn FnMut(u64) -> bool,
    ) -> Result<RangeResult, RangeError> {
        loop {
            match self.view().range_reserving(options, wait, reserve) {
                // A compaction passed the view's revision during the read. The request named no revision, so
                // retry at a newer one. Each further retry needs another compaction.
                Err(RangeError::Compacted) if options.revision <= 0 => {}
                result => return result,
            }
        }
    }

    /// Bytes of memory that a range's result would take, or 0 if the range cannot be read. Exact for up to
    /// 1024 keys, and extrapolated from the first keys beyond that, so the call is quick for any range.
    pub fn memory_bytes(self: &Arc<Self>, options: &RangeOptions) -> u64 {
        let view = self.view();
        let at = options.at(view.rev, self.compacted());
        at.and_then(|at| view.reader(at).memory_bytes(options)).unwrap_or(0)
    }

    /// Whether the change of `key` at `rev` still belongs to the history. If not, readers no longer need the
    /// change, and the store may drop it.
    ///
    /// However, a tombstone must stay in the files as long as an earlier put of the key does. Otherwise
    /// rebuilding the index would restore the deleted key, see [`KeyIndex::restore`].
    pub fn retains(&self, key: &[u8], rev: Revision) -> bool {
        self.index.read().retains(key, rev, self.compacted())
    }

    /// Corrects the index if it contradicts the record of a put, see [`KeyIndex::correct`]. Returns whether
    /// the index was wrong.
    pub fn correct(&self, key: &[u8], put: &RestoredChange) -> bool {
        let is_wrong = self.index.read().contradicts(key, put);
        is_wrong && self.index.write().correct(key, put)
    }

    /// Visits a part of the index, see [`KeyIndex::export`]. The index is locked for reading meanwhile.
    pub fn export_keys(
        &self,
        upto: i64,
        cursor: &mut Cursor,
        budget: usize,
        visit: impl FnMut(KeyParts<'_>, &[RestoredChange]),
    ) {
        self.index.read().export(upto, cursor, budget, visit);
    }

    /// Drops a part of the history below the published compact revision. Locks the index for about `budget`
    /// steps of work. Start with a new cursor after each published compaction, and repeat until the cursor is
    /// done.
    pub fn compact_step(&self, cursor: &mut Cursor, budget: usize) -> CompactStep {
        let mut dropped = vec![];
        let mut index = self.index.write();
        let passed = index.compact(self.compacted(), cursor, budget, &mut dropped);
        // The next step may follow at once, so let the waiting requests go first.
        RwLockWriteGuard::unlock_fair(index);
        CompactStep { dropped, passed, done: cursor.is_done() }
    }
}

/// The store as of one revision.
///
/// Once a compaction passes the view's revision, reads through the view fail with [`RangeError::Compacted`].
#[derive(Clone)]
pub struct View {
    mvcc: Arc<Mvcc>,
    rev: i64,
}

impl View {
    pub fn revision(&self) -> i64 {
        self.rev
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<KeyMeta>, RangeError> {
        self.reader(self.rev).get(key)
    }

    /// `KeyValue` bytes of the key.
    pub fn value(&self, key: &[u8], wait: Wait) -> Result<Option<Bytes>, RangeError> {
        self.reader(self.rev).value(key, wait)
    }

    /// Reads a range with etcd's semantics for filters, sorting and limits.
    pub fn range(&self, options: &RangeOptions, wait: Wait) -> Result<RangeResult, RangeError> {
        self.range_reserving(options, wait, &mut |_| false)
    }

    fn range_reserving(
        &self,
        options: &RangeOptions,
        wait: Wait,
        reserve: &mut dyn FnMut(u64) -> bool,
    ) -> Result<RangeResult, RangeError> {
        let at = options.at(self.rev, self.mvcc.compacted())?;
        Ok(RangeResult { revision: self.rev, ..self.reader(at).range(options, wait, reserve)? })
    }

    /// Number of keys in the range. With [`Wait::No`], this fails with `WouldBlock` if the range is very
    /// large.
    pub fn count(&self, range: &KeyRange, wait: Wait) -> Result<i64, RangeError> {
        self.reader(self.rev).count(range, &mut Cursor::default(), &mut Slices::new(wait))
    }

    /// Returns the next `limit` keys of a range in key order, and moves `cursor` after them. Used to split a
    /// range that is too large for one response. After an error the cursor is unchanged.
    pub fn chunk(
        &self,
        range: &KeyRange,
        keys_only: bool,
        cursor: &mut Cursor,
        limit: usize,
        wait: Wait,
    ) -> Result<Vec<Bytes>, RangeError> {
        self.reader(self.rev).chunk(range, keys_only, cursor, limit, wait)
    }

    /// Returns `limit`, lowered until the next [`chunk`](Self::chunk) takes at most `max_bytes` or has only
    /// one key. May wait for the disk.
    pub fn chunk_limit(
        &self,
        range: &KeyRange,
        keys_only: bool,
        cursor: &Cursor,
        mut limit: usize,
        max_bytes: u64,
    ) -> Result<usize, RangeError> {
        let options = RangeOptions { keys_only, ..RangeOptions::new(range.clone()) };
        let reader = self.reader(self.rev);
        while limit > 1 {
            let mut gathered = Gathered::new(&options);
            gathered.limit = limit;
            reader.gather(&options, &mut cursor.clone(), &mut Slices::new(Wait::Yes), &mut gathered)?;
            if reader.result_bytes(&gathered)? <= max_bytes {
                break;
            }
            limit = (gathered.found.len() / 2).max(1);
        }
        Ok(limit)
    }

    fn reader(&self, at: i64) -> Reader<'_> {
        Reader { mvcc: &self.mvcc, pending: None, at }
    }
}
