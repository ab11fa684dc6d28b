//! A list of steps in a temporary file that has no name.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::{Action, Reason, Step};

/// A step is stored with the position of its action in this list.
const ACTIONS: [Action; 5] = [
    Action::Create,
    Action::Update,
    Action::Delete,
    Action::LeaveOut(Reason::LeaseEnded),
    Action::LeaveOut(Reason::Lock),
];

#[derive(Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    action: u32,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
    #[prost(int64, tag = "4")]
    lease: i64,
    #[prost(int64, tag = "5")]
    guard: i64,
    #[prost(string, optional, tag = "6")]
    object: Option<String>,
}

pub struct Writer {
    file: BufWriter<File>,
    steps: u64,
}

impl Writer {
    pub fn new() -> io::Result<Self> {
        let file = BufWriter::new(tempfile::tempfile()?);
        Ok(Writer { file, steps: 0 })
    }

    pub fn push(&mut self, step: Step) -> io::Result<()> {
        let action = ACTIONS.iter().position(|action| *action == step.action);
        let record = Record {
            action: action.ok_or(io::ErrorKind::InvalidInput)? as u32,
            key: step.key,
            value: step.value,
            lease: step.lease,
            guard: step.guard,
            object: step.object,
        };
        self.steps += 1;
        self.file
            .write_all(&(record.encoded_len() as u32).to_le_bytes())?;
        self.file.write_all(&record.encode_to_vec())
    }

    pub fn finish(self) -> io::Result<Spool> {
        Ok(Spool {
            file: Arc::new(self.file.into_inner()?),
            steps: self.steps,
        })
    }
}

#[derive(Clone)]
pub struct Spool {
    file: Arc<File>,
    steps: u64,
}

impl Spool {
    pub fn into_steps(self) -> impl Iterator<Item = io::Result<Step>> + Send + Sync {
        let Spool { file, steps } = self;
        let mut reader = BufReader::new(Position { file, offset: 0 });
        (0..steps).map(move |_| read_step(&mut reader))
    }
}

fn read_step(reader: &mut impl Read) -> io::Result<Step> {
    let mut length = [0; 4];
    reader.read_exact(&mut length)?;
    let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
    reader.read_exact(&mut bytes)?;
    let record = Record::decode(Bytes::from(bytes))?;
    Ok(Step {
        action: *ACTIONS
            .get(record.action as usize)
            .ok_or(io::ErrorKind::InvalidData)?,
        key: record.key,
        value: record.value,
        lease: record.lease,
        guard: record.guard,
        object: record.object,
    })
}

/// Reads a file independently of its other readers.
struct Position {
    file: Arc<File>,
    offset: u64,
}

impl Read for Position {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}
