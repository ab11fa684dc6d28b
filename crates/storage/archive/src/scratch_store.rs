//! The temporary store of a restore, which drops obsolete changes while it is filled.
//!
//! A small store that is rewritten all the time can have gigabytes of changes since its base. So whenever
//! half of the content is obsolete, it is compacted and the rest is copied. The files then take at most three
//! times as much as a compaction keeps, and copying at most doubles the bytes that are written.

use std::collections::HashMap;
use std::hash::BuildHasher;

use mvcc::{Batch, KvFields, Mvcc, SealedBatch};
use proto::keelson::v1::ArchivedChange;
use proto::storepb::Commit;
use store::{Load, Store};
use types::Revision;

use crate::Error;

/// The approximate size of a change without its `KeyValue`, in its record and in the indexes.
const CHANGE_OVERHEAD_BYTES: u64 = 32;

pub(crate) struct ScratchStore<'a> {
    store: &'a Store,
    mvcc: &'a Mvcc,
    /// The content that is being written. It begins with the first change.
    load: Option<Load<'a>>,
    /// The main revision of the last change.
    revision: i64,
    bytes: u64,
    /// The part of `bytes` that was overwritten or deleted since the last compaction.
    obsolete_bytes: u64,
    obsolete_bytes_min: u64,
    /// The size of each existing key, by its hash. A collision affects only the timing of compactions.
    sizes: HashMap<u64, u64>,
}

impl<'a> ScratchStore<'a> {
    /// `store` must be empty. Fewer obsolete bytes than `obsolete_bytes_min` are not worth a compaction.
    pub(crate) fn new(store: &'a Store, mvcc: &'a Mvcc, obsolete_bytes_min: u64) -> Self {
        ScratchStore {
            store,
            mvcc,
            load: None,
            revision: Revision::FIRST,
            bytes: 0,
            obsolete_bytes: 0,
            obsolete_bytes_min,
            sizes: HashMap::new(),
        }
    }

    /// Adds the next change. The store may compact itself up to revision `compactable`.
    pub(crate) fn push(&mut self, change: &ArchivedChange, compactable: i64) -> Result<(), Error> {
        let compact_revision = compactable.min(self.revision);
        let is_wasteful = self.obsolete_bytes > self.obsolete_bytes_min.max(self.bytes / 2);
        let begins_transaction = change.main > self.revision;
        if is_wasteful && begins_transaction && compact_revision > self.mvcc.compacted() {
            self.compact(compact_revision)?;
        }

        let bytes = self.write(Revision::new(change.main, change.sub), change.tombstone, &change.kv)?;
        self.revision = change.main;

        let key = self.sizes.hasher().hash_one(KvFields::parse(&change.kv)?.key);
        self.obsolete_bytes += if change.tombstone {
            self.sizes.remove(&key).unwrap_or(0) + bytes
        } else {
            self.sizes.insert(key, bytes).unwrap_or(0)
        };
        Ok(())
    }

    /// Ends the content with `last`, and makes it readable.
    pub(crate) fn finish(mut self, last: &SealedBatch) -> Result<(), Error> {
        // Free this memory before the store builds its index.
        self.sizes = HashMap::new();
        self.adopt(last)
    }

    fn compact(&mut self, compact_revision: i64) -> Result<(), Error> {
        let end = Batch::default().seal(commit_at(self.revision, compact_revision));
        self.adopt(&end)?;
        let kept = self.store.snapshot()?;

        // Empty the store, so that only the snapshot holds the old files, and frees them after the copy.
        self.adopt(&end)?;
        self.bytes = 0;
        self.obsolete_bytes = 0;

        for change in kept.changes() {
            let change = change?;
            self.write(change.rev, change.tombstone, &change.kv)?;
        }
        Ok(())
    }

    /// Writes a change, and returns its size.
    fn write(&mut self, revision: Revision, tombstone: bool, kv: &[u8]) -> Result<u64, Error> {
        let load = match &mut self.load {
            Some(load) => load,
            none => none.insert(self.store.load()?),
        };
        load.push_change(revision, tombstone, kv)?;

        let bytes = kv.len() as u64 + CHANGE_OVERHEAD_BYTES;
        self.bytes += bytes;
        Ok(bytes)
    }

    /// Replaces the store's content by the changes written since the last call, followed by `last`.
    fn adopt(&mut self, last: &SealedBatch) -> Result<(), Error> {
        let mut load = match self.load.take() {
            Some(load) => load,
            None => self.store.load()?,
        };
        load.push(last)?;
        load.finish()?.adopt(self.mvcc)?;
        Ok(())
    }
}

/// Returns a commit for a store that has no raft log.
pub(crate) fn commit_at(revision: i64, compact_revision: i64) -> Commit {
    Commit { applied_index: 1, term: 1, conf_state: None, revision, compact_revision }
}
