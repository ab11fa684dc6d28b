//! Replaces the content of the store by a snapshot from the leader.
//!
//! Before an installation begins, the log has a record of the snapshot, and the leader's data has been
//! received. That data is either a database in the directory of raft snapshots, or the changes that the store
//! lacks, in the store's own directory. The store switches to the new content in one step. Then the state in
//! memory is restored from the store, as at a start. The received files are removed last, so that the next
//! start can complete the installation after a crash ([`Storage::open`](crate::Storage::open)).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::Disk;
use lease::Lessor;
use mvcc::Mvcc;
use parking_lot::Mutex;
use proto::raftpb::{Snapshot, SnapshotMetadata};
use snapshot_db::{ImportError, LogPosition, v2store};
use state_transfer::Received;
use store::{Adopted, Store};
use thiserror::Error;
use types::advice::DAMAGED_DATA;

use crate::state::{KnownLeases, load_state_after};
use crate::{GroupMismatch, LoadStateError, LoadedState, StateOptions, metadata_of, raft_group};

#[derive(Debug, Error)]
pub enum InstallError {
    /// The leader's database can't be read or installed. The store is unchanged.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The leader's changes can't be read or installed. The store is unchanged.
    #[error("cannot add the changes from the leader to the store: {0}; {advice}", advice = advice_for(.0))]
    Changes(#[from] state_transfer::LoadError),
    /// The store has the leader's data, but the state in memory can't be restored from it.
    #[error(transparent)]
    LoadState(#[from] LoadStateError),
    /// The store has the leader's data, but its table of members disagrees with raft's voters and learners.
    #[error(transparent)]
    Group(#[from] GroupMismatch),
}

fn advice_for(error: &state_transfer::LoadError) -> String {
    if error.is_disk_full() {
        "free some disk space or enlarge the volume, and start the member again".to_owned()
    } else {
        format!("start the member again. {DAMAGED_DATA}")
    }
}

/// The position of a snapshot in the log, and its members.
fn log_position(snapshot: &Snapshot) -> LogPosition {
    let SnapshotMetadata { conf_state, index, term } = metadata_of(snapshot);
    LogPosition {
        index: Some(index),
        term: Some(term),
        conf_state,
        logged: v2store::membership(snapshot.data.as_deref().unwrap_or_default()),
        is_restored: false,
    }
}

pub struct Installer {
    pub disk: Arc<dyn Disk>,
    /// The directory of raft snapshots.
    pub snap_dir: PathBuf,
    pub received: Arc<Received>,
    pub options: StateOptions,
}

/// Durably replaces the store's content by the leader's state at the index of `snapshot`. The source is the
/// file `database` if it exists, and otherwise the changes in `received`.
pub(crate) fn replace_content(
    disk: &dyn Disk,
    database: &Path,
    received: &Received,
    snapshot: &Snapshot,
    store: &Store,
    mvcc: &Mvcc,
) -> Result<Adopted, InstallError> {
    let position = log_position(snapshot);
    let index = position.index.unwrap_or_default();
    let has_database = disk.exists(database).unwrap_or(true);
    if !has_database && received.has(index).unwrap_or(true) {
        Ok(received.install(index, store, mvcc)?)
    } else {
        let loaded = snapshot_db::load(disk, database, &position, store)?;
        Ok(loaded.adopt(mvcc).map_err(ImportError::from)?)
    }
}

impl Installer {
    /// Durably replaces the content of the store by `snapshot`, and restores the state in memory from the
    /// result. `lessor` has the leases from before the installation.
    pub fn install(
        &self,
        snapshot: &Snapshot,
        store: &Store,
        mvcc: &Arc<Mvcc>,
        lessor: &Mutex<Lessor>,
    ) -> Result<LoadedState, InstallError> {
        let index = metadata_of(snapshot).index;
        let database = snapshot_db::received(&self.snap_dir, index);
        let Adopted { commit, tables, kept_revision } =
            replace_content(&*self.disk, &database, &self.received, snapshot, store, mvcc)?;

        let known = kept_revision.map(|revision| KnownLeases { lessor, revision });
        raft_group::check(&commit.conf_state.clone().unwrap_or_default(), &tables, &[].into())?;
        let state = load_state_after(known, self.options, store, mvcc, tables, commit)?;

        // Until now, a start after a crash could have needed the received files.
        let removed = snapshot_db::remove_received(&*self.disk, &self.snap_dir, index);
        if let Err(error) = removed.and_then(|()| self.received.remove_installed(store)) {
            tracing::warn!(error = %error, "failed to remove an installed snapshot file");
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use sim_disk::SimDisk;

    use super::*;

    #[test]
    fn install_on_a_full_disk_advises_to_free_space() {
        let disk = Arc::new(SimDisk::new());
        let (store, _) = Store::open(disk.clone(), Path::new("/kv"), store::Options::default()).unwrap();
        disk.set_capacity(Some(disk.used()));

        let error = store.load().map(drop).unwrap_err();
        let message = InstallError::Changes(error.into()).to_string();
        assert!(message.contains("free some disk space") && !message.contains(DAMAGED_DATA), "{message}");
    }
}
