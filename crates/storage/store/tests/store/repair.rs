//! Repairs of damaged segments with the changes of another store.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use disk::Disk;
use mvcc::{Change, KvFields, KvRef, ReadError, Values, Wait};
use sim_disk::{Keep, SimDisk, crash_everywhere};
use store::{Copies, LostChange, Repair, Store};
use types::{KeyRange, LeaseId, Revision};

use crate::common::{DIR, Fixture, Model, small_options};

const VALUE: &[u8] = b"<0123456789 abcdefghijklmnopqrstuvwxyz>";

/// A stopped member with plain and compressed segments, dead records and all kinds of checkpoints.
fn stopped_member() -> (SimDisk, Model) {
    let disk = SimDisk::new();
    let mut fixture = open(&disk, Model::default());
    fixture.keys = 60;
    for round in 0..50 {
        fixture.apply(2);
        fixture.sync();
        if round % 20 == 19 {
            fixture.compact_whole_index();
            fixture.rewrite_until_idle();
            while fixture.checkpoint(500) {}
        }
    }
    fixture.store.close().unwrap();
    (disk.after_crash(Keep::None), fixture.model)
}

fn open(disk: &SimDisk, model: Model) -> Fixture {
    let (fixture, _) = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), small_options()).unwrap();
    Fixture { model, ..fixture }
}

pub(crate) fn segments(disk: &SimDisk) -> Vec<(PathBuf, Vec<u8>)> {
    let files = disk.files().into_iter();
    files.filter(|(path, _)| path.extension().is_some_and(|it| it == "seg")).collect()
}

/// A running member with the key `victim`, whose record is only on the disk. Also returns its change, its
/// file, and the range of the record there.
pub(crate) fn member_with_victim() -> (SimDisk, Fixture, Change, PathBuf, std::ops::Range<usize>) {
    let (disk, model) = stopped_member();
    let mut fixture = open(&disk, model);
    fixture.head.begin().put(b"victim", VALUE, LeaseId(0));
    let first = fixture.model.changes.len();
    fixture.apply(1);
    fixture.sync();
    let (victim, disk) = (fixture.model.changes[first].clone(), disk.after_crash(Keep::None));
    let find = |(path, bytes): (PathBuf, Vec<u8>)| {
        let at = bytes.windows(victim.kv.len()).position(|it| it == victim.kv)?;
        Some((path, at - 24..at + victim.kv.len()))
    };
    let (path, range) = segments(&disk).into_iter().find_map(find).unwrap();
    let fixture = open(&disk, fixture.model);
    (disk, fixture, victim, path, range)
}

fn read(store: &Store, rev: Revision) -> Result<Bytes, ReadError> {
    let mut out = vec![];
    store.get_many(&[rev], Wait::Yes, &mut out).map(|()| out.remove(0))
}

/// The copies that a donor with these changes returns.
fn copies<'a>(changes: impl IntoIterator<Item = &'a Change>, is_same_lineage: bool) -> Copies {
    Copies { kvs: changes.into_iter().map(|it| (it.rev, it.kv.clone())).collect(), is_same_lineage }
}

fn verify(fixture: &Fixture) {
    fixture.store.verify_all();
    while !fixture.store.verify_step(&fixture.mvcc, 300).is_ok_and(|it| !it.has_more) {}
}

/// Begins the repair, and offers the changes that a member has after its compaction.
fn restore(fixture: &Fixture, path: &Path, is_same_lineage: bool) -> Repair {
    let mut repair = fixture.store.begin_repair(path).unwrap();
    let retained = fixture.model.retained(&fixture.commit());
    repair.restore(&fixture.mvcc, &[copies(retained, is_same_lineage)]);
    repair
}

/// Checks the store, and what a restart reads from its files.
fn check_intact(disk: &SimDisk, fixture: &Fixture) {
    let restarted = open(&disk.after_crash(Keep::None), fixture.model.clone());
    for fixture in [fixture, &restarted] {
        fixture.check();
        verify(fixture);
        assert!(!fixture.store.has_known_damage());
    }
}

