//! Reads and writes the two files with the identity of a member's lineage: one is in the store's directory,
//! and one in the log's.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_policy::lineage::{BootstrapRecord, Lineage};
use disk::Disk;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::DataDir;

pub(crate) const NAME: &str = "HISTORY";
const DISMISSED: &str = "DISMISSED";

#[derive(Clone)]
pub struct LineageFiles {
    disk: Arc<dyn Disk>,
    of_store: PathBuf,
    of_log: PathBuf,
}

impl LineageFiles {
    pub fn new(disk: Arc<dyn Disk>, dir: &DataDir) -> Self {
        LineageFiles::with_store(disk, dir, &dir.store())
    }

    /// Like `new`, but for a store that is being built at another path.
    pub(crate) fn with_store(disk: Arc<dyn Disk>, dir: &DataDir, store: &Path) -> Self {
        LineageFiles { disk, of_store: store.join(NAME), of_log: dir.wal().join(NAME) }
    }

    pub fn of_store(&self) -> Option<Lineage> {
        self.read(&self.of_store)
    }

    /// Reads the record of a bootstrap, which the store's file holds until the lineage gets its identity.
    pub fn bootstrap_record(&self) -> Option<BootstrapRecord> {
        self.read(&self.of_store)
    }

    /// Records that this member is bootstrapping a lineage or, with `None`, that it is not. The member must
    /// have no identity yet, because this overwrites the store's file.
    pub fn save_bootstrap_record(&self, record: Option<BootstrapRecord>) -> io::Result<()> {
        if self.bootstrap_record() == record {
            return Ok(());
        }
        self.write(&self.of_store, &record)
    }

    /// Reads the log's identity. The file may be left over from an earlier log, if etcd's files were copied
    /// over the directory.
    pub(crate) fn of_log(&self) -> Option<Lineage> {
        self.read(&self.of_log)
    }

    /// Returns the identity that is in either file, or `None` if the two files disagree.
    pub(crate) fn of_both(&self) -> Option<Lineage> {
        match (self.of_log(), self.of_store()) {
            (Some(log), Some(store)) => (log.id == store.id).then_some(store),
            (log, store) => log.or(store),
        }
    }

    /// The other lineages that an operator has declared obsolete.
    pub fn dismissed(&self) -> BTreeSet<u64> {
        self.read(&self.of_store.with_file_name(DISMISSED)).unwrap_or_default()
    }

    pub fn save_dismissed(&self, dismissed: &BTreeSet<u64>) -> io::Result<()> {
        self.write(&self.of_store.with_file_name(DISMISSED), dismissed)
    }

    /// Writes the identity to both files. The log's is written first: after a crash in between, the store has
    /// no identity, so the two never differ.
    pub fn save(&self, lineage: &Lineage) -> io::Result<()> {
        self.write(&self.of_log, lineage)?;
        self.write(&self.of_store, lineage)
    }

    /// Returns `None` if the file is missing or damaged. That is not an error, because the member learns the
    /// identity from the others again.
    fn read<T: DeserializeOwned>(&self, path: &Path) -> Option<T> {
        let json: Vec<u8> = disk::read_file(&*self.disk.open(path).ok()?).ok()?;
        serde_json::from_slice(&json).ok()
    }

    fn write(&self, path: &Path, value: &impl Serialize) -> io::Result<()> {
        disk::replace_file(&*self.disk, path, &[IoSlice::new(&serde_json::to_vec(value)?)])
    }
}
