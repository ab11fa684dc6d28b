//! A disk that changes no names once one of its directories was exchanged.
//!
//! A process writes to its open files, but creates, renames and removes them by path. If an operator mounts a volume
//! over a directory, or moves another directory into its place, these paths lead to other files with the same names.
//!
//! A directory can also be exchanged between the check of its inode and the next system call. So the check is repeated after
//! a file is opened, and callers use [`Disk::rename_new`] unless they mean to replace a file.
//! The removal of an obsolete file and the replacement of a manifest or checkpoint follow the check at once, but are not
//! atomic with it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{Disk, File, Inode, error_at};

/// Forwards everything to another disk, as long as the pinned paths lead to the directories that they led to.
pub struct Pinned {
    disk: Arc<dyn Disk>,
    pins: Mutex<BTreeMap<PathBuf, Inode>>,
}

impl Pinned {
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Pinned {
            disk,
            pins: Mutex::default(),
        }
    }

    /// Pins a directory if it exists. A file in it must stay open, or the file system may give its inode to another one.
    pub fn pin(&self, dir: &Path) -> io::Result<()> {
        match self.disk.inode(dir) {
            Ok(inode) => {
                self.pins.lock().entry(dir.to_owned()).or_insert(inode);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Allows that a directory is replaced.
    pub fn unpin(&self, dir: &Path) {
        self.pins.lock().remove(dir);
    }

    fn checked(&self) -> io::Result<&dyn Disk> {
        let pins = self.pins.lock().clone();
        for (dir, inode) in pins {
            if self.disk.inode(&dir).map_err(error_at(&dir))? != inode {
                return Err(io::Error::other(format!(
                    "{} was exchanged for another directory, which this process leaves unchanged; restart it",
                    dir.display()
                )));
            }
        }
        Ok(&*self.disk)
    }
}

impl Disk for Pinned {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        match self.create_new(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let file = self.open_writable(path)?;
                file.set_len(0)?;
                Ok(file)
            }
            created => created,
        }
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.checked()?.create_new(path)?;
        self.checked().map(|_| file)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.disk.open(path)
    }

    fn open_writable(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.disk.open_writable(path)?;
        self.checked().map(|_| file)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.checked()?.create_dir_all(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn inode(&self, path: &Path) -> io::Result<Inode> {
        self.disk.inode(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked()?.rename(from, to)
    }

    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked()?.rename_new(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.checked()?.remove(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.checked()?.remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> u64 {
        self.disk.free_bytes(dir)
    }
}
