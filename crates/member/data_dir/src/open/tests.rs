use std::assert_matches;
use std::collections::BTreeSet;
use std::io::IoSlice;
use std::time::UNIX_EPOCH;

use cluster_policy::lineage::{Lineage, Origin};
use initial_cluster::parse_initial_cluster;
use mvcc::{Head, Table};
use proto::walpb;
use raftpb::{ConfState, SnapshotMetadata};
use sim_disk::{Keep, SimDisk, crash_everywhere};
use types::LeaseId;

use super::*;
use crate::{Installer, LoggedCluster, StateOptions};

/// The index of the snapshot, and the revision of the data in it.
const INDEX: u64 = 500;
const REVISION: i64 = 41;

/// A member that bootstraps a cluster of one.
fn new_cluster() -> Bootstrap {
    let cluster = parse_initial_cluster("m1=http://localhost:2380").unwrap();
    Bootstrap::of_new_cluster("m1", &cluster, "etcd-cluster")
}

const DB: &str = "/data/member/snap/db";

fn dir() -> DataDir {
    DataDir::new(Path::new("/data"), None)
}

/// Opens the directory as a start does.
fn open(disk: Arc<dyn Disk>) -> Result<Storage, StorageError> {
    let bootstrap = (!Storage::is_initialized(&*disk, &dir())?).then(new_cluster);
    Storage::open(disk, &dir(), Options::default(), bootstrap.as_ref(), UNIX_EPOCH)
}

/// The disk of a member that has started once and has stopped.
fn member() -> SimDisk {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/data")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    let arc: Arc<dyn Disk> = Arc::new(disk.clone());
    drop(open(arc).unwrap());
    disk.after_crash(Keep::None)
}

fn metadata() -> SnapshotMetadata {
    SnapshotMetadata {
        conf_state: Some(ConfState { voters: vec![1, 2, 3], ..ConfState::default() }),
        index: INDEX,
        term: 7,
    }
}

/// A file that belongs to another user must not be treated as missing and created again, whether it is
/// part of the log, a snapshot or the store.
#[test]
fn data_dir_error_names_path_without_permission() {
    let disk = member();
    let files: Vec<_> = disk.files().into_keys().collect();
    let dirs = files.iter().flat_map(|file| file.ancestors().skip(1));
    let below = dirs.filter(|dir| dir.starts_with("/data/member"));
    let paths: BTreeSet<&Path> = files.iter().map(PathBuf::as_path).chain(below).collect();
    assert!(paths.len() > 6, "{paths:?}");
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    for path in paths {
        let before = disk.files();
        disk.deny(Some(path));
        let error = open(shared.clone()).err().expect("it can not be read").to_string();
        let named = format!("{}", path.display());
        assert!(error.contains(&named) && error.contains("permission denied"), "{error}");
        disk.deny(None);
        assert!(disk.files() == before, "{named}");
        drop(open(shared.clone()).unwrap());
    }
}

/// The database that the leader sends.
fn database() -> Vec<u8> {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let (store, recovered) = Store::open(disk, "/kv", store::Options::default()).unwrap();
    let mut head = Head::new(recovered.mvcc);
    for n in 1..REVISION {
        head.begin().put(&[n as u8 % 5 + 1], b"value", LeaseId(0));
    }
    head.table_put(Table::Alarm, b"", b"");
    store.append(head.seal(INDEX - 2, 7, None));
    export(&store)
}

