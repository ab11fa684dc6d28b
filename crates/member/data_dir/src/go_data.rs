//! Converts the data directory of a Go member, up to release 3.7.
//!
//! ```text
//!   member/wal, member/snap/*.snap      stay as they are: the formats are the same
//!   member/snap/db                      is converted to member/kv, then renamed to db.imported
//! ```
//! The directory `kv` is created atomically. Log entries after the database's applied index are applied as after any start.

use std::sync::Arc;

use disk::Disk;
use proto::raftpb::{ConfState, Entry, Snapshot};
use snapshot_db::{LogPosition, v2store};

use crate::{DataDir, StorageError};

/// Creates the store from the database. The log begins with `snapshot`, `entries` follow, and it continues the database.
pub fn import(
    disk: &Arc<dyn Disk>,
    dir: &DataDir,
    snapshot: &Snapshot,
    entries: &[Entry],
) -> Result<(), StorageError> {
    let started = snapshot.metadata.clone().unwrap_or_default();
    let db = dir.database();
    let found = snapshot_db::log_position(&**disk, &db)?;
    let index = found.index.unwrap_or_default();
    let upto = entries.partition_point(|entry| entry.index <= index);
    let term = entries[..upto].last().map_or(started.term, |entry| entry.term);
    let before = started.conf_state.unwrap_or_default();
    let after = conf_state_after(before.clone(), &entries[..upto]);
    let is_of_this_cluster = |named: &ConfState| has_all_members(named, &[Some(&before), after.as_ref()]);
    let position = LogPosition {
        index: Some(index),
        term: found.term.or(Some(term)),
        conf_state: found.conf_state.filter(is_of_this_cluster).or(after),
        v2_members: v2store::members(snapshot.data.as_deref().unwrap_or_default()),
    };
    tracing::info!(path = %db.display(), "importing the database of Go etcd");
    let commit = snapshot_db::import(disk, &db, &dir.store(), &position)?;
    tracing::info!(
        "current-revision" = commit.revision,
        "applied-index" = commit.applied_index,
        "imported the database"
    );
    Ok(())
}

/// Whether all members in the database are in the log too. If not, etcdutl 3.5 has restored the directory
/// from a backup: it writes a log for a new cluster, but leaves the old membership in the database.
fn has_all_members(named: &ConfState, conf_states: &[Option<&ConfState>]) -> bool {
    let is_in = |id: &u64, state: &ConfState| state.voters.contains(id) || state.learners.contains(id);
    let mut ids = named.voters.iter().chain(&named.learners);
    ids.all(|id| conf_states.iter().flatten().any(|state| is_in(id, state)))
}

/// Returns the membership after these entries, for databases that do not contain it (up to 3.4). `None` if an
/// entry is invalid.
fn conf_state_after(from: ConfState, entries: &[Entry]) -> Option<ConfState> {
    let mut changes = entries.iter().filter_map(consensus::change_of);
    changes.try_fold(from, |state, change| {
        consensus::apply_conf_change(&state, &change.ok()?).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_data_detects_membership_of_another_cluster() {
        let of = |voters: &[u64], learners: &[u64]| ConfState {
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            ..ConfState::default()
        };
        let (before, now) = (of(&[1, 2], &[]), of(&[1], &[3]));
        assert!(has_all_members(&of(&[1, 2], &[3]), &[Some(&before), Some(&now)]));
        assert!(!has_all_members(&of(&[1, 9], &[]), &[Some(&before), Some(&now)]));
        assert!(!has_all_members(&of(&[1], &[9]), &[Some(&before), None]));
    }
}
