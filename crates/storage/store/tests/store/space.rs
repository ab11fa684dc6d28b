//! Deleting keys and compacting frees their space, although an index checkpoint needs the later tombstones.

use std::path::Path;
use std::sync::Arc;

use sim_disk::{Keep, SimDisk, crash_everywhere};
use store::{Options, Rewriting};
use types::{KeyRange, LeaseId};

use crate::common::{DIR, Fixture, Random, small_options};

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
fn deleted_keys_count_as_held_until_the_archive_has_them() {
    let disk = SimDisk::new();
    let mut fixture = open(&disk, false).unwrap();
    fixture.store.hold(0, 0);
    put_keys(&mut fixture, "old", 100);
    fixture.sync();
    assert!(fixture.store.held_bytes() < SMALL, "live keys are not held");

    delete_all(&mut fixture);
    compact(&mut fixture);
    fixture.sync();
    maintain(&fixture).unwrap();
    let held = fixture.store.held_bytes();
    assert!((SMALL..disk.used()).contains(&held), "{held} bytes");

    fixture.store.hold(fixture.commit().revision, fixture.commit().applied_index);
    assert_eq!(fixture.store.held_bytes(), 0);
    maintain(&fixture).unwrap();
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

fn random_value(random: &mut Random, bytes: usize) -> Vec<u8> {
    (0..bytes).map(|_| random.next_u64() as u8).collect()
}

/// What [`update_at_random`] has observed.
#[derive(Debug, PartialEq)]
struct Churn {
    largest_size: u64,
    /// The bytes of all files that rewriting has made.
    copied_bytes: u64,
    updated_bytes: u64,
}

const QUOTA: u64 = 400_000;

/// Fills `live_percent` of [`QUOTA`] with values that do not compress. Then it updates twice as many random
/// keys, and compacts after each hundredth of the quota.
fn update_at_random(live_percent: u64, quota_bytes: Option<u64>) -> Churn {
    const RECORD_BYTES: u64 = 1000;
    let disk = SimDisk::new();
    let options = Options {
        segment_bytes_min: SEGMENT_BYTES,
        segment_bytes_max: QUOTA,
        index_checkpoint_min: u64::MAX,
        quota_bytes,
        ..small_options()
    };
    let (mut fixture, _) = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options).unwrap();
    let mut random = Random(live_percent);
    let mut put = |fixture: &mut Fixture, number: Option<u64>, keys: u64| {
        let key = format!("{:04}", number.unwrap_or_else(|| random.below(keys)));
        fixture.head.begin().put(key.as_bytes(), &random_value(&mut random, 960), LeaseId(0));
    };

    let mut keys = 0;
    while fixture.store.size_in_use() + 2 * RECORD_BYTES < QUOTA * live_percent / 100 {
        put(&mut fixture, Some(keys), keys);
        compact(&mut fixture);
        fixture.sync();
        keys += 1;
    }

    fixture.rewrite_until_idle();

    let mut churn = Churn { largest_size: 0, copied_bytes: 0, updated_bytes: 0 };
    while churn.updated_bytes < 2 * keys * RECORD_BYTES {
        for _ in 0..QUOTA / 100 / RECORD_BYTES {
            put(&mut fixture, None, keys);
            churn.updated_bytes += RECORD_BYTES;
        }
        compact(&mut fixture);
        fixture.sync();
        churn.largest_size = churn.largest_size.max(fixture.store.size());

        loop {
            let before = disk.files();
            if fixture.store.rewrite_step(u64::MAX, &|| {}).unwrap() == Rewriting::Idle {
                break;
            }
            let made = disk.files().into_iter().filter(|(path, _)| !before.contains_key(path));
            churn.copied_bytes += made.map(|(_, content)| content.len() as u64).sum::<u64>();
        }
    }
    fixture.check();
    churn
}

#[test]
fn dead_records_never_fill_the_quota() {
    assert!(update_at_random(85, None).largest_size > QUOTA, "without the rule, they do");

    for (live_percent, copies_max) in [(50, 2.0), (65, 4.0), (85, 13.0)] {
        let churn = update_at_random(live_percent, Some(QUOTA));
        let copies = churn.copied_bytes as f64 / churn.updated_bytes as f64;
        println!("{live_percent} % live: {copies:.1} bytes copied for each updated one; {churn:?}");
        assert!(churn.largest_size < QUOTA * 92 / 100, "{live_percent} % live: {churn:?}");
        assert!(copies < copies_max, "{live_percent} % live: {churn:?}");
    }
}

#[test]
fn quota_costs_no_writes_in_a_store_far_below_it() {
    let churn = update_at_random(25, Some(QUOTA));
    println!("25 % live: {churn:?}");
    assert_eq!(churn, update_at_random(25, None));
}

#[test]
fn defragmentation_erases_a_single_compacted_value() {
    // With repeated text, the segments are compressed, and the secret may also be in a dictionary.
    for (filler, secret_at) in [(0, 0), (0, 150), (0, 299), (600, 0), (600, 150)] {
        let disk = SimDisk::new();
        let options = Options { segment_bytes_min: 50_000, segment_bytes_max: 50_000, ..small_options() };
        let (mut fixture, _) = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options).unwrap();
        let mut random = Random(1);
        let values: Vec<_> = (0..300).map(|_| random_value(&mut random, 100)).collect();
        for (number, value) in values.iter().enumerate() {
            let value = [&value[..], &vec![b'x'; filler]].concat();
            fixture.head.begin().put(format!("{number}").as_bytes(), &value, LeaseId(0));
            if number % 50 == 49 {
                fixture.apply(1);
                fixture.sync();
            }
        }
        fixture.rewrite_until_idle();

        fixture.head.begin().put(format!("{secret_at}").as_bytes(), b"new", LeaseId(0));
        compact(&mut fixture);
        let secret = &values[secret_at][10..50];
        let is_on_disk = || disk.files().values().any(|file| file.windows(40).any(|bytes| bytes == secret));
        assert!(is_on_disk());

        fixture.store.rewrite_all(|_, _| {}).unwrap();
        assert!(!is_on_disk(), "value {secret_at}, with {filler} repeated bytes");
        fixture.check();
    }
}