/// Receives and installs a snapshot from the leader, like the transport, the log thread and the apply
/// loop. Returns which step was completed.
fn receive(disk: &SimDisk, database: &[u8]) -> Result<&'static str, Box<dyn std::error::Error>> {
    let arc: Arc<dyn Disk> = Arc::new(disk.clone());
    let snap_dir = Path::new("/data/member/snap");
    let mut storage = open(arc.clone())?;
    let file = disk.create(&snapshot_db::received(snap_dir, INDEX))?;
    file.write_at(&[IoSlice::new(database)], 0)?;
    file.sync_data()?;
    disk.sync_dir(snap_dir)?;
    let snapshot = raftpb::Snapshot { data: Some("{}".into()), metadata: Some(metadata()) };
    storage.snaps.save(&snapshot)?;
    storage.wal.save_snapshot(&walpb::Snapshot { index: INDEX, term: 7, conf_state: metadata().conf_state });
    let hard_state = raftpb::HardState { term: 7, vote: 0, commit: INDEX };
    storage.wal.append(&[], Some(&hard_state));
    storage.wal.sync()?;
    let installer = Installer {
        disk: arc,
        snap_dir: snap_dir.to_owned(),
        received: storage.received.clone(),
        options: StateOptions { min_lease_ttl_secs: 2, request_timeout_ms: 7000, learners_max: 1 },
    };
    let lessor = lease::Lessor::new(lease::Config { min_ttl_secs: 1, revoke_retry_ms: 1 });
    match installer.install(&snapshot, &storage.store, &storage.recovered.mvcc, &lessor.into()) {
        Ok(_) => Ok("installed"),
        Err(_) => Ok("recorded"),
    }
}

#[test]
fn snapshot_install_survives_power_loss_at_every_step() {
    let database = database();
    crash_everywhere(
        1,
        member,
        |disk| receive(disk, &database).unwrap_or("nothing"),
        |promised, disk| {
            let arc: Arc<dyn Disk> = Arc::new(disk.clone());
            let storage = open(arc).unwrap();
            let commit = storage.store.synced();
            let brought = commit.applied_index == INDEX;
            assert!(brought || *promised == "nothing", "{promised}");
            let revision = if brought { REVISION } else { 1 };
            assert_eq!(storage.recovered.mvcc.current(), revision);
            assert_eq!(storage.restored.applied, commit.applied_index);
            if brought {
                assert_eq!(commit.conf_state, metadata().conf_state);
            }
            let left = disk.list(Path::new("/data/member/snap")).unwrap();
            assert!(left.iter().all(|name| !name.ends_with(".db")), "{left:?}");
        },
    );
}

#[test]
fn snapshot_install_error_names_missing_database() {
    let disk = member();
    // The file is not a database, so it can't be installed.
    assert_eq!(receive(&disk, b"nothing of use").unwrap(), "recorded");
    let file = snapshot_db::received(Path::new("/data/member/snap"), INDEX);
    disk.remove(&file).unwrap();
    let Err(error) = open(Arc::new(disk)) else {
        panic!("it has lost entries");
    };
    assert!(error.to_string().contains(&*file.to_string_lossy()), "{error}");
}

#[test]
fn start_keeps_the_data_of_the_last_entries_and_of_those_that_are_not_applied() {
    let data = bytes::Bytes::from(vec![7; 1 << 20]);
    let entry =
        |index| raftpb::Entry { term: 1, index, data: Some(data.clone()), ..raftpb::Entry::default() };
    let disk: Arc<dyn Disk> = Arc::new(member());
    let mut storage = open(disk.clone()).unwrap();
    let mut written = storage.restored.entries.clone();
    written.extend((2..=21).map(entry));
    for entries in written[1..].chunks(5) {
        storage.wal.append(entries, None);
        storage.wal.sync().unwrap();
    }
    for (applied, dropped) in [(3, 3), (21, 5)] {
        let group = ConfState { voters: vec![storage.id.0], ..ConfState::default() };
        let commit = Head::new(storage.recovered.mvcc.clone()).seal(applied, 1, Some(group));
        storage.store.append(commit);
        storage.store.close().unwrap();
        drop(storage);
        storage = open(disk.clone()).unwrap();
        assert_eq!(storage.restored.dropped, dropped);
        // The first entry adds the member.
        let mut expected = written.clone();
        for entry in &mut expected[1..dropped as usize] {
            entry.data = None;
        }
        assert!(storage.restored.entries == expected, "applied {applied}");
    }
    drop(storage);
    let marks = crate::source::dropped_marks(&disk, &dir()).unwrap();
    assert!(marks.keys().copied().eq(2..=5));
    assert_eq!(marks[&5], crate::recover::KnownEntry::of(&entry(5)));
}

