//! Collects another member's records in the segment files that the store will use.
//!
//! The *staged* segments are in the store's directory, but the manifest does not list them. Together they
//! have the received changes in revision order. [`Store::extend`] makes them part of the store by renaming
//! them, so each record is written once.
//!
//! Only the last segment can have unsynced bytes, because each is synced before the next one is created. So
//! after a crash, the records up to the first broken one still have no gap, and the transfer continues
//! after them. The same rule removes damage, since the other member still has the records.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use disk::Disk;
use mvcc::record::{DecodeError, Frame, RecordKind};
use mvcc::{Change, ReadError};
use types::Revision;

use crate::compression::{DICTIONARY_MAX, SAMPLES, StoredRecord, choose_dictionary, plain_body};
use crate::error::{Damage, DiskError, LoadError, OpenError, StageError};
use crate::files::{parse_staged_name, staged_name};
use crate::lz4::Compressor;
use crate::rewrite_plan::COMPRESSED_TOGETHER;
use crate::segment_keys::SegmentKeys;
use crate::staged_segment::StagedSegment;
use crate::tail::next_revision;
use crate::{ChangeSize, Store, renamed_segments};

/// The segments that have been received for a store. Only one value may exist for a store, and none while
/// the result of [`Store::extend`] does.
pub struct Staging {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// In revision order. Each has at least one change.
    pub(crate) segments: Vec<StagedSegment>,
    dropped: Option<Damage>,
    is_reliable: bool,
}

impl Staging {
    /// Reads the staged segments, and makes them durable. Removes the first record that is torn or damaged,
    /// and all later ones.
    ///
    /// # Errors
    /// If that would remove the change at `needed`, the damage is returned, and nothing is removed.
    pub fn open(store: &Store, needed: Option<Revision>) -> Result<Staging, LoadError> {
        let (disk, dir) = (&*store.disk, &*store.dir);
        renamed_segments::take_back(disk, dir, &store.writer()?.manifest)?;
        let mut staging = Staging {
            disk: store.disk.clone(),
            dir: dir.to_owned(),
            segments: vec![],
            dropped: None,
            is_reliable: true,
        };

        // A segment is obsolete if the store has everything before the next one.
        let revision = store.synced().revision;
        let firsts = list(disk, dir).map_err(DiskError::at("listing", dir))?;
        let obsolete = firsts.iter().skip(1).take_while(|next| **next <= revision + 1).count();
        let (obsolete, firsts) = firsts.split_at(obsolete);
        obsolete.iter().try_for_each(|first| staging.remove_file(*first))?;

        // An earlier process may have left the last segment in the page cache only.
        if let Some(last) = firsts.last() {
            let path = dir.join(staged_name(*last));
            let written =
                disk.open_writable(&path).and_then(|file| disk::write_again(&*file, 0..file.len()?));
            written.map_err(DiskError::at("writing", &path))?;
        }

        staging.dropped = staging.read(firsts, store.options.staged_keys_bytes)?;
        let position = staging.position(revision);
        if let Some(damage) = &staging.dropped
            && needed.is_some_and(|needed| needed >= position)
        {
            return Err(OpenError::Damaged(damage.clone()).into());
        }

        // The later segments are removed before the broken record is cut off, so that a crash leaves no gap.
        firsts[staging.segments.len()..].iter().rev().try_for_each(|first| staging.remove_file(*first))?;
        if !firsts.is_empty() {
            disk.sync_dir(dir).map_err(DiskError::at("syncing", dir))?;
        }
        if let (Some(_), Some(last)) = (&staging.dropped, staging.segments.last()) {
            last.cut()?;
        }
        Ok(staging)
    }

    /// Whether the store has reached the first staged segment, which may therefore be obsolete. Reads no
    /// segment.
    pub fn is_reached_by(store: &Store) -> io::Result<bool> {
        let firsts = list(&*store.disk, &store.dir)?;
        Ok(firsts.first().is_some_and(|first| *first <= store.synced().revision))
    }

    /// Removes the staged segments of the store in `dir`.
    pub fn remove_all(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        for first in list(disk, dir)?.into_iter().rev() {
            let path = dir.join(staged_name(first));
            disk.remove(&path).map_err(disk::error_at(&path))?;
        }
        disk.sync_dir(dir).map_err(disk::error_at(dir))
    }

