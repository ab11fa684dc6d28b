//! A store with an apply loop, and a simple model to compare it with.
//!
//! What an entry does depends only on its index and the state, as in raft. So when the same entries are
//! applied again after a crash, they must lead to the same history.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use disk::Disk;
use mvcc::{Change, ChangeRef, Cursor, Head, KvRef, Mvcc, RangeOptions, SealedBatch, Table, Values, Wait};
use proto::raftpb::ConfState;
use proto::storepb::Commit;
use store::{Backlog, OpenError, Options, Recovered, Rewriting, Store, Tables};
use types::{KeyRange, LeaseId, Revision};

pub(crate) const DIR: &str = "/member/kv";

/// Segments of a few records, so that a short history fills many.
pub(crate) fn small_options() -> Options {
    Options {
        segment_bytes_min: 300,
        segment_bytes_max: 2000,
        index_checkpoint_min: 900,
        compression: true,
        tail_bytes: 1000,
        disk_reserve: 5000,
        quota_bytes: None,
        staged_keys_bytes: 1500,
    }
}

/// The commit of an empty store.
pub(crate) fn empty_commit() -> Commit {
    Commit { revision: 1, compact_revision: -1, ..Commit::default() }
}

/// Everything that was appended.
#[derive(Clone, Default)]
pub(crate) struct Model {
    pub changes: Vec<Change>,
    pub commits: Vec<Commit>,
    /// Tables as of each commit.
    pub tables: Vec<Arc<Tables>>,
}

impl Model {
    fn append(&mut self, batch: &SealedBatch) {
        let mut tables = self.tables.last().map_or_else(Tables::new, |tables| Tables::clone(tables));
        for change in &batch.tables {
            let rows = tables.entry(change.table).or_default();
            match &change.value {
                Some(value) => drop(rows.insert(change.key.clone(), value.clone())),
                None => drop(rows.remove(&change.key)),
            }
        }
        self.changes.extend(batch.changes.iter().cloned());
        self.commits.push(batch.commit.clone());
        self.tables.push(Arc::new(tables));
    }

    /// Removes what was lost in a crash.
    pub(crate) fn rewind(&mut self, commit: &Commit) {
        let at = self.commits.partition_point(|c| c.applied_index <= commit.applied_index);
        self.commits.truncate(at);
        self.tables.truncate(at);
        self.changes.retain(|change| change.rev.main <= commit.revision);
    }

    /// The tables as of a commit, without the empty ones.
    pub(crate) fn tables_at(&self, commit: &Commit) -> Tables {
        match self.commits.iter().rposition(|c| c == commit) {
            Some(at) => without_empty(&self.tables[at]),
            None => Tables::new(),
        }
    }

    /// The changes that belong to the history at a commit.
    pub(crate) fn retained(&self, commit: &Commit) -> Vec<&Change> {
        let compacted = commit.compact_revision;
        let mut kept: BTreeMap<Bytes, Revision> = BTreeMap::new();
        for change in self.changes.iter().filter(|change| change.rev.main <= compacted) {
            let gone = change.tombstone && change.rev.main < compacted;
            let key = key_of(change);
            if gone {
                kept.remove(&key)
            } else {
                kept.insert(key, change.rev)
            };
        }
        let is_kept =
            |change: &Change| change.rev.main > compacted || kept.get(&key_of(change)) == Some(&change.rev);
        let upto = self.changes.partition_point(|change| change.rev.main <= commit.revision);
        self.changes[..upto].iter().filter(|change| is_kept(change)).collect()
    }

    /// The `KeyValue`s at a revision, in key order.
    pub(crate) fn range_at(&self, main: i64) -> Vec<Bytes> {
        let mut keys = BTreeMap::new();
        for change in self.changes.iter().filter(|change| change.rev.main <= main) {
            if change.tombstone {
                keys.remove(&key_of(change));
            } else {
                keys.insert(key_of(change), change.kv.clone());
            }
        }
        keys.into_values().collect()
    }

