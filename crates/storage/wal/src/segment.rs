//! Segment files: their names, reading one, and finding where its records end.
//!
//! Each segment except the last was synced before the next one got its name, so it is either intact or
//! damaged. The last segment may end in a write that a power loss cut short. A member may discard such a torn
//! write and start, but must not start with a damaged log. [`classify_tail`] distinguishes the two: anything
//! that a torn write cannot explain counts as damage.

use std::io;

use disk::File;
use types::Index;

use crate::{
    Damage,
    buffered::BufferedFile,
    frame::{self, Frame, LENGTH_BYTES, Record, SYNC_MARK_FRAME_MAX_BYTES, WalRecordType},
};

/// The unit that a disk writes completely or not at all, in bytes.
const SECTOR: u64 = disk::SECTOR as u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    /// The segment's number in the log, starting at 0.
    pub sequence: u64,
    /// Index of the first entry appended to the segment.
    pub first: Index,
}

impl Name {
    fn parse(file: &str) -> Option<Name> {
        let (sequence, first) = file.strip_suffix(".wal")?.split_once('-')?;
        let number = |hex: &str| match hex.len() {
            16 => u64::from_str_radix(hex, 16).ok(),
            _ => None,
        };
        let name = Name { sequence: number(sequence)?, first: number(first)? };
        (name.file_name() == file).then_some(name)
    }

    /// The segment's initial checksum, if it is known without the previous segment: 0 for the first segment
    /// of a log.
    pub(crate) fn initial_crc(&self) -> Option<u32> {
        (self.sequence == 0).then_some(0)
    }

    pub(crate) fn file_name(&self) -> String {
        format!("{:016x}-{:016x}.wal", self.sequence, self.first)
    }
}

/// Returns the index at which the log in these files begins. Opening it needs a snapshot at that index or
/// later.
pub fn first_index(files: &[String]) -> Option<Index> {
    newest_segments(files).first().map(|name| name.first)
}

/// Returns the newest run of consecutively numbered segments among `files`, oldest first. Segments before a
/// gap in the numbers are leftovers of a removal.
pub(crate) fn newest_segments(files: &[String]) -> Vec<Name> {
    let mut names: Vec<Name> = files.iter().filter_map(|file| Name::parse(file)).collect();
    names.sort_unstable();
    let follows = |pair: &[Name]| pair[0].sequence.checked_add(1) == Some(pair[1].sequence);
    let connected = names.windows(2).rev().take_while(|pair| follows(pair)).count();
    names.split_off(names.len().saturating_sub(connected + 1))
}

/// Information from the rest of the log that is needed to read a segment.
pub(crate) struct Context {
    /// The running checksum at the end of the previous segment, if known.
    pub previous_crc: Option<u32>,
    /// Whether this is the last segment, which may end in a torn write.
    pub is_last: bool,
}

/// A boundary between two records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordBoundary {
    /// Offset in the file.
    pub at: u64,
    /// The running checksum of all records before this boundary.
    pub crc: u32,
}

/// The end of a segment's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentEnd {
    /// The boundary after the last intact record.
    pub position: RecordBoundary,
    /// Whether a torn write follows.
    pub torn: bool,
    /// Position of the last sync mark (the first record written after a sync), or the end of the header if
    /// there is no mark. Only the records before this position are known to be durable.
    pub synced: RecordBoundary,
}

/// Why a segment cannot be read.
#[derive(Debug)]
pub(crate) enum ReadError {
    Io(io::Error),
    /// The offset of the damage in the file, and its kind.
    Damaged(u64, Damage),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        ReadError::Io(error)
    }
}