    /// Returns, once, why [`open`](Self::open) has removed records.
    pub fn take_dropped(&mut self) -> Option<Damage> {
        self.dropped.take()
    }

    /// False after an error that has left the content of the files unknown. The value must then be replaced
    /// by a newly opened one.
    pub fn is_reliable(&self) -> bool {
        self.is_reliable
    }

    /// Checks the invariants. They need not hold while the value is not [reliable](Self::is_reliable).
    ///
    /// # Panics
    /// If a segment is empty, if the segments are out of order, or if a transaction spans two of them.
    pub fn check(&self) {
        if !self.is_reliable {
            return;
        }
        let mut previous = None;
        for staged in &self.segments {
            let first = staged.segment.first;
            let last = staged.last().expect("each staged segment has a change").main;
            assert!(previous < Some(first) && first <= last, "segment {first}..={last} after {previous:?}");
            previous = Some(last);
        }
    }

    /// Returns the first revision that is neither staged nor in a store at main revision `revision`.
    pub fn position(&self, revision: i64) -> Revision {
        let own = Revision::new(revision + 1, 0);
        self.last().map_or(own, |last| own.max(next_revision(last)))
    }

    /// The size of the files.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|staged| staged.segment.len).sum()
    }

    /// Removes the segments whose changes a store at main revision `revision` has.
    pub fn remove_until(&mut self, revision: i64) -> Result<(), DiskError> {
        while let Some(oldest) = self.segments.first()
            && oldest.last().is_none_or(|last| last.main <= revision)
        {
            self.remove_file(oldest.segment.first)?;
            self.segments.remove(0);
        }
        Ok(())
    }

    /// Verifies and writes the puts and tombstones in `records`, except those before `position`. They are
    /// durable after the next call of this method or of [`sync`](Self::sync). After an error, some of the
    /// records may have been added.
    ///
    /// Records with a `dictionary` are as the other member has stored them, and are written unchanged; an
    /// empty one stands for an uncompressed segment. Records without one are compressed, if that is
    /// worthwhile.
    pub fn append(
        &mut self,
        store: &Store,
        position: Revision,
        dictionary: Option<&[u8]>,
        records: &[u8],
    ) -> Result<(), StageError> {
        let source = dictionary.unwrap_or_default();
        if source.len() > DICTIONARY_MAX {
            return Err(StageError::Invalid("the dictionary is too large"));
        }
        // The previous records are synced only now, so that the disk could write them while these records
        // were being transferred.
        self.sync()?;

        // A transaction never spans two segments, so the rest of the last one goes where its beginning is.
        let (_, records) = split_while(records, |rev| rev < position)?;
        let last_main = self.last().map(|last| last.main);
        let (continued, records) = split_while(records, |rev| Some(rev.main) == last_main)?;
        if !continued.is_empty() {
            self.write(continued, source)?;
        }
        if records.is_empty() {
            return Ok(());
        }

        if let Some(dictionary) = self.dictionary_of_new_segment(store, dictionary, records)? {
            let first = Frame::decode(records)?.rev.main;
            if last_main.is_some_and(|last| first < last) {
                return Err(StageError::Invalid("the record's revision is out of order"));
            }
            if !continued.is_empty() {
                self.sync()?;
            }
            self.begin_segment(first, dictionary)?;
        }
        self.write(records, source)?;
        self.limit_keys(store.options.staged_keys_bytes);
        Ok(())
    }

    /// Makes all appended records durable.
    pub fn sync(&mut self) -> Result<(), DiskError> {
        let synced = self.segments.last().map_or(Ok(()), StagedSegment::sync);
        self.is_reliable &= synced.is_ok();
        synced
    }

    /// The sizes of the changes after main revision `revision`, in revision order. Reads no files.
    pub fn sizes_after(&self, revision: i64) -> impl Iterator<Item = ChangeSize> {
        self.segments.iter().flat_map(move |staged| {
            let revisions = &staged.segment.revisions;
            (revisions.seek(Revision::new(revision + 1, 0))..revisions.len()).map(|i| revisions.size(i))
        })
    }

    /// Reads the changes after main revision `revision`, in revision order.
    pub fn changes_after(&self, revision: i64) -> impl Iterator<Item = Result<Change, ReadError>> {
        self.segments.iter().flat_map(move |staged| {
            let revisions = &staged.segment.revisions;
            staged.segment.read(revisions.seek(Revision::new(revision + 1, 0))..revisions.len())
        })
    }

    fn last(&self) -> Option<Revision> {
        self.segments.last().and_then(StagedSegment::last)
    }

    /// Reads the segments up to the first broken record, and returns the damage there.
    fn read(&mut self, firsts: &[i64], keys_bytes_max: u64) -> Result<Option<Damage>, OpenError> {
        for &first in firsts {
            let path = self.dir.join(staged_name(first));
            if self.last().is_some_and(|last| last.main >= first) {
                return Ok(Some(Damage::new(&path, 0, "its revisions overlap those of another file")));
            }
            let (mut staged, damage) = match StagedSegment::read(&*self.disk, &self.dir, first) {
                Err(OpenError::Damaged(damage)) => return Ok(Some(damage)),
                read => read?,
            };
            if staged.last().is_none() {
                return Ok(Some(damage.unwrap_or_else(|| Damage::new(&path, 0, "it has no records"))));
            }

            staged.shrink();
            self.segments.push(staged);
            self.limit_keys(keys_bytes_max);
            if damage.is_some() {
                return Ok(damage);
            }
        }
        Ok(None)
    }

    /// Returns `None` if `records` belong in the last segment.
    fn dictionary_of_new_segment(
        &self,
        store: &Store,
        given: Option<&[u8]>,
        records: &[u8],
    ) -> Result<Option<Vec<u8>>, DecodeError> {
        let target = store.segment_target_of(store.size() + self.bytes());
        let last = self.segments.last();
        let with_room = last.filter(|staged| {
            staged.segment.len < target && staged.segment.plain_bytes < COMPRESSED_TOGETHER * target
        });

        let dictionary = match given {
            // A compressed segment stays whole whatever its size, or it would not own its dictionary.
            Some(given) if !given.is_empty() => {
                return Ok(last.is_none_or(|last| last.dictionary() != given).then(|| given.to_vec()));
            }
            None if store.options.compression => {
                if with_room.is_some_and(|last| !last.dictionary().is_empty() && last.owns_dictionary()) {
                    return Ok(None);
                }
                let frames = decode_all(records)?;
                let samples = frames.iter().step_by(frames.len().div_ceil(SAMPLES));
                let samples: Vec<_> = samples.map(|frame| Bytes::copy_from_slice(frame.body)).collect();
                choose_dictionary(&samples, target)
            }
            _ => vec![],
        };
        Ok(with_room.is_none_or(|last| last.dictionary() != dictionary).then_some(dictionary))
    }

    /// Adds an empty segment. The previous one must be durable.
    fn begin_segment(&mut self, first: i64, dictionary: Vec<u8>) -> Result<(), DiskError> {
        if let Some(last) = self.segments.last_mut() {
            last.shrink();
        }
        let staged = StagedSegment::create(&*self.disk, &self.dir, first, dictionary)?;
        let synced = self.disk.sync_dir(&self.dir).map_err(DiskError::at("syncing", &self.dir));
        self.is_reliable &= synced.is_ok();
        self.segments.push(staged);
        synced
    }

    /// Appends records that use the dictionary `source` to the last segment.
    fn write(&mut self, records: &[u8], source: &[u8]) -> Result<(), StageError> {
        let last = self.segments.last_mut().expect("a segment was begun for these records");
        let written = if last.dictionary() == source {
            last.append(records)
        } else {
            encode_again(records, source, last.dictionary()).and_then(|records| last.append(&records))
        };

        // Undo a failed write at once. Otherwise the staging would have to be opened again, and each attempt
        // on a full disk would read all of its files.
        if written.is_err() {
            let first = last.segment.first;
            let is_empty = last.last().is_none();
            let undone = if is_empty {
                self.segments.pop();
                self.remove_file(first)
            } else {
                last.cut()
            };
            self.is_reliable &= undone.is_ok();
        }
        written
    }

    /// Drops the keys of the last segment if all keys together take more than `bytes_max`. The installation
    /// then reads that segment again.
    fn limit_keys(&mut self, bytes_max: u64) {
        let keys = self.segments.iter().filter_map(|staged| staged.keys.as_ref());
        let bytes: u64 = keys.map(SegmentKeys::memory_bytes).sum();
        if bytes > bytes_max
            && let Some(last) = self.segments.last_mut()
        {
            last.keys = None;
        }
    }

    fn remove_file(&self, first: i64) -> Result<(), DiskError> {
        let path = self.dir.join(staged_name(first));
        self.disk.remove(&path).map_err(DiskError::at("removing", &path))
    }
}

