//! A data directory whose raft log is damaged.
//!
//! The log may have lost votes and acknowledged entries, which no other member can give back. So the member must not use its
//! ID again. It moves all its data aside, and has itself replaced like a member whose disk is gone.

use std::sync::Arc;
use std::time::SystemTime;

use cluster_policy::lineage::Lineage;
use disk::Disk;
use mvcc::Table;
use state_machine::Member;
use store::Store;
use wal::{Damage, OpenError, SnapDir, Wal};

use crate::survey::ReadLog;
use crate::{DataDir, LineageFiles, StorageError, removal};

pub struct DamagedLog {
    pub lineage: Lineage,
    /// The peer URLs of all members in the store. Those in the flags may belong to members that `--force-new-cluster`
    /// has removed, and that continue another lineage with the same identity.
    pub peer_urls: Vec<String>,
}

impl DamagedLog {
    /// Returns `None` unless bytes of the log or of the snapshot file that it needs have changed, the store can be read, and
    /// the lineage has an identity. Files that are missing or do not belong together may be an operator's unfinished work.
    pub fn of(disk: &Arc<dyn Disk>, dir: &DataDir) -> Option<DamagedLog> {
        let lineage = LineageFiles::new(disk.clone(), dir).of_both()?;
        let peer_urls = is_damaged(disk, dir).then(|| peer_urls(disk, dir))??;
        Some(DamagedLog { lineage, peer_urls })
    }

    /// Moves the member's data aside, unless it has been exchanged since [`of`](Self::of).
    pub fn give_up(self, disk: &Arc<dyn Disk>, dir: &DataDir, now: SystemTime) -> Result<(), StorageError> {
        let lineage = LineageFiles::new(disk.clone(), dir).of_both();
        match lineage == Some(self.lineage) && is_damaged(disk, dir) {
            true => removal::set_damaged_member_aside(&**disk, dir, now),
            false => Err(StorageError::DataAppeared(dir.path.clone())),
        }
    }
}

fn is_damaged(disk: &Arc<dyn Disk>, dir: &DataDir) -> bool {
    let has_broken_snapshot = || {
        let recorded = Wal::snapshots(&**disk, &dir.wal()).unwrap_or_default();
        SnapDir::find_newest(&**disk, &dir.snapshots(), &recorded).is_ok_and(|found| !found.broken.is_empty())
    };
    let Err(StorageError::Log(error)) = ReadLog::of(disk, dir) else {
        return false;
    };
    match error {
        OpenError::Io { .. } | OpenError::Locked { .. } => false,
        OpenError::Missing { .. } | OpenError::NoSnapshot { .. } => has_broken_snapshot(),
        OpenError::Damaged { what, .. } => match what {
            Damage::Metadata | Damage::Term { .. } => false,
            Damage::Gap { .. } | Damage::Commit { .. } => has_broken_snapshot(),
            Damage::Length
            | Damage::PastEnd
            | Damage::Malformed
            | Damage::Checksum { .. }
            | Damage::Hole
            | Damage::Header => true,
        },
    }
}

fn peer_urls(disk: &Arc<dyn Disk>, dir: &DataDir) -> Option<Vec<String>> {
    let store = Store::read(disk.clone(), &dir.store(), store::Options::default()).ok()??;
    let snapshot = store.snapshot().ok()?;
    let rows = snapshot.tables().get(&Table::Members)?.values();
    let members = rows.filter_map(|row| serde_json::from_slice::<Member>(row).ok());
    Some(members.flat_map(|member| member.peer_urls).collect())
}
