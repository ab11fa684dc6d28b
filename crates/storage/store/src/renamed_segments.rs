//! Gives staged segments their names in the store, in a way that can be undone.
//!
//! Between the renames and the new manifest, the segments look like leftovers, which a start removes. But
//! the raft log may already depend on them. So the new names are first written to a list, from which the
//! next start restores the staged names.

use std::path::Path;

use disk::{Disk, IfTaken};
use prost::Message;

use crate::error::{DiskError, OpenError};
use crate::files::{
    Manifest, ManifestSegment, exists, read_message, segment_name, staged_name, write_message,
};

/// The list's name. Releases without staged segments remove it, like every file with this ending.
pub(crate) const RENAMED: &str = "RENAMED.tmp";

#[derive(Clone, PartialEq, Message)]
struct Renamed {
    #[prost(message, repeated, tag = "1")]
    segments: Vec<ManifestSegment>,
}

/// Durably renames the staged segments that `segments` describe.
pub(crate) fn give_names(
    disk: &dyn Disk,
    dir: &Path,
    segments: Vec<ManifestSegment>,
) -> Result<(), DiskError> {
    let list = Renamed { segments };
    write_message(disk, &dir.join(RENAMED), &list)?;
    for entry in &list.segments {
        let staged = dir.join(staged_name(entry.first_revision));
        let named = dir.join(segment_name(entry.first_revision, entry.id));
        disk::rename(disk, &staged, &named, IfTaken::Replace).map_err(DiskError::at("renaming", &staged))?;
    }
    Ok(())
}

/// Undoes the renames of the segments that `manifest` does not list, and removes the list. `manifest` must be
/// durable.
pub(crate) fn take_back(disk: &dyn Disk, dir: &Path, manifest: &Manifest) -> Result<(), OpenError> {
    let path = dir.join(RENAMED);
    if !exists(disk, &path)? {
        return Ok(());
    }
    let list = match read_message(disk, &path) {
        // Without the list, the segments count as leftovers, and their changes as missing.
        Err(OpenError::Damaged(_)) => Renamed::default(),
        list => list?,
    };

    for entry in list.segments {
        let name = segment_name(entry.first_revision, entry.id);
        let named = dir.join(&name);
        let staged = dir.join(staged_name(entry.first_revision));
        if !manifest.contains(&name) && exists(disk, &named)? && !exists(disk, &staged)? {
            disk::rename(disk, &named, &staged, IfTaken::Fail).map_err(DiskError::at("renaming", &named))?;
        }
    }

    // The list must not come back after a crash, because other files can get its names from now on.
    disk.sync_dir(dir).map_err(DiskError::at("syncing", dir))?;
    disk.remove(&path).map_err(DiskError::at("removing", &path))?;
    Ok(disk.sync_dir(dir).map_err(DiskError::at("syncing", dir))?)
}
