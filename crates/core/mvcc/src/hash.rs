//! HashKV: a hash of the history, which is equal on members with the same history.
//!
//! The hash is a CRC-32C over the text `key` (the name of etcd's bucket), then over the bucket key and the
//! `KeyValue` bytes of each change, in revision order. Members compact at different times, so changes that a
//! compaction may drop are left out, whether or not they are dropped already. Up to the compact revision,
//! only the changes that are still current at the hashed revision are included. All later changes are
//! included.
//!
//! Three peculiarities of etcd are part of the hash:
//! * a restore with `--bump-revision` leaves a row without a value, which counts as a key that exists
//!   forever;
//! * a tombstone at exactly the compact revision is not included, because not all releases keep it;
//! * if no key exists at the hashed revision, all changes that the compaction kept are included.
//!
//! Each compaction computes a hash too, because all members compact to the same revision. The hashes of the
//! last few compactions are stored and returned when their revision is requested later. So members can be
//! compared long after that part of the history is gone.
//!
//! Two members with equal histories can return different hashes for a revision that deletes the last key: the
//! hash computed at a compaction to that revision differs from the hash computed for a request.
//! [`HashKv::alternative`] holds the other hash.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use types::{KeyRange, Revision};

use crate::range::SLICE_KEYS;
use crate::{BufferedCrc, ChangeRef, Cursor, KvFields, Mvcc, RangeError, ReadError, Table};

/// The name of etcd's bucket of keys.
const BUCKET: &[u8] = b"key";

/// Bytes of history that are hashed between two pauses, which takes about 100 µs.
const SLICE_BYTES: usize = 64 << 10;

/// Number of compactions whose hash is stored, as in etcd.
const COMPACTIONS_MAX: usize = 10;

/// The key in [`Table::Meta`] that records the row which a restore with `--bump-revision` has left in etcd's
/// `key` bucket. The value is that row's bbolt key.
pub const BUMP_ROW: &[u8] = b"bumpRevision";

/// The revision of the row that a restore with `--bump-revision` has left in etcd's `key` bucket, if there is
/// one.
pub fn bump_row(tables: &BTreeMap<Table, BTreeMap<Bytes, Bytes>>) -> Option<Revision> {
    Revision::from_bolt_key(tables.get(&Table::Meta)?.get(BUMP_ROW)?)
}

/// The result of HashKV: the hash, and the revisions that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    /// The last main revision that is included.
    pub revision: i64,
    /// The compact revision, or -1 if there was no compaction. Obsolete changes up to this revision are not
    /// hashed.
    pub compact_revision: i64,
    /// The hash that a member with the same history may return instead, if the hashed revision deletes the
    /// last key.
    pub alternative: Option<u32>,
    /// The hash without the row that `--bump-revision` leaves, for comparison with older releases of Keelson,
    /// which dropped that row.
    pub without_bump_row: u32,
}

impl HashKv {
    /// Whether a member that returns `hash` for the same revisions may have the same history.
    pub fn agrees_with(&self, hash: u32) -> bool {
        hash == self.hash || hash == self.without_bump_row || Some(hash) == self.alternative
    }
}

/// Whether a hash is computed for a client's request or at a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HashReason {
    Request,
    /// As in etcd, a compaction's hash includes the retained revisions, even a lone tombstone.
    Compaction,
}

/// The CRCs of the changes so far, without and with the row of `--bump-revision`.
struct Sums {
    bump_row: Option<Revision>,
    plain: BufferedCrc,
    /// The CRC with the `--bump-revision` row. `None` until the first change after that row is added.
    after_bump_row: Option<BufferedCrc>,
}

impl Sums {
    fn new(bump_row: Option<Revision>) -> Self {
        let mut plain = BufferedCrc::default();
        plain.add(BUCKET);
        Sums { bump_row, plain, after_bump_row: None }
    }

    fn add(&mut self, change: ChangeRef<'_>) {
        if self.after_bump_row.is_none() && self.bump_row.is_some_and(|row| row < change.rev) {
            self.after_bump_row = Some(self.plain_and_bump_row());
        }

        for crc in std::iter::once(&mut self.plain).chain(&mut self.after_bump_row) {
            crc.add_change(change);
        }
    }

    fn with_bump_row(&self) -> u32 {
        self.after_bump_row.as_ref().map_or_else(|| self.plain_and_bump_row().value(), BufferedCrc::value)
    }

    /// The CRC of the changes so far, followed by the `--bump-revision` row if there is one.
    fn plain_and_bump_row(&self) -> BufferedCrc {
        let mut crc = self.plain.clone();
        if let Some(row) = self.bump_row {
            crc.add(&row.to_bolt_key());
        }
        crc
    }
}

