//! Format versions: a store that the first release wrote, and compression.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use mvcc::{KvRef, RangeOptions, Wait};
use sim_disk::{SimDisk, crash_everywhere};
use store::{Options, Rewriting, Store};
use types::KeyRange;

use crate::common::{DIR, Fixture, small_options};

/// The files of a store of version 1: `store_bench` of the first release wrote them, with 120 keys.
const VERSION_1: [(&str, &[u8]); 3] = [
    ("0000000000000002-00000001.seg", include_bytes!("version1/0000000000000002-00000001.seg")),
    ("MANIFEST", include_bytes!("version1/MANIFEST")),
    ("state-00000000000000c9-00000002.ckpt", include_bytes!("version1/state-00000000000000c9-00000002.ckpt")),
];

fn version_1() -> SimDisk {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DIR)).unwrap();
    for (name, bytes) in VERSION_1 {
        let file = disk.create(&Path::new(DIR).join(name)).unwrap();
        file.write_at(&[IoSlice::new(bytes)], 0).unwrap();
        file.sync_data().unwrap();
    }
    for dir in [DIR, "/member", "/"] {
        disk.sync_dir(Path::new(dir)).unwrap();
    }
    disk
}

fn open(disk: &SimDisk, compression: bool) -> Fixture {
    let options = Options { compression, ..small_options() };
    let opened = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options);
    opened.expect("a store that opens").0
}

/// The keys that the first release wrote, with their values.
fn check_version_1_keys(fixture: &Fixture) {
    let range = RangeOptions::new(KeyRange::Span("/registry/".into(), "/registry0".into()));
    let kvs = fixture.mvcc.range(&range, Wait::Yes).expect("no damage").kvs;
    assert_eq!(kvs.len(), 120);
    assert!(kvs.iter().all(|kv| &*KvRef::parse(kv).unwrap().value_bytes() == b"vvvvvvvv"));
}

/// The versions in the headers of all segments.
fn versions(disk: &SimDisk) -> Vec<u8> {
    let files = disk.files().into_iter();
    let segments = files.filter(|(path, _)| path.extension().is_some_and(|ending| ending == "seg"));
    segments.map(|(_, bytes)| bytes[8]).collect()
}

/// Seals the open segment, rewrites everything, and writes an index checkpoint.
fn migrate(disk: &SimDisk) -> Option<()> {
    let (store, recovered) = Store::open(Arc::new(disk.clone()), DIR, small_options()).ok()?;
    store.rewrite_all(|_, _| {}).ok()?;
    while store.rewrite_step(3000, &|| {}).ok()? != Rewriting::Idle {}
    while store.checkpoint_step(&recovered.mvcc, 3000, &|| {}).ok()? {}
    store.close().ok()
}

#[test]
fn version_1_store_migrates_and_survives_power_loss_at_every_step() {
    crash_everywhere(2, version_1, migrate, |_, disk| {
        check_version_1_keys(&open(&disk, true));
    });
    let disk = version_1();
    migrate(&disk).unwrap();
    let names = disk.list(Path::new(DIR)).unwrap();
    assert!(versions(&disk).contains(&2), "{names:?}");
    assert!(names.iter().any(|name| name.starts_with("index-")), "{names:?}");
}
