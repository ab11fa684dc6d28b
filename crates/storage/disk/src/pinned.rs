//! A disk that changes no names once one of its directories was exchanged.
//!
//! A process writes to its open files, but creates, renames and removes them by path. If an operator mounts a volume
//! over a directory, or moves another directory into its place, these paths lead to other files with the same names.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{Disk, File, Inode, error_at};

/// Forwards everything to another disk, as long as the pinned paths lead to the directories that they led to.
pub struct Pinned {
    disk: Arc<dyn Disk>,
    pins: Mutex<Vec<(PathBuf, Inode)>>,
}

impl Pinned {
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Pinned {
            disk,
            pins: Mutex::default(),
        }
    }

    /// Pins a directory. A file in it must stay open, or the file system may give its inode to another one.
    pub fn pin(&self, dir: &Path) -> io::Result<()> {
        let inode = self.disk.inode(dir)?;
        self.pins.lock().push((dir.to_owned(), inode));
        Ok(())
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
        self.checked()?.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.disk.open(path)
    }

    fn open_writable(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.checked()?.open_writable(path)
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
