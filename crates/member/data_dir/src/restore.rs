//! Creates the data directory for a member of a new cluster from a backup.
//!
//! The directory has either [`Layout`]. The log contains only the entries that add the bootstrap members of
//! the new cluster. Their IDs are computed from their URLs and the token, as for any new cluster. So each
//! member has to be restored from the same backup, with the same cluster and token in the flags.
//!
//! Each restored member starts in a term above all former terms. With the same token as before, the IDs are
//! those of the former cluster. So a member with data from before the restore could otherwise win an election
//! with its longer log or higher term, and replace the new cluster's entries.
//!
//! The member's directory is built in a [`Workspace`] within the data directory, and then moved to its final
//! path by one rename.

use std::io;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{self, SHA256};
use disk::{Disk, File, RealDisk};
use initial_cluster::{Bootstrap, InitialCluster, InitialClusterError, Url, check_initial_cluster};
use prost::Message;
use proto::etcdserverpb::{self, Metadata};
use proto::raftpb::{HardState, Snapshot, SnapshotMetadata};
use snapshot_db::{Bump, Change, ImportError, NewCluster, Outcome, Rewind, v2store};
use state_machine::membership::bootstrap_entries;
use thiserror::Error;
use wal::{SnapDir, Wal};

use logging::fields::json;

use crate::removal::{self, LOCK, NewDir};
use crate::{BOOTSTRAP_TERM, DataDir, RESTORED_VOTE, StorageError, earlier_data, record_of};

/// The size of the SHA-256 hash at the end of a backup. Without the hash, the file's size is a multiple of
/// `SECTOR_BYTES`.
const HASH_BYTES: u64 = 32;
/// The page size of every bbolt database is a multiple of this size.
pub const SECTOR_BYTES: u64 = 512;
const READ_BYTES: usize = 1 << 20;

/// The name of the [`Workspace`] in a data directory.
const WORKSPACE: &str = "unfinished-restore";

/// The name of an empty file in the directory `member`. See [`Workspace::mark_as_unattended`].
const UNATTENDED: &str = "restored-if-empty";

/// The form in which a restored directory has its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// etcd's database, from which both etcd and Keelson can start. Keelson converts it at the first start,
    /// and keeps the original.
    #[default]
    Bolt,
    /// Keelson's store. etcd refuses the directory, because its log begins with a snapshot that etcd has no
    /// database for.
    Native,
}

impl Layout {
    /// The path of the database or the store in `dir`.
    fn path_in(self, dir: &DataDir) -> PathBuf {
        match self {
            Layout::Bolt => dir.database(),
            Layout::Native => dir.store(),
        }
    }

