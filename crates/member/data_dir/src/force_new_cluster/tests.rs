use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use cluster_policy::lineage::{Lineage, Origin};
use initial_cluster::{Bootstrap, parse_initial_cluster};
use proto::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, PutRequest};
use proto::raftpb::{ConfState, HardState};
use sim_disk::{Keep, SimDisk, crash_everywhere};
use state_machine::Member;
use state_machine::membership::bootstrap_entries;

use super::*;
use crate::{LineageFiles, Options, Refetch};

const FORCE: Force = Force { bump: 1000, copy_id: None };
/// The revision after all entries of [`survivor`].
const REVISION: i64 = 6;

fn member(id: u64, url: &str) -> Member {
    Member { id: MemberId(id), peer_urls: vec![url.into()], ..Member::default() }
}

#[test]
fn force_new_cluster_keeps_entries_up_to_a_pending_member_change_and_removes_others() {
    let members = [member(1, "http://a:1"), member(2, "http://b:1"), member(3, "http://c:1")];
    let mut entries = bootstrap_entries(&members);
    for index in 4..=6 {
        entries.push(Entry { term: 2, index, ..Entry::default() });
    }
    entries[5].r#type = EntryType::EntryConfChange as i32;
    entries[5].data = Some(MemberChange::Remove(MemberId(2)).to_conf_change(0).encode_to_vec().into());
    let mut restored = Restored {
        hard_state: HardState { term: 3, vote: 2, commit: 4 },
        entries,
        applied: 2,
        conf_state: ConfState { voters: vec![1, 2], ..ConfState::default() },
        ..Restored::default()
    };
    let added = remove_other_members(MemberId(2), &mut restored, Force::default(), 50).unwrap().unwrap();
    let removed: Vec<_> =
        added.iter().map(|entry| change_of(entry).unwrap().unwrap().changes[0].node_id).collect();
    assert_eq!(removed, [1, 3, 0], "the mark comes last");
    assert_eq!(added[0].index, 6, "in place of the pending change");
    assert_eq!(restored.hard_state, HardState { term: 50, vote: 0, commit: 8 });
    assert_eq!(restored.entries.len(), 8);
    // After a crash before anything was applied, the second call has nothing left to do.
    assert_eq!(remove_other_members(MemberId(2), &mut restored, Force::default(), 50).unwrap(), Some(vec![]));
    // The first call has removed member 1.
    assert_eq!(remove_other_members(MemberId(1), &mut restored, Force::default(), 50).unwrap(), None);
}

fn dir() -> DataDir {
    DataDir::new(Path::new("/data"), None)
}

fn open(disk: &SimDisk, force: Option<Force>) -> Result<Storage, StorageError> {
    let options = Options { force_new_cluster: force, ..Options::default() };
    Storage::open(Arc::new(disk.clone()), &dir(), options, None, UNIX_EPOCH)
}

/// Member a of `cluster`. Its log has five puts, the last of which is not known to be committed. Its store
/// has applied nothing.
fn survivor(cluster: &str) -> SimDisk {
    let disk = SimDisk::new();
    let bootstrap = Bootstrap::of_new_cluster("a", &parse_initial_cluster(cluster).unwrap(), "");
    let shared = Arc::new(disk.clone());
    let mut storage =
        Storage::open(shared.clone(), &dir(), Options::default(), Some(&bootstrap), UNIX_EPOCH).unwrap();
    let lineage = Lineage { id: 7, bootstrap_secs: 0, origin: Origin::Nothing };
    LineageFiles::new(shared, &dir()).save(&lineage).unwrap();

    let put = PutRequest { key: "key".into(), value: vec![7; 1000].into(), ..PutRequest::default() };
    let data = InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() }.encode_to_vec();
    let first = bootstrap.members.len() as u64 + 1;
    let entry = |index| Entry { index, term: 2, data: Some(data.clone().into()), ..Entry::default() };
    let state = HardState { term: 2, vote: 0, commit: first + 3 };
    storage.wal.append(&Vec::from_iter((first..first + 5).map(entry)), Some(&state));
    storage.wal.sync().unwrap();

    drop(storage);
    disk.sync_all();
    disk.after_crash(Keep::None)
}

fn one_of_three() -> SimDisk {
    survivor("a=http://a:1,b=http://b:1,c=http://c:1")
}

