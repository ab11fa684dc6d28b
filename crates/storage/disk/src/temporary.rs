//! Temporary files and directories for commands that share a directory with other processes and hosts.
//!
//! Every temporary file has a random name, so two commands never write to the same file. That guarantee
//! does not depend on locks, which some network file systems lack or do not share between hosts.
//!
//! Locks serve only to recognize the leftovers of a killed command, which the next command in the same
//! directory removes. A file is named `keelson-<scope>-<random>.part`, and is locked while it is in use. The
//! scope identifies the running kernel and the file system, within which a lock is always visible.
//!
//! A file must be opened to test its lock. On mounted object storage, that can truncate a file that another
//! process is uploading. So only a file of the same scope on a local file system is tested at once. Any other
//! file is left alone until it has not changed for [`ABANDONED_AFTER`].

use std::fs::{self, File, Metadata, OpenOptions};
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{FlockOperation, flock};
use rustix::io::{Errno, retry_on_intr};

use crate::real::{DIR_MODE, FILE_MODE};
use crate::{
    Disk, IfTaken, RealDisk, check_close, create_dir, parent, platform, remove_dir_if_exists, with_suffix,
};

const PREFIX: &str = "keelson-";
const SUFFIX: &str = ".part";

/// The scope in a temporary file's name is computed with this prefix. With another value, the files that the
/// previous release has left would seem to belong to another scope.
const SCOPE_VERSION: &[u8] = b"2";

/// A [`TempDir`] has the name of its lock file, followed by this suffix.
const DIR_SUFFIX: &str = ".d";

/// If a temporary file's lock may be invisible to this process, or is not safe to test, the file counts as in
/// use until it has not changed for this long.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

/// The most attempts to create a file. An attempt fails if another command removes the file before it is
/// locked.
const ATTEMPTS_MAX: usize = 16;

/// A file that no other process writes. Dropping the value removes the file, unless it was published.
pub struct TempFile {
    file: File,
    path: PathBuf,
}

impl TempFile {
    /// Creates a file in `dir` that only its owner may read. Removes the leftovers of killed commands there.
    pub fn create_in(dir: &Path) -> io::Result<TempFile> {
        TempFile::with_mode_in(dir, FILE_MODE)
    }

    /// Like [`create_in`](Self::create_in), with the permissions `mode`, less the umask.
    pub fn with_mode_in(dir: &Path, mode: u32) -> io::Result<TempFile> {
        let scope = lock_scope(dir)?;
        for _ in 0..ATTEMPTS_MAX {
            let random = RandomState::new().hash_one(std::process::id());
            let path = dir.join(format!("{PREFIX}{scope}-{random:016x}{SUFFIX}"));
            let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path)?;
            let created = TempFile { file, path };

            // Until the file is locked, another command may take it for a leftover.
            let is_being_removed =
                lock(&created.file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);
            if !is_being_removed && created.path.try_exists()? {
                let local_scope = created.is_local().then_some(scope.as_str());
                remove_leftovers(dir, local_scope, &created);
                return Ok(created);
            }
        }
        Err(io::Error::other("another process keeps removing the temporary file"))
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    /// Whether the file is known to be on this machine, rather than on a FUSE or network file system.
    pub fn is_local(&self) -> bool {
        platform::is_local(&self.file)
    }

