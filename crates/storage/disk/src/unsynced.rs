//! A disk that never syncs, for `--unsafe-no-fsync`.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::Arc,
};

use crate::{Disk, File, IfTaken, Inode};

/// Forwards everything to another disk except syncs, which do nothing. For clusters whose data may be lost,
/// such as tests and demonstrations.
pub struct Unsynced<D>(pub D);

struct UnsyncedFile(Arc<dyn File>);

fn unsynced(file: Arc<dyn File>) -> Arc<dyn File> {
    Arc::new(UnsyncedFile(file))
}

impl<D: Disk> Disk for Unsynced<D> {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.create(path).map(unsynced)
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.create_new(path).map(unsynced)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.open(path).map(unsynced)
    }

    fn open_writable(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.open_writable(path).map(unsynced)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn inode(&self, path: &Path) -> io::Result<Inode> {
        self.0.inode(path)
    }

    fn rename(&self, from: &Path, to: &Path, taken: IfTaken) -> io::Result<()> {
        self.0.rename(from, to, taken)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.remove_dir_all(dir)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, dir: &Path) -> u64 {
        self.0.free_bytes(dir)
    }
}

impl File for UnsyncedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buf, offset)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        self.0.read_cached_at(buf, offset)
    }

    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.0.write_at(parts, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn check_close(&self) -> io::Result<()> {
        self.0.check_close()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn has_name(&self) -> io::Result<bool> {
        self.0.has_name()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.allocate(len)
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.0.try_lock()
    }
}
