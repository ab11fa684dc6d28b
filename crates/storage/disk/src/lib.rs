//! The file system behind an interface that tests can replace.
//!
//! Code that stores a member's data never opens files directly, but uses a [`Disk`]. So the same code runs on
//! the machine's file system ([`RealDisk`]) and on a simulated one that can lose power (crate `sim_disk`).
//! The interface has only what a log-structured store needs: reads and writes at an offset, one call that
//! syncs the bytes of a file, and one that syncs the names in a directory. There are no streams, no seek
//! position and no memory mapping.
//!
//! Callers may rely on the following and nothing more. The simulated disk breaks code that relies on more.
//! * Bytes are durable after [`File::sync_data`], or if they were written by [`File::write_synced_at`]. The
//!   latter does not sync earlier writes.
//! * Mounted object storage may report a lost write only in [`File::check_close`]. A member cannot run there,
//!   but commands may write their results there.
//! * A name (create, rename, remove) is durable after [`Disk::sync_dir`] of its directory. Syncing a file
//!   does not make its name durable.
//! * Of writes that are not synced, any subset of whole [`SECTOR`]s may survive a crash.
//! * After a failed sync, the caller must stop: the state of the affected bytes is unknown, and a second sync
//!   that succeeds does not make them durable. The next process may still read those bytes from the page
//!   cache, and has to call [`write_again`].

mod bounded;
mod capabilities;
mod closing;
mod descriptors;
mod durable;
mod pinned;
mod platform;
mod real;
mod removal;
mod sync_delay;
mod temporary;
mod unsynced;

pub use bounded::{read_at_most, read_file_at_most};
pub use closing::{check_close, finish_stdout, write_in_place};
pub use durable::{
    IfTaken, create_dir, dropped_from_cache, publish, recreate_dir, rename, replace_file, write_again,
};
pub use pinned::Pinned;
pub use real::{RealDisk, evict_from_cache, start_writeback};
pub use removal::RemovedFiles;
pub use sync_delay::set_sync_delay_ms;
pub use temporary::{TempDir, TempFile, create_private_file};
pub use unsynced::Unsynced;

use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The unit that a disk writes completely or not at all, in bytes.
pub const SECTOR: usize = 512;

/// Identifies a file or directory, whatever its name is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inode {
    pub device: u64,
    pub number: u64,
}

/// A file system. Directories are created with mode 0700, files with 0600.
pub trait Disk: Send + Sync {
    /// Creates an empty file, or empties an existing one, and opens it for reading and writing.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Like [`create`](Self::create), but fails with [`io::ErrorKind::AlreadyExists`] if the path exists.
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for reading only. Works even if the file belongs to another user or is on a
    /// read-only file system.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for reading and writing. Only such a file can be locked.
    fn open_writable(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Returns the names in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Creates a directory and its missing parents. An existing directory is not an error.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Whether a file or directory exists. If permission to check is denied, the result is an error, not
    /// `false`.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Returns the inode of a path, following symbolic links.
    fn inode(&self, path: &Path) -> io::Result<Inode>;
    /// Renames a file or directory atomically.
    fn rename(&self, from: &Path, to: &Path, taken: IfTaken) -> io::Result<()>;
    /// Removes a file. Handles that are already open keep working.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and everything in it.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Makes the current names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Free bytes on the file system of `dir`, or `u64::MAX` if unlimited or unknown. Only an estimate: other
    /// processes write too, and a privileged user may have more.
    fn free_bytes(&self, dir: &Path) -> u64;
}

/// An open file. Dropping the last handle closes the file and releases its lock.
pub trait File: Send + Sync {
    /// Reads up to `buf.len()` bytes; fewer only at the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Like [`read_at`](Self::read_at), into a new buffer that need not be zeroed first.
    fn read_to_vec_at(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let read = self.read_at(&mut bytes, offset)?;
        bytes.truncate(read);
        Ok(bytes)
    }

    /// Reads only from the page cache, without waiting for the disk. Returns `None` if the data is not
    /// cached, or if the file system does not support such reads. A short read does not mean the end of the
    /// file.
    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<Option<usize>>;
    /// Writes all parts one after the other. Extends the file if needed.
    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()>;
    /// Asks the system to begin writing a range to the disk, so that a later sync has less to wait for. This
    /// is only a hint. It makes nothing durable, and the sync reports any error.
    fn start_writeback(&self, _offset: u64, _len: u64) {}
    /// Makes the bytes and the length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Writes all parts one after the other and makes them durable. Earlier writes to other parts of the file
    /// are not necessarily synced.
    fn write_synced_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.write_at(parts, offset)?;
        self.sync_data()
    }
    /// Returns the error that closing the file would report, and keeps it open. See [`check_close`].
    fn check_close(&self) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Returns an offset from which on the file is known to read as zeros, because nothing was ever written
    /// there. Returns the file's length if the file system cannot tell.
    fn written_len(&self) -> io::Result<u64> {
        self.len()
    }
    /// Whether the file is still linked in some directory, possibly under another name.
    fn has_name(&self) -> io::Result<bool>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Reserves space up to `len`, and extends a shorter file to this length with zeros. Never truncates.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Locks the file for this handle, with the same kind of lock that etcd takes on its raft log. Returns
    /// `false` if another handle, in this or another process, holds the lock.
    fn try_lock(&self) -> io::Result<bool>;

    /// Fills `buf`, or fails with [`io::ErrorKind::UnexpectedEof`].
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        match self.read_at(buf, offset)? {
            n if n == buf.len() => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Reads a whole file. Returns an error if there is not enough memory.
pub fn read_file(file: &dyn File) -> io::Result<Vec<u8>> {
    let len = usize::try_from(file.len()?).map_err(|_| io::ErrorKind::OutOfMemory)?;
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(len)?;
    bytes.resize(len, 0);
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Returns the directories that [`Disk::create_dir_all`] would create, the innermost first.
pub fn missing_dirs(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut missing = Vec::new();
    for dir in dir.ancestors() {
        // The last ancestor of a relative path is empty, and always exists.
        if dir.as_os_str().is_empty() || disk.exists(dir)? {
            break;
        }
        missing.push(dir.to_owned());
    }
    Ok(missing)
}

/// Removes a directory and everything in it, if it exists.
pub fn remove_dir_if_exists(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if disk.exists(dir)? { disk.remove_dir_all(dir) } else { Ok(()) }
}

/// For `map_err`: adds the path to an I/O error.
pub fn error_at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Appends `suffix` to the file name.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns the directory that contains `path`; `.` for a plain file name.
pub fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        Some(_) => Path::new("."),
        None => path,
    }
}