fn assert_forced_once(disk: &SimDisk, storage: &Storage) {
    let commit = storage.store.synced();
    assert_eq!((commit.revision, commit.compact_revision), (REVISION + 1000, REVISION + 1000));
    assert_eq!(storage.restored.conf_state.voters, [storage.id.0]);
    assert_eq!((storage.restored.snapshot.index, storage.restored.entries.len()), (commit.applied_index, 0));

    let earlier = snapshot_db::Database::open(disk, &removal::backup_before_bump(&dir(), REVISION)).unwrap();
    assert_eq!((earlier.commit.revision, earlier.changes().unwrap().count()), (REVISION, 5));
}

#[test]
fn force_new_cluster_bumps_exactly_once_after_a_power_loss_at_any_step() {
    let before = one_of_three();
    let check = |is_done: &bool, disk: SimDisk| {
        // Without the flag, the member is either still one of three, or finishes the forced start.
        let without_flag = disk.after_crash(Keep::All);
        let storage = open(&without_flag, None).unwrap();
        if *is_done || storage.restored.hard_state.commit > 7 {
            assert_forced_once(&without_flag, &storage);
        } else {
            assert_eq!(storage.restored.applied, 0);
        }

        assert_forced_once(&disk, &open(&disk, Some(FORCE)).unwrap());
    };
    crash_everywhere(1, || before.after_crash(Keep::All), |disk| open(disk, Some(FORCE)).is_ok(), check);
}

/// Room for the entries of [`survivor`], but not for a backup.
const LITTLE_ROOM: u64 = 16 << 10;

/// Checks that a forced start fails for lack of room, and returns the settings that its error advises.
fn advice_after_lack_of_room(disk: &SimDisk) -> Force {
    disk.set_capacity(Some(disk.used() + LITTLE_ROOM));
    let error = open(disk, Some(FORCE)).err().unwrap().to_string();
    assert!(error.contains("--force-new-cluster-bump-revision=0"), "{error}");
    Force { bump: 0, ..FORCE }
}

#[test]
fn force_new_cluster_without_room_for_the_backup_changes_nothing() {
    let disk = one_of_three();
    let advice = advice_after_lack_of_room(&disk);
    let Restored { hard_state, entries, applied, .. } = open(&disk, None).unwrap().restored;
    assert_eq!((hard_state.commit, entries.len(), applied), (7, 8, 0));

    assert_eq!(open(&disk, Some(advice)).unwrap().restored.hard_state.commit, 11);
}

#[test]
fn force_new_cluster_that_runs_out_of_room_later_finishes_with_room_or_without_the_bump() {
    let disk = one_of_three();
    open(&disk, None).unwrap().force_new_cluster(&dir(), FORCE, UNIX_EPOCH).unwrap();
    let advice = advice_after_lack_of_room(&disk);

    let with_room = disk.after_crash(Keep::All);
    with_room.set_capacity(None);
    assert_forced_once(&with_room, &open(&with_room, None).unwrap());

    for force in [Some(advice), None] {
        let storage = open(&disk, force).unwrap();
        assert_eq!(storage.restored.conf_state.voters, [storage.id.0]);
        assert_eq!(storage.store.synced().revision, REVISION);
        assert_eq!(storage.store.snapshot().unwrap().changes().count(), 5);
    }
}

/// A store that is rebuilt from the log must get the same bump as the store that it replaces.
#[test]
fn force_new_cluster_cancels_a_bump_only_before_it_is_applied() {
    for (unapplied_entries, bump) in [(1, 0), (0, FORCE.bump)] {
        let disk = one_of_three();
        let mut storage = open(&disk, None).unwrap();
        storage.force_new_cluster(&dir(), FORCE, UNIX_EPOCH).unwrap();
        storage.restored.applied = storage.restored.entries.last().unwrap().index - unapplied_entries;

        storage.cancel_pending_bump().unwrap();
        assert_eq!(storage.unfinished_force().unwrap().bump, bump);

        // The disk may be full, so nothing is written without need.
        let ((), changes) = disk.traced(|| storage.cancel_pending_bump().unwrap());
        assert!(changes.is_empty(), "{changes:?}");
    }
}

