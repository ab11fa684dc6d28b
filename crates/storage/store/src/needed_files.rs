//! Lists the files without which the store could not be opened again.

use std::path::PathBuf;

use crate::files::{MANIFEST, segment_name};
use crate::store::Store;

impl Store {
    /// Returns the paths of the manifest and of the files that it lists, except the index checkpoint, which a
    /// start can do without. The open segment comes last. Blocks while the store is being synced.
    pub fn needed_files(&self) -> Vec<PathBuf> {
        let manifest = self.writer.lock().manifest.clone();

        let mut names = vec![MANIFEST.to_owned(), manifest.state_checkpoint, manifest.dead_checkpoint];
        names
            .extend(manifest.segments.iter().map(|segment| segment_name(segment.first_revision, segment.id)));
        names.iter().filter(|name| !name.is_empty()).map(|name| self.dir.join(name)).collect()
    }
}