    /// Compares everything that a store returns at `commit` with what was appended. `index_compacted`:
    /// whether the index has dropped everything that the compaction allows.
    pub(crate) fn check(&self, store: &Store, mvcc: &Arc<Mvcc>, commit: &Commit, index_compacted: bool) {
        assert_eq!((mvcc.current(), mvcc.compacted()), (commit.revision, commit.compact_revision));
        for at in
            [commit.revision, commit.compact_revision.max(1), (commit.revision + commit.compact_revision) / 2]
        {
            let options = RangeOptions { revision: at.max(1), ..RangeOptions::new(KeyRange::All) };
            let answer = mvcc.range(&options, Wait::Yes).expect("a revision that is kept");
            assert_eq!(answer.kvs, self.range_at(at), "keys at {at} of {commit:?}");
            // These come from the index alone.
            for kv in &answer.kvs {
                let kv = KvRef::parse(kv).expect("a KeyValue");
                let indexed = mvcc.view_at(at.max(1)).expect("it is kept").get(kv.key());
                let indexed = indexed.expect("it is kept").map(|meta| (meta.create_rev, meta.version));
                assert_eq!(indexed, Some((kv.fields.create_rev, kv.fields.version)), "at {at} of {commit:?}");
            }
        }
        let all = self.retained(commit);
        let newer = all.iter().filter(|change| change.rev.main > commit.compact_revision);
        let from = Revision::new(commit.compact_revision + 1, 0);
        let scanned = scan(store, from, commit.revision, 150);
        assert!(scanned.iter().map(parts).eq(newer.map(|change| parts(change))), "the history from {from}");
        let (mut next, mut expected) = (Some(from), scanned.iter().map(ChangeRef::from));
        while let Some(from) = next {
            let visited = store.visit(from, commit.revision, 150, &mut |change| {
                assert_eq!(Some(change), expected.next());
                Ok(())
            });
            next = visited.expect("no damage");
        }
        assert_eq!(expected.next(), None);

        // A visit may skip compacted changes, but none that the compaction has retained.
        let mut unvisited = all.iter().map(|change| change.rev).peekable();
        let visited = store.visit(Revision::default(), commit.revision, usize::MAX, &mut |change| {
            unvisited.next_if_eq(&change.rev);
            Ok(())
        });
        assert_eq!((visited.expect("no damage"), unvisited.next()), (None, None));

        let snapshot = store.snapshot().expect("a store that works");
        let changes = self.check_snapshot(&snapshot, commit);
        if index_compacted {
            assert_eq!(changes.len(), all.len(), "the snapshot has only what is retained");
            // It is less if segments are compressed.
            let live: u64 = all.iter().map(|change| u64::from(change.len())).sum();
            let segment_head = 32;
            assert!(store.size_in_use() <= segment_head + live);
            assert_eq!(store.plain_bytes_in_use(), live);
        }
        store.check();
    }

    /// Checks that `snapshot` has everything that is retained at `commit`, and returns its changes.
    pub(crate) fn check_snapshot(&self, snapshot: &store::Snapshot, commit: &Commit) -> Vec<Change> {
        let all = self.retained(commit);
        assert_eq!(snapshot.commit(), commit);
        assert_eq!(without_empty(snapshot.tables()), self.tables_at(commit));
        let changes: Vec<Change> = snapshot.changes().map(|change| change.expect("no damage")).collect();
        let mut expected = changes.iter().map(ChangeRef::from);
        let visited = snapshot.visit_changes(&mut |change| {
            assert_eq!(Some(change), expected.next());
            Ok(())
        });
        assert_eq!((visited, expected.next()), (Ok(()), None));
        let sizes = snapshot.sizes().map(|size| (size.rev, size.tombstone, size.kv_len));
        assert!(sizes.eq(changes.iter().map(|change| (change.rev, change.tombstone, change.kv.len()))));
        let with_lease = snapshot.changes_with_lease().map(|change| change.expect("no damage").rev);
        let expected =
            changes.iter().filter(|change| KvRef::parse(&change.kv).is_ok_and(|kv| kv.fields.lease != 0));
        assert!(with_lease.eq(expected.map(|change| change.rev)));
        let contains = |change: &&&Change| changes.iter().any(|found| parts(found) == parts(change));
        assert_eq!(all.iter().filter(contains).count(), all.len(), "what is retained is in the snapshot");
        changes
    }
}

/// A change without its offset, which differs between memory and disk.
fn parts(change: &Change) -> (Revision, bool, &[u8]) {
    (change.rev, change.tombstone, &change.kv)
}

fn key_of(change: &Change) -> Bytes {
    KvRef::parse(&change.kv).expect("a KeyValue").key_bytes()
}

pub(crate) fn without_empty(tables: &Tables) -> Tables {
    tables.iter().filter(|(_, rows)| !rows.is_empty()).map(|(table, rows)| (*table, rows.clone())).collect()
}

/// Scans to the end, with several calls.
pub(crate) fn scan(store: &Store, mut from: Revision, upto_main: i64, piece: usize) -> Vec<Change> {
    let mut out = vec![];
    loop {
        let before = out.len();
        let next = store.scan(from, upto_main, piece, &mut out).expect("no damage");
        let bytes: usize = out[before..].iter().map(|change| change.len() as usize).sum();
        assert!(bytes <= piece || out.len() == before + 1, "only a single change may exceed the limit");
        match next {
            Some(next) => from = next,
            None => return out,
        }
        assert!(out.len() > before, "a scan that is not at its end returns something");
    }
}

