//! Deleting keys and compacting frees their space, although an index checkpoint needs the later tombstones.

use std::path::Path;
use std::sync::Arc;

use sim_disk::{Keep, SimDisk, crash_everywhere};
use store::{Options, Rewriting};
use types::{KeyRange, LeaseId};

use crate::common::{DIR, Fixture, small_options};

const SEGMENT_BYTES: u64 = 2000;
const RESERVE: u64 = 1 << 20;
/// More than a store with a few keys has.
const SMALL: u64 = 2 * SEGMENT_BYTES;

/// No checkpoint is due for the amount that was written, unless `is_due`.
fn open(disk: &SimDisk, is_due: bool) -> Option<Fixture> {
    let options = Options {
        segment_bytes_min: SEGMENT_BYTES,
        segment_bytes_max: 100 * SEGMENT_BYTES,
        index_checkpoint_min: if is_due { 0 } else { u64::MAX },
        compression: false,
        disk_reserve: RESERVE,
        ..small_options()
    };
    let opened = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options);
    opened.ok().map(|(fixture, _)| fixture)
}

fn put_keys(fixture: &mut Fixture, prefix: &str, count: u64) {
    for n in 0..count {
        let key = format!("{prefix}/{n:03}/{}", "x".repeat(200));
        fixture.head.begin().put(key.as_bytes(), b"", LeaseId(0));
    }
    fixture.apply(1);
}

fn delete_all(fixture: &mut Fixture) {
    fixture.head.begin().delete_range(&KeyRange::All);
    fixture.apply(1);
}

/// Compacts after one more put, because the tombstones of the compact revision stay.
fn compact(fixture: &mut Fixture) {
    fixture.head.begin().put(b"last", b"", LeaseId(0));
    fixture.head.compact(fixture.head.revision()).unwrap();
    fixture.apply(1);
    fixture.compact_whole_index();
}

/// Does what `prepare` says, and writes an index checkpoint. No other one is due after that.
fn with_checkpoint(prepare: impl FnOnce(&mut Fixture)) -> (SimDisk, Fixture) {
    let disk = SimDisk::new();
    let mut before = open(&disk, true).unwrap();
    prepare(&mut before);
    while before.checkpoint(u64::MAX >> 1) {}
    let disk = disk.after_crash(Keep::None);
    let mut fixture = open(&disk, false).unwrap();
    fixture.model = before.model;
    (disk, fixture)
}

/// All keys of the checkpoint and many later ones are deleted and compacted. The last of that is not synced.
fn emptied_store() -> (SimDisk, Fixture) {
    let (disk, mut fixture) = with_checkpoint(|fixture| put_keys(fixture, "old", 5));
    put_keys(&mut fixture, "new", 100);
    delete_all(&mut fixture);
    compact(&mut fixture);
    (disk, fixture)
}

/// Runs the steps as the maintenance loop does.
fn maintain(fixture: &Fixture) -> Option<()> {
    loop {
        let is_checkpointing = fixture.store.checkpoint_step(&fixture.mvcc, 500, &|| {}).ok()?;
        if fixture.store.rewrite_step(500, &|| {}).ok()? == Rewriting::Idle && !is_checkpointing {
            return Some(());
        }
    }
}

fn assert_small_and_complete(disk: &SimDisk, fixture: &Fixture) {
    assert!(disk.used() < SMALL, "{} bytes", disk.used());
    fixture.check();
    let restarted = open(&disk.after_crash(Keep::None), false).unwrap();
    let commit = fixture.commit();
    fixture.model.check(&restarted.store, &restarted.mvcc, &commit, true);
}

#[test]
fn deleted_keys_are_freed_without_further_writes() {
    for free_bytes in [None, Some(RESERVE - 1)] {
        let (disk, fixture) = emptied_store();
        disk.set_capacity(free_bytes);
        maintain(&fixture).unwrap();
        assert_small_and_complete(&disk, &fixture);
        let mut names = disk.files().into_keys();
        let has_checkpoint = names.any(|path| path.to_string_lossy().contains("index-"));
        assert_eq!(has_checkpoint, free_bytes.is_none());
    }
}

#[test]
fn defragmentation_frees_deleted_keys() {
    let (disk, fixture) = emptied_store();
    fixture.store.rewrite_all(|_, _| {}).unwrap();
    assert_small_and_complete(&disk, &fixture);
}

#[test]
fn index_checkpoint_of_deleted_keys_is_freed() {
    let (disk, mut fixture) = with_checkpoint(|fixture| {
        put_keys(fixture, "old", 100);
        delete_all(fixture);
    });
    compact(&mut fixture);
    fixture.sync();
    maintain(&fixture).unwrap();
    assert_small_and_complete(&disk, &fixture);
}

#[test]
fn open_segment_of_a_store_that_has_shrunk_is_freed() {
    let disk = SimDisk::new();
    let mut fixture = open(&disk, false).unwrap();
    fixture.head.begin().put(b"large", &[0; 500_000], LeaseId(0));
    fixture.apply(1);
    fixture.sync();
    put_keys(&mut fixture, "new", 20);
    delete_all(&mut fixture);
    compact(&mut fixture);
    fixture.sync();
    maintain(&fixture).unwrap();
    assert_small_and_complete(&disk, &fixture);
}

#[test]
fn deleted_keys_stay_deleted_after_power_loss_while_they_are_freed() {
    let (disk, fixture) = emptied_store();
    fixture.sync();
    for capacity in [None, Some(RESERVE - 1)] {
        crash_everywhere(
            1,
            || disk.after_crash(Keep::None),
            |disk| {
                disk.set_capacity(capacity);
                maintain(&open(disk, false)?)
            },
            |_, image| {
                let restarted = open(&image, false).unwrap();
                let commit = fixture.commit();
                fixture.model.check(&restarted.store, &restarted.mvcc, &commit, true);
            },
        );
    }
}

#[test]
fn defragmentation_reports_the_bytes_that_it_has_to_copy() {
    let disk = SimDisk::new();
    let mut fixture = open(&disk, false).unwrap();
    put_keys(&mut fixture, "kept", 100);
    put_keys(&mut fixture, "kept", 50);
    compact(&mut fixture);
    fixture.sync();
    let mut totals = Vec::new();
    fixture.store.rewrite_all(|_, total| totals.push(total)).unwrap();
    let live = fixture.store.size_in_use();
    assert!(totals.iter().all(|total| (live / 3..=live).contains(total)), "{totals:?} of {live}");
}
