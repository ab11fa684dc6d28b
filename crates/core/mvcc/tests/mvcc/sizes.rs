//! The sizes of groups of keys.

use mvcc::{Cursor, GroupSize, RangeOptions, Wait};
use types::KeyRange;

use crate::store::Store;

#[test]
fn group_sizes_add_up_the_current_values_of_adjacent_keys() {
    let mut store = Store::new();
    for (key, value) in [("a/1", "replaced"), ("a/1", "x"), ("a/2", "yy"), ("a/3", "deleted"), ("b/1", "zzz")]
    {
        store.put(key, value);
    }
    store.delete("a/3");
    let current = store.mvcc.view().range(&RangeOptions::new(KeyRange::All), Wait::Yes).unwrap().kvs;
    let bytes = |position: usize| current[position].len() as u64;

    let mut cursor = Cursor::default();
    assert_eq!(
        store.mvcc.group_sizes(&mut cursor, |key| &key[..1]).unwrap(),
        [
            GroupSize { group: b"a".into(), keys: 2, bytes: bytes(0) + bytes(1) },
            GroupSize { group: b"b".into(), keys: 1, bytes: bytes(2) },
        ]
    );
    assert!(cursor.is_done());
}