#[test]
fn repair_heals_a_flipped_bit_anywhere_in_a_segment() {
    let (stopped, model) = stopped_member();
    let (mut fetched, mut versions) = (0, std::collections::BTreeSet::new());
    for (path, bytes) in segments(&stopped) {
        versions.insert(bytes[8]);
        for offset in (0..bytes.len()).step_by(29) {
            let disk = stopped.after_crash(Keep::None);
            let fixture = open(&disk, model.clone());
            disk.flip_bit(&path, offset, (offset % 8) as u8);
            let damaged = disk.contents(&path);
            verify(&fixture);
            assert_eq!(fixture.store.damaged_files(), std::slice::from_ref(&path), "byte {offset}");
            let snapshot = fixture.store.snapshot().unwrap();
            let read: Result<Vec<_>, _> = snapshot.changes().map(|change| change.map(|it| it.kv)).collect();
            assert_eq!(visited_values(&snapshot), read, "byte {offset}");
            drop(snapshot);
            fetched += fixture.store.begin_repair(&path).unwrap().missing().len();
            // The remains of the record prove the copy, so any member may provide it.
            let repair = restore(&fixture, &path, false);
            assert!(repair.finish(&fixture.store).unwrap(), "{path:?} byte {offset}");
            assert!(disk.contents(&disk::with_suffix(&path, ".set-aside.damaged")) == damaged);
            check_intact(&disk, &fixture);
        }
    }
    assert!(fetched > 20 && versions.len() == 2, "{fetched} {versions:?}");
}

#[test]
fn repair_heals_a_truncated_segment_also_for_older_snapshots() {
    let (stopped, model) = stopped_member();
    for (path, _) in segments(&stopped) {
        let disk = stopped.after_crash(Keep::None);
        let fixture = open(&disk, model.clone());
        let snapshot = fixture.store.snapshot().unwrap();
        disk.open_writable(&path).unwrap().set_len(10).unwrap();
        verify(&fixture);
        assert!(restore(&fixture, &path, true).finish(&fixture.store).unwrap());
        let retained = fixture.model.retained(&fixture.commit());
        let kvs = snapshot.changes().map(|change| change.unwrap().kv);
        let expected: Vec<_> = retained.iter().map(|change| change.kv.clone()).collect();
        assert!(kvs.eq(expected.clone()));
        assert_eq!(visited_values(&snapshot), Ok(expected));
        check_intact(&disk, &fixture);
    }
}

fn visited_values(snapshot: &store::Snapshot) -> Result<Vec<bytes::Bytes>, mvcc::ReadError> {
    let mut values = vec![];
    snapshot.visit_changes(&mut |change| {
        values.push(change.kv.to_vec().into());
        Ok(())
    })?;
    Ok(values)
}

#[test]
fn repair_accepts_only_verified_copies() {
    let (_, _, victim, ..) = member_with_victim();
    let changed = |change: fn(&mut KvFields<'_>)| {
        let (mut fields, mut kv) = (KvFields::parse(&victim.kv).unwrap(), BytesMut::new());
        change(&mut fields);
        fields.encode(&mut kv);
        Change { kv: kv.freeze(), ..victim.clone() }
    };
    let other_value = changed(|kv| kv.value = b"<9876543210 abcdefghijklmnopqrstuvwxyz>");
    let offer = |change: &Change, is_same_lineage| copies([change], is_same_lineage);
    for (is_wiped, offered, is_accepted) in [
        (false, vec![], false),
        (false, vec![offer(&other_value, false)], false),
        (false, vec![offer(&other_value, true), offer(&victim, false)], true),
        (true, vec![offer(&victim, false)], false),
        (true, vec![offer(&victim, true), offer(&other_value, true)], false),
        (true, vec![offer(&changed(|kv| kv.key = b"victor"), true)], false),
        (true, vec![offer(&changed(|kv| kv.mod_rev -= 1), true)], false),
        (true, vec![offer(&changed(|kv| kv.value = b"short"), true)], false),
        (true, vec![copies([], true), offer(&other_value, false), offer(&victim, true)], true),
    ] {
        let (disk, fixture, victim, path, range) = member_with_victim();
        if is_wiped {
            disk.damage(&path, range.start, &vec![0; range.len()])
        } else {
            disk.flip_bit(&path, range.end - 1, 0)
        }
        assert!(read(&fixture.store, victim.rev).is_err());
        let mut repair = fixture.store.begin_repair(&path).unwrap();
        assert_eq!(repair.restore(&fixture.mvcc, &offered), usize::from(is_accepted), "{offered:?}");
        assert_eq!(read(&fixture.store, victim.rev).ok(), is_accepted.then_some(victim.kv));
        assert_eq!(repair.finish(&fixture.store).unwrap(), is_accepted);
        assert_eq!(fixture.store.has_known_damage(), !is_accepted);
    }
}

