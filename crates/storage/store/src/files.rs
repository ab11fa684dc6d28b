//! The manifest and the checkpoints: files that each hold one protobuf message.

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use disk::{Disk, File, IfTaken};
use prost::Message;
use proto::storepb::Commit;

use crate::error::{Damage, DiskError, OpenError};
use crate::revision_index::BitSet;
use crate::state::StorePosition;

/// The file that names all segments and checkpoints of the store.
pub(crate) const MANIFEST: &str = "MANIFEST";

/// Temporary name of a new manifest, until it is renamed to replace the current one.
pub(crate) const MANIFEST_NEXT: &str = "MANIFEST.tmp";

/// The file that is locked while the store is open. The manifest can't be the lock file, because each update
/// replaces it with a new file.
pub(crate) const LOCK: &str = "LOCK";

/// The format version of files without compressed records.
pub(crate) const PLAIN_VERSION: u32 = 1;

/// The format version of compressed segments, and of a manifest that lists any.
pub(crate) const COMPRESSED_VERSION: u32 = 2;

/// The newest format version that this binary reads.
pub(crate) const VERSION: u32 = COMPRESSED_VERSION;

/// Size of the checksum and the length before a message.
pub(crate) const FRAME_LEN: usize = 8;

/// Content of `MANIFEST`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Manifest {
    /// In revision order. The last one is open for appending, the others are sealed.
    #[prost(message, repeated, tag = "1")]
    pub segments: Vec<ManifestSegment>,
    /// The next file ID to assign. Greater than all IDs used so far.
    #[prost(uint64, tag = "2")]
    pub next_id: u64,
    /// File name of the state checkpoint, which holds etcd's buckets other than `key`. Empty if there is
    /// none.
    #[prost(string, tag = "3")]
    pub state_checkpoint: String,
    /// File name of the dead checkpoint, which marks the compacted changes. Empty if there is none.
    #[prost(string, tag = "4")]
    pub dead_checkpoint: String,
    /// The compact revision at the last rewrite, which may have dropped records below it. 0 before the first
    /// rewrite.
    #[prost(int64, tag = "5")]
    pub rewritten_at: i64,
    /// The lowest format version that a binary must support to read all files of the store.
    #[prost(uint32, tag = "6")]
    pub version: u32,
    /// File name of the index checkpoint, a saved copy of the key index. Empty if there is none.
    #[prost(string, tag = "7")]
    pub index_checkpoint: String,
    /// The segments still contain every change after this main revision, even compacted ones. Older releases
    /// don't write this field.
    #[prost(int64, optional, tag = "8")]
    pub complete_after: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ManifestSegment {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Lower bound of the main revisions in the segment.
    #[prost(int64, tag = "2")]
    pub first_revision: i64,
    /// Number of valid bytes in a sealed segment. 0 for the open segment.
    #[prost(uint64, tag = "3")]
    pub length: u64,
    #[prost(bool, tag = "4")]
    pub is_compressed: bool,
}

/// Content of a state checkpoint: the small tables (etcd's buckets other than `key`) as of a commit.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StateFile {
    #[prost(message, optional, tag = "1")]
    pub commit: Option<Commit>,
    /// Table records before this position are already included in `entries`.
    #[prost(uint64, tag = "2")]
    pub segment_id: u64,
    #[prost(uint64, tag = "3")]
    pub segment_offset: u64,
    #[prost(message, repeated, tag = "4")]
    pub entries: Vec<TableEntry>,
}

/// A row of one of etcd's buckets other than `key`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TableEntry {
    #[prost(uint32, tag = "1")]
    pub table: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
}

/// Content of a dead checkpoint: which changes a compaction has dropped.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DeadFile {
    #[prost(message, repeated, tag = "1")]
    pub segments: Vec<DeadChanges>,
}

/// The dead (compacted) changes of one segment.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DeadChanges {
    #[prost(uint64, tag = "1")]
    pub segment_id: u64,
    /// Bit `i` of 64-bit word `w` stands for change number `64 w + i` of the segment.
    #[prost(fixed64, repeated, tag = "2")]
    pub bits: Vec<u64>,
}