/// The hashes computed at the last compactions, oldest first.
#[derive(Debug, Default)]
pub(crate) struct CompactionHashes(Mutex<Vec<HashKv>>);

impl CompactionHashes {
    fn of(&self, revision: i64) -> Option<HashKv> {
        self.0.lock().iter().copied().find(|hash| hash.revision == revision)
    }

    /// Removes all hashes. Called when another member's history replaces this member's.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    fn remember(&self, hash: HashKv) {
        let mut hashes = self.0.lock();
        hashes.push(hash);
        if hashes.len() > COMPACTIONS_MAX {
            hashes.remove(0);
        }
    }
}

impl Mvcc {
    /// Sets the [`bump_row`] of the history. Called when the history is loaded.
    pub fn set_bump_row(&self, row: Option<Revision>) {
        *self.bump_row.lock() = row;
    }

    /// Hashes the history up to main revision `revision`, where 0 means the current one. If `revision` is
    /// that of a recent compaction, returns the stored hash of that compaction. Otherwise reads the whole
    /// history, in slices between which other work can run, and may wait for the disk.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, RangeError> {
        // The hash of a compaction to revision 0 must not be returned here, because 0 means the current
        // revision.
        if revision != 0
            && let Some(hash) = self.hashes.of(revision)
        {
            return Ok(hash);
        }