/// Returns the first revisions of the staged segments, in ascending order.
fn list(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<i64>> {
    Ok(disk.list(dir)?.iter().filter_map(|name| parse_staged_name(name)).collect())
}

/// Splits `records` before the first one whose revision does not satisfy `belongs`.
fn split_while(records: &[u8], belongs: impl Fn(Revision) -> bool) -> Result<(&[u8], &[u8]), DecodeError> {
    let mut at = 0;
    while at < records.len() {
        let frame = Frame::decode(&records[at..])?;
        if !belongs(frame.rev) {
            break;
        }
        at += frame.len();
    }
    Ok(records.split_at(at))
}

fn decode_all(mut records: &[u8]) -> Result<Vec<Frame<'_>>, DecodeError> {
    let mut frames = vec![];
    while !records.is_empty() {
        let frame = Frame::decode(records)?;
        records = &records[frame.len()..];
        frames.push(frame);
    }
    Ok(frames)
}

/// Converts records from the dictionary `source` to the dictionary `target`. Either may be empty.
fn encode_again(records: &[u8], source: &[u8], target: &[u8]) -> Result<BytesMut, StageError> {
    let mut compressor = (!target.is_empty()).then(|| Compressor::new(target));
    let mut encoded = BytesMut::new();
    let mut buffer = BytesMut::new();
    for frame in decode_all(records)? {
        let tombstone = match frame.kind {
            RecordKind::Put => false,
            RecordKind::Tombstone => true,
            _ => return Err(StageError::Invalid("the record is not a change")),
        };
        let kv = plain_body(frame, source, &mut buffer).map_err(StageError::Invalid)?;
        let record = StoredRecord { kv: Bytes::copy_from_slice(kv), plain: None };
        record.encode(&mut encoded, frame.rev, tombstone, compressor.as_mut());
    }
    Ok(encoded)
}