#[test]
fn log_counts_as_restored_if_it_has_a_snapshot_but_no_election() {
    let is_restored = |disk: &Arc<dyn Disk>| LoggedCluster::read(disk, &dir()).unwrap().is_restored;
    let with_snapshot = |term, vote| {
        let disk: Arc<dyn Disk> = Arc::new(member());
        let mut storage = open(disk.clone()).unwrap();
        let conf_state = metadata().conf_state;
        storage.wal.save_snapshot(&walpb::Snapshot { index: INDEX, term: BOOTSTRAP_TERM, conf_state });
        storage.wal.append(&[], Some(&raftpb::HardState { term, vote, commit: INDEX }));
        storage.wal.sync().unwrap();
        disk
    };

    assert!(is_restored(&with_snapshot(BOOTSTRAP_TERM, 0)), "restored by etcd");
    assert!(is_restored(&with_snapshot(7, RESTORED_VOTE)), "restored by Keelson");
    assert!(!is_restored(&with_snapshot(8, 2)), "has voted since the restore");
    let new_member: Arc<dyn Disk> = Arc::new(member());
    assert!(!is_restored(&new_member), "is in the first term, but has no snapshot");
}

/// A directory as Go etcd leaves it: a log, and a database with all entries applied.
fn go_data_dir() -> SimDisk {
    let disk = member();
    let arc: Arc<dyn Disk> = Arc::new(disk.clone());
    let storage = open(arc).unwrap();
    let mut head = Head::new(storage.recovered.mvcc.clone());
    head.begin().put(b"key", b"value", LeaseId(0));
    let own = &new_cluster().members[0];
    let row = serde_json::to_vec(own).unwrap();
    head.table_put(Table::Members, own.id.to_string().as_bytes(), &row);
    let last = storage.restored.entries.last().unwrap().index;
    let commit = head.seal(last, 1, None);
    storage.store.append(commit);
    let file = disk.create(Path::new("/data/member/snap/db")).unwrap();
    let mut at = 0;
    snapshot_db::Export::new(storage.store.snapshot().unwrap(), -1)
        .write(|piece| {
            file.write_at(&[IoSlice::new(&piece)], at).unwrap();
            at += piece.len() as u64;
            true
        })
        .unwrap();
    file.sync_data().unwrap();
    disk.sync_dir(Path::new("/data/member/snap")).unwrap();
    drop(storage);
    disk.remove_dir_all(Path::new("/data/member/kv")).unwrap();
    disk.sync_dir(Path::new("/data/member")).unwrap();
    disk.after_crash(Keep::None)
}

#[test]
fn go_data_conversion_survives_power_loss_at_every_step() {
    let open = |disk: &SimDisk| open(Arc::new(disk.clone()));
    crash_everywhere(
        1,
        go_data_dir,
        |disk| open(disk).is_ok(),
        |done, disk| {
            let exists = |name: &str| disk.exists(&Path::new("/data/member").join(name)).unwrap();
            assert!(exists("kv") || exists("snap/db"), "the only copy is never gone");
            assert!(!done || exists("kv"));
            let storage = open(&disk).unwrap();
            assert_eq!(storage.recovered.mvcc.current(), 2);
            // Like databases up to 3.4, the file does not contain the membership. It is read from the
            // log.
            let own = new_cluster().id;
            let group = storage.recovered.commit.conf_state.unwrap_or_default();
            assert_eq!(group.voters, [own.0]);
            assert!(exists("snap/db.imported") && !exists("snap/db"));
        },
    );
}

/// A directory of Keelson with a log of `logged` entries after the bootstrap member's, of which the store has
/// applied `applied`. Each puts `value`. Also returns the database that Go etcd would have after each number
/// of entries.
fn used(value: &str, logged: u64, applied: u64) -> (SimDisk, Vec<Vec<u8>>) {
    let disk = member();
    let mut storage = open(Arc::new(disk.clone())).unwrap();
    let other: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let (ahead, recovered) = Store::open(other, "/kv", store::Options::default()).unwrap();
    let mut heads = [Head::new(recovered.mvcc), Head::new(storage.recovered.mvcc.clone())];
    let mut databases = vec![export(&ahead)];
    for number in 1..=logged {
        let entry = raftpb::Entry { term: 2, index: 1 + number, ..raftpb::Entry::default() };
        let state = raftpb::HardState { term: 2, vote: 0, commit: entry.index };
        let stores = [&ahead, &storage.store];
        for (head, store) in heads.iter_mut().zip(stores).take(if number <= applied { 2 } else { 1 }) {
            head.begin().put(&[number as u8], value.as_bytes(), LeaseId(0));
            store.append(head.seal(entry.index, entry.term, None));
        }
        storage.wal.append(&[entry], Some(&state));
        databases.push(export(&ahead));
    }
    storage.wal.sync().unwrap();
    storage.store.sync_step().unwrap();
    drop(storage);
    (disk.after_crash(Keep::All), databases)
}

