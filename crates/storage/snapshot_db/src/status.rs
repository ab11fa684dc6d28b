//! Describes a bbolt file without starting a member: its hash, newest revision and number of keys.

use std::collections::HashSet;
use std::path::Path;

use bytes::Bytes;
use disk::Disk;
use mvcc::{BufferedCrc, KvFields, Table};
use types::Revision;

use crate::import::{ImportError, ImportFile, OnProgress, STORAGE_VERSION, row_bytes};
use crate::{KEY_BUCKET, compact_revision};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseStatus {
    /// CRC-32C over all buckets: names, keys and values.
    pub hash: u32,
    /// Revision of the last change, or the compact revision if that is later.
    pub revision: i64,
    /// Number of keys that exist at that revision.
    pub keys: u64,
    /// Size of the database, without the unused end of the file or the checksum of a backup.
    pub bytes: u64,
    /// The release that wrote the file. Empty before 3.6.
    pub version: String,
}

/// Returns the release that wrote a file. Releases before 3.6 do not store it.
pub fn storage_version(disk: &dyn Disk, path: &Path) -> Result<Option<String>, ImportError> {
    let tables = ImportFile::open(disk, path)?.tables()?;
    let version = tables.get(&Table::Meta).and_then(|rows| rows.get(STORAGE_VERSION.as_bytes()));
    Ok(version.map(|version| String::from_utf8_lossy(version).into_owned()))
}

/// Reads the whole file, and so checks all its pages. `report` gets the progress.
pub fn status(disk: &dyn Disk, path: &Path, report: OnProgress<'_>) -> Result<DatabaseStatus, ImportError> {
    let source = ImportFile::open(disk, path)?;
    let mut status =
        DatabaseStatus { hash: 0, revision: 0, keys: 0, bytes: source.bytes(), version: String::new() };
    let mut living: HashSet<Bytes> = HashSet::new();
    let (mut crc, mut read) = (BufferedCrc::default(), 0);
    for name in source.buckets()? {
        crc.add(name.as_bytes());
        for row in source.rows(&name)? {
            let (key, value) = row?;
            read += row_bytes(&key, &value);
            report(read, status.bytes);
            crc.add(&key);
            crc.add(&value);
            if name == Table::Meta.name() && key == STORAGE_VERSION.as_bytes() {
                status.version = String::from_utf8_lossy(&value).into_owned();
            }
            if name == Table::Meta.name()
                && let Some(compacted) = compact_revision(&key, &value)
            {
                status.revision = status.revision.max(compacted);
            }
            if name != KEY_BUCKET {
                continue;
            }
            status.revision = Revision::from_bolt_key(&key).map_or(status.revision, |revision| revision.main);
            // The empty row of `--bump-revision` has no key to count.
            let Ok(fields) = KvFields::parse(&value) else {
                continue;
            };
            match key.len() {
                _ if fields.key.is_empty() => {}
                17 => drop(living.insert(Bytes::copy_from_slice(fields.key))),
                _ => drop(living.remove(fields.key)),
            }
        }
    }
    status.hash = crc.value();
    status.keys = living.len() as u64;
    Ok(status)
}
