use disk::{Unsynced, read_file, replace_file};

use super::*;

fn put(file: &dyn File, offset: u64, bytes: &[u8]) {
    file.write_at(&[IoSlice::new(bytes)], offset).unwrap();
}

/// A disk with a durable file `/f` of `sectors` sectors. Each byte is `0xaa`.
fn with_file(sectors: usize) -> (SimDisk, Arc<dyn File>) {
    let disk = SimDisk::new();
    let file = disk.create(Path::new("/f")).unwrap();
    put(&*file, 0, &vec![0xaa; sectors * SECTOR]);
    disk.sync_all();
    (disk, file)
}

#[test]
fn sim_disk_loses_only_unsynced_bytes() {
    let (disk, file) = with_file(2);
    put(&*file, 100, b"new");
    let path = Path::new("/f");
    assert_eq!(disk.contents(path)[100..103], *b"new", "the process sees its own write");
    assert_eq!(disk.after_crash(Keep::None).contents(path)[100..103], [0xaa; 3]);
    assert_eq!(disk.after_crash(Keep::All).contents(path)[100..103], *b"new");
    file.sync_data().unwrap();
    assert_eq!(disk.after_crash(Keep::None).contents(path)[100..103], *b"new");
}

#[test]
fn sim_disk_synced_write_covers_only_its_sectors() {
    let (disk, file) = with_file(4);
    let path = Path::new("/f");
    put(&*file, 0, &[0xbb; 3 * SECTOR]);
    let parts = [IoSlice::new(b"n"), IoSlice::new(b"ew")];
    file.write_synced_at(&parts, SECTOR as u64 + 100).unwrap();
    let lost = disk.after_crash(Keep::None).contents(path);
    assert_eq!(lost[..SECTOR], [0xaa; SECTOR]);
    // The whole sector is synced, including what was written to it before.
    assert_eq!(lost[SECTOR..SECTOR + 100], [0xbb; 100]);
    assert_eq!(lost[SECTOR + 100..SECTOR + 103], *b"new");
    assert_eq!(lost[2 * SECTOR..], [0xaa; 2 * SECTOR]);
    let kept = disk.after_crash(Keep::All).contents(path);
    assert_eq!(kept, disk.contents(path), "older changes do not come back over it");
    file.sync_data().unwrap();
    assert_eq!(disk.after_crash(Keep::None).contents(path), disk.contents(path));
}

#[test]
fn sim_disk_loses_whole_sectors() {
    let (disk, file) = with_file(16);
    put(&*file, 0, &[0xbb; 16 * SECTOR]);
    let mut seen = std::collections::BTreeSet::new();
    for keep in (0..30).map(Keep::Subset) {
        let bytes = disk.after_crash(keep).contents(Path::new("/f"));
        for sector in bytes.chunks(SECTOR) {
            assert!(sector.iter().all(|b| *b == sector[0]));
        }
        seen.insert(bytes);
    }
    assert!(seen.len() > 10, "seeds give different disks");
}

#[test]
fn sim_disk_can_tear_the_last_write() {
    let (disk, file) = with_file(4);
    put(&*file, 0, &[0xbb; SECTOR]);
    put(&*file, 0, &[0xcc; 4 * SECTOR]);
    let bytes = disk.after_crash(Keep::TornLast).contents(Path::new("/f"));
    let firsts: Vec<u8> = bytes.chunks(SECTOR).map(|sector| sector[0]).collect();
    assert_eq!(firsts, [0xcc, 0xcc, 0xaa, 0xaa]);
}

#[test]
fn sim_disk_loses_rename_without_directory_sync() {
    let (disk, _) = with_file(1);
    disk.rename(Path::new("/f"), Path::new("/g"), IfTaken::Replace).unwrap();
    let names = |disk: &SimDisk| disk.list(Path::new("/")).unwrap();
    assert_eq!(names(&disk), ["g"]);
    assert_eq!(names(&disk.after_crash(Keep::None)), ["f"]);
    assert_eq!(names(&disk.after_crash(Keep::All)), ["g"]);
    disk.sync_dir(Path::new("/")).unwrap();
    assert_eq!(names(&disk.after_crash(Keep::None)), ["g"]);
}

