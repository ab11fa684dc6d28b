//! Copies the live records of a snapshot for another member, if possible as they are stored.
//!
//! A dictionary consists of values from its segment. If the segment has a compacted change, the dictionary
//! may contain that change's value, which must not leave this member. The records of such a segment are
//! decompressed instead.

use bytes::{Bytes, BytesMut};
use mvcc::record::{HEADER_LEN, encode_encoded};
use mvcc::{ReadError, Wait};
use types::Revision;

use crate::segment::{RecordLocation, copy_records, read_records};
use crate::snapshot::{Frozen, READ_BYTES, Snapshot};
use crate::tail::next_revision;

/// An excerpt also ends when its values have this many times its size limit without compression. That bounds
/// the receiver's work for one excerpt.
const EXPANSION_MAX: u64 = 8;

/// Describes consecutive live records of a store.
#[derive(Debug)]
pub struct Excerpt {
    /// If the records are as they are stored, their dictionary, which is empty for uncompressed segments.
    /// `None` if they are all uncompressed, however they are stored.
    pub dictionary: Option<Bytes>,
    /// The first revision after the records.
    pub next: Revision,
    /// The size of their `KeyValue`s without compression.
    pub kv_bytes: u64,
}

/// Counts the records of an excerpt.
struct Count {
    bytes_max: u64,
    bytes: u64,
    kv_bytes: u64,
    next: Revision,
}

impl Count {
    fn add(&mut self, rev: Revision, bytes: u64, kv_bytes: u64) {
        self.bytes += bytes;
        self.kv_bytes += kv_bytes;
        self.next = next_revision(rev);
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max || self.kv_bytes / EXPANSION_MAX >= self.bytes_max
    }
}

impl Snapshot {
    /// Appends verified live records from revision `from` on to `out`, until they have `bytes_max` bytes or
    /// the next one needs another dictionary. Returns `None` if there are no records.
    pub fn excerpt(
        &self,
        from: Revision,
        bytes_max: u64,
        out: &mut BytesMut,
    ) -> Result<Option<Excerpt>, ReadError> {
        let mut count = Count { bytes_max: bytes_max.max(1), bytes: 0, kv_bytes: 0, next: from };
        // The first record determines the dictionary.
        let mut chosen: Option<Option<&[u8]>> = None;
        let mut is_ended = false;

        for frozen in &self.segments {
            let revisions = &frozen.segment.revisions;
            let mut live = (revisions.seek(from)..revisions.len()).filter(|i| !frozen.dead.contains(*i));
            let Some(first) = live.next() else {
                continue;
            };
            let dictionary = frozen.sendable_dictionary();
            is_ended = count.is_full() || *chosen.get_or_insert(dictionary) != dictionary;
            if is_ended {
                break;
            }
            self.copy_from(frozen, [first].into_iter().chain(live), dictionary.is_some(), &mut count, out)?;
        }

        // The unsynced changes continue the open segment, which is never compressed.
        let dictionary = Some(&[][..]);
        for change in self.tail_changes(false).filter(|change| change.rev >= from) {
            if is_ended || count.is_full() || *chosen.get_or_insert(dictionary) != dictionary {
                break;
            }
            encode_encoded(out, change.rev, change.tombstone, &change.kv);
            count.add(change.rev, change.len().into(), change.kv.len() as u64);
        }

        Ok(chosen.map(|dictionary| Excerpt {
            dictionary: dictionary.map(Bytes::copy_from_slice),
            next: count.next,
            kv_bytes: count.kv_bytes,
        }))
    }

    /// Appends the changes with the given numbers in one segment, until the excerpt is full.
    fn copy_from(
        &self,
        frozen: &Frozen,
        mut numbers: impl Iterator<Item = usize>,
        as_stored: bool,
        count: &mut Count,
        out: &mut BytesMut,
    ) -> Result<(), ReadError> {
        loop {
            let mut locations: Vec<RecordLocation> = vec![];
            let end = count.bytes + READ_BYTES;
            while count.bytes < end
                && !count.is_full()
                && let Some(number) = numbers.next()
            {
                let location = frozen.segment.location(number);
                let kv_bytes = u64::from(location.kv_len);
                let stored_bytes = location.bytes.end - location.bytes.start;
                let bytes = if as_stored { stored_bytes } else { HEADER_LEN as u64 + kv_bytes };
                count.add(location.rev, bytes, kv_bytes);
                locations.push(location);
            }
            if locations.is_empty() {
                return Ok(());
            }

            (self.pause)();
            if as_stored {
                copy_records(&locations, out)?;
            } else {
                read_records(&locations, Wait::Yes, |i, record| {
                    record.encode(out, locations[i].rev, locations[i].tombstone, None);
                })?;
            }
        }
    }
}

impl Frozen {
    /// Returns the segment's dictionary, unless that may contain a compacted value.
    fn sendable_dictionary(&self) -> Option<&[u8]> {
        let dictionary = &self.segment.file.dictionary[..];
        let has_dead_changes = self.dead.words().iter().any(|word| *word != 0);
        (dictionary.is_empty() || !has_dead_changes).then_some(dictionary)
    }
}
