//! Changes that can't be passed on yet, because their times or older changes are still to come.

use std::io::{self, Read, Seek, SeekFrom, Write};

use prost::Message;
use proto::mvccpb::KeyValue;
use tempfile::SpooledTempFile;

use crate::temporary;

/// Beyond this size, the changes are in a temporary file.
const MEMORY_BYTES_MAX: usize = 8 << 20;

pub struct Backlog {
    file: SpooledTempFile,
    entries: Vec<Entry>,
}

struct Entry {
    revision: i64,
    offset: u64,
    length: usize,
    is_deletion: bool,
}

impl Default for Backlog {
    fn default() -> Self {
        Backlog {
            file: tempfile::spooled_tempfile_in(MEMORY_BYTES_MAX, temporary::directory()),
            entries: Vec::new(),
        }
    }
}

impl Backlog {
    pub fn push(&mut self, kv: &KeyValue, is_deletion: bool) -> io::Result<()> {
        let bytes = kv.encode_to_vec();
        self.entries.push(Entry {
            revision: kv.mod_revision,
            offset: self
                .entries
                .last()
                .map_or(0, |last| last.offset + last.length as u64),
            length: bytes.len(),
            is_deletion,
        });
        self.file.write_all(&bytes)
    }

    /// In the order of revisions, and within one in that of arrival.
    pub fn into_changes(self) -> impl Iterator<Item = io::Result<(KeyValue, bool)>> {
        let Backlog {
            mut file,
            mut entries,
        } = self;
        entries.sort_by_key(|entry| entry.revision);
        entries.into_iter().map(move |entry| {
            let mut bytes = vec![0; entry.length];
            file.seek(SeekFrom::Start(entry.offset))?;
            file.read_exact(&mut bytes)?;
            Ok((KeyValue::decode(bytes::Bytes::from(bytes))?, entry.is_deletion))
        })
    }
}