    /// Creates the database or the store at `path` from a backup, atomically and durably. `report` gets the
    /// number of bytes done, and the total.
    pub fn write(
        self,
        disk: &Arc<dyn Disk>,
        backup: &Path,
        path: &Path,
        cluster: NewCluster<'_>,
        report: &mut dyn FnMut(u64, u64),
    ) -> Result<Outcome, ImportError> {
        match self {
            Layout::Bolt => snapshot_db::rewrite(&**disk, backup, path, &Change::NewCluster(cluster), report),
            Layout::Native => snapshot_db::restore_file(disk, backup, path, cluster, report),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Restore {
    /// A backup, or the database of a member that is stopped.
    pub backup: PathBuf,
    pub data_dir: PathBuf,
    /// The directory of the log, or `None` if the log is in `data_dir`.
    pub wal_dir: Option<PathBuf>,
    pub layout: Layout,
    /// The name of this member in `initial_cluster`.
    pub name: String,
    /// All members of the new cluster.
    pub initial_cluster: InitialCluster,
    /// Distinguishes the new cluster from others with the same URLs.
    pub token: String,
    /// The peer URLs of this member.
    pub advertise_peer: Vec<Url>,
    /// Whether to accept a file without a hash. A hash that is there must be right.
    pub skip_hash_check: bool,
    /// In a cluster of one, [`Bump::Above`] also passes the revisions of the member's former data.
    pub rewind: Rewind,
    /// Whether the new cluster makes its own history the default of its archive.
    pub chooses_history: bool,
    /// The current time, which determines the first raft term.
    pub now: SystemTime,
}

/// A progress callback. It gets the name of the current step, the number of bytes done, and the total.
pub type OnStepProgress<'a> = &'a mut dyn FnMut(&'static str, u64, u64);

#[derive(Debug, Error)]
pub enum RestoreError {
    /// The flags do not describe a cluster with this member.
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    #[error("data-dir {0:?} not empty or could not be read")]
    DataDirNotEmpty(PathBuf),
    #[error("another restore into {0:?} is running")]
    Running(PathBuf),
    #[error(transparent)]
    Move(Box<StorageError>),
    #[error("wal-dir {0:?} exists")]
    WalDirExists(PathBuf),
    #[error("cannot read {}: {error}", path.display())]
    Backup { path: PathBuf, error: io::Error },
    #[error("snapshot missing hash but --skip-hash-check=false")]
    HashMissing,
    /// The file does not have the hash that is stored at its end.
    #[error("expected sha256 {expected}, got {found}")]
    HashMismatch { expected: String, found: String },
    /// The file is not a database, or it is damaged.
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error("cannot write {}: {error}", path.display())]
    Write { path: PathBuf, error: io::Error },
    #[error("cannot write the log: {0}")]
    Log(#[from] wal::WriteError),
}

/// Runs the checks of [`restore`] that do not depend on the backup.
pub fn check(restore: &Restore) -> Result<(), RestoreError> {
    check_initial_cluster(&restore.name, &restore.initial_cluster, &restore.advertise_peer)?;
    check_no_data(&RealDisk, restore)
}

/// Creates the data directory from the backup. After a failure, removes what it has created.
pub fn restore(
    workspace: Workspace,
    restore: &Restore,
    report: OnStepProgress<'_>,
) -> Result<Outcome, RestoreError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    workspace.finish(restore, |path, new_cluster| {
        let write = |report: OnStepProgress<'_>| {
            let mut written = |done, total| report("writing", done, total);
            restore.layout.write(&disk, &restore.backup, path, new_cluster, &mut written)
        };
        write_while_checking_hash(restore, write, report)
    })
}

/// Runs `write` while another thread checks the hash of the backup, which can take as long as the writing.
/// The written file stays in the workspace until both have succeeded.
fn write_while_checking_hash(
    restore: &Restore,
    write: impl FnOnce(OnStepProgress<'_>) -> Result<Outcome, ImportError>,
    report: OnStepProgress<'_>,
) -> Result<Outcome, RestoreError> {
    let backup = restore.backup.as_path();
    let read_error = |error| RestoreError::Backup { path: backup.to_owned(), error };
    let bytes = RealDisk.open(backup).and_then(|file| file.len()).map_err(read_error)?;
    if bytes % SECTOR_BYTES != HASH_BYTES {
        return if restore.skip_hash_check { Ok(write(report)?) } else { Err(RestoreError::HashMissing) };
    }

    thread::scope(|scope| {
        // The progress of the check is shown only after the writing. Earlier reports are dropped.
        let (sender, progress) = sync_channel(0);
        let check = move || {
            check_hash(&RealDisk, backup, &mut |step, done, total| {
                let _ = sender.try_send((step, done, total));
            })
        };
        let checking = thread::Builder::new().spawn_scoped(scope, check).map_err(read_error)?;

        let written = write(&mut *report);
        for (step, done, total) in progress {
            report(step, done, total);
        }

        // A wrong hash is reported first, because it explains any damage that the writing has found.
        let has_hash = checking.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        if !has_hash {
            return Err(RestoreError::HashMissing);
        }
        Ok(written?)
    })
}

/// The paths within the [`Workspace`] of a restore into `data_dir`.
pub fn workspace_in(data_dir: &Path) -> DataDir {
    DataDir::new(&data_dir.join(WORKSPACE), None)
}

/// Whether a restore into this directory is running, or was killed before it moved the member's directory to
/// its final path.
pub fn is_unfinished(disk: &dyn Disk, dir: &DataDir) -> bool {
    let workspace = dir.path.join(WORKSPACE);
    let exists = |path: &Path| disk.exists(path).unwrap_or(false);
    exists(&workspace)
        && (exists(&workspace.join("member")) || !Wal::exists(disk, &dir.wal()).unwrap_or(false))
}

/// Whether the directory was created after [`Workspace::mark_as_unattended`].
pub fn is_unattended(disk: &dyn Disk, dir: &DataDir) -> bool {
    disk.exists(&dir.member().join(UNATTENDED)).unwrap_or(false)
}

/// The directory in which a restore works. It is within the data directory, so it is on the same volume, and
/// a member that is started there sees that the restore has not ended. Dropping the value removes the
/// directory, or only its files if an earlier restore had left it.
pub struct Workspace {
    dir: NewDir,
    /// This field comes last, so that it is dropped after the directory is removed.
    marker: Marker,
}

/// If it has the path of a workspace when it is dropped, creates that as an empty directory. A runbook that
/// ignores the exit status then can't start the member without data.
struct Marker(Option<PathBuf>);

impl Drop for Marker {
    fn drop(&mut self) {
        if let Some(path) = &self.0
            && let Err(error) = disk::create_dir(&RealDisk, path)
        {
            tracing::warn!(
                path = %path.display(),
                %error,
                cure = "do not start the member until a restore has succeeded",
                "cannot mark the restore as unfinished"
            );
        }
    }
}

impl Workspace {
    /// Checks the settings, and creates and locks the workspace. Removes the files of a killed restore.
    pub fn begin(restore: &Restore) -> Result<Self, RestoreError> {
        check(restore)?;
        let path = restore.data_dir.join(WORKSPACE);
        let created = match NewDir::create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => None,
            created => Some(created.map_err(error_at(&path))?),
        };

        // The workspace belongs to the restore that locks it, which need not be the one that created it. If
        // the lock file is already unlinked, another restore has just ended and removed it.
        let lock = RealDisk.create(&path.join(LOCK)).map_err(error_at(&path))?;
        let is_locked = lock.try_lock().map_err(error_at(&path))?;
        if !is_locked || !lock.has_name().map_err(error_at(&path))? {
            if let Some(dir) = created {
                dir.keep();
            }
            return Err(RestoreError::Running(restore.data_dir.clone()));
        }

        let is_new = created.is_some();
        let dir = match created {
            Some(dir) => dir,
            // A workspace that existed, but was not locked, was left by a restore that was killed.
            None => {
                let left_log =
                    restore.wal_dir.as_ref().filter(|it| it.exists() && has_left_log(&RealDisk, restore));
                if let Some(wal_dir) = left_log {
                    removal::set_aside(&RealDisk, wal_dir, "its restore has not ended", restore.now)
                        .map_err(moving)?;
                }
                NewDir::take_over(&path).map_err(error_at(&path))?
            }
        };
        let workspace =
            Workspace { dir: dir.with_lock(lock), marker: Marker((!is_new).then(|| path.clone())) };
        RealDisk.sync_dir(&restore.data_dir).map_err(error_at(&path))?;

        // Another restore may have finished since the first check.
        if is_new {
            check_no_data(&RealDisk, restore)?;
        }
        Ok(workspace)
    }

    /// Records that no operator has ordered this restore, so that the member will wait for all its peers.
    pub fn mark_as_unattended(&self) -> Result<(), RestoreError> {
        let member = self.dir.path().join("member");
        disk::create_dir(&RealDisk, &member).map_err(error_at(&member))?;
        disk::replace_file(&RealDisk, &member.join(UNATTENDED), &[]).map_err(error_at(&member))
    }

    /// Ends a restore that is refused. No member starts in the data directory until another restore succeeds.
    pub fn leave_unfinished(mut self) {
        self.marker.0 = Some(self.dir.path().to_owned());
    }

    /// Ends a restore that is not needed, so that the member can start.
    pub fn skip(mut self) {
        self.marker.0 = None;
    }

    /// Creates a directory for temporary files.
    pub fn scratch(&self) -> Result<NewDir, RestoreError> {
        let path = self.dir.path().join("scratch");
        NewDir::create(&path).map_err(error_at(&path))
    }

    /// Creates the member's directory. `write_db` must create the database or the store, as the layout
    /// demands, at the path that it is given, atomically and durably.
    pub fn finish<E: From<RestoreError>>(
        mut self,
        restore: &Restore,
        write_db: impl FnOnce(&Path, NewCluster<'_>) -> Result<Outcome, E>,
    ) -> Result<Outcome, E> {
        let place = restore.data_dir.join("member");
        let member = self.dir.path().join("member");
        let wal_dir = restore.wal_dir.clone().unwrap_or_else(|| place.join("wal"));
        tracing::info!(
            path = %restore.backup.display(),
            "wal-dir" = %wal_dir.display(),
            "data-dir" = %restore.data_dir.display(),
            "snap-dir" = %place.join("snap").display(),
            "restoring snapshot"
        );

        // A log within the member's directory is built in the workspace too, and is moved with it.
        let absolute = |path: &Path| std::path::absolute(path).map_err(error_at(path));
        let wal_dir = match absolute(&wal_dir)?.strip_prefix(absolute(&place)?) {
            Ok(within) => member.join(within),
            Err(_) => wal_dir,
        };

        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let mut new_log = None;
        let outcome = write_member(&disk, restore, &wal_dir, wal::Options::default(), |path, cluster| {
            let outcome = write_db(path, cluster)?;

            // The log's directory may exist by now. A failure removes it only if it was created here.
            let created = (!wal_dir.exists()).then(|| NewDir::create(&wal_dir));
            new_log = created.transpose().map_err(error_at(&wal_dir))?;
            Ok::<_, E>(outcome)
        })?;

        removal::remove_empty_dirs(&place);
        complete(&*disk, restore)?;
        if let Some(new_log) = new_log {
            new_log.keep();
        }
        self.marker.0 = None;
        log_result(restore);
        Ok(outcome)
    }
}

/// Creates the member's directory in the workspace, and then its log in `wal_dir`. See [`Workspace::finish`],
/// which also guards and cleans up the directories.
pub fn write_member<E: From<RestoreError>>(
    disk: &Arc<dyn Disk>,
    restore: &Restore,
    wal_dir: &Path,
    log_options: wal::Options,
    write_db: impl FnOnce(&Path, NewCluster<'_>) -> Result<Outcome, E>,
) -> Result<Outcome, E> {
    let workspace = workspace_in(&restore.data_dir);
    let snap_dir = workspace.snapshots();
    disk::create_dir(&**disk, &snap_dir).map_err(error_at(&snap_dir))?;

    let bootstrap = bootstrap_of(restore);
    let new_cluster = NewCluster {
        members: &bootstrap.members,
        index: bootstrap.members.len() as u64,
        term: BOOTSTRAP_TERM,
        rewind: rewind_of(restore),
        chooses_history: restore.chooses_history,
    };
    let outcome = write_db(&restore.layout.path_in(&workspace), new_cluster.clone())?;

    let metadata = Metadata { node_id: bootstrap.id.0, cluster_id: bootstrap.cluster_id.0 };
    write_log(disk, &snap_dir, wal_dir, log_options, &metadata, &new_cluster, restore.now)?;
    Ok(outcome)
}

/// Completes a restore after [`write_member`], by moving the member's directory to its final path.
pub fn complete(disk: &dyn Disk, restore: &Restore) -> Result<(), RestoreError> {
    let member = workspace_in(&restore.data_dir).member();
    removal::move_to_free_name(disk, &member, &restore.data_dir.join("member")).map_err(moving)
}

fn bootstrap_of(restore: &Restore) -> Bootstrap {
    Bootstrap::of_new_cluster(&restore.name, &restore.initial_cluster, &restore.token)
}

fn log_result(restore: &Restore) {
    let bootstrap = bootstrap_of(restore);
    for member in &bootstrap.members {
        tracing::info!(
            "cluster-id" = %bootstrap.cluster_id,
            "local-member-id" = %bootstrap.id,
            "added-peer-id" = %member.id,
            "added-peer-peer-urls" = json(&member.peer_urls),
            "added-peer-is-learner" = member.is_learner,
            "added member"
        );
    }
    tracing::info!(
        path = %restore.backup.display(),
        "data-dir" = %restore.data_dir.display(),
        "restored snapshot"
    );
}

/// Raises a bump that the operator has not given above the member's former data. In a larger cluster, the
/// other machines may have no such data, and all must use the same bump.
fn rewind_of(restore: &Restore) -> Rewind {
    match restore.rewind.bump {
        Bump::Above(used) if restore.initial_cluster.len() == 1 => {
            let bump = Bump::Above(used.max(earlier_data::bumped_revision(restore)));
            Rewind { bump, ..restore.rewind }
        }
        _ => restore.rewind,
    }
}

/// Returns an error if existing data would be overwritten.
fn check_no_data(disk: &dyn Disk, restore: &Restore) -> Result<(), RestoreError> {
    let exists = |path: &Path| disk.exists(path).map_err(error_at(path));
    let data_dir = &restore.data_dir;
    // A member that was refused because of an unfinished restore leaves empty directories, which do not count
    // as data.
    let is_unfinished = exists(&data_dir.join(WORKSPACE))?;
    let counts = |path: &Path| !(is_unfinished && removal::has_no_files(path));

    let is_data = |name: &String| {
        !removal::stays_in_data_dir(name) && name != WORKSPACE && counts(&data_dir.join(name))
    };
    if exists(data_dir)? && disk.list(data_dir).map_err(error_at(data_dir))?.iter().any(is_data) {
        return Err(RestoreError::DataDirNotEmpty(data_dir.clone()));
    }

    match &restore.wal_dir {
        Some(wal_dir) if exists(wal_dir)? && counts(wal_dir) && !has_left_log(disk, restore) => {
            Err(RestoreError::WalDirExists(wal_dir.clone()))
        }
        _ => Ok(()),
    }
}

/// Whether a killed restore may have created a log outside its workspace. A restore creates the log only
/// after it has written the database or the store.
fn has_left_log(disk: &dyn Disk, restore: &Restore) -> bool {
    let workspace = workspace_in(&restore.data_dir);
    let has_keys =
        [workspace.database(), workspace.store()].iter().any(|it| disk.exists(it).unwrap_or(false));
    let is_outside = |wal_dir: &PathBuf| !restore.data_dir.starts_with(wal_dir);
    restore.wal_dir.as_ref().is_some_and(is_outside) && has_keys
}

/// Compares the hash at the end of a backup with that of the data before it. Returns `false` if there is no
/// hash, as in a copy of a member's database.
pub fn check_hash(disk: &dyn Disk, backup: &Path, report: OnStepProgress<'_>) -> Result<bool, RestoreError> {
    let read_error = |error| RestoreError::Backup { path: backup.to_owned(), error };
    let file = disk.open(backup).map_err(read_error)?;
    let bytes = file.len().map_err(read_error)?;
    if bytes % SECTOR_BYTES != HASH_BYTES {
        return Ok(false);
    }

    let total = bytes - HASH_BYTES;
    let found = hash(&*file, total, &mut |done| report("checking", done, total));
    let found = found.map_err(read_error)?;
    let mut expected = vec![0; HASH_BYTES as usize];
    file.read_exact_at(&mut expected, total).map_err(read_error)?;

    if found == expected {
        Ok(true)
    } else {
        let hex = |hash: &[u8]| hash.iter().map(|byte| format!("{byte:02x}")).collect();
        Err(RestoreError::HashMismatch { expected: hex(&expected), found: hex(&found) })
    }
}

fn hash(file: &dyn File, bytes: u64, progress: &mut dyn FnMut(u64)) -> io::Result<Vec<u8>> {
    let mut hash = digest::Context::new(&SHA256);
    let mut buffer = vec![0; READ_BYTES];
    let mut offset = 0;
    while offset < bytes {
        let wanted = (bytes - offset).min(READ_BYTES as u64) as usize;
        file.read_exact_at(&mut buffer[..wanted], offset)?;
        hash.update(&buffer[..wanted]);
        offset += wanted as u64;
        progress(offset);
    }
    Ok(hash.finish().as_ref().to_vec())
}

/// Creates a log with the entries that add the bootstrap members, and a snapshot after them. Members start
/// from the snapshot, so no earlier entries are needed.
fn write_log(
    disk: &Arc<dyn Disk>,
    snap_dir: &Path,
    wal_dir: &Path,
    options: wal::Options,
    metadata: &Metadata,
    new_cluster: &NewCluster<'_>,
    now: SystemTime,
) -> Result<(), RestoreError> {
    // The cluster version is left out, because the new cluster determines its own.
    let members: Vec<_> = new_cluster.members.iter().map(etcdserverpb::Member::from).collect();
    let snapshot = Snapshot {
        data: Some(v2store::encode(&members, [], None).into()),
        metadata: Some(SnapshotMetadata {
            conf_state: Some(new_cluster.conf_state()),
            index: new_cluster.index,
            term: new_cluster.term,
        }),
    };

    let state = HardState { term: restored_term(now), vote: RESTORED_VOTE, commit: new_cluster.index };
    let snaps = SnapDir::open(disk.clone(), snap_dir).map_err(error_at(snap_dir))?;
    snaps.save(&snapshot).map_err(error_at(snap_dir))?;
    let entries = bootstrap_entries(new_cluster.members);
    let metadata = metadata.encode_to_vec();
    let log = Wal::create_with(disk.clone(), wal_dir, &metadata, &entries, Some(&state), options);
    let mut log = log.map_err(error_at(wal_dir))?;
    log.save_snapshot(&record_of(&snapshot));
    log.sync()?;
    log.close().map_err(error_at(wal_dir))
}

/// Returns the first term of a restored or forced member: the Unix time in seconds. No cluster has had that
/// many elections, and a later restore gets a higher term. The members need not start in the same term,
/// because raft continues in the highest one.
pub(crate) fn restored_term(now: SystemTime) -> u64 {
    let since_1970 = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    since_1970.as_secs().max(BOOTSTRAP_TERM)
}

fn moving(error: StorageError) -> RestoreError {
    RestoreError::Move(Box::new(error))
}

fn error_at(path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    move |error| RestoreError::Write { path: path.to_owned(), error }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::IoSlice;

    use sim_disk::SimDisk;

    use super::*;

    #[test]
    fn hash_of_a_backup_is_checked_if_it_has_one() {
        let check = |data: &[u8], hash: &[u8]| {
            let (disk, path) = (SimDisk::new(), Path::new("/backup"));
            disk::replace_file(&disk, path, &[IoSlice::new(data), IoSlice::new(hash)]).unwrap();
            check_hash(&disk, path, &mut |_, _, _| {})
        };
        let data = vec![7; READ_BYTES + SECTOR_BYTES as usize];
        let hash = digest::digest(&SHA256, &data);

        assert_matches!(check(&data, hash.as_ref()), Ok(true));
        assert_matches!(check(&data, &[]), Ok(false));
        assert_matches!(check(&data[..READ_BYTES], hash.as_ref()), Err(RestoreError::HashMismatch { .. }));
    }
}
