//! Values in a map instead of files. The unit tests, the benchmark of the index and the tests of crate
//! `state_machine` include this file too.

#![allow(dead_code, reason = "not every user compacts")]

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::RwLock;
use types::Revision;

use super::{Change, ReadError, SealedBatch, Values, Wait};

#[derive(Debug, Default)]
pub(crate) struct MemoryValues {
    changes: RwLock<BTreeMap<Revision, Change>>,
}

impl MemoryValues {
    /// Adds the changes of a batch.
    pub(crate) fn append(&self, batch: &SealedBatch) {
        let changes = batch.changes.iter().map(|change| (change.rev, change.clone()));
        self.changes.write().extend(changes);
    }

    /// Removes revisions, as rewriting a segment does after a compaction.
    pub(crate) fn remove(&self, dropped: &[Revision]) {
        let mut changes = self.changes.write();
        for rev in dropped {
            changes.remove(rev);
        }
    }
}

impl Values for MemoryValues {
    fn get_many(&self, revs: &[Revision], _: Wait, out: &mut Vec<Bytes>) -> Result<(), ReadError> {
        let changes = self.changes.read();
        out.reserve(revs.len());
        for rev in revs {
            out.push(changes.get(rev).ok_or(ReadError::Gone(*rev))?.kv.clone());
        }
        Ok(())
    }

    fn scan(
        &self,
        from: Revision,
        upto_main: i64,
        max_bytes: usize,
        out: &mut Vec<Change>,
    ) -> Result<Option<Revision>, ReadError> {
        let mut bytes = 0;
        for (rev, change) in self.changes.read().range(from..=Revision::new(upto_main, u32::MAX)) {
            if bytes > 0 && bytes + change.len() as usize > max_bytes {
                return Ok(Some(*rev));
            }
            bytes += change.len() as usize;
            out.push(change.clone());
        }
        Ok(None)
    }
}
