//! Targets for files. The input is a list of edits to valid files, because random bytes would fail at the
//! first header.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use disk::Disk;
use mvcc::{Cursor, Head, Mvcc, Table};
use proto::raftpb::{Entry, HardState};
use proto::walpb;
use sim_disk::SimDisk;
use snapshot_db::{Export, LogPosition};
use store::{Rewriting, Store};
use types::{KeyRange, LeaseId};
use wal::Wal;

type Files = BTreeMap<PathBuf, Vec<u8>>;

const DIR: &str = "/data";
const DATABASE: &str = "/data/db";
const WAL_OPTIONS: wal::Options = wal::Options { segment_bytes: 1024, files_max: 0 };
/// More steps than the maintenance of these small stores needs.
const STEPS_MAX: usize = 200;

pub fn wal(edits: &[u8]) {
    static FILES: LazyLock<Files> = LazyLock::new(valid_wal);
    let (disk, dir) = (edited(&FILES, edits), Path::new(DIR));
    for start in Wal::snapshots(&*disk, dir).unwrap_or_default() {
        let _ = Wal::open(disk.clone(), dir, &start, WAL_OPTIONS);
    }
}

/// Manifest, plain and compressed segments, and checkpoints.
pub fn store(edits: &[u8]) {
    static FILES: LazyLock<Files> = LazyLock::new(|| valid_store().0.files());
    if let Ok((store, recovered)) = Store::open(edited(&FILES, edits), DIR, store_options()) {
        let _ = recovered.mvcc.hash_kv(0);
        let _ = export(&store);
        let _ = store.verify_step(&recovered.mvcc, u64::MAX);
        let _ = store.rewrite_all(|_, _| {});
    }
}

pub fn bbolt(edits: &[u8]) {
    static FILES: LazyLock<Files> = LazyLock::new(|| {
        let database = export(&valid_store().1).expect("a valid store");
        Files::from([(DATABASE.into(), database)])
    });
    let (disk, path) = (edited(&FILES, edits), Path::new(DATABASE));
    let _ = snapshot_db::status(&*disk, path, &mut |_, _| {});
    let _ = snapshot_db::hash_kv(&*disk, path, 0, &mut |_, _| {});
    let _ = snapshot_db::import(&disk, path, Path::new("/data/kv"), &LogPosition::default());
}

/// A disk with these files after the edits. An edit is the number of a file, an offset of two bytes, a
/// length, and that many bytes. Without bytes, it cuts the file off.
fn edited(files: &Files, mut edits: &[u8]) -> Arc<dyn Disk> {
    let mut files: Vec<_> = files.clone().into_iter().collect();
    while let [file, low, high, length, rest @ ..] = edits {
        let bytes;
        (bytes, edits) = rest.split_at(rest.len().min(usize::from(length % 16)));
        let number = usize::from(*file) % files.len();
        let content = &mut files[number].1;
        let offset = usize::from(u16::from_le_bytes([*low, *high])) % (content.len() + 1);
        if bytes.is_empty() {
            content.truncate(offset)
        } else {
            content.splice(offset..content.len().min(offset + bytes.len()), bytes.to_vec());
        }
    }
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DIR)).unwrap();
    for (path, content) in files {
        disk::replace_file(&disk, &path, &[IoSlice::new(&content)]).unwrap();
    }
    Arc::new(disk)
}

fn valid_wal() -> Files {
    let disk = SimDisk::new();
    let mut wal = Wal::create(Arc::new(disk.clone()), Path::new(DIR), b"metadata", WAL_OPTIONS).unwrap();
    for index in 1..40 {
        let (term, data) = (1 + index / 10, Some(vec![7; index as usize].into()));
        let entry = Entry { index, term, data, r#type: 0 };
        wal.append(&[entry], Some(&HardState { term, vote: 1, commit: index }));
        if index % 16 == 0 {
            wal.save_snapshot(&walpb::Snapshot { index, term, conf_state: Some(Default::default()) });
        }
        wal.sync().unwrap();
    }
    disk.files()
}

fn store_options() -> store::Options {
    store::Options {
        segment_bytes_min: 1024,
        segment_bytes_max: 1024,
        index_checkpoint_min: 1024,
        ..store::Options::default()
    }
}

pub fn new_store() -> (SimDisk, Arc<Store>, Arc<Mvcc>) {
    let disk = SimDisk::new();
    let (store, recovered) = Store::open(Arc::new(disk.clone()), DIR, store_options()).unwrap();
    (disk, store, recovered.mvcc)
}

pub fn publish(head: &mut Head, store: &Store, index: u64) {
    let batch = head.seal(index, 1, Some(Default::default()));
    let (revision, compacted) = (batch.commit.revision, batch.commit.compact_revision);
    store.append(batch);
    head.mvcc().publish(revision, compacted);
}

fn valid_store() -> (SimDisk, Arc<Store>) {
    let (disk, store, mvcc) = new_store();
    let mut head = Head::new(mvcc.clone());
    for index in 1..60 {
        let key = [b'k', (index % 7) as u8];
        let mut txn = head.begin();
        match index % 9 {
            0 => drop(txn.delete_range(&KeyRange::All)),
            _ => drop(txn.put(&key, &b"value ".repeat(index as usize), LeaseId(index as i64 % 2))),
        }
        txn.finish();
        head.table_put(Table::Auth, &key, b"row");
        if index == 30 {
            head.compact(12).unwrap();
        }
        publish(&mut head, &store, index);
        store.sync_step().unwrap();
        if index == 45 {
            store.mark_dead(&mvcc.compact_step(&mut Cursor::default(), 100).dropped);
            for _ in 0..STEPS_MAX {
                let is_checkpointing = store.checkpoint_step(&mvcc, 4096, &|| {}).unwrap();
                if matches!(store.rewrite_step(4096, &|| {}).unwrap(), Rewriting::Idle) && !is_checkpointing {
                    break;
                }
            }
        }
    }
    (disk, store)
}

fn export(store: &Store) -> Option<Vec<u8>> {
    let snapshot = store.snapshot().ok()?;
    let (finished, mut database) = (snapshot.commit().compact_revision, Vec::new());
    let written = Export::new(snapshot, finished).write(|piece| {
        database.extend(piece);
        true
    });
    written.ok().map(|_| database)
}
