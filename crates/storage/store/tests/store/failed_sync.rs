//! A sync fails, and the next process finds in the cache what has not reached the disk.

use std::path::Path;
use std::sync::Arc;

use mvcc::Head;
use sim_disk::{Keep, Op, SimDisk};
use store::{Options, Store};
use types::LeaseId;

use crate::common::{DIR, Fixture, small_options};

const MIB: u64 = 1 << 20;

fn open(disk: &SimDisk) -> Fixture {
    let opened = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), small_options());
    opened.unwrap().0
}

#[test]
fn store_is_durable_after_a_start_that_follows_any_failed_sync() {
    for (nth, written) in (1..40).flat_map(|nth| Keep::ways(2).map(move |written| (nth, written))) {
        let disk = SimDisk::new();
        let mut fixture = open(&disk);
        disk.fail_sync(nth, written);
        while fixture.store.sync_step().is_ok() {
            fixture.apply(2);
        }
        let mut model = fixture.model.clone();
        drop(fixture);

        let restarted = open(&disk);
        let commit = restarted.store.synced();
        let rebooted = open(&disk.after_crash(Keep::None));
        assert_eq!(rebooted.store.synced(), commit, "sync {nth}, {written:?}");
        model.rewind(&commit);
        model.check(&rebooted.store, &rebooted.mvcc, &commit, true);
    }
}

#[test]
fn start_fails_if_the_cache_drops_the_batches_of_a_failed_sync_after_they_were_read() {
    let disk = SimDisk::new();
    let mut fixture = open(&disk);
    fixture.apply(1);
    disk.fail_sync(1, Keep::None);
    fixture.store.sync_step().unwrap_err();
    drop(fixture);
    let read = Store::read(Arc::new(disk.clone()), Path::new(DIR), small_options());
    disk.evict_cache(Keep::None);
    let error = read.unwrap().unwrap().open().err().unwrap().to_string();
    assert!(error.contains("has just left the cache"), "{error}");
    assert_eq!(open(&disk).store.synced().applied_index, 0);
}

#[test]
fn start_writes_only_the_last_sync_of_a_large_segment_again() {
    let options = Options { segment_bytes_min: 64 * MIB, ..Options::default() };
    let open = |disk: &SimDisk| Store::open(Arc::new(disk.clone()), DIR, options.clone()).unwrap();
    let written = |ops: Vec<Op>| -> u64 {
        let len = |op: &Op| if let Op::Write { len, .. } = op { *len } else { 0 };
        ops.iter().map(len).sum()
    };
    for nth in 1..=3 {
        let disk = SimDisk::new();
        let (store, recovered) = open(&disk);
        let mut head = Head::new(recovered.mvcc);
        for index in 1..=50 {
            head.begin().put(b"key", &[7; 300_000], LeaseId(0));
            store.append(head.seal(index, 1, None));
        }
        disk.fail_sync(nth, Keep::None);
        store.sync_step().unwrap_err();
        drop((store, head));

        let ((store, recovered), ops) = disk.traced(|| open(&disk));
        assert!((4 * MIB..5 * MIB).contains(&written(ops)));
        assert_eq!(open(&disk.after_crash(Keep::None)).1.commit, recovered.commit);
        store.close().unwrap();
        drop((store, recovered));
        assert_eq!(written(disk.traced(|| open(&disk)).1), 0, "a checkpoint follows its sync");
    }
}