fn export(store: &Store) -> Vec<u8> {
    let mut file = Vec::new();
    let written = snapshot_db::Export::new(store.snapshot().unwrap(), -1).write(|piece| {
        file.extend_from_slice(&piece);
        true
    });
    assert!(written.unwrap());
    file
}

fn write(disk: &SimDisk, path: impl AsRef<Path>, bytes: &[u8]) {
    disk.create_dir_all(disk::parent(path.as_ref())).unwrap();
    let file = disk.create(path.as_ref()).unwrap();
    file.write_at(&[IoSlice::new(bytes)], 0).unwrap();
    disk.sync_all();
}

/// Copies the files below `dir` to another disk, like `cp -a`.
fn copy(from: &SimDisk, dir: &str, to: &SimDisk) {
    for (path, bytes) in from.files().iter().filter(|(path, _)| path.starts_with(dir)) {
        write(to, path, bytes);
    }
}

/// The sorted contents of the files whose paths have this part.
fn contents(disk: &SimDisk, part: &str) -> Vec<Vec<u8>> {
    let files = disk.files().into_iter();
    let files = files.filter(|(path, _)| path.to_string_lossy().contains(part));
    let mut contents: Vec<_> = files.map(|(_, bytes)| bytes).collect();
    contents.sort();
    contents
}

