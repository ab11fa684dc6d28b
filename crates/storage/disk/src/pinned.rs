//! A disk that refuses to create, rename or remove files once one of its directories has been swapped for
//! another.
//!
//! A process writes through open handles, but creates, renames and removes files by path. If an operator
//! mounts a volume over a directory, or moves another directory into its place, these paths lead to other
//! files with the same names.
//!
//! A directory can also be swapped between the check of its inode and the next system call. So the check is
//! repeated after a file is opened, and callers use [`IfTaken::Fail`] unless they mean to replace a file.
//! Removing an obsolete file and replacing a manifest or checkpoint happen right after the check, but are not
//! atomic with it.
//!
//! If a call fails after a swap, the swap is reported instead of the call's own error. That error would make
//! a healthy file look missing.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{Disk, File, IfTaken, Inode, error_at};

/// Forwards all calls to another disk, as long as each pinned path still refers to its original directory.
pub struct Pinned {
    disk: Arc<dyn Disk>,
    pins: Mutex<BTreeMap<PathBuf, Inode>>,
    compares_inodes: bool,
}

impl Pinned {
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Pinned { disk, pins: Mutex::default(), compares_inodes: true }
    }

    /// With `false`, a pinned path only has to exist. That suits file systems whose inode numbers change.
    pub fn comparing_inodes(self, compares_inodes: bool) -> Self {
        Pinned { compares_inodes, ..self }
    }

    /// Pins `dir`, if it exists, by remembering its inode. The caller must keep a file in `dir` open, or the
    /// file system may reuse the inode for another directory.
    pub fn pin(&self, dir: &Path) -> io::Result<()> {
        match self.disk.inode(dir) {
            Ok(inode) => {
                self.pins.lock().entry(dir.to_owned()).or_insert(inode);
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Stops checking `dir`, so that it may be replaced.
    pub fn unpin(&self, dir: &Path) {
        self.pins.lock().remove(dir);
    }

    /// Returns an error if a pinned path no longer refers to its original directory.
    pub fn check(&self) -> io::Result<()> {
        let pins = self.pins.lock().clone();
        for (dir, pinned) in pins {
            let change = match self.disk.inode(&dir) {
                Ok(inode) if inode == pinned || !self.compares_inodes => continue,
                Ok(_) => {
                    "was exchanged for another directory, which this process leaves unchanged; restart it. \
                     If this file system changes inode numbers by itself, set --unsafe-no-inode-check"
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    "was moved or removed while this process used it; restart it when the data is in place"
                }
                Err(error) => return Err(error_at(&dir)(error)),
            };
            return Err(io::Error::other(format!("{} {change}", dir.display())));
        }
        Ok(())
    }

    /// If `result` is an error and [`check`](Self::check) fails too, returns the check's error, which names
    /// the real cause.
    fn explain<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.or_else(|error| self.check().and(Err(error)))
    }

    /// Checks the pinned directories, then runs a call that creates, renames or removes something.
    fn change<T>(&self, call: impl FnOnce(&dyn Disk) -> io::Result<T>) -> io::Result<T> {
        self.check()?;
        self.explain(call(&*self.disk))
    }
}

impl Disk for Pinned {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        match self.create_new(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let file = self.open_writable(path)?;
                file.set_len(0)?;
                Ok(file)
            }
            created => created,
        }
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.change(|disk| disk.create_new(path))?;
        self.check().map(|()| file)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.explain(self.disk.open(path))
    }

    fn open_writable(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.disk.open_writable(path);
        self.check().and(file)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.explain(self.disk.list(dir))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.change(|disk| disk.create_dir_all(dir))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.explain(self.disk.exists(path))
    }

    fn inode(&self, path: &Path) -> io::Result<Inode> {
        self.explain(self.disk.inode(path))
    }

    fn rename(&self, from: &Path, to: &Path, taken: IfTaken) -> io::Result<()> {
        self.change(|disk| disk.rename(from, to, taken))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change(|disk| disk.remove(path))
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.change(|disk| disk.remove_dir_all(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.explain(self.disk.sync_dir(dir))
    }

    fn free_bytes(&self, dir: &Path) -> u64 {
        self.disk.free_bytes(dir)
    }
}