#[test]
fn repair_without_copies_names_the_key_and_ends_when_that_is_compacted() {
    let (disk, mut fixture, victim, path, range) = member_with_victim();
    disk.flip_bit(&path, range.end - 1, 0);
    verify(&fixture);
    let lost = |fixture: &Fixture| fixture.store.begin_repair(&path).unwrap().lost(&fixture.mvcc);
    let expected = |is_current| LostChange {
        key: KvRef::parse(&victim.kv).unwrap().key_bytes(),
        rev: victim.rev,
        is_current,
    };
    assert_eq!(lost(&fixture), [expected(true)]);
    fixture.head.begin().put(b"victim", b"new", LeaseId(0));
    let revision = fixture.head.revision();
    fixture.apply(1);
    assert_eq!(lost(&fixture), [expected(false)]);
    fixture.head.compact(revision).unwrap();
    fixture.apply(1);
    fixture.compact_whole_index();
    assert!(fixture.store.begin_repair(&path).unwrap().finish(&fixture.store).unwrap());
    check_intact(&disk, &fixture);
}

#[test]
fn repair_allows_compactions_and_rewrites_between_its_steps() {
    for restores_first in [false, true] {
        let (disk, mut fixture, victim, path, range) = member_with_victim();
        disk.flip_bit(&path, range.end - 1, 0);
        let mut repair = fixture.store.begin_repair(&path).unwrap();
        let offered = [copies([&victim], false)];
        if restores_first {
            repair.restore(&fixture.mvcc, &offered);
        }
        for _ in 0..40 {
            fixture.apply(3);
            fixture.sync();
            fixture.compact_whole_index();
            while !matches!(fixture.store.rewrite_step(500, &|| {}), Ok(store::Rewriting::Idle)) {}
        }
        assert_eq!(disk.exists(&path).unwrap(), !restores_first);
        repair.restore(&fixture.mvcc, &offered);
        assert!(repair.finish(&fixture.store).unwrap());
        check_intact(&disk, &fixture);
    }
}

#[test]
fn repair_of_a_dead_tombstone_does_not_bring_its_key_back() {
    let (disk, mut fixture, ..) = member_with_victim();
    // The index checkpoint has this key, and only its tombstone says that it is gone.
    let old = fixture.model.retained(&fixture.commit())[0].clone();
    let key = KvRef::parse(&old.kv).unwrap().key_bytes();
    let first = fixture.model.changes.len();
    let end = [&key[..], b"\0"].concat();
    assert_eq!(fixture.head.begin().delete_range(&KeyRange::Span(key, end.into())).len(), 1);
    fixture.head.begin().put(b"later", b"", LeaseId(0));
    fixture.head.compact(fixture.head.revision()).unwrap();
    fixture.apply(1);
    fixture.sync();
    let (tombstone, disk) = (fixture.model.changes[first].clone(), disk.after_crash(Keep::None));
    let fixture = open(&disk, fixture.model);
    let mut record = BytesMut::new();
    mvcc::record::encode_encoded(&mut record, tombstone.rev, true, &tombstone.kv);
    let find = |(path, bytes): (PathBuf, Vec<u8>)| {
        Some((path, bytes.windows(record.len()).position(|it| it == record)?))
    };
    let (path, at) = segments(&disk).into_iter().find_map(find).unwrap();
    disk.flip_bit(&path, at, 0);
    assert!(fixture.store.begin_repair(&path).unwrap().finish(&fixture.store).unwrap());
    check_intact(&disk, &fixture);
}

