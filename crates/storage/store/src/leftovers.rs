//! Finds the segments in a store's directory that may belong to another store.
//!
//! If a data directory is copied over one that was in use, the copy's manifest replaces the old one, but old
//! segments with different names remain. They may hold the only copy of their changes.

use std::path::{Path, PathBuf};

use disk::Disk;

use crate::error::DiskError;
use crate::files::{Manifest, parse_segment_name};
use crate::segment::SEGMENT_HEADER;

/// Returns the non-empty segments that the manifest does not list, except the output of an unfinished
/// rewrite. In rare cases the result includes a segment that this store had replaced but not yet removed when
/// it crashed: file IDs of two stores can't be compared, so such a segment looks foreign.
pub(crate) fn unlisted_segments(
    disk: &dyn Disk,
    dir: &Path,
    manifest: &Manifest,
) -> Result<Vec<PathBuf>, DiskError> {
    let mut rewrites = Vec::new();
    let mut others = Vec::new();
    for name in disk.list(dir).map_err(DiskError::at("listing", dir))? {
        let Some((first, id)) = parse_segment_name(&name).filter(|_| !manifest.contains(&name)) else {
            continue;
        };
        let path = dir.join(name);
        let len = disk.open(&path).and_then(|file| file.len());
        if len.map_err(DiskError::at("opening", &path))? <= u64::from(SEGMENT_HEADER) {
            continue;
        }
        if may_be_rewrite(manifest, first, id) { rewrites.push(path) } else { others.push(path) }
    }

    // If there are other unlisted segments, the apparent rewrite outputs may belong to another store too.
    // List those outputs first: if a partial cleanup left only them, they would no longer be reported.
    Ok(if others.is_empty() { others } else { [rewrites, others].concat() })
}

/// Whether a segment could be the output of a rewrite: it has the same first revision as a listed sealed
/// segment, and a higher ID.
fn may_be_rewrite(manifest: &Manifest, first: i64, id: u64) -> bool {
    let mut sealed = manifest.segments.iter().filter(|listed| !listed.is_open());
    sealed.any(|listed| listed.first_revision == first && listed.id < id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::ManifestSegment;

    #[test]
    fn leftover_of_a_rewrite_is_newer_than_a_sealed_segment() {
        let segment =
            |first_revision, id, length| ManifestSegment { id, first_revision, length, is_compressed: false };
        let manifest =
            Manifest { segments: vec![segment(2, 7, 900), segment(50, 4, 0)], ..Manifest::default() };
        for (first, id, expected) in
            [(2, 1, false), (20, 2, false), (2, 8, true), (20, 8, false), (50, 8, false), (70, 5, false)]
        {
            assert_eq!(may_be_rewrite(&manifest, first, id), expected, "{first} {id}");
        }
    }
}
