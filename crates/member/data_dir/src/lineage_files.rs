//! The files with the identity of a member's lineage: one beside the store, and one beside the log.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_policy::lineage::{Founding, Lineage};
use disk::Disk;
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

    /// For a store that is not in its place yet.
    pub(crate) fn with_store(disk: Arc<dyn Disk>, dir: &DataDir, store: &Path) -> Self {
        LineageFiles {
            disk,
            of_store: store.join(NAME),
            of_log: dir.wal().join(NAME),
        }
    }

    pub fn of_store(&self) -> Option<Lineage> {
        read(&*self.disk, &self.of_store)
    }

    /// The store's file has this until the lineage gets its identity.
    pub fn founding(&self) -> Option<Founding> {
        read(&*self.disk, &self.of_store)
    }

    /// Records that this member founds a lineage, or with `None` that it does not. It must have no identity.
    pub fn save_founding(&self, founding: Option<Founding>) -> io::Result<()> {
        if self.founding() == founding {
            return Ok(());
        }
        let json = serde_json::to_vec(&founding)?;
        disk::replace_file(&*self.disk, &self.of_store, &[IoSlice::new(&json)])
    }

    /// It may be left from an earlier log, if Go's files were copied over the directory.
    pub fn of_log(&self) -> Option<Lineage> {
        read(&*self.disk, &self.of_log)
    }

    /// The identity that either file has, unless the other has a different one.
    pub(crate) fn of_both(&self) -> Option<Lineage> {
        match (self.of_log(), self.of_store()) {
            (Some(log), Some(store)) => (log.id == store.id).then_some(store),
            (log, store) => log.or(store),
        }
    }

    /// The other lineages that an operator has declared obsolete.
    pub fn dismissed(&self) -> BTreeSet<u64> {
        read(&*self.disk, &self.of_store.with_file_name(DISMISSED)).unwrap_or_default()
    }

    pub fn save_dismissed(&self, dismissed: &BTreeSet<u64>) -> io::Result<()> {
        let (path, json) = (
            self.of_store.with_file_name(DISMISSED),
            serde_json::to_vec(dismissed)?,
        );
        disk::replace_file(&*self.disk, &path, &[IoSlice::new(&json)])
    }

    /// The log's file comes first: after a crash in between, the store has none, so the two never differ.
    pub fn save(&self, lineage: &Lineage) -> io::Result<()> {
        let json = serde_json::to_vec(lineage)?;
        for path in [&self.of_log, &self.of_store] {
            disk::replace_file(&*self.disk, path, &[IoSlice::new(&json)])?;
        }
        Ok(())
    }
}

/// A member whose file is missing or damaged learns the identity from the others again.
fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> Option<T> {
    let json: Vec<u8> = disk::read_file(&*disk.open(path).ok()?).ok()?;
    serde_json::from_slice(&json).ok()
}
