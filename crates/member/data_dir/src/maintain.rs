//! Maintains a data directory that no server has open: frees unused space, and changes the storage version of
//! a directory in etcd's layout.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use disk::{Disk, RealDisk};
use prost::Message;
use proto::etcdserverpb::InternalRaftRequest;
use proto::raftpb::{Entry, EntryType};
use rustix::fs::{FlockOperation, flock};
use snapshot_db::{Change, ImportError};
use state_machine::Version;
use store::Store;
use thiserror::Error;

use crate::convert::lock_log;
use crate::{DataDir, StorageError, exists};

/// The first release whose databases contain the storage version.
const STORAGE_VERSION_SINCE: (u64, u64) = (3, 6);
/// The oldest release that a directory can be migrated to.
const TARGET_MIN: (u64, u64) = (3, 5);

/// Why a directory was not changed.
#[derive(Debug, Error)]
pub enum MaintainError {
    /// The directory can't be opened, or another process has locked it.
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(transparent)]
    Rewrite(#[from] store::RewriteError),
    #[error(transparent)]
    Sync(#[from] store::SyncError),
    #[error(
        "{} is not the data directory of a member: it has neither member/kv nor member/snap/db", .0.display()
    )]
    NoDatabase(PathBuf),
    #[error("target version {0:?} not supported. Minimal \"3.5\"")]
    TooOld(String),
    #[error("target version {0:?} is not known to this release; --force sets it anyway")]
    TooNew(String),
    #[error(
        "{} has Keelson's format, which has no storage version; convert it to etcd's format with `etcdutl \
         convert --to=bolt --target-version={}`", .0.display(), .1.major_minor()
    )]
    NativeLayout(PathBuf, Version),
    #[error(
        "the log has entries after the last snapshot that etcd {} does not support (entry {}); start the \
         member again until it has saved a snapshot, or use --force", .target.major_minor(), .index
    )]
    NewerEntries { target: Version, index: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Unchanged,
    /// The size of the database in bytes, before and after.
    Rewritten(u64, u64),
}

/// Frees the space of deleted and compacted data.
pub fn defrag(data_dir: &Path, mut report: impl FnMut(u64, u64)) -> Result<Outcome, MaintainError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let dir = DataDir::new(data_dir, None);
    let database = go_database(&*disk, &dir)?;

    // A log in `--wal-dir` is not found here, so it can't be locked. A running member is still detected,
    // because the member also locks its database or store.
    let has_log = exists(&*disk, &dir.wal())?;
    let _locked = has_log.then(|| lock_log(&disk, &dir)).transpose()?;

    match database {
        Some(db) => {
            let _database = lock_database(&db)?;
            rewrite(&*disk, &db, &Change::Nothing, &mut report)
        }
        None => {
            let (store, _) =
                Store::open(disk, dir.store(), store::Options::default()).map_err(StorageError::Store)?;
            let before = store.size();
            store.rewrite_all(report)?;
            store.close()?;
            Ok(Outcome::Rewritten(before, store.size()))
        }
    }
}

/// Changes the storage version to that of release `target`. Unless `force` is set, this fails if `target`
/// is newer than this release, or if the log has entries that `target` does not know.
pub fn migrate(data_dir: &Path, target: Version, force: bool) -> Result<Outcome, MaintainError> {
    let name = || target.major_minor();
    let minor = (target.major, target.minor);
    if minor < TARGET_MIN {
        return Err(MaintainError::TooOld(name()));
    }
    if !force && minor > (state_machine::NEWEST.major, state_machine::NEWEST.minor) {
        return Err(MaintainError::TooNew(name()));
    }

    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let dir = DataDir::new(data_dir, None);
    let Some(db) = go_database(&*disk, &dir)? else {
        return Err(MaintainError::NativeLayout(data_dir.to_owned(), target));
    };
    let mut log = lock_log(&disk, &dir)?;
    let version = (minor >= STORAGE_VERSION_SINCE).then(|| format!("{}.{}.0", target.major, target.minor));
    if snapshot_db::storage_version(&*disk, &db)? == version {
        return Ok(Outcome::Unchanged);
    }

    log.load_data(|entry| !can_apply(entry, target))?;
    let newer = log.wal.replay.entries.iter().find(|entry| !can_apply(entry, target));
    if !force && let Some(entry) = newer {
        return Err(MaintainError::NewerEntries { target, index: entry.index });
    }

    rewrite(&*disk, &db, &Change::StorageVersion(version), &mut |_, _| {})
}

/// Returns the path of etcd's database, or `None` if the directory has Keelson's layout.
fn go_database(disk: &dyn Disk, dir: &DataDir) -> Result<Option<PathBuf>, MaintainError> {
    let db = dir.database();
    match (exists(disk, &dir.store())?, exists(disk, &db)?) {
        (true, _) => Ok(None),
        (false, true) => Ok(Some(db)),
        (false, false) => Err(MaintainError::NoDatabase(dir.path.clone())),
    }
}

/// Takes the `flock` that etcd holds while it runs.
fn lock_database(db: &Path) -> Result<fs::File, MaintainError> {
    let lock = || {
        let file = fs::OpenOptions::new().read(true).write(true).open(db)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        io::Result::Ok(file)
    };
    let file = db.to_owned();
    lock().map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StorageError::Store(store::OpenError::Locked(file)).into(),
        _ => ImportError::Open { file, error }.into(),
    })
}

fn rewrite(
    disk: &dyn Disk,
    db: &Path,
    change: &Change<'_>,
    report: &mut dyn FnMut(u64, u64),
) -> Result<Outcome, MaintainError> {
    let bytes = || {
        let file = disk.open(db).and_then(|file| file.len());
        file.map_err(|error| ImportError::Open { file: db.to_owned(), error })
    };
    let before = bytes()?;
    snapshot_db::rewrite(disk, db, db, change, report)?;
    Ok(Outcome::Rewritten(before, bytes()?))
}

/// Whether members of release `target` can apply the entry.
fn can_apply(entry: &Entry, target: Version) -> bool {
    let data = entry.data.as_deref().unwrap_or_default();
    if entry.r#type() != EntryType::EntryNormal || data.is_empty() {
        return true;
    }

    // An entry that can't be decoded comes from a release before 3.0, not from a newer one, so it is no
    // obstacle.
    let Ok(request) = InternalRaftRequest::decode(data) else {
        return true;
    };

    let minor = (target.major, target.minor);
    let sets = request.cluster_version_set.and_then(|set| Version::parse(&set.ver));
    let is_version_known = sets.is_none_or(|version| (version.major, version.minor) <= minor);
    is_version_known && (request.downgrade_version_test.is_none() || minor >= STORAGE_VERSION_SINCE)
}
