//! The file format of index checkpoints, which store the key index as of one revision and the position of
//! each change in its segment.
//!
//! `docs/formats/store.md` describes the format. The file is written and read in parts of bounded size, so
//! neither writing nor reading needs memory for a second index. `index_schedule` decides when a checkpoint is
//! due, and `index_writer` writes it.

use std::collections::HashMap;
use std::path::Path;
use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use disk::Disk;
use mvcc::{IndexBuilder, KeyIndex, KeyParts, RestoredChange};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};
use types::Revision;

use crate::error::{Damage, DiskError, OpenError};
use crate::files::{FRAME_LEN, check_frame, frame_length};

/// Number of parts that the reading thread may be ahead of the thread that fills the index.
const READ_AHEAD: usize = 4;

/// One part of the file. Exactly one field is set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct IndexPart {
    /// Keys with their changes, in key order. [`KeysPart`] encodes them.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub keys: Option<Bytes>,
    #[prost(message, optional, tag = "2")]
    pub segment: Option<SegmentChanges>,
    #[prost(message, optional, tag = "3")]
    pub end: Option<IndexEnd>,
}

/// The positions of the changes in one segment. [`RevisionIndex`](crate::revision_index::RevisionIndex) has
/// the same arrays.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SegmentChanges {
    #[prost(uint64, tag = "1")]
    pub segment_id: u64,
    #[prost(message, repeated, tag = "2")]
    pub bases: Vec<Base>,
    #[prost(fixed32, repeated, tag = "3")]
    pub mains: Vec<u32>,
    #[prost(fixed32, repeated, tag = "4")]
    pub subs: Vec<u32>,
    #[prost(fixed32, repeated, tag = "5")]
    pub starts: Vec<u32>,
    #[prost(fixed32, repeated, tag = "6")]
    pub gaps: Vec<u32>,
    #[prost(fixed32, repeated, tag = "7")]
    pub lengths: Vec<u32>,
    #[prost(fixed64, repeated, tag = "8")]
    pub tombstones: Vec<u64>,
    #[prost(fixed64, repeated, tag = "9")]
    pub dead: Vec<u64>,
    #[prost(fixed32, tag = "10")]
    pub end: u32,
    /// Bytes of the records that are not compacted.
    #[prost(uint64, tag = "11")]
    pub live_bytes: u64,
    #[prost(fixed64, repeated, tag = "12")]
    pub with_lease: Vec<u64>,
    /// The upper bits of `starts`, `gaps` and `end`, see [`Offsets`](crate::offsets::Offsets).
    #[prost(uint64, repeated, tag = "13")]
    pub start_wraps: Vec<u64>,
    #[prost(uint64, repeated, tag = "14")]
    pub gap_wraps: Vec<u64>,
    #[prost(uint32, tag = "15")]
    pub end_high: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Base {
    /// Position in the segment of the first change whose main revision is stored relative to `main`.
    #[prost(uint64, tag = "1")]
    pub from: u64,
    #[prost(int64, tag = "2")]
    pub main: i64,
}

/// The last part of a checkpoint file.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct IndexEnd {
    /// The checkpoint has all changes up to this main revision.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(uint64, tag = "2")]
    pub keys: u64,
}

/// Keys with their changes, encoded for one part.
#[derive(Default)]
pub(crate) struct KeysPart {
    bytes: Vec<u8>,
    last: Vec<u8>,
    key: Vec<u8>,
    pub count: u64,
}