        loop {
            let (current, compacted) = (self.current(), self.compacted());
            let revision = if revision == 0 { current } else { revision };
            if revision > current {
                return Err(RangeError::FutureRev);
            }
            // As in etcd, a negative revision is no error. Its hash covers no changes.
            if (1..compacted).contains(&revision) {
                return Err(RangeError::Compacted);
            }

            let hash = self.hash_at(compacted, revision, HashReason::Request, &|| {});
            // Retry if a compaction happened meanwhile, because the compact revision determines which changes
            // are hashed.
            if self.settled_compacted() == compacted {
                return hash;
            }
        }
    }

    /// Computes and stores the hash for the compaction to `revision`. Must be called before that compaction's
    /// first [`compact_step`](Self::compact_step). `previous` is the previous compact revision, whose
    /// compaction must be complete. Calls `pause` often, while the index is not locked.
    ///
    /// Fails with [`RangeError::Compacted`] if, before or during the call, the history was
    /// [replaced](Self::replace) by one that is compacted beyond `previous`.
    pub fn hash_compaction(
        &self,
        previous: i64,
        revision: i64,
        pause: &dyn Fn(),
    ) -> Result<HashKv, RangeError> {
        let hash = self.hash_at(previous, revision, HashReason::Compaction, pause);
        let _not_replacing = self.index.read();
        if self.replaced_at.load(Ordering::Relaxed) > previous {
            return Err(RangeError::Compacted);
        }
        let hash = hash?;
        self.hashes.remember(hash);
        Ok(hash)
    }

    /// The hashes of the last compactions, newest first.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        self.hashes.0.lock().iter().rev().copied().collect()
    }

    fn hash_at(
        &self,
        compacted: i64,
        revision: i64,
        reason: HashReason,
        pause: &dyn Fn(),
    ) -> Result<HashKv, RangeError> {
        let is_empty = !self.has_live_keys(revision);
        let is_ambiguous = is_empty && revision > compacted && self.has_deletions(revision)?;
        let dead = is_empty && !(is_ambiguous && reason == HashReason::Compaction);
        let bump_row = self.bump_row.lock().filter(|row| row.main <= revision);

        let hashes = |dead| self.hash(compacted, revision, dead, bump_row, pause);
        let sums = hashes(dead)?;
        let alternative = is_ambiguous.then(|| hashes(!dead)).transpose()?;
        // etcd counts the row left by `--bump-revision` as an existing key, so a store with that row is never
        // empty.
        let with_bump_row =
            if dead && bump_row.is_some() { hashes(false)?.with_bump_row() } else { sums.with_bump_row() };

        Ok(HashKv {
            hash: with_bump_row,
            revision,
            compact_revision: compacted,
            alternative: alternative.map(|sums| sums.plain.value()),
            without_bump_row: sums.plain.value(),
        })
    }

    /// Computes the CRCs of the changes up to `revision`. `dead` selects etcd's rule for a store in which no
    /// key exists at `revision`.
    fn hash(
        &self,
        compacted: i64,
        revision: i64,
        dead: bool,
        bump_row: Option<Revision>,
        pause: &dyn Fn(),
    ) -> Result<Sums, RangeError> {
        let counts = |change: ChangeRef<'_>| -> Result<bool, ReadError> {
            if change.rev.main > compacted {
                return Ok(true);
            }
            if change.tombstone && (dead || change.rev.main == compacted) {
                return Ok(false);
            }
            let kv = KvFields::parse(change.kv).map_err(|err| ReadError::Damaged(err.to_string()))?;
            let index = self.index.read();
            Ok(if dead {
                index.retains(kv.key, change.rev, compacted)
            } else {
                index.get(kv.key, revision).is_some_and(|live| live.mod_rev == change.rev)
            })
        };

        let mut sums = Sums::new(bump_row);
        let mut next = Some(Revision::default());
        while let Some(from) = next {
            pause();
            next = self.values.visit(from, revision, SLICE_BYTES, &mut |change| {
                if counts(change)? {
                    sums.add(change);
                }
                Ok(())
            })?;
        }
        Ok(sums)
    }

    /// Whether there is any key at `revision`.
    fn has_live_keys(&self, revision: i64) -> bool {
        let mut cursor = Cursor::default();
        let mut found = false;
        while !cursor.is_done() && !found {
            let index = self.index.read();
            index.walk(&KeyRange::All, revision, &mut cursor, SLICE_KEYS, |_, _| {
                found = true;
                ControlFlow::Break(())
            });
        }
        found
    }

    /// Whether the transaction `main` deleted a key.
    fn has_deletions(&self, main: i64) -> Result<bool, ReadError> {
        let mut next = Some(Revision::new(main, 0));
        let mut changes = vec![];
        while let Some(from) = next {
            next = self.values.scan(from, main, SLICE_BYTES, &mut changes)?;
            if changes.drain(..).any(|change| change.tombstone) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::{KeyRange, LeaseId};

    use super::*;
    use crate::memory_values::MemoryValues;
    use crate::{Head, KeyIndex};

    /// A store that drops compacted changes at once, or never if it is `lazy`.
    struct Store {
        values: Arc<MemoryValues>,
        mvcc: Arc<Mvcc>,
        head: Head,
        lazy: bool,
    }

    impl Store {
        fn new(lazy: bool) -> Self {
            let values = Arc::new(MemoryValues::default());
            let mvcc = Mvcc::new(KeyIndex::default(), values.clone(), Revision::FIRST, -1);
            Store { head: Head::new(mvcc.clone()), values, mvcc, lazy }
        }

        fn publish(&mut self) {
            let batch = self.head.seal(1, 1, None);
            self.values.append(&batch);
            self.mvcc.publish(batch.commit.revision, batch.commit.compact_revision);
        }

        fn put(&mut self, key: &[u8], value: &[u8]) {
            self.head.begin().put(key, value, LeaseId(0));
            self.publish();
        }

        fn delete(&mut self, key: &'static [u8]) {
            self.head.begin().delete_range(&KeyRange::One(key.into()));
            self.publish();
        }

        fn compact(&mut self, revision: i64) {
            let previous = self.head.compacted();
            self.head.compact(revision).unwrap();
            self.publish();
            self.mvcc.hash_compaction(previous, revision, &|| {}).unwrap();
            let mut cursor = Cursor::default();
            while !cursor.is_done() {
                let step = self.mvcc.compact_step(&mut cursor, 1);
                if !self.lazy {
                    self.values.remove(&step.dropped);
                }
            }
        }

        /// Returns the hash and the compact revision for a revision, like HashKV.
        fn hash(&self, revision: i64) -> (u32, i64) {
            let hash = self.mvcc.hash_kv(revision).unwrap();
            (hash.hash, hash.compact_revision)
        }
    }

    #[test]
    fn hash_kv_matches_etcd() {
        // What etcd 3.5.30 returned for the same calls.
        for lazy in [false, true] {
            let mut store = Store::new(lazy);
            store.put(b"a", b"1");
            assert_eq!(store.hash(0), (2587454935, -1));
            store.put(b"b", b"1");
            store.put(b"a", b"2");
            assert_eq!(store.hash(0), (3086679940, -1));
            assert_eq!(store.hash(3), (2143169314, -1));
            store.compact(3);
            assert_eq!(store.hash(3), (2143169314, -1), "the hash of the compaction");
            assert_eq!(store.hash(4), (2393049859, 3));
            store.put(b"b", b"2");
            assert_eq!(store.hash(5), (683967142, 3), "b at 3 is kept, but not current at 5");
            store.delete(b"a");
            assert_eq!(store.hash(6), (2933450585, 3));
            store.delete(b"b");
            assert_eq!(store.hash(7), (2634889157, 3), "nothing lives: b at 3 counts again");
            store.compact(6);
            assert_eq!(store.hash(6), (2933450585, 3));
            assert_eq!(store.hash(7), (297942889, 6));
            store.put(b"c", b"1");
            assert_eq!(store.hash(8), (2567154675, 6));
            assert_eq!(store.hash(7), (297942889, 6));
            store.compact(7);
            assert_eq!(store.hash(7), (2647482802, 6), "the compaction keeps a tombstone");
            assert_eq!(store.hash(8), (837611278, 7));
            let mut txn = store.head.begin();
            txn.put(b"x", b"1", LeaseId(0));
            txn.put(b"y", b"2", LeaseId(0));
            txn.delete_range(&KeyRange::One("c".into()));
            txn.finish();
            store.publish();
            assert_eq!(store.hash(9), (2774995136, 7));
            store.compact(9);
            assert_eq!(store.hash(9), (2774995136, 7));
            store.put(b"z", b"1");
            assert_eq!(store.hash(10), (1106090353, 9));
        }
    }

    /// A leader that has compacted is compared with a follower that has not. If their histories are equal,
    /// the hashes must agree.
    #[test]
    fn hash_kv_agrees_between_compacted_and_uncompacted_members() {
        for seed in 0..200u64 {
            let mut dice = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
            let mut roll = |sides: u64| {
                dice ^= dice << 13;
                dice ^= dice >> 7;
                dice ^= dice << 17;
                dice % sides
            };
            let (mut ahead, mut behind) = (Store::new(false), Store::new(true));
            for round in 0..20 {
                let key: &'static [u8] = [&b"a"[..], b"b"][roll(2) as usize];
                let is_deletion = roll(2) == 0;
                for store in [&mut ahead, &mut behind] {
                    if is_deletion { store.delete(key) } else { store.put(key, b"v") }
                }
                let revision = ahead.mvcc.current();
                if roll(2) == 0 || revision <= ahead.head.compacted() {
                    continue;
                }
                ahead.compact(revision);
                let (leaders, followers) =
                    (ahead.mvcc.hash_kv(revision).unwrap(), behind.mvcc.hash_kv(revision).unwrap());
                assert_eq!(leaders.compact_revision, followers.compact_revision);
                assert!(leaders.agrees_with(followers.hash), "seed {seed}, round {round}");
                assert!(followers.agrees_with(leaders.hash), "seed {seed}, round {round}");
                behind.compact(revision);
            }
        }
    }

    #[test]
    fn hash_kv_of_revision_0_ignores_compaction_to_0() {
        let mut store = Store::new(false);
        store.put(b"a", b"1");
        let before = store.hash(0);
        store.compact(0);
        store.put(b"a", b"2");
        let now = store.mvcc.hash_kv(0).unwrap();
        assert_eq!(now.revision, 3);
        assert_ne!(now.hash, before.0);
    }

    #[test]
    fn hash_kv_keeps_the_last_ten_compactions() {
        let mut store = Store::new(false);
        for main in 2..20i64 {
            store.put(b"a", &main.to_be_bytes());
            store.compact(main);
        }
        assert_eq!(store.mvcc.hash_kv(20), Err(RangeError::FutureRev));
        assert_eq!(store.mvcc.hash_kv(9), Err(RangeError::Compacted));
        assert_eq!(store.mvcc.hash_kv(10).unwrap().compact_revision, 9);
        let kept: Vec<_> = store.mvcc.compaction_hashes().iter().map(|hash| hash.revision).collect();
        assert_eq!(kept, (10..20).rev().collect::<Vec<_>>());
    }

    #[test]
    fn compaction_is_not_hashed_across_an_install() {
        for is_installed_before in [true, false] {
            let mut store = Store::new(true);
            for _ in 0..3 {
                store.put(b"key", &[0; SLICE_BYTES]);
            }
            // The installed history is compacted to its last put.
            let install = || {
                let mut index = KeyIndex::new();
                index.put(b"key", Revision::new(4, 0));
                let dropped = [Revision::new(2, 0), Revision::new(3, 0)];
                store.mvcc.replace(index, 4, 4, || store.values.remove(&dropped));
            };
            let once = std::sync::Once::new();
            if is_installed_before {
                once.call_once(install);
            }
            let hash = store.mvcc.hash_compaction(-1, 3, &|| once.call_once(install));
            assert_eq!(hash, Err(RangeError::Compacted));
            assert_eq!(store.mvcc.compaction_hashes(), []);

            store.head = Head::new(store.mvcc.clone());
            store.put(b"key", b"later");
            store.compact(5);
            assert_eq!(store.mvcc.compaction_hashes().len(), 1);
        }
    }

    #[test]
    fn hashing_a_compaction_pauses_for_each_slice() {
        let mut store = Store::new(true);
        for key in 0..10 {
            store.put(&[key], &[0; SLICE_BYTES]);
        }
        let (expected, pauses) = (store.mvcc.hash_kv(0).unwrap(), std::cell::Cell::new(0));
        let pause = || pauses.set(pauses.get() + 1);
        let hash = store.mvcc.hash_compaction(-1, expected.revision, &pause);
        assert_eq!((hash, pauses.get()), (Ok(expected), 10));
    }
}
