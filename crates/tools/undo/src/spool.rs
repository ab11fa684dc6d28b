//! Keeps a list of steps in a file, as records with checksums. `docs/formats/undo-plan.md` describes them.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::{Content, Reason, Step, temporary};

#[derive(Message)]
struct StepRecord {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint32, tag = "2")]
    round: u32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(message, optional, tag = "4")]
    wanted: Option<Content>,
    #[prost(message, optional, tag = "5")]
    found: Option<Content>,
    #[prost(int64, tag = "6")]
    guard: i64,
    #[prost(string, optional, tag = "7")]
    reason: Option<String>,
}

/// Writes steps to an unnamed temporary file.
pub(crate) struct Writer {
    file: BufWriter<File>,
    steps: u64,
    bytes: u64,
}

impl Writer {
    pub(crate) fn new() -> io::Result<Self> {
        let file = BufWriter::new(tempfile::tempfile_in(temporary::directory())?);
        Ok(Writer { file, steps: 0, bytes: 0 })
    }

    pub(crate) fn len(&self) -> u64 {
        self.steps
    }

    /// Appends `step`, and returns its offset in the file.
    pub(crate) fn push(&mut self, step: &Step) -> io::Result<u64> {
        let record = record(&StepRecord {
            number: step.number,
            round: step.round,
            key: step.key.clone(),
            wanted: step.wanted.clone(),
            found: step.found.clone(),
            guard: step.guard,
            reason: step.reason.map(|it| it.name().to_owned()),
        });
        let offset = self.bytes;
        (self.steps, self.bytes) = (self.steps + 1, offset + record.len() as u64);
        self.file.write_all(&record).map(|()| offset)
    }

    pub(crate) fn finish(self) -> io::Result<Spool> {
        Ok(Spool { start: FileCursor::start(Arc::new(self.file.into_inner()?)), steps: self.steps })
    }
}

#[derive(Clone)]
pub(crate) struct Spool {
    pub start: FileCursor,
    pub steps: u64,
}

impl Spool {
    pub(crate) fn into_steps(self) -> impl Iterator<Item = io::Result<Step>> + Send + Sync {
        let mut reader = BufReader::new(self.start);
        (0..self.steps).map(move |_| read_step(&mut reader))
    }
}

pub(crate) fn read_step(reader: &mut impl Read) -> io::Result<Step> {
    let record: StepRecord = read_record(reader)?;
    let reason = |name: String| Reason::parse(&name).ok_or_else(damaged);
    Ok(Step {
        number: record.number,
        round: record.round,
        key: record.key,
        wanted: record.wanted,
        found: record.found,
        guard: record.guard,
        reason: record.reason.map(reason).transpose()?,
    })
}

/// Encodes a record: the length of the message, its checksum, and then the message.
pub(crate) fn record(message: &impl Message) -> Vec<u8> {
    let body = message.encode_to_vec();
    [&(body.len() as u32).to_le_bytes()[..], &crc32c::crc32c(&body).to_le_bytes(), &body].concat()
}

/// Reads and verifies one record. Fails with `UnexpectedEof` if the file ends before the record does.
pub(crate) fn read_record<M: Message + Default>(reader: &mut impl Read) -> io::Result<M> {
    let (mut length, mut crc, mut body) = ([0; 4], [0; 4], Vec::new());
    reader.read_exact(&mut length)?;
    reader.read_exact(&mut crc)?;
    let length = u32::from_le_bytes(length);
    if reader.take(length.into()).read_to_end(&mut body)? < length as usize {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    if crc32c::crc32c(&body) != u32::from_le_bytes(crc) {
        return Err(damaged());
    }
    M::decode(Bytes::from(body)).map_err(|_| damaged())
}

/// Whether `tail`, the end of a file, looks like the result of a crash: empty, all zeros, or the start of one
/// record.
///
/// A record with a damaged length also extends past the end of the file, but is not torn. It is recognized
/// because its checksum fits a shorter body, or because whole records follow it.
pub(crate) fn is_torn(tail: &[u8], body_bytes_max: usize) -> bool {
    let Some((length, crc, rest)) = split_record(tail) else {
        return true;
    };
    let is_record = |bytes: &[u8]| {
        split_record(bytes).is_some_and(|(length, crc, rest)| {
            length > 0 && rest.get(..length).map(crc32c::crc32c) == Some(crc)
        })
    };
    let is_whole_at = |at: usize| crc32c::crc32c(&rest[..at]) == crc || is_record(&rest[at..]);
    tail.iter().all(|byte| *byte == 0)
        || (rest.len() < length && length <= body_bytes_max && !(1..=rest.len()).any(is_whole_at))
}

/// The length and the checksum of the first record, and the bytes after them.
fn split_record(bytes: &[u8]) -> Option<(usize, u32, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (crc, rest) = rest.split_first_chunk::<4>()?;
    Some((u32::from_le_bytes(*length) as usize, u32::from_le_bytes(*crc), rest))
}

pub(crate) fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "it is damaged")
}

/// Reads a shared file at its own offset, independently of other readers.
#[derive(Clone)]
pub(crate) struct FileCursor {
    file: Arc<File>,
    pub offset: u64,
}

impl FileCursor {
    pub(crate) fn start(file: Arc<File>) -> Self {
        FileCursor { file, offset: 0 }
    }
}

impl Read for FileCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_record_is_told_from_a_damaged_one() {
        let one = record(&Content { value: "value".into(), lease: 7 });
        assert!((0..one.len()).all(|length| is_torn(&one[..length], 100)));
        assert!(is_torn(&[0; 20], 100) && !is_torn(&one, 100));
        for whole in [one.clone(), one.repeat(2)] {
            for bit in 0..one.len() * 8 {
                let mut damaged = whole.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(!is_torn(&damaged, 100), "bit {bit}");
            }
        }
        // Both the length and the checksum are damaged.
        assert!(!is_torn(&[&[90, 0, 0, 0, 1, 2, 3, 4][..], &one[8..], &one[..]].concat(), 100));
    }
}