#[test]
fn repair_on_a_full_disk_serves_the_copy_until_there_is_room() {
    let (disk, fixture, victim, path, range) = member_with_victim();
    disk.flip_bit(&path, range.end - 1, 0);
    disk.set_capacity(Some(disk.used() + 50));
    let repair = restore(&fixture, &path, false);
    assert!(!repair.finish(&fixture.store).unwrap());
    assert_eq!(read(&fixture.store, victim.rev), Ok(victim.kv));
    disk.set_capacity(None);
    assert!(repair.finish(&fixture.store).unwrap());
    check_intact(&disk, &fixture);
}

#[test]
fn repair_survives_power_loss_at_every_step() {
    let (running, fixture, victim, path, range) = member_with_victim();
    let work = |disk: &SimDisk| {
        let opened = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), small_options());
        let (damaged, _) = opened.ok()?;
        disk.flip_bit(&path, range.end - 1, 0);
        let mut repair = damaged.store.begin_repair(&path)?;
        repair.restore(&damaged.mvcc, &[copies([&victim], false)]);
        Some(repair.finish(&damaged.store).unwrap_or(false))
    };
    let check = |is_repaired: &Option<bool>, disk: SimDisk| {
        // Whichever segment the manifest names, the flipped bit is the only damage.
        if *is_repaired == Some(false) && disk.exists(&path).unwrap() {
            disk.flip_bit(&path, range.end - 1, 0);
        }
        open(&disk, fixture.model.clone()).check();
    };
    crash_everywhere(1, || running.after_crash(Keep::None), work, check);
}

#[test]
fn write_waits_for_the_repair_of_a_value_that_it_needs() {
    thread_local!(static REPAIR: RefCell<Option<Box<dyn FnOnce()>>> = RefCell::default());
    let (disk, mut fixture, victim, path, range) = member_with_victim();
    disk.flip_bit(&path, range.end - 1, 0);
    fixture.mvcc.set_wait_for_repair(|_| REPAIR.take().map(|repair| repair()).is_some());
    assert!(fixture.head.begin().value(victim.rev).is_err());

    let mut repair = fixture.store.begin_repair(&path).unwrap();
    let (mvcc, offered) = (fixture.mvcc.clone(), [copies([&victim], false)]);
    REPAIR.set(Some(Box::new(move || assert_eq!(repair.restore(&mvcc, &offered), 1))));
    assert!(fixture.mvcc.view().value(b"victim", Wait::Yes).is_err(), "readers do not wait");
    assert_eq!(fixture.head.begin().value(victim.rev), Ok(victim.kv));
}

#[test]
fn history_for_watchers_ends_before_a_damaged_revision() {
    let (disk, mut fixture, victim, path, record) = member_with_victim();
    fixture.apply(20);
    disk.flip_bit(&path, record.end - 1, 0);
    let (damaged, last) = (victim.rev.main, fixture.mvcc.current());
    let read = |from| fixture.mvcc.whole_revisions(from, last, usize::MAX);
    let mut from = fixture.mvcc.compacted() + 1;
    assert!(from < damaged);
    while let Ok((changes, reached)) = read(from) {
        let expected = fixture.model.changes.iter().map(|change| change.rev);
        let expected = expected.filter(|rev| (from..=reached).contains(&rev.main));
        assert!(changes.iter().map(|change| change.rev).eq(expected));
        assert!((from..damaged).contains(&reached));
        from = reached + 1;
    }
    assert_eq!(from, damaged);
    assert_eq!(read(damaged + 1).unwrap().1, last);
}