/// A store, its apply loop, and the model of its content.
pub(crate) struct Fixture {
    pub store: Arc<Store>,
    pub mvcc: Arc<Mvcc>,
    pub head: Head,
    pub model: Model,
    /// Progress of dropping compacted changes from the index.
    pub index_cursor: Cursor,
    pub index_compacted: bool,
    pub keys: u64,
}

impl Fixture {
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: Options,
    ) -> Result<(Fixture, Recovered), OpenError> {
        let (store, recovered) = Store::open(disk, dir, options)?;
        let mvcc = Arc::clone(&recovered.mvcc);
        let head = Head::new(Arc::clone(&mvcc));
        let fixture = Fixture {
            store,
            mvcc,
            head,
            model: Model::default(),
            index_cursor: Cursor::default(),
            index_compacted: true,
            keys: 12,
        };
        Ok((fixture, recovered))
    }

    /// The last commit that was appended.
    pub(crate) fn commit(&self) -> Commit {
        self.model.commits.last().cloned().unwrap_or_else(empty_commit)
    }

    /// Applies the next `entries` as one batch.
    pub(crate) fn apply(&mut self, entries: u64) -> Backlog {
        let first = self.commit().applied_index + 1;
        for index in first..first + entries {
            self.entry(index);
        }
        let conf_state = Some(ConfState { voters: vec![1, 2, 3], ..ConfState::default() });
        let batch = self.head.seal(first + entries - 1, 1 + first / 100, conf_state);
        self.model.append(&batch);
        let commit = batch.commit.clone();
        let backlog = self.store.append(batch);
        if commit.compact_revision > self.mvcc.compacted() {
            (self.index_cursor, self.index_compacted) = (Cursor::default(), false);
        }
        self.mvcc.publish(commit.revision, commit.compact_revision);
        backlog
    }

    /// Applies the entry at this index.
    fn entry(&mut self, index: u64) {
        let random = Random(index).next_u64();
        let mut random = Random(random);
        let key = |n: u64| format!("key/{n:03}");
        match random.below(20) {
            0..12 => {
                let (keys, puts) = (self.keys, 1 + random.below(3));
                let mut txn = self.head.begin();
                for _ in 0..puts {
                    let value = vec![b'a' + (index % 26) as u8; random.below(80) as usize];
                    let lease = LeaseId((index % 3) as i64);
                    txn.put(key(random.below(keys)).as_bytes(), &value, lease);
                }
                let _ = txn.finish();
            }
            12..15 => {
                let from = random.below(self.keys);
                let (start, end) = (key(from), key(from + 1 + random.below(3)));
                let mut txn = self.head.begin();
                txn.delete_range(&KeyRange::Span(start.into(), end.into()));
                let _ = txn.finish();
            }
            15 | 16 => {
                self.head.table_put(Table::Lease, &random.below(5).to_be_bytes(), &index.to_be_bytes())
            }
            17 => self.head.table_delete(Table::Lease, &random.below(5).to_be_bytes()),
            18 => drop(self.head.compact(self.head.revision() - random.below(8) as i64)),
            _ => {}
        }
    }

    /// Drops a part of the compacted changes from the index.
    pub(crate) fn compact_index(&mut self, budget: usize) {
        if !self.index_compacted {
            let step = self.mvcc.compact_step(&mut self.index_cursor, budget);
            self.store.mark_dead(&step.dropped);
            self.index_compacted = step.done;
        }
    }

    pub(crate) fn compact_whole_index(&mut self) {
        while !self.index_compacted {
            self.compact_index(100);
        }
    }

    pub(crate) fn sync(&self) {
        self.store.sync_step().expect("a disk that works");
    }

    pub(crate) fn rewrite_until_idle(&self) {
        while self.store.rewrite_step(500, &|| {}).expect("a disk that works") != Rewriting::Idle {}
    }

    /// Continues to write an index checkpoint, if one is due. Returns whether there is more to write.
    pub(crate) fn checkpoint(&self, budget: u64) -> bool {
        let step = self.store.checkpoint_step(&self.mvcc, budget, &|| {});
        step.expect("a disk that works")
    }

    pub(crate) fn check(&self) {
        self.model.check(&self.store, &self.mvcc, &self.commit(), self.index_compacted);
    }
}

/// A splitmix64 generator.
pub(crate) struct Random(pub u64);

impl Random {
    pub(crate) fn next_u64(&mut self) -> u64 {
        types::random::next(&mut self.0)
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.next_u64() % n
    }
}