impl ManifestSegment {
    pub(crate) fn is_open(&self) -> bool {
        self.length == 0
    }
}

impl StateFile {
    /// The end of the records that the checkpoint includes.
    pub(crate) fn position(&self) -> StorePosition {
        StorePosition { segment_id: self.segment_id, offset: self.segment_offset }
    }
}

impl DeadFile {
    pub(crate) fn by_segment(self) -> HashMap<u64, BitSet> {
        self.segments.into_iter().map(|dead| (dead.segment_id, BitSet::from_words(dead.bits))).collect()
    }
}

impl Manifest {
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<Manifest>, OpenError> {
        let path = dir.join(MANIFEST);
        if !exists(disk, &path)? {
            return Ok(None);
        }
        let manifest: Manifest = read_message(disk, &path)?;
        if manifest.version > VERSION {
            return Err(OpenError::Newer { file: path, version: manifest.version, known: VERSION });
        }
        let ordered = manifest.segments.is_sorted_by(|a, b| a.first_revision <= b.first_revision);
        let lengths = manifest.segments.split_last();
        let sealed = lengths
            .is_some_and(|(open, sealed)| open.is_open() && !sealed.iter().any(ManifestSegment::is_open));
        if !(ordered && sealed) {
            return Err(Damage::new(&path, 0, "its list of segments is invalid").into());
        }
        Ok(Some(manifest))
    }

    /// Writes the manifest under its temporary name. Syncs the directory first, so that the listed files
    /// survive a crash.
    pub(crate) fn stage(&self, disk: &dyn Disk, dir: &Path) -> Result<Arc<dyn File>, DiskError> {
        disk.sync_dir(dir).map_err(DiskError::at("syncing", dir))?;
        let path = dir.join(MANIFEST_NEXT);
        let write = || {
            let file = disk.create(&path)?;
            let [head, body] = frame(self)?;
            file.write_at(&[IoSlice::new(&head), IoSlice::new(&body)], 0)?;
            Ok(file)
        };
        write().map_err(DiskError::at("writing", &path))
    }

    /// Replaces the current manifest by the staged one, durably.
    pub(crate) fn publish(disk: &dyn Disk, dir: &Path, staged: &dyn File) -> Result<(), DiskError> {
        let path = dir.join(MANIFEST);
        disk::publish(disk, staged, &dir.join(MANIFEST_NEXT), &path, IfTaken::Replace)
            .map_err(DiskError::at("replacing", &path))
    }

    /// Sets the lowest format version that covers all segments, so that older releases can open the store if
    /// possible.
    pub(crate) fn set_version(&mut self) {
        self.version = if self.segments.iter().any(|segment| segment.is_compressed) {
            COMPRESSED_VERSION
        } else {
            PLAIN_VERSION
        };
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        let segment = |entry: &ManifestSegment| segment_name(entry.first_revision, entry.id);
        name == self.state_checkpoint
            || name == self.dead_checkpoint
            || name == self.index_checkpoint
            || self.segments.iter().any(|entry| segment(entry) == name)
    }

    /// Returns an ID that no file has had before.
    pub(crate) fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }
}

pub(crate) fn segment_name(first_revision: i64, id: u64) -> String {
    format!("{first_revision:016x}-{id:08x}.seg")
}

/// Parses a segment's file name into its first revision and its ID.
pub(crate) fn parse_segment_name(name: &str) -> Option<(i64, u64)> {
    let (first, id) = name.strip_suffix(".seg")?.split_once('-')?;
    i64::from_str_radix(first, 16).ok().zip(u64::from_str_radix(id, 16).ok())
}

/// Returns the file name of a staged segment. Releases without staged segments remove a file with this
/// ending.
pub(crate) fn staged_name(first_revision: i64) -> String {
    format!("received-{first_revision:016x}.tmp")
}

/// Parses a staged segment's file name into its first revision.
pub(crate) fn parse_staged_name(name: &str) -> Option<i64> {
    let digits = name.strip_prefix("received-")?.strip_suffix(".tmp")?;
    i64::from_str_radix(digits, 16).ok().filter(|first| staged_name(*first) == name)
}

