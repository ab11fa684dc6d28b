//! Readers that run in parallel to the apply loop, syncing and rewriting.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use mvcc::{KvRef, Mvcc, RangeOptions, ReadError, Wait};
use sim_disk::{Keep, SimDisk};
use store::Options;
use types::{KeyRange, LeaseId};

use crate::common::{DIR, Fixture, small_options};

const KEYS: usize = 20;

/// Puts the same number under every key, in one transaction.
fn put_all(fixture: &mut Fixture, n: u64) {
    let mut txn = fixture.head.begin();
    for key in 0..KEYS {
        txn.put(format!("k{key}").as_bytes(), &n.to_be_bytes(), LeaseId(0));
    }
    let _ = txn.finish();
    fixture.apply(1);
}

fn numbers(mvcc: &Arc<Mvcc>) -> Vec<Bytes> {
    let range = KeyRange::Span("k0".into(), "ka".into());
    let answer = mvcc.range(&RangeOptions::new(range), Wait::Yes).expect("no damage");
    answer.kvs.iter().map(|kv| KvRef::parse(kv).expect("a KeyValue").value_bytes()).collect()
}

#[test]
fn readers_see_complete_transactions_during_rewrites() {
    let disk = SimDisk::new();
    let (mut fixture, _) = Fixture::open(Arc::new(disk), Path::new(DIR), small_options()).unwrap();
    put_all(&mut fixture, 0);
    let done = AtomicBool::new(false);
    let mvcc = Arc::clone(&fixture.mvcc);
    std::thread::scope(|scope| {
        let read = || {
            let mut last = Bytes::from(vec![0; 8]);
            while !done.load(Ordering::Relaxed) {
                let numbers = numbers(&mvcc);
                assert!(numbers.len() == KEYS && numbers.iter().all(|n| *n == numbers[0]), "{numbers:?}");
                assert!(numbers[0] >= last, "a reader goes back in time");
                last = numbers[0].clone();
            }
        };
        let readers = [scope.spawn(read), scope.spawn(read)];
        for n in 1..150 {
            put_all(&mut fixture, n);
            let _ = fixture.head.compact(fixture.head.revision() - 1);
            if n % 2 == 0 {
                fixture.sync();
            }
            fixture.compact_whole_index();
            fixture.store.rewrite_step(3000, &|| {}).unwrap();
        }
        done.store(true, Ordering::Relaxed);
        readers.into_iter().for_each(|reader| reader.join().expect("a reader that saw nothing odd"));
    });
    fixture.check();
}

/// A rewrite drops the tombstone, but the put that it deleted stays in an older segment that is mostly live.
#[test]
fn deleted_key_stays_deleted_after_its_tombstone_is_dropped() {
    let disk = SimDisk::new();
    let (mut fixture, _) = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), small_options()).unwrap();
    let mut txn = fixture.head.begin();
    txn.put(b"live", &[b'x'; 500], LeaseId(0));
    txn.put(b"deleted", b"v", LeaseId(0));
    let _ = txn.finish();
    fixture.apply(1);
    fixture.sync();
    let mut txn = fixture.head.begin();
    txn.delete_range(&KeyRange::One("deleted".into()));
    let _ = txn.finish();
    let mut txn = fixture.head.begin();
    txn.put(b"gone, too", &[b'x'; 500], LeaseId(0));
    let _ = txn.finish();
    fixture.apply(1);
    fixture.sync();
    let mut txn = fixture.head.begin();
    txn.delete_range(&KeyRange::One("gone, too".into()));
    let _ = txn.finish();
    fixture.apply(1);
    fixture.head.compact(fixture.head.revision()).unwrap();
    fixture.apply(1);
    fixture.sync();
    fixture.compact_whole_index();
    let size = fixture.store.size();
    fixture.rewrite_until_idle();
    assert!(fixture.store.size() < size - 500);
    fixture.check();
    let model = fixture.model.clone();
    let (recovered, _) =
        Fixture::open(Arc::new(disk.after_crash(Keep::None)), Path::new(DIR), small_options()).unwrap();
    model.check(&recovered.store, &recovered.mvcc, &fixture.commit(), true);
}

#[test]
fn non_blocking_read_of_large_values_in_files_would_block() {
    let disk = Arc::new(SimDisk::new());
    let (mut fixture, _) = Fixture::open(disk, Path::new(DIR), small_options()).unwrap();
    for key in ["large/1", "large/2"] {
        fixture.head.begin().put(key.as_bytes(), &[7; 300 << 10], LeaseId(0));
    }
    for _ in 0..30 {
        fixture.apply(1);
        fixture.sync();
    }
    let count = |end: &'static str, wait| {
        let options = RangeOptions::new(KeyRange::Span("large/".into(), end.into()));
        fixture.mvcc.range(&options, wait).map(|found| found.kvs.len())
    };
    assert_eq!(count("large/2", Wait::No), Ok(1));
    assert_eq!(count("large/3", Wait::No), Err(ReadError::WouldBlock.into()));
    assert_eq!(count("large/3", Wait::Yes), Ok(2));
}

/// A slice of the read buffer would keep the records between the values in memory.
#[test]
fn values_that_are_far_apart_are_copied_out_of_the_read_buffer() {
    let disk = SimDisk::new();
    let options =
        Options { segment_bytes_min: 1 << 20, segment_bytes_max: 1 << 20, tail_bytes: 0, ..small_options() };
    let (mut fixture, _) = Fixture::open(Arc::new(disk), Path::new(DIR), options).unwrap();
    let mut txn = fixture.head.begin();
    for key in ["k0", "other", "k1"] {
        txn.put(key.as_bytes(), &[7; 1000][..key.len() * 200], LeaseId(0));
    }
    let _ = txn.finish();
    fixture.apply(1);
    fixture.sync();
    let options = RangeOptions::new(KeyRange::Span("k0".into(), "k2".into()));
    let kvs = fixture.mvcc.range(&options, Wait::Yes).unwrap().kvs;
    assert_eq!(kvs.iter().map(Bytes::is_unique).collect::<Vec<_>>(), [true, true]);
}
