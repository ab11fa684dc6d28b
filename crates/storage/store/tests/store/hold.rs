//! The hold, which keeps changes in a store until they are archived.

use std::path::Path;
use std::sync::Arc;

use mvcc::{Head, Table};
use sim_disk::SimDisk;
use store::Store;

use crate::common::{DIR, small_options};

#[test]
fn hold_keeps_table_changes_until_it_is_moved_past_them() {
    let (store, recovered) = Store::open(Arc::new(SimDisk::new()), Path::new(DIR), small_options()).unwrap();
    store.hold(0, 0);
    let mut head = Head::new(recovered.mvcc);
    head.table_put(Table::Lease, b"id", b"lease");
    store.append(head.seal(1, 1, None));
    assert_eq!(store.rows_after(0).map(|rows| rows.len()), Some(1));
    store.hold(0, 1);
    assert!(store.rows_after(0).is_none());
}