/// Returns the file name for a checkpoint. The name includes `id` to be unique, because tables can change
/// without a new revision.
pub(crate) fn checkpoint_name(kind: &str, revision: i64, id: u64) -> String {
    format!("{kind}-{revision:016x}-{id:08x}.ckpt")
}

/// Whether `name` has the extension of a store file. Such a file may be removed if the manifest does not list
/// it. Staged segments do not count.
pub(crate) fn is_store_file(name: &str) -> bool {
    [".seg", ".ckpt", ".tmp"].iter().any(|ending| name.ends_with(ending)) && parse_staged_name(name).is_none()
}

pub(crate) fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
    disk.exists(path).map_err(DiskError::at("looking for", path))
}

/// Reads a file that [`write_message`] wrote.
pub(crate) fn read_message<M: Message + Default>(disk: &dyn Disk, path: &Path) -> Result<M, OpenError> {
    let file = match disk.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Damage::new(path, 0, "the file is missing").into());
        }
        opened => opened.map_err(DiskError::at("opening", path))?,
    };
    let bytes = disk::read_file(&*file).map_err(DiskError::at("reading", path))?;

    let damaged = |what: &str| OpenError::from(Damage::new(path, 0, what));
    let Some((head, body)) = bytes.split_first_chunk::<FRAME_LEN>() else {
        return Err(damaged("it is too short"));
    };
    if body.len() != frame_length(head) as usize {
        return Err(damaged("its length is wrong"));
    }
    if !check_frame(head, body) {
        return Err(damaged("its checksum does not match"));
    }
    M::decode(Bytes::from(bytes).slice(FRAME_LEN..)).map_err(|_| damaged("its format is unknown"))
}

/// Replaces the file at `path` by `message` with its checksum and length, atomically and durably.
pub(crate) fn write_message(disk: &dyn Disk, path: &Path, message: &impl Message) -> Result<(), DiskError> {
    let replace = || {
        let [head, body] = frame(message)?;
        disk::replace_file(disk, path, &[IoSlice::new(&head), IoSlice::new(&body)])
    };
    replace().map_err(DiskError::at("writing", path))
}

/// Reads the message length from a frame header.
pub(crate) fn frame_length(head: &[u8; FRAME_LEN]) -> u32 {
    u32::from_le_bytes([head[4], head[5], head[6], head[7]])
}

/// Whether the checksum in the frame header `head` matches the length and `body`.
pub(crate) fn check_frame(head: &[u8; FRAME_LEN], body: &[u8]) -> bool {
    let crc = checksum::crc32c_append(checksum::crc32c(&head[4..]), body);
    head[..4] == crc.to_le_bytes()
}

/// Returns the checksum and length that precede a message, and the encoded message.
fn frame(message: &impl Message) -> io::Result<[Vec<u8>; 2]> {
    let body = message.encode_to_vec();
    let field = length_field(body.len())?;
    let crc = checksum::crc32c_append(checksum::crc32c(&field), &body);
    Ok([[crc.to_le_bytes(), field].concat(), body])
}

/// Returns the frame header for a message, given only the message's length and checksum. Combining checksums
/// is slow, so this is for messages that are too large to be kept in memory.
pub(crate) fn frame_head(length: usize, crc: u32) -> io::Result<Vec<u8>> {
    let field = length_field(length)?;
    let crc = checksum::crc32c_combine(checksum::crc32c(&field), crc, length);
    Ok([crc.to_le_bytes(), field].concat())
}

fn length_field(length: usize) -> io::Result<[u8; 4]> {
    let length = u32::try_from(length).map_err(|_| io::ErrorKind::FileTooLarge)?;
    Ok(length.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_segments_are_parsed_as_such() {
        assert_eq!(parse_segment_name(&segment_name(0x1234, 0xab)), Some((0x1234, 0xab)));
        for name in [&staged_name(2), &checkpoint_name("state", 2, 3), "MANIFEST", "old-copy.seg"] {
            assert_eq!(parse_segment_name(name), None, "{name}");
        }
    }
}
