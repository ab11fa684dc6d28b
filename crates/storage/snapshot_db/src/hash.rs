//! Hashes the keys in a bbolt file, with the same result as `Maintenance.HashKV` on a member that has this
//! file.
//!
//! The file is read twice, for the key index and for the hash. Only the index is kept in memory, and nothing
//! is written.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use disk::Disk;
use mvcc::{Change, HashKv, KeyIndex, Mvcc, RangeError, ReadError, Values, Wait};
use thiserror::Error;
use types::Revision;

use crate::KEY_BUCKET;
use crate::import::{ImportError, ImportFile, LogPosition, OnProgress};

#[derive(Debug, Error)]
pub enum HashError {
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The file does not have the requested revision.
    #[error("{0}")]
    Range(RangeError),
}

/// Hashes the keys in a file up to `revision`, where 0 stands for the newest. `report` gets the progress of
/// building the index.
pub fn hash_kv(
    disk: &dyn Disk,
    path: &Path,
    revision: i64,
    report: OnProgress<'_>,
) -> Result<HashKv, HashError> {
    let mvcc = open_keys(disk, path, report)?;
    mvcc.hash_kv(revision).map_err(HashError::Range)
}

/// Builds the key index of a bbolt file. The values stay in the file, which the returned `Mvcc` keeps open.
pub fn open_keys(disk: &dyn Disk, path: &Path, report: OnProgress<'_>) -> Result<Arc<Mvcc>, ImportError> {
    let source = ImportFile::open(disk, path)?;
    let mut commit = source.take_commit(&mut source.tables()?, &LogPosition::default())?;
    let compacted = commit.compact_revision;
    let (mut index, mut dropped) = (KeyIndex::new(), Vec::new());
    let bump_row = source.read_changes(&mut commit, report, |change, key, _| {
        index.restore(key, change, compacted, &mut dropped);
        dropped.clear();
        Ok(())
    })?;
    let mvcc = Mvcc::new(index, Arc::new(FileValues(source)), commit.revision, compacted);
    mvcc.set_bump_row(bump_row);
    Ok(mvcc)
}

impl ImportFile {
    /// Returns the changes from revision `from` on. The rows must have been checked already.
    pub(crate) fn changes_from(
        &self,
        from: Revision,
    ) -> Result<impl Iterator<Item = Result<Change, ReadError>>, ReadError> {
        let damaged = |error: ImportError| ReadError::Damaged(error.to_string());
        let rows = self.rows_from(KEY_BUCKET, &from.to_bolt_key());
        let rows = rows.map_err(damaged)?.filter_map(move |row| {
            let (key, kv) = match row {
                Ok(row) => row,
                Err(error) => return Some(Err(damaged(error))),
            };
            let rev = Revision::from_bolt_key(&key).filter(|_| !kv.is_empty())?;
            Some(Ok(Change { rev, tombstone: key.len() > rev.to_bolt_key().len(), kv, offset: 0 }))
        });
        Ok(rows)
    }
}

/// The changes in a file whose rows are already checked.
struct FileValues(ImportFile);

impl Values for FileValues {
    fn get_many(&self, revs: &[Revision], _: Wait, out: &mut Vec<Bytes>) -> Result<(), ReadError> {
        for rev in revs {
            let change = self.0.changes_from(*rev)?.next().transpose()?;
            let change = change.filter(|change| change.rev == *rev);
            out.push(change.ok_or(ReadError::Gone(*rev))?.kv);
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
        for change in self.0.changes_from(from)? {
            let change = change?;
            if change.rev.main > upto_main {
                break;
            }
            if bytes >= max_bytes {
                return Ok(Some(change.rev));
            }
            bytes += change.kv.len();
            out.push(change);
        }
        Ok(None)
    }
}
