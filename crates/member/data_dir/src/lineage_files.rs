//! Reads and writes the identity of a member's lineage (its cluster's descent from one bootstrap or restore).
//! One copy is in the store's directory, and one in the log's.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_policy::id_check::Witnesses;
use cluster_policy::lineage::{BootstrapRecord, Lineage};
use disk::Disk;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::DataDir;

pub(crate) const NAME: &str = "HISTORY";
pub(crate) const DISMISSED: &str = "DISMISSED";
pub(crate) const DIFFERS: &str = "DIFFERS";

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

    /// Reads the record of an unfinished bootstrap. The store's `HISTORY` file holds this record until the
    /// lineage gets its identity.
    pub fn bootstrap_record(&self) -> Option<BootstrapRecord> {
        self.read(&self.of_store)
    }

    /// Records that this member is bootstrapping a cluster or, with `None`, that it is not. Call it only
    /// while the lineage has no identity, because the record overwrites the store's copy of the identity.
    pub fn save_bootstrap_record(&self, record: Option<BootstrapRecord>) -> io::Result<()> {
        if self.bootstrap_record() == record {
            return Ok(());
        }
        self.write(&self.of_store, &record)
    }

    /// Copies the bootstrap record to the log's directory, where it outlasts the store.
    pub(crate) fn copy_record_to_log(&self) -> io::Result<()> {
        self.bootstrap_record().map_or(Ok(()), |record| self.write(&self.of_log, &record))
    }

    /// Gives a store that is built from the log alone the log's lineage, or else the log's bootstrap record.
    pub(crate) fn inherit_from_log(&self) -> io::Result<()> {
        if let Some(lineage) = self.of_log() {
            return self.save(&lineage);
        }
        match self.read::<BootstrapRecord>(&self.of_log) {
            Some(record) if !self.disk.exists(&self.of_store)? => self.write(&self.of_store, &record),
            _ => Ok(()),
        }
    }

    /// Changes the witnesses in the bootstrap record. Does nothing if the identity has replaced that record.
    pub fn change_witnesses(&self, change: impl FnOnce(&mut Witnesses)) -> io::Result<()> {
        let Some(mut record) = self.bootstrap_record() else { return Ok(()) };
        change(&mut record.witnesses);
        self.save_bootstrap_record(Some(record))
    }

    /// Reads the lineage that is stored in the log's directory. The file may be left over from an earlier
    /// log, if etcd's files were copied over the directory.
    pub(crate) fn of_log(&self) -> Option<Lineage> {
        self.read(&self.of_log)
    }

    /// Returns the lineage that the store's file or the log's file names, or `None` if the two disagree.
    pub(crate) fn of_both(&self) -> Option<Lineage> {
        match (self.of_log(), self.of_store()) {
            (Some(log), Some(store)) => (log.id == store.id).then_some(store),
            (log, store) => log.or(store),
        }
    }

    /// The IDs of other lineages that an operator has declared obsolete.
    pub fn dismissed(&self) -> BTreeSet<u64> {
        self.read(&self.of_store.with_file_name(DISMISSED)).unwrap_or_default()
    }

    pub fn save_dismissed(&self, dismissed: &BTreeSet<u64>) -> io::Result<()> {
        self.write(&self.of_store.with_file_name(DISMISSED), dismissed)
    }

    /// The text of a known difference between this store's contents and those of other members. Its file is
    /// in the store's directory, so it is moved aside together with a replaced store.
    pub fn difference(&self) -> Option<String> {
        let file = self.disk.open(&self.of_store.with_file_name(DIFFERS)).ok()?;
        String::from_utf8(disk::read_file(&*file).ok()?).ok().filter(|text| !text.is_empty())
    }

    pub fn save_difference(&self, text: Option<&str>) -> io::Result<()> {
        let text = IoSlice::new(text.unwrap_or_default().as_bytes());
        disk::replace_file(&*self.disk, &self.of_store.with_file_name(DIFFERS), &[text])
    }

    /// Writes `lineage` to both files, the log's first. After a crash in between, the store has no identity,
    /// so the two files never disagree.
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

#[cfg(test)]
mod tests {
    use sim_disk::{Keep, SimDisk};

    use super::*;

    #[test]
    fn known_difference_survives_power_loss_until_it_is_cleared() {
        let (disk, dir) = (SimDisk::new(), DataDir::new(Path::new("/data"), None));
        disk.create_dir_all(&dir.store()).unwrap();
        disk.sync_all();
        let files = LineageFiles::new(Arc::new(disk.clone()), &dir);
        assert_eq!(files.difference(), None);

        for text in [Some("the hashes differ"), None] {
            files.save_difference(text).unwrap();
            let restarted = LineageFiles::new(Arc::new(disk.after_crash(Keep::None)), &dir);
            assert_eq!(restarted.difference().as_deref(), text);
        }
    }
}