#[test]
fn sim_disk_loses_directory_tree_without_parent_sync() {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/a/b")).unwrap();
    disk.create(Path::new("/a/b/f")).unwrap().sync_data().unwrap();
    disk.sync_dir(Path::new("/a/b")).unwrap();
    disk.sync_dir(Path::new("/a")).unwrap();
    assert!(!disk.after_crash(Keep::None).exists(Path::new("/a")).unwrap());
    disk.sync_dir(Path::new("/")).unwrap();
    assert!(disk.after_crash(Keep::None).exists(Path::new("/a/b/f")).unwrap());
}

#[test]
fn sim_disk_loses_unsynced_length() {
    let (disk, file) = with_file(2);
    file.set_len(10).unwrap();
    file.allocate(SECTOR as u64).unwrap();
    let path = Path::new("/f");
    assert_eq!(disk.after_crash(Keep::None).contents(path), [0xaa; 2 * SECTOR]);
    let mut expect = vec![0xaa; 10];
    expect.resize(SECTOR, 0);
    assert_eq!(disk.after_crash(Keep::All).contents(path), expect);
}

#[test]
fn sim_disk_restores_file_after_unsynced_removal() {
    let (disk, file) = with_file(1);
    disk.remove(Path::new("/f")).unwrap();
    let mut buf = [0; 1];
    assert_eq!(file.read_at(&mut buf, 0).unwrap(), 1);
    assert!(disk.after_crash(Keep::None).exists(Path::new("/f")).unwrap());
    disk.create_dir_all(Path::new("/d/e")).unwrap();
    disk.create(Path::new("/d/e/f")).unwrap();
    disk.sync_all();
    disk.remove_dir_all(Path::new("/d")).unwrap();
    assert!(!disk.exists(Path::new("/d")).unwrap());
    assert!(disk.after_crash(Keep::None).exists(Path::new("/d/e/f")).unwrap());
}

#[test]
fn sim_disk_fails_all_operations_after_power_loss() {
    let (disk, file) = with_file(1);
    disk.crash_at(2);
    put(&*file, 0, b"1");
    assert!(file.write_at(&[IoSlice::new(b"2")], 1).is_err());
    assert!(disk.crashed());
    assert!(file.sync_data().is_err() && file.len().is_err() && disk.list(Path::new("/")).is_err());
    assert_eq!(disk.after_crash(Keep::All).contents(Path::new("/f"))[..2], *b"12");
    assert!(disk.after_crash(Keep::All).open_writable(Path::new("/f")).unwrap().try_lock().unwrap());
}

#[test]
fn sim_disk_loses_changes_of_a_failed_sync() {
    let (disk, file) = with_file(1);
    put(&*file, 0, b"x");
    disk.fail_sync(1, Keep::None);
    assert_eq!(file.sync_data().unwrap_err().raw_os_error(), Some(5));
    file.sync_data().unwrap();
    assert_eq!(disk.after_crash(Keep::All).contents(Path::new("/f"))[0], 0xaa);
}

#[test]
fn sim_disk_keeps_the_sectors_of_a_failed_sync_in_its_cache_until_they_are_evicted() {
    let (disk, file) = with_file(2);
    let first_bytes = |disk: &SimDisk| [0, SECTOR].map(|at| disk.contents(Path::new("/f"))[at]);
    put(&*file, 0, &[1; 2 * SECTOR]);
    disk.fail_sync(1, Keep::TornLast);
    file.sync_data().unwrap_err();
    drop(file);
    let file = disk.open_writable(Path::new("/f")).unwrap();
    file.sync_data().unwrap();
    assert_eq!(first_bytes(&disk), [1, 1]);
    assert_eq!(first_bytes(&disk.after_crash(Keep::All)), [1, 0xaa]);
    put(&*file, 0, &[2]);
    disk.evict_cache(Keep::None);
    assert_eq!(first_bytes(&disk), [2, 0xaa]);
}

#[test]
fn sim_disk_when_full_writes_what_fits() {
    let (disk, file) = with_file(1);
    disk.set_capacity(Some(SECTOR as u64 + 2));
    let full = file.write_at(&[IoSlice::new(b"1234")], SECTOR as u64 - 1).unwrap_err();
    assert_eq!(full.kind(), io::ErrorKind::StorageFull);
    assert!(file.allocate(4 * SECTOR as u64).is_err());
    put(&*file, 0, b"what is there can be overwritten");
    assert_eq!(disk.contents(Path::new("/f"))[SECTOR - 1..], *b"123");
}

