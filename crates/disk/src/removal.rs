//! Frees the space of removed files without delaying other syncs.
//!
//! A file system frees a whole file in one transaction, for which every sync of the machine waits, also that of the
//! raft log. If it is mounted with the option `discard`, the disk also has to discard the blocks first, which takes
//! half a millisecond per megabyte on a virtual one. So a large file loses its name at once, but its space slice by
//! slice. If the process ends before that, the file system frees the rest.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{Disk, File};

/// Bytes to free in one step.
const STEP_BYTES: u64 = 16 << 20;
/// Bytes to free at once. Other syncs run between two slices.
const SLICE_BYTES: u64 = 1 << 20;

/// Files without a name that still occupy space.
#[derive(Default)]
pub struct RemovedFiles(Mutex<Vec<RemovedFile>>);

struct RemovedFile {
    file: Arc<dyn File>,
    /// The handle through which others read the file.
    read_handle: Option<Arc<dyn File>>,
}

impl RemovedFiles {
    /// Removes a file. Its space is freed by [`free_step`](Self::free_step), and only when no reader has a clone of
    /// `read_handle` any more.
    pub fn remove(
        &self,
        disk: &dyn Disk,
        path: &Path,
        read_handle: Option<&Arc<dyn File>>,
    ) -> io::Result<()> {
        let file = disk.open_writable(path);
        disk.remove(path)?;
        // Without a handle, the file system has freed all of it.
        if let Ok(file) = file {
            let read_handle = read_handle.cloned();
            self.0.lock().push(RemovedFile { file, read_handle });
        }
        Ok(())
    }

    /// Frees some space of a file that has no readers. Returns whether there was one. Calls `pause` after each slice,
    /// so that the disk has time for others.
    pub fn free_step(&self, pause: impl FnMut()) -> bool {
        let mut files = self.0.lock();
        let has_readers = |file: &RemovedFile| {
            let handle = file.read_handle.as_ref();
            handle.is_some_and(|handle| Arc::strong_count(handle) > 1)
        };
        let Some(unused) = files.iter().position(|file| !has_readers(file)) else {
            return false;
        };
        let unused = files.swap_remove(unused);
        drop(files);
        // After an error, the file is closed, which frees the rest at once.
        if let Ok(true) = shorten(&*unused.file, pause) {
            self.0.lock().push(unused);
        }
        true
    }
}

/// Frees one step. Returns whether the rest is too large to be freed at once, which closing the file does.
fn shorten(file: &dyn File, mut pause: impl FnMut()) -> io::Result<bool> {
    // A backup may consist of hard links to the files.
    if file.has_name()? {
        return Ok(false);
    }
    let mut len = file.len()?;
    let end = len.saturating_sub(STEP_BYTES);
    while len > end.max(SLICE_BYTES) {
        len -= SLICE_BYTES;
        file.set_len(len)?;
        file.sync_data()?;
        pause();
    }
    Ok(len > SLICE_BYTES)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::RealDisk;

    const LEN: u64 = 2 * STEP_BYTES + 1;

    fn removed(read_handle: Option<Arc<dyn File>>, link: bool) -> (tempfile::TempDir, RemovedFiles) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = RealDisk.create(&path).unwrap();
        file.set_len(LEN).unwrap();
        if link {
            fs::hard_link(&path, dir.path().join("backup")).unwrap();
        }
        fs::remove_file(&path).unwrap();
        (
            dir,
            RemovedFiles(Mutex::new(vec![RemovedFile { file, read_handle }])),
        )
    }

    #[test]
    fn removed_files_are_freed_in_steps() {
        let (_dir, files) = removed(None, false);
        let file = Arc::clone(&files.0.lock()[0].file);
        for left in [LEN - STEP_BYTES, 1] {
            let mut pauses = 0;
            assert!(files.free_step(|| pauses += 1));
            assert_eq!(pauses, STEP_BYTES / SLICE_BYTES);
            assert_eq!(file.len().unwrap(), left);
        }
        assert!(!files.free_step(|| {}));
    }

    #[test]
    fn removed_files_stay_whole_for_their_readers() {
        let dir = tempfile::tempdir().unwrap();
        let reader = RealDisk.create(&dir.path().join("other")).unwrap();
        let (_dir, files) = removed(Some(Arc::clone(&reader)), false);
        assert!(!files.free_step(|| {}));
        drop(reader);
        assert!(files.free_step(|| {}));
    }

    #[test]
    fn removed_files_stay_whole_in_hard_links() {
        let (dir, files) = removed(None, true);
        while files.free_step(|| {}) {}
        assert_eq!(fs::metadata(dir.path().join("backup")).unwrap().len(), LEN);
    }
}
