//! New content for a store.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::sync::Arc;

use mvcc::Head;
use sim_disk::SimDisk;
use store::{Options, Store};
use types::{LeaseId, Revision};

use crate::common::{DIR, small_options};
use crate::repair::segments;

fn incompressible_bytes(seed: i64, len: usize) -> Vec<u8> {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    (0..len).map(|index| hasher.hash_one((seed, index)) as u8).collect()
}

#[test]
fn load_without_compression_keeps_segments_to_their_size() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes_min: 2000, compression: false, ..small_options() };
    let (store, _) = Store::open(Arc::new(disk.clone()), Path::new(DIR), options).unwrap();
    let mut load = store.load().unwrap();
    for main in 2..400 {
        load.push_change(Revision::new(main, 0), false, b"\x0a\x0bsome key: 1").unwrap();
    }
    let sizes: Vec<usize> = segments(&disk).iter().map(|(_, bytes)| bytes.len()).collect();
    assert!(sizes.len() > 3 && sizes.iter().all(|size| *size < 4000), "{sizes:?}");
}

#[test]
fn load_of_whole_batches_keeps_segments_to_their_size() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes_min: 2000, ..small_options() };
    let (store, _) = Store::open(Arc::new(disk.clone()), Path::new(DIR), options).unwrap();
    let (_, source) = Store::open(Arc::new(SimDisk::new()), Path::new(DIR), small_options()).unwrap();
    let mut head = Head::new(source.mvcc);

    let mut load = store.load().unwrap();
    for index in 1..100 {
        head.begin().put(b"key", &[0; 100], LeaseId(0));
        load.push(&head.seal(index, 1, None)).unwrap();
    }

    let sizes: Vec<usize> = segments(&disk).iter().map(|(_, bytes)| bytes.len()).collect();
    assert!(sizes.len() > 3 && sizes.iter().all(|size| *size < 2300), "{sizes:?}");
}

#[test]
fn load_with_compression_exceeds_the_segment_size_by_less_than_a_batch() {
    const SEGMENT_BYTES: u64 = 20_000;
    let disk = SimDisk::new();
    let options =
        Options { segment_bytes_min: SEGMENT_BYTES, segment_bytes_max: SEGMENT_BYTES, ..small_options() };
    let (store, _) = Store::open(Arc::new(disk.clone()), Path::new(DIR), options).unwrap();

    // Half of each change is incompressible, so two compressed batches fill a segment.
    let mut load = store.load().unwrap();
    for main in 2..400 {
        let mut kv = incompressible_bytes(main, 500);
        kv.resize(1000, 0);
        load.push_change(Revision::new(main, 0), false, &kv).unwrap();
    }

    let sizes: Vec<u64> = segments(&disk).iter().map(|(_, bytes)| bytes.len() as u64).collect();
    assert!(sizes.iter().sum::<u64>() < 300_000, "the changes are not compressed: {sizes:?}");
    assert!(sizes.len() > 3 && sizes.iter().all(|size| *size < SEGMENT_BYTES * 3 / 2), "{sizes:?}");
}

#[test]
fn load_compresses_changes_that_follow_incompressible_ones() {
    const CHANGE_BYTES: usize = 1000;
    const COMPRESSIBLE_CHANGES: i64 = 40;

    // At this store size, a segment holds many batches. The runs begin at different places within one.
    for first in [1000, 1010, 1020, 1030] {
        let disk = SimDisk::new();
        let options = Options { segment_bytes_min: 2000, segment_bytes_max: 50_000, ..small_options() };
        let (store, _) = Store::open(Arc::new(disk.clone()), Path::new(DIR), options).unwrap();
        let size = || segments(&disk).iter().map(|(_, bytes)| bytes.len()).sum::<usize>();

        let mut load = store.load().unwrap();
        for main in 2..first {
            let kv = incompressible_bytes(main, CHANGE_BYTES);
            load.push_change(Revision::new(main, 0), false, &kv).unwrap();
        }
        let before = size();
        for main in first..first + COMPRESSIBLE_CHANGES {
            load.push_change(Revision::new(main, 0), false, &[0; CHANGE_BYTES]).unwrap();
        }

        let added = size() - before;
        assert!(added < COMPRESSIBLE_CHANGES as usize * CHANGE_BYTES / 4, "{added} bytes from {first}");
    }
}
