//! Background work on a disk that is nearly full. `damage` has the tests for writes that fail.

use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use sim_disk::{Keep, Op, SimDisk};
use store::{Options, Rewriting};

use crate::common::{DIR, Fixture, small_options};

const SEGMENT_BYTES: u64 = 8000;
const RESERVE: u64 = 4 * SEGMENT_BYTES;

fn options() -> Options {
    Options {
        segment_bytes_min: SEGMENT_BYTES,
        segment_bytes_max: SEGMENT_BYTES,
        compression: false,
        disk_reserve: RESERVE,
        ..small_options()
    }
}

/// A store in which a compaction has left most segments partly dead. An index checkpoint is due.
fn compacted_store(disk: &SimDisk) -> Fixture {
    let (mut fixture, _) = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options()).unwrap();
    fixture.keys = 400;
    for _ in 0..200 {
        fixture.apply(4);
        fixture.sync();
    }
    fixture.head.compact(fixture.head.revision()).unwrap();
    fixture.apply(1);
    fixture.sync();
    fixture.compact_whole_index();
    free_removed_files(&fixture);
    fixture
}

fn free_removed_files(fixture: &Fixture) {
    while fixture.store.removed_files().free_slice(u64::MAX) {}
}

fn leave_free(disk: &SimDisk, bytes: u64) {
    disk.set_capacity(Some(disk.used() + bytes));
}

fn free_bytes(disk: &SimDisk) -> u64 {
    disk.free_bytes(Path::new(DIR))
}

fn has_index_checkpoint(disk: &SimDisk) -> bool {
    let names = disk.list(Path::new(DIR)).unwrap();
    names.iter().any(|name| name.starts_with("index-"))
}

fn check_now_and_after_crash(disk: &SimDisk, fixture: &Fixture) {
    fixture.check();
    let crashed = Arc::new(disk.after_crash(Keep::None));
    let (recovered, _) = Fixture::open(crashed, Path::new(DIR), options()).unwrap();
    let commit = fixture.commit();
    fixture.model.check(&recovered.store, &recovered.mvcc, &commit, true);
}

#[test]
fn rewriting_frees_a_disk_with_less_room_than_a_segment() {
    let disk = SimDisk::new();
    let fixture = compacted_store(&disk);
    leave_free(&disk, SEGMENT_BYTES / 4);
    fixture.rewrite_until_idle();
    assert!(!fixture.store.is_disk_nearly_full(), "{}", free_bytes(&disk));
    check_now_and_after_crash(&disk, &fixture);
}

#[test]
fn defragmentation_frees_a_disk_with_less_room_than_a_segment() {
    let disk = SimDisk::new();
    let fixture = compacted_store(&disk);
    leave_free(&disk, SEGMENT_BYTES / 4);
    fixture.store.rewrite_all(|_, _| {}).unwrap();
    assert!(!fixture.store.is_disk_nearly_full(), "{}", free_bytes(&disk));
    check_now_and_after_crash(&disk, &fixture);
}

#[test]
fn rewrite_that_no_longer_fits_is_replaced_by_smaller_ones() {
    let disk = SimDisk::new();
    let fixture = compacted_store(&disk);
    assert_eq!(fixture.store.rewrite_step(1, &|| {}).unwrap(), Rewriting::Working);
    leave_free(&disk, SEGMENT_BYTES / 4);
    fixture.rewrite_until_idle();
    assert!(!fixture.store.is_disk_nearly_full(), "{}", free_bytes(&disk));
    check_now_and_after_crash(&disk, &fixture);
}

#[test]
fn index_checkpoint_waits_while_the_disk_is_nearly_full() {
    let disk = SimDisk::new();
    let fixture = compacted_store(&disk);
    leave_free(&disk, RESERVE - 1);
    assert_eq!(disk.traced(|| fixture.checkpoint(500)), (false, vec![]));
    disk.set_capacity(None);
    while fixture.checkpoint(500) {}
    assert!(has_index_checkpoint(&disk));
}

#[test]
fn index_checkpoint_is_abandoned_when_it_reaches_the_reserve() {
    let disk = SimDisk::new();
    let fixture = compacted_store(&disk);
    let room = RESERVE + 100;
    leave_free(&disk, room);
    let ((), ops) = disk.traced(|| {
        for _ in 0..10 {
            while fixture.checkpoint(100) {}
        }
    });
    let attempts = ops.iter().filter(|op| matches!(op, Op::Create(_)));
    assert_eq!(attempts.count(), 1, "it is not tried again with the same room");
    assert!(!has_index_checkpoint(&disk));
    assert_eq!(free_bytes(&disk), room);
    check_now_and_after_crash(&disk, &fixture);

    leave_free(&disk, 2 * RESERVE);
    while fixture.checkpoint(100) {}
    assert!(has_index_checkpoint(&disk));
    check_now_and_after_crash(&disk, &fixture);
}

#[test]
fn snapshots_give_way_when_they_keep_more_than_a_nearly_full_disk_has_left() {
    let disk = SimDisk::new();
    let fixture = compacted_store(&disk);
    let needs_space_with = |free_bytes| {
        leave_free(&disk, free_bytes);
        let needs_space = fixture.store.needs_space_of_snapshots();
        disk.set_capacity(None);
        needs_space
    };
    let kept = || fixture.store.removed_files().bytes_in_use();
    let snapshot = fixture.store.snapshot().unwrap();
    assert!(!needs_space_with(0), "it keeps nothing yet");

    leave_free(&disk, RESERVE - 1);
    while fixture.store.rewrite_step(500, &|| {}).unwrap() != Rewriting::Done {}
    assert!((1..RESERVE).contains(&kept()));
    assert!(needs_space_with(kept() - 1) && !needs_space_with(kept()));

    fixture.rewrite_until_idle();
    assert!(kept() > RESERVE);
    assert!(needs_space_with(RESERVE - 1) && !needs_space_with(RESERVE));
    drop(snapshot);
    assert!(!needs_space_with(0));
}
