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

#[test]
fn hold_knows_the_tables_at_each_index_that_it_retains() {
    let (store, recovered) = Store::open(Arc::new(SimDisk::new()), Path::new(DIR), small_options()).unwrap();
    let mut head = Head::new(recovered.mvcc);
    let mut append = |index: u8| {
        head.table_put(Table::Lease, b"id", &[index]);
        store.append(head.seal(index.into(), 1, None));
    };
    let lease_at = |index| {
        let (tables, rows) = store.tables_and_rows_after(index)?;
        Some((tables[&Table::Lease][&b"id"[..]][0], rows.len()))
    };

    append(1);
    store.hold(0, 0);
    append(2);
    append(3);
    assert_eq!([0, 1, 2, 3].map(lease_at), [None, Some((1, 2)), Some((2, 1)), Some((3, 0))]);
    store.hold(0, 2);
    assert_eq!([1, 2, 3].map(lease_at), [None, Some((2, 1)), Some((3, 0))]);
}
