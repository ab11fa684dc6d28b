//! The index is corrected from the records.

use mvcc::RestoredChange;
use types::Revision;

use crate::store::Store;

#[test]
fn wrong_version_in_the_index_is_corrected_once() {
    let mut store = Store::new();
    let first = store.put("key", "1");
    store.put("key", "2");
    let record =
        RestoredChange { rev: Revision::new(first, 0), create_rev: first - 1, version: 9, tombstone: false };
    assert!(store.mvcc.correct(b"key", &record));
    assert!(!store.mvcc.correct(b"key", &record));
    let meta = store.mvcc.view().get(b"key").unwrap().unwrap();
    assert_eq!((meta.create_rev, meta.version), (first - 1, 10));
}
