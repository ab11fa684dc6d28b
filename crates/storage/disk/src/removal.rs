//! Frees the space of removed files without delaying other syncs.
//!
//! A large file is unlinked at once but kept open, and is then truncated slice by slice. If the process ends
//! first, the file system frees the rest.
//!
//! Otherwise the file system would free the whole file in one transaction, which delays every sync on the
//! machine, including the raft log's. With the mount option `discard`, the disk also has to discard the
//! blocks first, which takes half a millisecond per megabyte on a virtual disk.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{Disk, File};

/// Files that are unlinked but still occupy space.
#[derive(Default)]
pub struct RemovedFiles(Mutex<Vec<RemovedFile>>);

struct RemovedFile {
    file: Arc<dyn File>,
    /// The handle that readers share. The file is not truncated while any reader has a clone of this handle.
    read_handle: Option<Arc<dyn File>>,
    /// The file's length when it was removed.
    len: u64,
}

impl RemovedFile {
    fn new(file: Arc<dyn File>, read_handle: Option<Arc<dyn File>>) -> Self {
        RemovedFile { len: file.len().unwrap_or(0), file, read_handle }
    }

    fn has_readers(&self) -> bool {
        let handle = self.read_handle.as_ref();
        handle.is_some_and(|handle| Arc::strong_count(handle) > 1)
    }
}

impl RemovedFiles {
    /// Unlinks a file. [`free_slice`](Self::free_slice) frees its space later, once no reader has a clone of
    /// `read_handle`.
    pub fn remove(
        &self,
        disk: &dyn Disk,
        path: &Path,
        read_handle: Option<&Arc<dyn File>>,
    ) -> io::Result<()> {
        let file = disk.open_writable(path);
        disk.remove(path)?;
        // A file that could not be opened can't be freed gradually. The file system then frees it at once.
        if let Ok(file) = file {
            let file = RemovedFile::new(file, read_handle.cloned());
            self.0.lock().push(file);
        }
        Ok(())
    }

    /// The space that cannot be freed yet because the files have readers.
    pub fn bytes_in_use(&self) -> u64 {
        let files = self.0.lock();
        files.iter().filter(|file| file.has_readers()).map(|file| file.len).sum()
    }

    /// Frees up to `bytes` of a file that has no readers. Returns whether there was such a file.
    pub fn free_slice(&self, bytes: u64) -> bool {
        let mut files = self.0.lock();
        let Some(unused) = files.iter().position(|file| !file.has_readers()) else {
            return false;
        };
        let unused = files.swap_remove(unused);
        drop(files);
        // Keep the file only if there is more to free. Otherwise, and after an error, closing the file frees
        // the rest at once.
        if let Ok(true) = shorten(&*unused.file, bytes) {
            self.0.lock().push(unused);
        }
        true
    }
}

/// Shortens the file by `bytes`. Returns false, without truncating, if the file should just be closed.
fn shorten(file: &dyn File, bytes: u64) -> io::Result<bool> {
    let rest = file.len()?.saturating_sub(bytes);
    // Never truncate a file that still has a name: a backup may consist of hard links to the files.
    if rest == 0 || file.has_name()? {
        return Ok(false);
    }
    file.set_len(rest)?;
    file.sync_data()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::RealDisk;

    const SLICE_BYTES: u64 = 4096;
    const LEN: u64 = 2 * SLICE_BYTES + 1;

    fn removed(read_handle: Option<Arc<dyn File>>, link: bool) -> (tempfile::TempDir, RemovedFiles) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = RealDisk.create(&path).unwrap();
        file.set_len(LEN).unwrap();
        if link {
            fs::hard_link(&path, dir.path().join("backup")).unwrap();
        }
        fs::remove_file(&path).unwrap();
        (dir, RemovedFiles(Mutex::new(vec![RemovedFile::new(file, read_handle)])))
    }

    #[test]
    fn removed_files_are_freed_in_slices() {
        let (_dir, files) = removed(None, false);
        let file = Arc::clone(&files.0.lock()[0].file);
        for left in [LEN - SLICE_BYTES, 1] {
            assert!(files.free_slice(SLICE_BYTES));
            assert_eq!(file.len().unwrap(), left);
        }
        assert!(files.free_slice(SLICE_BYTES));
        assert_eq!(Arc::strong_count(&file), 1, "closing the file frees the rest");
        assert!(!files.free_slice(SLICE_BYTES));
    }

    #[test]
    fn removed_files_stay_whole_for_their_readers() {
        let dir = tempfile::tempdir().unwrap();
        let reader = RealDisk.create(&dir.path().join("other")).unwrap();
        let (_dir, files) = removed(Some(Arc::clone(&reader)), false);
        assert!(!files.free_slice(SLICE_BYTES));
        assert_eq!(files.bytes_in_use(), LEN);
        drop(reader);
        assert_eq!(files.bytes_in_use(), 0);
        assert!(files.free_slice(SLICE_BYTES));
    }

    #[test]
    fn removed_files_stay_whole_in_hard_links() {
        let (dir, files) = removed(None, true);
        while files.free_slice(SLICE_BYTES) {}
        assert_eq!(fs::metadata(dir.path().join("backup")).unwrap().len(), LEN);
    }
}
