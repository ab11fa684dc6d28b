//! Checks of a member's store: its key index, its backups and its size.

use std::collections::BTreeSet;

use mvcc::Wait;
use prost::Message;
use proto::mvccpb::KeyValue;
use store::{Snapshot, Store};
use types::{KeyRange, Revision};

use super::model::Model;
use crate::process::{Data, ProcessError, failed};

/// Compares what a member has in memory about each key with the model. Transactions rely on it, whereas
/// ranges return the records.
pub(crate) fn check_index(model: &Model, id: u64, data: &Data) {
    let view = data.mvcc.view();
    let keys = model.range(b"\0", b"\0", view.revision());
    let count = view.count(&KeyRange::All, Wait::Yes).expect("a view can be counted");
    assert_eq!(count as usize, keys.len(), "the number of keys in the index of {id}");
    for (key, expected) in &keys {
        let found = view.get(key).expect("a view can be read");
        assert_eq!(
            found.map(|it| (it.mod_rev.main, it.create_rev, it.version)),
            Some((expected.revision, expected.created, expected.version)),
            "revisions and version of {} in the index of {id}",
            key.escape_ascii()
        );
    }
    let lessor = data.lessor.lock();
    let keys_of = |lease: types::LeaseId| lessor.keys(lease).map(move |key| (lease.0, &key[..]));
    let attached: BTreeSet<(i64, &[u8])> = lessor.iter().flat_map(|lease| keys_of(lease.id)).collect();
    let leased = keys.iter().filter(|(_, version)| version.lease != 0);
    let expected = leased.map(|(key, version)| (version.lease, *key)).collect();
    assert_eq!(attached, expected, "the keys of the leases of {id}");
}

/// Whether a store has no more dead bytes than rewriting may leave: half of each segment, and the newest
/// segments.
pub(crate) fn is_compact(store: &Store, options: &store::Options) -> bool {
    store.size() <= 2 * store.size_in_use() + 4 * options.segment_bytes_min
}

/// A frozen state of a store, which is read in steps.
pub(crate) struct Backup {
    snapshot: Snapshot,
    next: Revision,
    /// The number of changes that are not read yet.
    left: usize,
}

impl Backup {
    pub(crate) fn begin(store: &Store) -> Result<Backup, ProcessError> {
        let snapshot = store.snapshot().map_err(failed("beginning a backup"))?;
        Ok(Backup { left: snapshot.sizes().count(), next: Revision::default(), snapshot })
    }

    /// Compares the next changes with the model. Returns whether they were the last.
    pub(crate) fn read(&mut self, model: &Model, count: usize) -> Result<bool, ProcessError> {
        let mut changes = self.snapshot.changes_from(self.next);
        for _ in 0..count.min(self.left) {
            let change = changes.next().expect("a backup has the changes that it began with");
            let change = change.map_err(failed("reading a backup"))?;
            let kv = KeyValue::decode(change.kv).expect("changes are key-value pairs");
            let expected = model.version(&kv.key, change.rev.main);
            assert_eq!(
                (change.rev.main, change.tombstone, kv.version, &kv.value[..]),
                (expected.revision, expected.is_end(), expected.version, &expected.value[..]),
                "a change in a backup"
            );
            self.next = Revision::new(change.rev.main, change.rev.sub + 1);
            self.left -= 1;
        }
        Ok(self.left == 0)
    }
}