#[cfg(test)]
mod tests {
    use mvcc::record::encode_encoded;
    use sim_disk::SimDisk;

    use super::*;
    use crate::Options;
    use crate::segment::SEGMENT_HEADER;

    fn record(main: i64) -> BytesMut {
        let mut record = BytesMut::new();
        encode_encoded(&mut record, Revision::new(main, 0), false, b"\x0a\x03key");
        record
    }

    /// Stages five uncompressed records, two of which fill a segment exactly.
    fn staged() -> Staging {
        let segment_bytes = u64::from(SEGMENT_HEADER) + 2 * record(2).len() as u64;
        let options = Options {
            segment_bytes_min: segment_bytes,
            segment_bytes_max: segment_bytes,
            ..Options::default()
        };
        let (store, _) = Store::open(Arc::new(SimDisk::new()), "/kv", options).unwrap();

        let mut staging = Staging::open(&store, None).unwrap();
        for main in 2..7 {
            staging.append(&store, Revision::new(main, 0), Some(&[]), &record(main)).unwrap();
        }
        staging
    }

    #[test]
    fn staged_segment_takes_records_until_it_has_its_target_size() {
        let firsts = Vec::from_iter(staged().segments.iter().map(|staged| staged.segment.first));
        assert_eq!(firsts, [2, 4, 6]);
    }

    #[test]
    fn keys_of_the_last_staged_segment_are_dropped_above_the_memory_limit() {
        let mut staging = staged();
        let bytes: u64 = staging.segments.iter().map(|it| it.keys.as_ref().unwrap().memory_bytes()).sum();

        for (bytes_max, expected) in [(bytes, [true, true, true]), (bytes - 1, [true, true, false])] {
            staging.limit_keys(bytes_max);
            assert_eq!(Vec::from_iter(staging.segments.iter().map(|it| it.keys.is_some())), expected);
        }
    }
}
