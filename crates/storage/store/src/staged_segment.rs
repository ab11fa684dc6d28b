//! A segment that is being filled with another member's records, and is not part of the store yet.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use disk::Disk;
use mvcc::record::{Frame, RecordKind};
use types::Revision;

use crate::compression::plain_body;
use crate::error::{Damage, DiskError, OpenError, StageError};
use crate::files::staged_name;
use crate::segment::{Scanned, Scanner, Segment, SegmentFile};
use crate::segment_keys::{SegmentKeys, describe};

/// The first byte of every encoded `KeyValue`: the tag of its key.
const KEY_TAG: u8 = 0x0a;

pub(crate) struct StagedSegment {
    pub segment: Segment,
    /// The keys of all changes, or `None` if they were dropped to save memory.
    pub keys: Option<SegmentKeys>,
    /// How many bytes at the start of the dictionary have been recognized as changes of this segment.
    dictionary_found: usize,
}

impl StagedSegment {
    /// Creates the file. The caller has to sync the directory.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &Path,
        first: i64,
        dictionary: Vec<u8>,
    ) -> Result<StagedSegment, DiskError> {
        // The segment gets its ID when it becomes part of the store.
        Segment::create_at(disk, dir.join(staged_name(first)), first, 0, dictionary).map(StagedSegment::new)
    }

    /// Reads a file up to its first record that is torn or damaged, and returns that damage too.
    pub(crate) fn read(
        disk: &dyn Disk,
        dir: &Path,
        first: i64,
    ) -> Result<(StagedSegment, Option<Damage>), OpenError> {
        let mut staged = StagedSegment::new(Segment::open_staged(disk, dir.join(staged_name(first)), first)?);
        let file = Arc::clone(&staged.segment.file);
        let len = file.file.len().map_err(DiskError::at("measuring", &file.path))?;
        let mut scanner = Scanner::new(Arc::clone(&file), staged.segment.len, len);
        let mut buffer = BytesMut::new();

        let damage = loop {
            match scanner.next()? {
                Scanned::End => break None,
                Scanned::Broken(at, why) => break Some(Damage::new(&file.path, at, why)),
                Scanned::Record { at, frame, .. } => {
                    if let Err(what) = staged.add(frame, &mut buffer) {
                        break Some(Damage::new(&file.path, at, what));
                    }
                }
            }
        };
        Ok((staged, damage))
    }

    fn new(segment: Segment) -> StagedSegment {
        StagedSegment { segment, keys: Some(SegmentKeys::default()), dictionary_found: 0 }
    }

    pub(crate) fn dictionary(&self) -> &[u8] {
        &self.segment.file.dictionary
    }

    /// Whether the dictionary consists only of this segment's changes, as in every segment of a store.
    /// Otherwise a defragmentation would not know that the dictionary has a compacted value to erase.
    pub(crate) fn owns_dictionary(&self) -> bool {
        self.dictionary_found == self.dictionary().len()
    }

    pub(crate) fn last(&self) -> Option<Revision> {
        self.segment.revisions.last()
    }

    /// Writes records that use this segment's dictionary, and verifies them while the disk works. After an
    /// error, the caller has to [cut](Self::cut) the file.
    pub(crate) fn append(&mut self, mut records: &[u8]) -> Result<(), StageError> {
        let SegmentFile { path, file, .. } = &*self.segment.file;
        file.write_at(&[IoSlice::new(records)], self.segment.len).map_err(DiskError::at("writing", path))?;
        file.start_writeback(self.segment.len, records.len() as u64);

        let mut buffer = BytesMut::new();
        while !records.is_empty() {
            let frame = Frame::decode(records)?;
            self.add(frame, &mut buffer).map_err(StageError::Invalid)?;
            records = &records[frame.len()..];
        }
        Ok(())
    }

    /// Durably removes everything after the last verified record.
    pub(crate) fn cut(&self) -> Result<(), DiskError> {
        let SegmentFile { path, file, .. } = &*self.segment.file;
        file.set_len(self.segment.len).map_err(DiskError::at("cutting", path))?;
        self.sync()
    }

    pub(crate) fn sync(&self) -> Result<(), DiskError> {
        let SegmentFile { path, file, .. } = &*self.segment.file;
        file.sync_data().map_err(DiskError::at("syncing", path))
    }

    /// Frees the memory that was reserved for further changes.
    pub(crate) fn shrink(&mut self) {
        self.segment.revisions.shrink();
        if let Some(keys) = &mut self.keys {
            keys.shrink();
        }
    }

    /// Verifies the next record of the file, and adds its change.
    fn add(&mut self, frame: Frame<'_>, buffer: &mut BytesMut) -> Result<(), &'static str> {
        let is_change = matches!(frame.kind, RecordKind::Put | RecordKind::Tombstone);
        if !is_change || (frame.is_compressed && self.dictionary().is_empty()) {
            return Err("the record does not belong in this segment");
        }
        if frame.rev.main < self.segment.first || self.last().is_some_and(|last| last >= frame.rev) {
            return Err("the record's revision is out of order");
        }

        let kv = plain_body(frame, self.dictionary(), buffer)?;
        let (change, key, restored) = describe(frame, self.segment.len, kv)?;
        if let Some(keys) = &mut self.keys {
            keys.push(key, restored);
        }
        self.dictionary_found += sample_len(&self.dictionary()[self.dictionary_found..], kv);
        self.segment.len += u64::from(change.len);
        self.segment.push(change);
        Ok(())
    }
}

/// Returns how many bytes at the start of `dictionary` are a copy of `kv`. A dictionary is a sequence of
/// whole `KeyValue`s in revision order, of which the last may be cut off.
fn sample_len(dictionary: &[u8], kv: &[u8]) -> usize {
    if kv.starts_with(dictionary) {
        return dictionary.len();
    }
    // A tombstone is a prefix of each put of the same key. So `kv` is a whole sample only if another
    // `KeyValue` begins right after it.
    let is_sample = dictionary.strip_prefix(kv).is_some_and(|rest| rest.first() == Some(&KEY_TAG));
    if is_sample { kv.len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_a_whole_key_value_or_the_end_of_the_dictionary() {
        let tombstone = b"\x0a\x01k";
        let put = b"\x0a\x01k\x10\x02\x18\x02";
        let dictionary = [&put[..], &tombstone[..], &put[..5]].concat();
        assert_eq!(sample_len(&dictionary, tombstone), 0);
        assert_eq!(sample_len(&dictionary, put), put.len());
        assert_eq!(sample_len(&dictionary[put.len()..], put), 0);
        assert_eq!(sample_len(&dictionary[put.len()..], tombstone), tombstone.len());
        assert_eq!(sample_len(&put[..5], put), 5);
        assert_eq!(sample_len(&[], put), 0);
    }
}
