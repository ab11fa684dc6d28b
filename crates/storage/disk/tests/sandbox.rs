//! Files work where a system call filter refuses the newer calls, as sandboxes and containers do. Such a
//! filter also stands in for a file system that fails in `close`.

use std::collections::BTreeMap;
use std::io::{IoSlice, Write};
use std::path::Path;

use disk::{Disk, IfTaken, RealDisk, TempFile, read_file, replace_file, write_in_place};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, apply_filter};

/// Calls that the standard library does not need for files.
const NEWER_CALLS: [libc::c_long; 4] =
    [libc::SYS_preadv2, libc::SYS_pwritev2, libc::SYS_pwritev, libc::SYS_fallocate];

/// From now on, these calls return `error` in this thread.
fn refuse(calls: &[libc::c_long], error: i32) {
    let rules: BTreeMap<i64, _> = calls.iter().map(|call| (*call, Vec::new())).collect();
    let refuse = SeccompAction::Errno(error as u32);
    let arch = std::env::consts::ARCH.try_into().unwrap();
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, refuse, arch).unwrap();
    let program: BpfProgram = filter.try_into().unwrap();
    apply_filter(&program).unwrap();
}

/// Writes, reserves and reads with every method.
fn use_a_file(dir: &Path) {
    let file = RealDisk.create(&dir.join("f")).unwrap();
    file.allocate(100).unwrap();
    file.write_at(&[IoSlice::new(b"plain"), IoSlice::new(b"ly")], 10).unwrap();
    file.write_synced_at(&[IoSlice::new(b"syn"), IoSlice::new(b"ced")], 50).unwrap();
    let mut expected = vec![0; 100];
    expected[10..17].copy_from_slice(b"plainly");
    expected[50..56].copy_from_slice(b"synced");
    assert_eq!(read_file(&*file).unwrap(), expected);
    let mut cached = [0; 6];
    match file.read_cached_at(&mut cached, 50).unwrap() {
        None => {}
        Some(read) => assert_eq!(cached[..read], b"synced"[..read]),
    }
}

#[test]
fn real_disk_works_without_newer_system_calls() {
    for error in [libc::EPERM, libc::ENOSYS, libc::EINVAL, libc::EOPNOTSUPP] {
        let dir = tempfile::tempdir().unwrap();
        // A filter cannot be removed, so each one gets its own thread.
        let filtered = std::thread::scope(|scope| {
            let work = || {
                refuse(&NEWER_CALLS, error);
                use_a_file(dir.path());
            };
            scope.spawn(work).join()
        });
        assert!(filtered.is_ok(), "error {error}");
    }
}

#[test]
fn file_whose_close_fails_is_reported_and_replaces_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let [backup, bundle] = ["backup", "bundle"].map(|name| dir.path().join(name));
    write_in_place(&backup, b"good").unwrap();
    let temporary = TempFile::create_in(dir.path()).unwrap();
    temporary.file().write_all(b"lost").unwrap();

    let write_all = || {
        refuse(&[libc::SYS_close], libc::ENOSPC);
        [
            temporary.publish(&backup, IfTaken::Replace),
            replace_file(&RealDisk, &backup, &[IoSlice::new(b"lost")]),
            write_in_place(&bundle, b"lost"),
        ]
    };
    let results = std::thread::scope(|scope| scope.spawn(write_all).join().unwrap());

    assert_eq!(results.map(|result| result.unwrap_err().raw_os_error()), [Some(libc::ENOSPC); 3]);
    assert_eq!(read_file(&*RealDisk.open(&backup).unwrap()).unwrap(), b"good");
}