/// Reads a segment and calls `visit` with each record and its position, except for the checksum record at the
/// start.
pub(crate) fn read(
    file: &dyn File,
    context: Context,
    mut visit: impl FnMut(&Record<'_>, RecordBoundary) -> Result<(), Damage>,
) -> Result<SegmentEnd, ReadError> {
    let mut segment = BufferedFile::new(file)?;
    let mut position = read_header(&mut segment, context.previous_crc, &mut visit)?;
    let mut synced = position;

    loop {
        let RecordBoundary { at, crc } = position;
        let wrong = match read_frame(&mut segment, at)? {
            Frame::Record(record, size) => match record.verify(crc) {
                Ok(after) => {
                    visit(&record, position).map_err(|what| ReadError::Damaged(at, what))?;
                    // After the header, every checksum record is a sync mark.
                    if record.kind == WalRecordType::Checksum {
                        synced = position;
                    }
                    position = RecordBoundary { at: at + size, crc: after };
                    continue;
                }
                Err(what) => Some(what),
            },
            Frame::End => None,
            Frame::Bad(what) => Some(what),
        };

        // The intact records end here. What follows them decides whether the log can be used.
        let torn = match classify_tail(&mut segment, position, wrong)? {
            Tail::Clean => false,
            Tail::Torn(_) if context.is_last => true,
            Tail::Torn(what) | Tail::Damaged(what) => return Err(ReadError::Damaged(at, what)),
        };
        return Ok(SegmentEnd { position, torn, synced });
    }
}

/// Makes the records after the last sync mark durable by writing them again. The previous process may have
/// exited before syncing them, or because that sync failed.
pub(crate) fn write_again(file: &dyn File, end: SegmentEnd) -> io::Result<()> {
    let RecordBoundary { mut at, mut crc } = end.synced;
    disk::write_again(file, at..end.position.at)?;

    // Check the records once more. If the kernel has dropped their pages since they were first read, other
    // bytes were just written.
    let mut segment = BufferedFile::new(file)?;
    while at < end.position.at
        && let Frame::Record(record, size) = read_frame(&mut segment, at)?
        && let Ok(after) = record.verify(crc)
    {
        at += size;
        crc = after;
    }
    if at == end.position.at { Ok(()) } else { Err(disk::dropped_from_cache()) }
}

/// Reads the frame at offset `at`, which may be past the end of the file.
fn read_frame<'a>(segment: &'a mut BufferedFile<'_>, at: u64) -> io::Result<Frame<'a>> {
    let size = frame::len(segment.get(at, LENGTH_BYTES as u64)?);
    Ok(frame::read(segment.get(at, size)?))
}

/// Reads the two records that every segment begins with: checksum and metadata. They were synced before the
/// file got its name, so a torn write cannot have changed them.
fn read_header(
    segment: &mut BufferedFile<'_>,
    previous_crc: Option<u32>,
    visit: &mut impl FnMut(&Record<'_>, RecordBoundary) -> Result<(), Damage>,
) -> Result<RecordBoundary, ReadError> {
    let damaged = |at| move |what| ReadError::Damaged(at, what);
    let (checksum, at) = expect_kind(read_frame(segment, 0)?, WalRecordType::Checksum).map_err(damaged(0))?;
    let crc = checksum.verify(previous_crc.unwrap_or(checksum.crc)).map_err(damaged(0))?;

    let (metadata, size) =
        expect_kind(read_frame(segment, at)?, WalRecordType::Metadata).map_err(damaged(at))?;
    let after = metadata.verify(crc).map_err(damaged(at))?;
    visit(&metadata, RecordBoundary { at, crc }).map_err(damaged(at))?;
    Ok(RecordBoundary { at: at + size, crc: after })
}

/// Returns the record in `frame` and the frame's size in bytes. Fails unless the record is of type `kind`.
fn expect_kind(frame: Frame<'_>, kind: WalRecordType) -> Result<(Record<'_>, u64), Damage> {
    match frame {
        Frame::Record(record, size) if record.kind == kind => Ok((record, size)),
        Frame::Bad(what) => Err(what),
        _ => Err(Damage::Header),
    }
}

/// The content after the last intact record.
enum Tail {
    /// Only reserved space, which is all zeros.
    Clean,
    /// The remains of a write that was never synced.
    Torn(Damage),
    /// Records that were once intact and have been corrupted since.
    Damaged(Damage),
}

/// Classifies the bytes after the last intact record. `wrong` is the reason why the next frame cannot be
/// read, or `None` if that frame's length is zero.
///
/// A torn write loses whole sectors, which read as zeros. So each sector has either all of its share of the
/// write or none. No sync mark can follow a torn write, because a mark is written only after a sync.
fn classify_tail(
    segment: &mut BufferedFile<'_>,
    position: RecordBoundary,
    wrong: Option<Damage>,
) -> io::Result<Tail> {
    let RecordBoundary { at, crc } = position;

    // A length of zero is the regular end, if only zeros follow. Otherwise a torn write may have lost this
    // sector and kept a later one.
    let Some(what) = wrong else {
        let rest_of_sector = at..(at + 1).next_multiple_of(SECTOR);
        return Ok(if segment.is_zero_from(at)? {
            Tail::Clean
        } else if followed_by_sync_mark(segment, at)? || !segment.is_zero(rest_of_sector)? {
            Tail::Damaged(Damage::Hole)
        } else {
            Tail::Torn(Damage::Hole)
        });
    };

    let looks_torn = match what {
        Damage::PastEnd => true,
        Damage::Malformed | Damage::Checksum { .. } => has_lost_sector(segment, at)?,
        _ => false,
    };

    // A flipped bit in the length field can make a complete record look torn, by extending it into the zeros
    // after the log or past the end of the file. So check the record without using its length.
    let mut is_whole = || -> io::Result<bool> {
        let record = segment.get(at, u64::MAX)?.get(LENGTH_BYTES..);
        Ok(record.is_some_and(|record| frame::starts_with_valid_record(record, crc, at == 0)))
    };
    let is_torn = looks_torn && !is_whole()? && !followed_by_sync_mark(segment, at)?;
    Ok(if is_torn { Tail::Torn(what) } else { Tail::Damaged(what) })
}

/// Whether the record at `at` has lost a sector, that is, whether the record's bytes are all zeros in any
/// sector after its first.
fn has_lost_sector(segment: &mut BufferedFile<'_>, at: u64) -> io::Result<bool> {
    let end = at + frame::len(segment.get(at, LENGTH_BYTES as u64)?);
    let mut sector = (at + 1).next_multiple_of(SECTOR);
    while sector < end {
        let next = sector + SECTOR;
        if segment.is_zero(sector..next.min(end))? {
            return Ok(true);
        }
        sector = next;
    }
    Ok(false)
}

/// Whether a sync mark follows the frame at `at`. If so, the frame was synced.
fn followed_by_sync_mark(segment: &mut BufferedFile<'_>, at: u64) -> io::Result<bool> {
    for at in (at + LENGTH_BYTES as u64..segment.len()).step_by(LENGTH_BYTES) {
        if frame::is_sync_mark(segment.get(at, SYNC_MARK_FRAME_MAX_BYTES)?, at) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_name_survives_format_and_parse() {
        let name = Name { sequence: 1, first: 0xa2c };
        assert_eq!(name.file_name(), "0000000000000001-0000000000000a2c.wal");
        assert_eq!(Name::parse(&name.file_name()), Some(name));
        for other in [
            "1-2.wal",
            "0.tmp",
            "0000000000000001-0000000000000A2C.wal",
            "+000000000000001-0000000000000a2c.wal",
        ] {
            assert_eq!(Name::parse(other), None, "{other}");
        }
    }

    #[test]
    fn segments_before_a_gap_are_ignored() {
        let names_of = |sequences: &[u64]| {
            let files: Vec<_> =
                sequences.iter().map(|&sequence| Name { sequence, first: 9 }.file_name()).collect();
            newest_segments(&files).iter().map(|name| name.sequence).collect::<Vec<_>>()
        };
        assert_eq!(names_of(&[]), []);
        assert_eq!(names_of(&[7]), [7]);
        assert_eq!(names_of(&[0, 1, 2]), [0, 1, 2]);
        assert_eq!(names_of(&[0, 2, 3]), [2, 3]);
        assert_eq!(names_of(&[0, 2]), [2]);
    }
}