#[test]
fn sim_disk_frees_a_removed_file_when_it_is_closed() {
    let (disk, file) = with_file(1);
    disk.set_capacity(Some(SECTOR as u64 + 2));
    disk.remove(Path::new("/f")).unwrap();
    assert_eq!(disk.free_bytes(Path::new("/")), 2);
    drop(file);
    assert_eq!(disk.free_bytes(Path::new("/")), SECTOR as u64 + 2);
}

#[test]
fn sim_disk_lock_belongs_to_one_handle() {
    let (disk, first) = with_file(1);
    let second = disk.open_writable(Path::new("/f")).unwrap();
    assert!(first.try_lock().unwrap() && first.try_lock().unwrap());
    assert!(!second.try_lock().unwrap());
    drop(first);
    assert!(second.try_lock().unwrap());
}

#[test]
fn sim_disk_rejects_writes_to_read_only_handles() {
    let (disk, _) = with_file(1);
    let file = disk.open(Path::new("/f")).unwrap();
    assert!(file.read_exact_at(&mut [0; 8], 0).is_ok());
    assert!(file.write_at(&[IoSlice::new(b"x")], 0).is_err());
    assert!(file.set_len(0).is_err() && file.allocate(9).is_err() && file.try_lock().is_err());
}

#[test]
fn sim_disk_denies_access_to_directory_of_another_user() {
    let disk = SimDisk::new();
    let [dir, file] = ["/d", "/d/f"].map(Path::new);
    disk.create_dir_all(dir).unwrap();
    disk.create(file).unwrap();
    disk.deny(Some(dir));
    assert!(disk.exists(dir).unwrap());
    let denied = [
        disk.exists(file).map(drop),
        disk.exists(Path::new("/d/none")).map(drop),
        disk.list(dir).map(drop),
        disk.open(file).map(drop),
        disk.create(file).map(drop),
        disk.remove(file),
        disk.remove_dir_all(dir),
    ];
    for result in denied {
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
    }
    disk.deny(Some(file));
    assert!(disk.exists(file).unwrap() && disk.open(file).is_err());
    disk.deny(None);
    assert!(disk.open(file).is_ok());
}

#[test]
fn replace_file_is_atomic() {
    let path = Path::new("/f");
    let (old, new) = ([0xaa; 3 * SECTOR], [0xbb; 5 * SECTOR]);
    crash_everywhere(
        10,
        || with_file(3).0,
        |disk| replace_file(disk, path, &[IoSlice::new(&new)]).is_ok(),
        |done, disk| {
            let found = disk.contents(path);
            assert!(found == new || (!done && found == old));
        },
    );
}

#[test]
fn replace_file_keeps_the_old_content_if_close_fails() {
    let (disk, _) = with_file(1);
    let path = Path::new("/f");
    let old = disk.contents(path);
    let disks: [&dyn Disk; 2] = [&disk, &Unsynced(disk.clone())];
    for writer in disks {
        disk.fail_close(1);
        assert!(replace_file(writer, path, &[IoSlice::new(b"new")]).is_err());
        assert_eq!(disk.contents(path), old);
    }

    replace_file(&disk, path, &[IoSlice::new(b"new")]).unwrap();
    assert_eq!(disk.contents(path), b"new");
}

#[test]
fn crash_everywhere_finds_a_missing_sync() {
    let careless = || {
        crash_everywhere(
            0,
            || with_file(1).0,
            |disk| disk.open_writable(Path::new("/f"))?.write_at(&[IoSlice::new(b"x")], 0),
            |done, disk| assert!(done.is_err() || disk.contents(Path::new("/f"))[0] == b'x'),
        );
    };
    assert!(std::panic::catch_unwind(careless).is_err());
}

#[test]
fn sim_disk_trace_lists_all_operations() {
    let (disk, file) = with_file(1);
    let (_, ops) = disk.traced(|| {
        put(&*file, 1, b"x");
        file.sync_data()
    });
    assert_eq!(ops, [Op::Write { path: "/f".into(), offset: 1, len: 1 }, Op::SyncData("/f".into())]);
}

#[test]
fn unsynced_disk_writes_but_never_syncs() {
    let sim = SimDisk::new();
    let disk = Unsynced(sim.clone());
    let file = disk.create(Path::new("/file")).unwrap();
    file.write_at(&[IoSlice::new(b"bytes")], 0).unwrap();
    file.sync_data().unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    assert_eq!(read_file(&*file).unwrap(), b"bytes");
    assert!(!sim.after_crash(Keep::None).exists(Path::new("/file")).unwrap());
}
