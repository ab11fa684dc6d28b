//! A disk that changes no names once one of its directories was exchanged.
//!
//! A process writes to its open files, but creates, renames and removes them by path. If an operator mounts a volume
//! over a directory, or moves another directory into its place, these paths lead to other files with the same names.
//!
//! A directory can also be exchanged between the check of its inode and the next system call. So the check is repeated after
//! a file is opened, and callers use [`IfTaken::Fail`] unless they mean to replace a file.
//! The removal of an obsolete file and the replacement of a manifest or checkpoint follow the check at once, but are not
//! atomic with it.
//!
//! A call that fails after an exchange reports the exchange. Its own error would make a healthy file look missing.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{Disk, File, IfTaken, Inode, error_at};

/// Forwards everything to another disk, as long as the pinned paths lead to the directories that they led to.
pub struct Pinned {
    disk: Arc<dyn Disk>,
    pins: Mutex<BTreeMap<PathBuf, Inode>>,
}

impl Pinned {
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Pinned { disk, pins: Mutex::default() }
    }

    /// Pins a directory if it exists. A file in it must stay open, or the file system may give its inode to another one.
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

    /// Allows that a directory is replaced.
    pub fn unpin(&self, dir: &Path) {
        self.pins.lock().remove(dir);
    }

    /// Returns an error if a pinned path no longer leads to its directory.
    pub fn check(&self) -> io::Result<()> {
        let pins = self.pins.lock().clone();
        for (dir, pinned) in pins {
            let change = match self.disk.inode(&dir) {
                Ok(inode) if inode == pinned => continue,
                Ok(_) => {
                    "was exchanged for another directory, which this process leaves unchanged; restart it"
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

    /// Replaces an error by that of [`check`](Self::check), if that fails.
    fn explain<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.or_else(|error| self.check().and(Err(error)))
    }

    /// Makes a call that changes names.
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