#[test]
fn data_dir_is_unchanged_after_a_refused_start() {
    let (short, _) = used("theirs", 2, 2);
    let (_, theirs) = used("theirs", 9, 0);
    let remove = |disk: &SimDisk, dir: &str| disk.remove_dir_all(Path::new(dir)).unwrap();
    type Mistake<'a> = &'a dyn Fn(&SimDisk);
    let cases: [(&str, Mistake<'_>); 9] = [
        ("is of another history", &|disk| {
            identify(&short, 1);
            identify(disk, 2);
            copy(&short, "/data/member/kv", disk);
        }),
        ("cannot both belong", &|disk| write(disk, DB, &theirs[5])),
        ("cannot both belong", &|disk| write(disk, DB, &theirs[9])),
        ("cannot import", &|disk| write(disk, DB, &theirs[5][..5000])),
        ("ends at entry 3", &|disk| copy(&short, "/data/member/wal", disk)),
        ("its raft log is not in", &|disk| remove(disk, "/data/member/wal")),
        ("ends at entry 7", &|disk| {
            remove(disk, "/data/member/kv");
            write(disk, DB, &theirs[9]);
        }),
        ("but no raft log", &|disk| {
            remove(disk, "/data/member");
            write(disk, DB, &theirs[5]);
        }),
        ("not only snap and wal", &|disk| {
            receive(disk, &database()).unwrap();
            remove(disk, "/data/member/kv");
        }),
    ];
    for (reason, mistake) in cases {
        let (disk, _) = used("ours", 6, 4);
        mistake(&disk);
        // A start that goes on would remove or rename these.
        write(&disk, "/data/member/wal/next-0.tmp", b"leftover");
        write(&disk, "/data/member/kv/MANIFEST.tmp", b"leftover");
        write(&disk, "/data/member/snap/ff-ff.snap", b"damaged");
        let (opened, changes) = disk.traced(|| open(Arc::new(disk.clone())));
        let error = opened.err().expect(reason);
        assert!(error.to_string().contains(reason) && !error.is_locked(), "{error}");
        assert!(changes.is_empty(), "{reason}: {changes:?}");
    }
}

/// The log was copied first, so the store is ahead of it.
fn copy_of_a_running_sole_voter() -> SimDisk {
    let (early, _) = used("ours", 2, 2);
    let (disk, _) = used("ours", 6, 5);
    let storage = open(Arc::new(disk.clone())).unwrap();
    let group = ConfState { voters: vec![storage.id.0], ..ConfState::default() };
    let batch = Head::new(storage.recovered.mvcc.clone()).seal(7, 3, Some(group));
    storage.store.append(batch);
    storage.store.sync_step().unwrap();
    drop(storage);
    let copied = disk.after_crash(Keep::All);
    copy(&early, "/data/member/wal", &copied);
    identify(&copied, 1);
    copied
}

#[test]
fn copy_of_a_running_sole_voter_starts_after_its_store_despite_power_loss() {
    let copied = copy_of_a_running_sole_voter();
    crash_everywhere(
        1,
        || copied.after_crash(Keep::All),
        |disk| drop(open(Arc::new(disk.clone()))),
        |(), disk| {
            let Restored { hard_state, snapshot, entries, applied, .. } =
                open(Arc::new(disk)).unwrap().restored;
            assert_eq!((snapshot.index, applied, entries), (7, 7, vec![]));
            assert_eq!((hard_state.term, hard_state.commit), (3, 7));
        },
    );
}

#[test]
fn log_begins_at_its_last_snapshot_record_without_a_snapshot_file() {
    let disk = member();
    assert_eq!(receive(&disk, &database()).unwrap(), "installed");
    disk.remove_dir_all(&dir().snapshots()).unwrap();
    assert_eq!(open(Arc::new(disk)).unwrap().restored.snapshot, metadata());
}

#[test]
fn member_moves_at_most_four_stores_aside() {
    let disk = member();
    // Only whole stores count.
    write(&disk, "/data/member/wal.set-aside.0/0.wal", b"log");
    for number in 0..4 {
        removal::check_room_aside(&disk, &dir()).unwrap();
        write(&disk, format!("/data/member/kv.set-aside.{number}/MANIFEST"), b"store");
    }
    let refusal = removal::check_room_aside(&disk, &dir());
    assert_matches!(refusal, Err(StorageError::TooManyAside(_, 4)));
}

#[test]
fn data_dir_copied_over_another_keeps_the_old_store_after_power_loss_at_every_step() {
    let (source, databases) = used("theirs", 3, 0);
    let (target, _) = used("ours", 6, 6);
    let old_store = contents(&target, "/kv/");
    copy(&source, "/data/member/wal", &target);
    write(&target, DB, &databases[3]);
    crash_everywhere(
        1,
        || target.after_crash(Keep::All),
        |disk| drop(open(Arc::new(disk.clone()))),
        |(), disk| {
            let storage = open(Arc::new(disk.clone())).unwrap();
            let changes = storage.store.snapshot().unwrap();
            let is_copied = |change: Result<mvcc::Change, _>| change.unwrap().kv.ends_with(b"theirs");
            assert_eq!(changes.changes().map(is_copied).collect::<Vec<_>>(), [true; 3]);
            assert!(contents(&disk, "/kv.set-aside.19700101T000000Z/") == old_store);
            let bytes: u64 = old_store.iter().map(|file| file.len() as u64).sum();
            let listed = removal::list_set_aside(&disk, &dir());
            assert_eq!(listed.iter().map(|kept| kept.bytes).collect::<Vec<_>>(), [bytes]);
        },
    );
}

#[test]
fn data_dir_copied_over_another_keeps_the_segments_that_it_has_not_overwritten() {
    let (source, _) = used("older", 3, 3);
    let (target, _) = used("newer", 6, 6);
    let later = contents(&target, ".seg");
    write(&target, "/data/member/kv/0000000000000008-00000002.seg", &later[0]);
    copy(&source, "/data", &target);
    crash_everywhere(
        1,
        || target.after_crash(Keep::All),
        |disk| drop(open(Arc::new(disk.clone()))),
        |(), disk| {
            let storage = open(Arc::new(disk.clone())).unwrap();
            assert_eq!(storage.recovered.commit.revision, 4);
            assert!(contents(&disk, "/kv.set-aside.").contains(&later[0]));
        },
    );
}

#[test]
fn data_dir_uses_the_newer_state_and_overwrites_nothing_after_go_etcd_was_started() {
    let (used, databases) = used("value", 6, 4);
    write(&used, "/data/member/snap/db.imported", b"from before the migration");
    for (database, applied) in [(&vec![], 4), (&databases[0], 4), (&databases[2], 4), (&databases[6], 6)] {
        let start = used.after_crash(Keep::All);
        write(&start, DB, database);
        crash_everywhere(
            0,
            || start.after_crash(Keep::All),
            |disk| drop(open(Arc::new(disk.clone()))),
            |(), disk| {
                let storage = open(Arc::new(disk.clone())).unwrap();
                assert_eq!(storage.recovered.mvcc.current(), 1 + applied);
                assert_eq!(contents(&disk, "db.imported"), [b"from before the migration"]);
                assert!(contents(&disk, "db.set-aside.") == [database.clone()]);
                assert!(!disk.exists(Path::new(DB)).unwrap());
            },
        );
    }
}

#[test]
fn data_dir_of_a_new_member_keeps_the_database_that_an_earlier_one_received() {
    let disk = SimDisk::new();
    write(&disk, snapshot_db::received(&dir().snapshots(), INDEX), b"all keys");
    open(Arc::new(disk.clone())).unwrap();
    assert_eq!(contents(&disk, ".snap.db.set-aside."), [b"all keys"]);
}

#[test]
fn data_dir_that_was_exchanged_is_not_changed_by_the_open_store() {
    let (real, _) = used("real", 3, 3);
    let disk = member();
    let storage = open(Arc::new(disk.clone())).unwrap();
    storage.store.append(Head::new(storage.recovered.mvcc.clone()).seal(1, 1, None));
    disk.rename(Path::new("/data"), Path::new("/unused"), disk::IfTaken::Replace).unwrap();
    copy(&real, "/data", &disk);
    let error = storage.store.close().unwrap_err().to_string();
    assert!(error.contains("was exchanged"), "{error}");
    assert!(contents(&disk, "/data/") == contents(&real, "/data/"));
}

/// Starts a member on `before`. After a number of calls, `part` of it is exchanged for that of `arriving`.
/// Returns the resulting disk and the error of the start, or `None` if the start has fewer calls.
fn start_with_exchange(
    before: &SimDisk,
    arriving: &SimDisk,
    part: &'static str,
    calls: u64,
) -> Option<(SimDisk, Option<StorageError>)> {
    let (disk, arriving) = (before.after_crash(Keep::All), arriving.clone());
    let hidden = Path::new("/hidden");
    disk.interrupt_after(calls, {
        let disk = disk.clone();
        move || {
            disk.create_dir_all(Path::new(part)).unwrap();
            disk.rename(Path::new(part), hidden, disk::IfTaken::Replace).unwrap();
            copy(&arriving, part, &disk);
        }
    });
    let error = open(Arc::new(disk.clone())).err();
    let after = disk.after_crash(Keep::All);
    after.exists(hidden).unwrap().then_some((after, error))
}

#[test]
fn data_dir_that_is_exchanged_at_any_step_of_a_start_loses_nothing() {
    let (real, _) = used("real", 3, 3);
    // The first segment that a new member prepares has this name too.
    write(&real, "/data/member/wal/next-0.tmp", &[0; 512]);
    let data_files = |disk: &SimDisk, part: &str| {
        let mut files = disk.files();
        files.retain(|path, _| path.starts_with(part) && path.extension().is_none_or(|it| it != "tmp"));
        files
    };
    let empty = SimDisk::new();
    empty.create_dir_all(Path::new("/data")).unwrap();
    for (before, name) in [(empty, "empty"), (member(), "new"), (used("old", 2, 1).0, "used")] {
        for part in ["/data", "/data/member", "/data/member/wal", "/data/member/kv"] {
            for calls in 0.. {
                let Some((after, _)) = start_with_exchange(&before, &real, part, calls) else {
                    assert!(calls > 20, "{calls}");
                    break;
                };
                let (case, files) = (format!("{name}, {part}, {calls} calls"), after.files());
                for (path, bytes) in data_files(&real, part) {
                    assert!(files.get(&path) == Some(&bytes), "{case}: {path:?}");
                }
                if dir().member().starts_with(part) {
                    let storage = open(Arc::new(after)).unwrap_or_else(|error| panic!("{case}: {error}"));
                    assert_eq!(storage.restored.applied, 4, "{case}");
                }
            }
        }
    }
}

/// `mv` needs two steps for an exchange, and a start may fall between them.
#[test]
fn start_error_advises_a_restart_if_the_data_dir_is_moved_or_exchanged_at_any_step() {
    let empty = SimDisk::new();
    empty.create_dir_all(Path::new("/data")).unwrap();
    let mut unexplained = BTreeSet::new();
    for before in [empty.clone(), member(), used("old", 2, 1).0, go_data_dir()] {
        for arriving in [&empty, &used("real", 3, 3).0] {
            let starts =
                (0..).map_while(|calls| start_with_exchange(&before, arriving, "/data/member", calls));
            let errors: Vec<_> = starts.filter_map(|(_, error)| Some(error?.to_string())).collect();
            assert!(errors.len() > 20, "{errors:?}");
            let has_advice =
                |error: &String| error.contains("restart it") || error.contains("the member again");
            unexplained.extend(errors.into_iter().filter(|error| !has_advice(error)));
        }
    }
    assert!(unexplained.is_empty(), "{unexplained:#?}");
}

#[test]
fn store_of_other_members_is_refused_although_its_term_fits() {
    for is_own in [true, false] {
        let (disk, _) = used("ours", 6, 4);
        let storage = open(Arc::new(disk.clone())).unwrap();
        let conf_state =
            ConfState { voters: vec![if is_own { storage.id.0 } else { 77 }], ..ConfState::default() };
        let batch = Head::new(storage.recovered.mvcc.clone()).seal(6, 2, Some(conf_state));
        storage.store.append(batch);
        storage.store.sync_step().unwrap();
        drop(storage);
        let error = open(Arc::new(disk.after_crash(Keep::All))).err();
        let is_foreign = error.map(|error| error.to_string().contains("is of another history"));
        assert_eq!(is_foreign, (!is_own).then_some(true));
    }
}

/// Reads the data directory of `disk` as the source of a restore.
fn read_as_source(disk: &SimDisk) -> crate::source::Backup {
    let root = tempfile::tempdir().unwrap();
    for (path, bytes) in disk.files() {
        let path = root.path().join(path.strip_prefix("/").unwrap());
        disk::RealDisk.create_dir_all(disk::parent(&path)).unwrap();
        let file = disk::RealDisk.create(&path).unwrap();
        file.write_at(&[IoSlice::new(&bytes)], 0).unwrap();
    }
    let source = crate::source::RestoreSource::at(&root.path().join("data"));
    source.read(&root.path().join("scratch"), UNIX_EPOCH).unwrap()
}

#[test]
fn source_reads_a_copy_of_a_member_and_when_it_was_written() {
    let backup = read_as_source(&used("ours", 4, 4).0);
    assert_eq!((backup.copy.keys, backup.log_error), (4, None));
    assert!(backup.written.is_some());
}

#[test]
fn source_reports_a_log_that_is_older_than_the_store_of_a_sole_voter() {
    let backup = read_as_source(&copy_of_a_running_sole_voter());
    assert_eq!(backup.copy.keys, 5);
    assert_matches!(backup.log_error, Some(error) if error.contains("ends at entry 3"));
}

/// A directory as a restore leaves it, with its log in this term.
fn restored(term: u64) -> SimDisk {
    let disk = member();
    let mut storage = open(Arc::new(disk.clone())).unwrap();
    let conf_state = Some(ConfState { voters: vec![storage.id.0], ..ConfState::default() });
    let batch = Head::new(storage.recovered.mvcc.clone()).seal(1, BOOTSTRAP_TERM, conf_state.clone());
    storage.store.append(batch);
    storage.store.sync_step().unwrap();
    storage.wal.save_snapshot(&walpb::Snapshot { index: 1, term: BOOTSTRAP_TERM, conf_state });
    storage.wal.append(&[], Some(&raftpb::HardState { term, vote: RESTORED_VOTE, commit: 1 }));
    storage.wal.sync().unwrap();
    drop(storage);
    disk.after_crash(Keep::All)
}

#[test]
fn restored_state_is_not_continued_with_a_former_log_in_the_wal_dir() {
    let (former, _) = used("former", 6, 6);
    let former_term = 2;
    for (term, has_identity, is_refused) in
        [(former_term, false, true), (former_term + 1, true, true), (former_term, true, false)]
    {
        let disk = restored(term);
        if has_identity {
            identify(&disk, 1);
        }
        for (path, bytes) in former.files().iter().filter(|(path, _)| path.starts_with(dir().wal())) {
            write(&disk, Path::new("/wal").join(path.file_name().unwrap()), bytes);
        }

        let dir = DataDir::new(Path::new("/data"), Some(Path::new("/wal")));
        let error = Storage::open(Arc::new(disk), &dir, Options::default(), None, UNIX_EPOCH).err();
        let has_two_logs = error.map(|error| matches!(error, StorageError::TwoLogs { .. }));
        assert_eq!(has_two_logs, is_refused.then_some(true), "term {term}, identity: {has_identity}");
    }
}

#[test]
fn gap_in_the_log_is_blamed_on_a_restore_only_if_the_state_is_restored() {
    let error_with_gap = |disk: SimDisk| {
        let later = dir().wal().join("0000000000000002-0000000000000064.wal");
        write(&disk, later, &contents(&disk, ".wal")[0]);
        open(Arc::new(disk)).err().unwrap()
    };
    assert_matches!(error_with_gap(restored(9)), StorageError::RestoredOverLog(_));
    assert_matches!(error_with_gap(used("ours", 3, 3).0), StorageError::Log(_));
}

#[test]
fn discarding_a_new_member_survives_power_loss_at_every_step() {
    discard(Arc::new(member())).unwrap();
    crash_everywhere(
        2,
        member,
        |disk| discard(Arc::new(disk.clone())).is_ok(),
        |done, disk| {
            assert!(!done || disk.files().is_empty(), "{:?}", disk.files().keys());
            assert!(disk.exists(&dir().wal()).unwrap(), "it may be a mount point");
            open(Arc::new(disk)).unwrap();
        },
    );
}

#[test]
fn discarding_a_new_member_leaves_data_that_has_appeared() {
    let (real, databases) = used("real", 3, 3);
    write(&real, DB, &databases[3]);
    for part in ["/data/member/wal", "/data/member/kv", "/data/member/snap", "/data"] {
        let disk = member();
        copy(&real, part, &disk);
        let before = disk.files();
        let discarded = discard(Arc::new(disk.clone()));
        assert_matches!(discarded, Err(StorageError::DataAppeared(_)));
        assert!(disk.files() == before, "{part}");
    }
    let created = Storage::open(Arc::new(real), &dir(), Options::default(), Some(&new_cluster()), UNIX_EPOCH);
    assert!(matches!(created, Err(StorageError::DataAppeared(_))));
}

#[test]
fn giving_up_an_empty_lineage_survives_power_loss_at_every_step() {
    let (start, _) = used("", 3, 0);
    let own = identify(&start, 1);
    let give_up = |disk: &SimDisk, lineage| {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        removal::give_up(&disk, &dir(), lineage, UNIX_EPOCH)
    };
    for other in [&start, &used("real", 3, 3).0] {
        assert_matches!(give_up(other, None), Err(StorageError::DataAppeared(_)));
    }
    let files = contents(&start, "/data");
    crash_everywhere(
        2,
        || start.after_crash(Keep::All),
        |disk| give_up(disk, own).is_ok(),
        |done, disk| {
            assert!(contents(&disk, "/data") == files, "nothing is removed");
            let storage = open(Arc::new(disk)).unwrap();
            let is_new = bootstrap_member_count(&storage.restored).is_some();
            assert!(is_new || !done);
            let lineage = LineageFiles::new(storage.disk, &dir()).of_store();
            assert_eq!(lineage, own.filter(|_| !is_new), "the identity stays with the log");
        },
    );
}

/// Gives the directory the identity of a lineage.
fn identify(disk: &SimDisk, id: u64) -> Option<Lineage> {
    let lineage = Lineage { id, bootstrap_secs: 0, origin: Origin::Nothing };
    LineageFiles::new(Arc::new(disk.clone()), &dir()).save(&lineage).unwrap();
    Some(lineage)
}

fn discard(disk: Arc<dyn Disk>) -> Result<(), StorageError> {
    removal::discard_unused(&disk, &dir(), UNIX_EPOCH)
}