#[test]
fn force_new_cluster_keeps_the_revision_of_a_sole_voter_and_marks_a_copy_once() {
    let disk = survivor("a=http://a:1");
    assert_eq!(open(&disk, Some(FORCE)).unwrap().restored.snapshot.index, 0);

    for (copy_id, snapshot_index) in [(5, 7), (5, 7), (6, 8)] {
        let storage = open(&disk, Some(Force { copy_id: Some(copy_id), ..FORCE })).unwrap();
        assert_eq!(meta_number(&storage.recovered.tables, FORCED_COPY_ROW), Some(copy_id));
        assert_eq!(
            (storage.store.synced().revision, storage.restored.snapshot.index),
            (REVISION, snapshot_index)
        );
    }
}

/// Adds a lock with lease 9 to the log of a [`survivor`], at revision 7.
fn with_lock(disk: SimDisk) -> SimDisk {
    let grant = LeaseGrantRequest { id: 9, ttl: 30 };
    let put = PutRequest { key: "lock".into(), lease: 9, ..PutRequest::default() };
    let requests = [
        InternalRaftRequest { lease_grant: Some(grant), ..InternalRaftRequest::default() },
        InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() },
    ];

    let mut storage = open(&disk, None).unwrap();
    let first = storage.restored.entries.last().unwrap().index + 1;
    let entry = |(index, request): (u64, &InternalRaftRequest)| Entry {
        index,
        term: 2,
        data: Some(request.encode_to_vec().into()),
        ..Entry::default()
    };
    storage.wal.append(&Vec::from_iter((first..).zip(&requests).map(entry)), None);
    storage.wal.sync().unwrap();
    disk
}

/// Returns the revision, whether the lock exists, and the IDs of the leases.
fn lock_state(storage: &Storage) -> (i64, bool, Vec<i64>) {
    let store::Recovered { mvcc, tables, commit, .. } = &storage.recovered;
    let rows = tables.get(&Table::Lease).into_iter().flatten();
    let leases = rows.map(|(id, _)| i64::from_be_bytes(id[..].try_into().unwrap()));
    (commit.revision, mvcc.view().get(b"lock").unwrap().is_some(), leases.collect())
}

#[test]
fn force_new_cluster_replaces_a_lock_by_the_guard_lease_with_and_without_a_bump() {
    for (bump, revision) in [(1000, 1007), (0, 8)] {
        let before = with_lock(one_of_three());
        let force = Some(Force { bump, ..FORCE });
        let check = |_: &bool, disk: SimDisk| {
            let expected = (revision, false, vec![lease::guard::GUARD_ID.0]);
            assert_eq!(lock_state(&open(&disk, force).unwrap()), expected);
        };
        crash_everywhere(1, || before.after_crash(Keep::All), |disk| open(disk, force).is_ok(), check);
    }
}

#[test]
fn unfinished_forced_start_of_release_0_12_keeps_the_leases() {
    let disk = with_lock(one_of_three());
    let mut storage = open(&disk, None).unwrap();
    let mut entries = remove_other_members(storage.id, &mut storage.restored, FORCE, 0).unwrap().unwrap();
    let context = format!(r#"{{"forced_member":{},"bump":1000,"copy_id":null}}"#, storage.id.0);
    let mark =
        ConfChange { context: Some(context.into()), ..MemberChange::Remove(MemberId(0)).to_conf_change(0) };
    entries.last_mut().unwrap().data = Some(mark.encode_to_vec().into());
    storage.wal.append(&entries, Some(&storage.restored.hard_state));
    storage.wal.sync().unwrap();
    drop(storage);

    assert_eq!(lock_state(&open(&disk, None).unwrap()), (1007, true, vec![9]));
}

#[test]
fn store_that_is_rebuilt_from_the_log_has_the_bump_of_a_forced_start() {
    let disk = with_lock(one_of_three());
    let hash = open(&disk, Some(FORCE)).unwrap().recovered.mvcc.hash_kv(0).unwrap();
    let segment =
        disk.files().into_keys().find(|path| path.extension().is_some_and(|it| it == "seg")).unwrap();
    disk.damage(&segment, disk.contents(&segment).len() / 2, &[0; 512]);
    assert!(open(&disk, None).err().unwrap().needs_another_store());

    let refetch = Refetch::of(Arc::new(disk.clone()), &dir()).unwrap().unwrap();
    assert!(refetch.rebuild(StateOptions::OF_TOOLS, "", UNIX_EPOCH).unwrap());
    assert_eq!(open(&disk, None).unwrap().recovered.mvcc.hash_kv(0).unwrap(), hash);
}
