//! Measures a store with many keys: disk, memory, reads, and the start with and without an index checkpoint.
//! CPU time depends less on other load than the time that passed.
//!
//! `cargo run --release -p store --example large_store -- [keys] [values]
//! [directory]`. `values` is a number of random bytes, or `pods` for objects like those of Kubernetes. The
//! directory must not exist; it is removed in the end.

#![allow(clippy::disallowed_methods, reason = "a benchmark looks at the clock")]

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::RealDisk;
use mvcc::{Head, Mvcc, RangeOptions, Wait};
use rustix::fs::{Advice, fadvise};
use rustix::time::{ClockId, clock_gettime};
use store::{Options, Recovered, Rewriting, Store};
use testkit::pods;
use types::{KeyRange, LeaseId};

/// Puts per batch, as in a busy apply loop.
const BATCH: u64 = 100;
/// Number of single keys that are read.
const GETS: u64 = 200_000;
/// Number of keys in a list.
const LIST: i64 = 100_000;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1).peekable();
    if args.next_if_eq("start").is_some() {
        return start(Path::new(&args.next().ok_or("which directory?")?));
    }
    let keys: u64 = args.next().map_or(Ok(1_000_000), |arg| arg.parse())?;
    let values = args.next().unwrap_or_else(|| "256".into());
    let value = value_of(&values)?;
    let tmp = tempfile::tempdir()?;
    let dir = args.next().map_or_else(|| tmp.path().join("kv"), PathBuf::from);

    let (store, recovered) = open(&dir, false)?;
    let mvcc = recovered.mvcc;
    timed("puts", || put(&store, &mvcc, keys, &*value));
    println!("{:<34}{:>10.1} MB", "disk", store.size() as f64 / 1e6);
    read(&mvcc, keys);
    store.close()?;
    drop((store, mvcc));
    println!("without an index checkpoint:");
    start_in_new_process(&dir)?;

    let (store, recovered) = open(&dir, true)?;
    let mvcc = recovered.mvcc;
    timed("compression, index checkpoint", || maintain(&store, &mvcc))?;
    println!("{:<34}{:>10.1} MB", "disk", store.size() as f64 / 1e6);
    read(&mvcc, keys);
    store.close()?;
    drop((store, mvcc));
    let checkpoint =
        fs::read_dir(&dir)?.flatten().find(|entry| entry.file_name().to_string_lossy().starts_with("index-"));
    let checkpoint = checkpoint.and_then(|entry| entry.metadata().ok()).map_or(0, |data| data.len());
    println!("{:<34}{:>10.1} MB", "index checkpoint", checkpoint as f64 / 1e6);
    start_in_new_process(&dir)?;
    fs::remove_dir_all(&dir)?;
    Ok(())
}

/// Starts from the directory twice, with warm and with cold caches.
fn start_in_new_process(dir: &Path) -> std::io::Result<()> {
    for caches in ["warm", "cold"] {
        if caches == "cold" {
            forget_cached(dir)?;
        }
        println!("start, {caches} caches");
        let program = std::env::current_exe()?;
        let ended = Command::new(program).arg("start").arg(dir).status()?;
        assert!(ended.success());
    }
    Ok(())
}

/// Measures one start.
fn start(dir: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let before = resident_bytes()?;
    let (_store, recovered) = timed("  time", || open(dir, true))?;
    let (memory, keys) = (resident_bytes()? - before, recovered.mvcc.keys());
    println!("{:<34}{:>10.1} MB", "  memory", memory as f64 / 1e6);
    println!("{:<34}{:>10.1} bytes", "  memory per key", memory as f64 / keys as f64);
    Ok(())
}

/// The value of the nth key.
type Value = Box<dyn Fn(u64) -> Vec<u8>>;

fn value_of(kind: &str) -> Result<Value, std::num::ParseIntError> {
    if kind == "pods" {
        return Ok(Box::new(pods::pod));
    }
    let len: usize = kind.parse()?;
    Ok(Box::new(move |n| {
        let words = (0..len.div_ceil(8) as u64).flat_map(|at| pods::mix(n << 20 | at).to_le_bytes());
        words.take(len).collect()
    }))
}

/// A key of 40 bytes.
fn key(n: u64) -> String {
    format!("/registry/pods/{:08x}/{n:016x}", pods::mix(n) >> 32)
}

fn open(dir: &Path, maintained: bool) -> Result<(Arc<Store>, Recovered), store::OpenError> {
    let options = Options { compression: maintained, ..Options::default() };
    Store::open(Arc::new(RealDisk), dir, options)
}

fn put(store: &Store, mvcc: &Arc<Mvcc>, keys: u64, value: &dyn Fn(u64) -> Vec<u8>) {
    let mut head = Head::new(Arc::clone(mvcc));
    for n in 0..keys {
        head.begin().put(key(n).as_bytes(), &value(n), LeaseId(0));
        if n % BATCH == BATCH - 1 || n == keys - 1 {
            let batch = head.seal(n, 1, None);
            let (revision, compacted) = (batch.commit.revision, batch.commit.compact_revision);
            if store.append(batch).bytes > 4 << 20 {
                store.sync_step().expect("a disk that works");
            }
            mvcc.publish(revision, compacted);
        }
    }
    store.sync_step().expect("a disk that works");
}

/// Does what the server does in the background, without its pauses.
fn maintain(store: &Store, mvcc: &Mvcc) -> Result<(), store::RewriteError> {
    while store.rewrite_step(1 << 20, &|| {})? != Rewriting::Idle {}
    while store.checkpoint_step(mvcc, 1 << 20, &|| {})? {}
    Ok(())
}

fn read(mvcc: &Arc<Mvcc>, keys: u64) {
    timed("200,000 single keys", || {
        for n in 0..GETS {
            let one = KeyRange::One(key(pods::mix(n) % keys).into());
            let found = mvcc.range(&RangeOptions::new(one), Wait::Yes).expect("no damage");
            assert_eq!(found.kvs.len(), 1);
        }
    });
    let list = RangeOptions { limit: LIST, ..RangeOptions::new(KeyRange::All) };
    timed("10 lists of 100,000 keys", || {
        for _ in 0..10 {
            mvcc.range(&list, Wait::Yes).expect("no damage");
        }
    });
}

fn timed<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let (started, cpu) = (Instant::now(), cpu_time());
    let result = work();
    let (wall, cpu) = (started.elapsed(), cpu_time() - cpu);
    println!("{what:<34}{:>10.3} s{:>10.3} s CPU", wall.as_secs_f64(), cpu.as_secs_f64());
    result
}

/// CPU time of all threads.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Removes the files from the page cache.
fn forget_cached(dir: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let file = File::open(entry?.path())?;
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

/// Memory of this process.
fn resident_bytes() -> std::io::Result<u64> {
    let statm = fs::read_to_string("/proc/self/statm")?;
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    Ok(4096 * pages.unwrap_or(0))
}
