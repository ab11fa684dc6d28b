//! Converts a data directory from Keelson's layout to etcd's and back, while no server has it open.
//!
//! The raft log and the `.snap` files are the same in both layouts. Only the database is converted, at the
//! same applied index, between `member/kv` and `member/snap/db`. The new database is durable before the old
//! one is renamed. So after a crash, one of the two servers can start from the directory, and another call
//! completes the conversion. The lock on the log prevents both kinds of servers from starting meanwhile.
//!
//! For etcd, a new snapshot at the applied index becomes the beginning of the log. Its `.snap` file contains
//! the members and the cluster version, because etcd up to 3.5 reads them there. The snapshot also keeps
//! those releases from applying earlier entries. They would exit at an entry that sets a cluster version
//! above their own, even if a later entry lowers the version again.

use std::fmt;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use disk::{Disk, RealDisk};
use snapshot_db::Export;
pub use state_machine::Version;
use thiserror::Error;
use wal::Wal;

use crate::removal::{self, CONVERTED};
use crate::survey::ReadLog;
use crate::{DataDir, Options, Storage, StorageError, exists};

/// The reason why a directory was not converted. The directory can still be used as before.
#[derive(Debug, Error)]
pub enum ConvertError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(
        "{} is not the data directory of a member: it has neither member/kv nor member/snap/db", .0.display()
    )]
    NoDatabase(PathBuf),
    #[error(
        "{data_dir} is at cluster version {cluster}, and etcd {target} does not start from it; downgrade \
         the cluster first, while it is running: `etcdctl downgrade enable X.Y` (etcdctl 3.6 or newer), \
         one minor version at a time, until /version of its members shows etcdcluster {target}. If \
         /version already shows that, start this member once, so that it stores the new cluster version",
        data_dir = data_dir.display(), target = target.major_minor(), cluster = cluster.major_minor()
    )]
    ClusterVersionTooHigh { data_dir: PathBuf, cluster: Version, target: Version },
    #[error("cannot read the store: {0}")]
    Read(#[from] mvcc::ReadError),
    #[error(transparent)]
    Freeze(#[from] store::SyncError),
    #[error("cannot write {}: {error}", path.display())]
    Write { path: PathBuf, error: io::Error },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConversionReport {
    /// The path of the new database.
    database: PathBuf,
    /// The new path of the old database, or `None` if there was nothing to convert.
    old_database: Option<PathBuf>,
    /// The cluster version. Older releases refuse to start from the directory.
    cluster_version: Option<Version>,
    /// The size of the database in etcd's format, from which the operator can choose etcd's quota.
    etcd_bytes: Option<u64>,
}

impl fmt::Display for ConversionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.old_database {
            Some(old) => write!(
                f,
                "Converted: the new database is {}; the previous one was kept as {}",
                self.database.display(),
                old.display()
            )?,
            None => write!(f, "Nothing to convert: the database is already {}", self.database.display())?,
        }
        if let Some(bytes) = self.etcd_bytes {
            write!(
                f,
                "\nUncompressed, it has {bytes} bytes. If etcd's --quota-backend-bytes (by default \
                 2147483648) is below {}, raise it, because a member at its quota stops writes in the \
                 whole cluster",
                2 * bytes
            )?;
        }
        match self.cluster_version {
            Some(version) => write!(
                f,
                "\nCluster version {}: older releases refuse to start from this directory",
                version.major_minor()
            ),
            None => Ok(()),
        }
    }
}

