//! A snapshot from the leader replaces a log that conflicts with it.

use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use proto::{raftpb, walpb};
use sim_disk::SimDisk;
use wal::{Options, Replay, Wal};

fn entry(index: u64, term: u64) -> raftpb::Entry {
    raftpb::Entry { term, index, ..Default::default() }
}

/// Writes entries with these terms, then the record of a snapshot at index 2 and term 2, and opens the log
/// from that snapshot.
fn read_back(terms: &[u64]) -> Replay {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let options = Options { segment_bytes: 4096, ..Options::default() };
    let dir = Path::new("/wal");
    let mut wal = Wal::create(disk.clone(), dir, b"whose", options).unwrap();
    let entries: Vec<_> = (1..).zip(terms).map(|(index, term)| entry(index, *term)).collect();
    wal.append(&entries, None);
    let snapshot = walpb::Snapshot { index: 2, term: 2, conf_state: None };
    wal.save_snapshot(&snapshot);
    wal.sync().unwrap();
    drop(wal);
    Wal::open(disk, dir, &snapshot, options).unwrap().1
}

#[test]
fn received_snapshot_discards_conflicting_entries() {
    assert_eq!(read_back(&[1, 1, 1]).entries, []);
}

#[test]
fn own_snapshot_keeps_later_entries() {
    assert_eq!(read_back(&[1, 2, 2]).entries, [entry(3, 2)]);
}
