//! Tells the volumes of a container from its own file system, which is removed with the container.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Whether `path` exists, and is outside the root file system.
pub fn is_on_volume(path: &Path) -> bool {
    match (fs::metadata(path), fs::metadata("/")) {
        (Ok(metadata), Ok(root)) => metadata.is_dir() && metadata.dev() != root.dev(),
        _ => false,
    }
}

/// Whether `dir` is on a volume, or would be created on one.
pub fn would_be_on_volume(dir: &Path) -> bool {
    let dir = std::path::absolute(dir).unwrap_or_default();
    dir.ancestors().find(|path| path.exists()).is_some_and(is_on_volume)
}