/// Converts a directory to etcd's layout. Fails if the cluster version is too high for etcd release `target`.
/// `now` becomes part of the names of files that are moved aside.
pub fn to_bolt(
    dir: &DataDir,
    target: Option<Version>,
    now: SystemTime,
) -> Result<ConversionReport, ConvertError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let db = dir.database();
    if !exists(&*disk, &dir.store())? {
        return nothing_to_do(&*disk, dir, db);
    }

    // Open the directory as a start would. That also handles an existing database of etcd, which must never
    // be overwritten.
    let (mut storage, _) = Storage::open_existing(disk.clone(), dir, &Options::default(), now)?;
    let export = Export::new(storage.store.snapshot()?, storage.recovered.commit.compact_revision);

    let cluster_version = cluster_version(&export);
    if let (Some(cluster), Some(target)) = (cluster_version, target)
        && cluster.minor_version() > target.minor_version()
    {
        return Err(ConvertError::ClusterVersionTooHigh { data_dir: dir.path.clone(), cluster, target });
    }

    // Older releases of etcd read the members from this snapshot, and must not apply the entries before it.
    if storage.restored.applied > 0 {
        storage.begin_log_after_store()?;
    }
    let etcd_bytes = Some(export.len());
    write_db(&*disk, export, &db)?;

    // Only the store is closed. The log stays locked until the conversion is complete.
    drop((storage.store, storage.recovered));
    let old = removal::keep_original(&*disk, &dir.store(), CONVERTED, now)?;
    Ok(ConversionReport { database: db, old_database: Some(old), cluster_version, etcd_bytes })
}

fn cluster_version(export: &Export) -> Option<Version> {
    let rows = export.snapshot().tables().get(&mvcc::Table::Cluster)?;
    let version = rows.get(&b"clusterVersion"[..])?;
    Version::parse(std::str::from_utf8(version).ok()?)
}

/// Converts a directory to Keelson's layout.
pub fn to_native(dir: &DataDir, now: SystemTime) -> Result<ConversionReport, ConvertError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    if !exists(&*disk, &dir.database())? {
        return nothing_to_do(&*disk, dir, dir.store());
    }
    let (_, old_database) = Storage::open_existing(disk, dir, &Options::default(), now)?;
    Ok(ConversionReport { database: dir.store(), old_database, cluster_version: None, etcd_bytes: None })
}

/// Returns the report for a directory that already has the requested layout. Fails if there is no database at
/// all.
fn nothing_to_do(
    disk: &dyn Disk,
    dir: &DataDir,
    database: PathBuf,
) -> Result<ConversionReport, ConvertError> {
    if exists(disk, &database)? {
        let is_of_etcd = database == dir.database();
        let size = || disk.open(&database).and_then(|file| file.len()).ok();
        Ok(ConversionReport {
            etcd_bytes: is_of_etcd.then(size).flatten(),
            database,
            old_database: None,
            cluster_version: None,
        })
    } else {
        Err(ConvertError::NoDatabase(dir.path.clone()))
    }
}

/// Reads and locks the raft log. The lock is held until the result is dropped.
pub(crate) fn lock_log(disk: &Arc<dyn Disk>, dir: &DataDir) -> Result<ReadLog, StorageError> {
    if Wal::exists(&**disk, &dir.wal())? {
        ReadLog::of(disk, dir)
    } else {
        Err(StorageError::GoLogMissing(dir.path.clone()))
    }
}

/// Writes the database to a temporary file, and renames it when it is durable.
fn write_db(disk: &dyn Disk, export: Export, db: &Path) -> Result<(), ConvertError> {
    let tmp = disk::with_suffix(db, ".tmp");
    let file = disk.create(&tmp).map_err(error_at(&tmp))?;

    let mut offset = 0;
    let mut failed = None;
    export.write(|piece| {
        failed = file.write_at(&[IoSlice::new(&piece)], offset).err();
        offset += piece.len() as u64;
        failed.is_none()
    })?;
    if let Some(error) = failed {
        return Err(error_at(db)(error));
    }

    disk::publish(disk, &*file, &tmp, db, disk::IfTaken::Fail).map_err(error_at(db))
}

fn error_at(path: &Path) -> impl FnOnce(io::Error) -> ConvertError {
    move |error| ConvertError::Write { path: path.to_owned(), error }
}