impl KeysPart {
    /// Adds the next key. `changes` must not be empty.
    pub(crate) fn push(&mut self, key: KeyParts<'_>, changes: &[RestoredChange]) {
        let KeysPart { bytes, last, key: buf, .. } = self;
        buf.clear();
        key.write_to(buf);
        let shared = last.iter().zip(&*buf).take_while(|(a, b)| a == b).count();
        encode_varint(shared as u64, bytes);
        encode_varint((buf.len() - shared) as u64, bytes);
        bytes.extend_from_slice(&buf[shared..]);
        std::mem::swap(last, buf);

        encode_varint(changes.len() as u64, bytes);
        let mut before = None;
        for change in changes {
            let Revision { main, sub } = change.rev;
            match before {
                None => {
                    encode_varint(main as u64, bytes);
                    encode_varint(sub.into(), bytes);
                    encode_varint(change.version as u64, bytes);
                    encode_varint(main.wrapping_sub(change.create_rev) as u64, bytes);
                }
                Some(before) => {
                    encode_varint(main.wrapping_sub(before) as u64, bytes);
                    encode_varint(u64::from(sub) << 1 | u64::from(change.tombstone), bytes);
                }
            }
            before = Some(main);
        }
        self.count += 1;
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn into_part(self) -> IndexPart {
        IndexPart { keys: Some(self.bytes.into()), ..IndexPart::default() }
    }
}

/// Adds the keys of `part` to `index`. Returns the number of keys, or `None` if their format or order differs
/// from what [`KeysPart`] writes.
fn restore_keys(mut part: &[u8], index: &mut IndexBuilder) -> Option<u64> {
    let number = |part: &mut &[u8]| decode_varint(part).ok();
    let (mut key, mut changes) = (vec![], vec![]);
    let mut keys = 0;
    while !part.is_empty() {
        let shared = usize::try_from(number(&mut part)?).ok()?;
        let len = usize::try_from(number(&mut part)?).ok()?;
        let (rest, after) = part.split_at_checked(len)?;
        part = after;
        if shared > key.len() {
            return None;
        }
        key.truncate(shared);
        key.extend_from_slice(rest);

        let count = number(&mut part)?;
        let main = i64::try_from(number(&mut part)?).ok()?;
        let sub = u32::try_from(number(&mut part)?).ok()?;
        let version = number(&mut part)? as i64;
        let mut change = RestoredChange {
            rev: Revision::new(main, sub),
            create_rev: main.wrapping_sub(number(&mut part)? as i64),
            version,
            tombstone: version == 0,
        };
        changes.clear();
        changes.push(change);

        for _ in 1..count {
            let main = change.rev.main.checked_add_unsigned(number(&mut part)?)?;
            let sub = number(&mut part)?;
            change = RestoredChange {
                rev: Revision::new(main, u32::try_from(sub >> 1).ok()?),
                create_rev: 0,
                version: 0,
                tombstone: sub & 1 == 1,
            };
            changes.push(change);
        }

        if !index.push(&key, &changes) {
            return None;
        }
        keys += 1;
    }
    Some(keys)
}

pub(crate) struct IndexCheckpoint {
    pub index: KeyIndex,
    /// The index has all changes up to this main revision, and none after it.
    pub revision: i64,
    /// The positions of the changes, by segment ID.
    pub segments: HashMap<u64, SegmentChanges>,
    /// Size of the file.
    pub bytes: u64,
}

impl IndexCheckpoint {
    /// Reads a checkpoint. A second thread reads and checks the parts while the calling thread fills the
    /// index.
    pub(crate) fn load(disk: &dyn Disk, path: &Path) -> Result<IndexCheckpoint, OpenError> {
        std::thread::scope(|scope| {
            let (give, take) = sync_channel(READ_AHEAD);
            scope.spawn(move || {
                let result = read_parts(disk, path, |at, part| give.send(Ok((at, part))).is_ok());
                if let Err(error) = result {
                    let _ = give.send(Err(error));
                }
            });

            let (mut index, mut segments, mut keys) = (IndexBuilder::default(), HashMap::new(), 0);
            for part in take {
                let (at, part) = part?;
                let damaged = |what| OpenError::from(Damage::new(path, at, what));
                match part {
                    IndexPart { keys: Some(part), .. } => {
                        let added = restore_keys(&part, &mut index);
                        keys += added.ok_or_else(|| damaged("its keys have an unknown format"))?;
                    }
                    IndexPart { segment: Some(segment), .. } => {
                        segments.insert(segment.segment_id, segment);
                    }
                    IndexPart { end: Some(end), .. } if end.keys == keys => {
                        return Ok(IndexCheckpoint {
                            index: index.finish(),
                            revision: end.revision,
                            segments,
                            bytes: at,
                        });
                    }
                    _ => return Err(damaged("its format is unknown")),
                }
            }
            Err(Damage::new(path, 0, "it is incomplete").into())
        })
    }
}

/// Calls `take` with each part and its offset, until `take` returns false or the file ends.
fn read_parts(
    disk: &dyn Disk,
    path: &Path,
    mut take: impl FnMut(u64, IndexPart) -> bool,
) -> Result<(), OpenError> {
    let file = disk.open(path).map_err(DiskError::at("opening", path))?;
    let len = file.len().map_err(DiskError::at("measuring", path))?;
    let mut at = 0;
    while at < len {
        let damaged = |what: &str| OpenError::from(Damage::new(path, at, what));
        let read = |buf: &mut [u8], offset| {
            let read = file.read_at(buf, offset);
            if read.map_err(DiskError::at("reading", path))? == buf.len() {
                Ok(())
            } else {
                Err(damaged("the file ends inside a part"))
            }
        };

        let mut head = [0; FRAME_LEN];
        read(&mut head, at)?;
        let body_len = u64::from(frame_length(&head));
        if at + FRAME_LEN as u64 + body_len > len {
            return Err(damaged("the file ends inside a part"));
        }

        let mut body = vec![0; body_len as usize];
        read(&mut body, at + FRAME_LEN as u64)?;
        if !check_frame(&head, &body) {
            return Err(damaged("its checksum does not match"));
        }

        let part = IndexPart::decode(Bytes::from(body)).map_err(|_| damaged("its format is unknown"))?;
        if !take(at, part) {
            return Ok(());
        }
        at += FRAME_LEN as u64 + body_len;
    }
    Ok(())
}
