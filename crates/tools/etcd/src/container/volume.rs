//! Distinguishes the volumes of a container from its own file system, which is removed with the container.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Whether `path` exists, and is on another file system or another mount than the root directory.
pub fn is_on_volume(path: &Path) -> bool {
    match (fs::metadata(path), fs::metadata("/")) {
        (Ok(metadata), Ok(root)) => {
            metadata.is_dir() && (metadata.dev() != root.dev() || mount_id(path) != mount_id(Path::new("/")))
        }
        _ => false,
    }
}

/// Whether `dir` is on a volume, or would be created on one.
pub fn would_be_on_volume(dir: &Path) -> bool {
    let dir = std::path::absolute(dir).unwrap_or_default();
    dir.ancestors().find(|path| path.exists()).is_some_and(is_on_volume)
}

/// Identifies the mount that contains `path`. Linux reports it since version 5.8.
#[cfg(target_os = "linux")]
fn mount_id(path: &Path) -> Option<u64> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

    let status = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
    let is_reported = StatxFlags::from_bits_retain(status.stx_mask).contains(StatxFlags::MNT_ID);
    is_reported.then_some(status.stx_mnt_id)
}

#[cfg(not(target_os = "linux"))]
fn mount_id(_: &Path) -> Option<u64> {
    None
}
