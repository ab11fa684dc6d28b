//! Lists the files without which the store could not be opened again.

use std::path::PathBuf;

use crate::files::MANIFEST;
use crate::store::Store;

pub struct NeededFile {
    pub path: PathBuf,
    /// The length of the file that the store has open, or 0. If `path` leads to a shorter file, a copy has
    /// taken its place, and lacks what the store has appended since.
    pub len: u64,
}

impl Store {
    /// Returns the manifest and the files that it lists, except the index checkpoint, which a start can do
    /// without. Blocks while the store is being synced.
    pub fn needed_files(&self) -> Vec<NeededFile> {
        let writer = self.writer.lock();
        let names = [MANIFEST, &writer.manifest.state_checkpoint, &writer.manifest.dead_checkpoint];
        let names = names.into_iter().filter(|name| !name.is_empty());
        let mut needed = Vec::from_iter(names.map(|name| NeededFile { path: self.dir.join(name), len: 0 }));
        let segments = Vec::from_iter(self.state.read().segments().map(|segment| segment.file.clone()));
        drop(writer);

        // The length comes from the file, not from the manifest: a truncated segment is damage to repair.
        for segment in segments {
            needed.push(NeededFile { path: segment.path.clone(), len: segment.file.len().unwrap_or(0) });
        }
        needed
    }

    /// Whether the store has segments and can read none of them, as on a volume that has failed.
    pub fn is_unreadable(&self) -> bool {
        let segments = Vec::from_iter(self.state.read().segments().map(|segment| segment.file.clone()));
        !segments.is_empty() && segments.iter().all(|segment| segment.file.read_at(&mut [0], 0).is_err())
    }
}