    /// Syncs the file, and gives it the name `to` in the same directory, atomically and durably. Keep
    /// any duplicate of the descriptor open until this returns: see [`check_close`].
    pub fn publish(self, to: &Path, taken: IfTaken) -> io::Result<()> {
        self.file.sync_all()?;
        check_close(&self.file)?;

        // On NFS, only a hard link refuses an existing name atomically. If linking fails, the rename either
        // works or reports the cause.
        let is_linked = taken == IfTaken::Fail && fs::hard_link(&self.path, to).is_ok();
        if !is_linked {
            RealDisk.rename(&self.path, to, taken)?;
        }
        drop(self);

        match RealDisk.sync_dir(parent(to)) {
            // A directory that this user may write but not read cannot be synced.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
            synced => synced,
        }
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// A directory that no other process uses. Dropping the value removes the directory and its content.
pub struct TempDir {
    path: PathBuf,
    /// The lock file is beside the directory, because NFS cannot remove a directory with an open file.
    _lock: TempFile,
}

impl TempDir {
    /// Creates a private directory in `dir`. Removes the leftovers of killed commands there.
    pub fn create_in(dir: &Path) -> io::Result<TempDir> {
        let lock = TempFile::create_in(dir)?;
        let path = with_suffix(&lock.path, DIR_SUFFIX);
        fs::DirBuilder::new().mode(DIR_MODE).create(&path)?;
        Ok(TempDir { path, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Creates a file that only its owner may read, and its directory. The file gets its name only when it is
/// complete. Fails if the name exists.
pub fn create_private_file(path: &Path, content: &[u8]) -> io::Result<()> {
    create_dir(&RealDisk, parent(path))?;
    let temporary = TempFile::create_in(parent(path))?;
    temporary.file().write_all(content)?;
    temporary.publish(path, IfTaken::Fail)
}

fn lock(file: &File, operation: FlockOperation) -> Result<(), Errno> {
    retry_on_intr(|| flock(file, operation))
}

/// Identifies the running kernel and the file system of `dir`. The boot ID is preferred to the host name,
/// because all containers on a machine share it.
fn lock_scope(dir: &Path) -> io::Result<String> {
    let mut hasher = DefaultHasher::new();
    hasher.write(SCOPE_VERSION);
    match fs::read_to_string("/proc/sys/kernel/random/boot_id") {
        Ok(boot_id) => boot_id.hash(&mut hasher),
        Err(_) => rustix::system::uname().nodename().hash(&mut hasher),
    }
    dir.metadata()?.dev().hash(&mut hasher);
    Ok(format!("{:016x}", hasher.finish()))
}

/// Returns the scope in the name of a temporary file, or `None` for any other name.
fn scope_in(name: &str) -> Option<&str> {
    let (scope, random) = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.split_once('-')?;
    let is_number = |text: &str| text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_number(scope) && is_number(random)).then_some(scope)
}

/// `local_scope` is the scope of `dir`, or `None` if its file system is not local. Errors are ignored,
/// because a leftover that cannot be removed must not fail the command.
fn remove_leftovers(dir: &Path, local_scope: Option<&str>, own: &TempFile) {
    let Ok(own_metadata) = own.file.metadata() else { return };
    for name in RealDisk.list(dir).unwrap_or_default() {
        let path = dir.join(&name);
        if let Some(scope) = scope_in(&name)
            && path != own.path
        {
            let _ = remove_if_abandoned(&path, Some(scope) == local_scope, &own_metadata);
        }
    }
}

/// `own` describes a file that this process has just created. It gives the current user and time as the file
/// server sees them.
fn remove_if_abandoned(path: &Path, is_local: bool, own: &Metadata) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if !found.is_file() || found.uid() != own.uid() {
        return Ok(());
    }

    let dir = with_suffix(path, DIR_SUFFIX);
    let changed = found.modified()?.max(last_change(&dir));
    let is_old = own.modified()?.duration_since(changed).is_ok_and(|age| age >= ABANDONED_AFTER);
    if !is_local && !is_old {
        return Ok(());
    }

    // Never open another command's file for writing. NFS then allows only a shared lock.
    let file = OpenOptions::new().read(true).open(path)?;
    let is_abandoned = match lock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => true,
        Err(Errno::WOULDBLOCK) => false,
        // The file system has no locks.
        Err(_) => is_old,
    };
    if is_abandoned {
        // The file goes last, so that the next command finds the rest if this one is killed too.
        remove_dir_if_exists(&RealDisk, &dir)?;
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Returns the latest modification time in a directory tree, or the epoch if the tree does not exist.
fn last_change(path: &Path) -> SystemTime {
    let Ok(found) = path.symlink_metadata() else { return SystemTime::UNIX_EPOCH };
    let changed = found.modified().unwrap_or(SystemTime::UNIX_EPOCH);
    if !found.is_dir() {
        return changed;
    }
    let names = RealDisk.list(path).unwrap_or_default();
    names.iter().map(|name| last_change(&path.join(name))).fold(changed, SystemTime::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER_SCOPE: &str = "0123456789abcdef";

    fn file_with(dir: &Path, content: &str) -> TempFile {
        let temporary = TempFile::create_in(dir).unwrap();
        temporary.file().write_all(content.as_bytes()).unwrap();
        temporary
    }

    /// Creates the leftovers of a killed command: an unlocked file, its directory, and a file in there.
    fn leftovers(dir: &Path, scope: &str) -> [PathBuf; 3] {
        let lock = dir.join(format!("{PREFIX}{scope}-00000000000000ff{SUFFIX}"));
        let tree = with_suffix(&lock, DIR_SUFFIX);
        let copy = tree.join("copy");
        fs::create_dir(&tree).unwrap();
        RealDisk.create(&lock).unwrap();
        RealDisk.create(&copy).unwrap();
        [lock, tree, copy]
    }

    fn make_old(path: &Path) {
        let file = OpenOptions::new().read(true).open(path).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }

    #[test]
    fn overlapping_writers_each_publish_their_own_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        let [slow, fast, refused] = ["slow", "the fast one", "refused"].map(|it| file_with(dir.path(), it));

        fast.publish(&path, IfTaken::Fail).unwrap();
        slow.file().write_all(b"er").unwrap();
        assert_eq!(refused.publish(&path, IfTaken::Fail).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).unwrap(), "the fast one");

        slow.publish(&path, IfTaken::Replace).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "slower");
        assert_eq!(RealDisk.list(dir.path()).unwrap(), ["backup"]);
    }

    #[test]
    fn cleanup_never_fails_a_command_that_starts_at_the_same_time() {
        let dir = tempfile::tempdir().unwrap();
        std::thread::scope(|threads| {
            for _ in 0..4 {
                threads.spawn(|| {
                    for _ in 0..200 {
                        let temporary = file_with(dir.path(), "content");
                        assert_eq!(fs::read_to_string(&temporary.path).unwrap(), "content");
                    }
                });
            }
        });
    }

    #[test]
    fn cleanup_removes_only_the_files_of_killed_commands() {
        let dir = tempfile::tempdir().unwrap();
        let running = TempDir::create_in(dir.path()).unwrap();
        for name in ["backup.db.part", "keelson-2027-01.part"] {
            RealDisk.create(&dir.path().join(name)).unwrap();
        }
        let kept = RealDisk.list(dir.path()).unwrap();
        kept.iter().for_each(|name| make_old(&dir.path().join(name)));

        leftovers(dir.path(), &lock_scope(dir.path()).unwrap());
        drop(TempDir::create_in(dir.path()).unwrap());
        assert_eq!(RealDisk.list(dir.path()).unwrap(), kept);
        assert!(running.path().exists());
    }

    #[test]
    fn cleanup_on_a_network_file_system_tests_only_the_locks_of_old_files() {
        let dir = tempfile::tempdir().unwrap();
        let [own, stalled] = ["own", "stalled"].map(|content| file_with(dir.path(), content));
        make_old(&stalled.path);

        let killed = leftovers(dir.path(), &lock_scope(dir.path()).unwrap());
        remove_leftovers(dir.path(), None, &own);
        assert!(killed.iter().all(|path| path.exists()));

        killed.iter().for_each(|path| make_old(path));
        remove_leftovers(dir.path(), None, &own);
        assert!(!killed.iter().any(|path| path.exists()));
        assert!(stalled.path.exists());
    }

    #[test]
    fn cleanup_spares_the_files_of_another_host_until_all_are_old() {
        let dir = tempfile::tempdir().unwrap();
        for path in leftovers(dir.path(), OTHER_SCOPE) {
            drop(TempFile::create_in(dir.path()).unwrap());
            assert!(path.exists());
            make_old(&path);
        }
        drop(TempFile::create_in(dir.path()).unwrap());
        assert_eq!(RealDisk.list(dir.path()).unwrap(), [""; 0]);
    }
}
