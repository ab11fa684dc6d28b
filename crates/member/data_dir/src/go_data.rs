//! Converts the data directory of an etcd member, up to release 3.7.
//!
//! ```text
//!   member/wal, member/snap/*.snap      stay as they are: the formats are the same
//!   member/snap/db                      is converted to member/kv, then renamed to db.imported
//! ```
//!
//! The directory `kv` is created atomically. Log entries after the database's applied index are applied as
//! after any start.

use std::sync::Arc;

use disk::Disk;
use proto::raftpb::{Entry, Snapshot};
use snapshot_db::{LogPosition, v2store};

use crate::{DataDir, StorageError, metadata_of, raft_group};

/// Creates the store from etcd's database. `snapshot` and `entries` are the raft log, which must continue
/// from the database's applied index.
pub(crate) fn import(
    disk: &Arc<dyn Disk>,
    dir: &DataDir,
    snapshot: &Snapshot,
    entries: &[Entry],
) -> Result<(), StorageError> {
    let started = metadata_of(snapshot);
    let db = dir.database();
    let found = snapshot_db::log_position(&**disk, &db)?;
    let index = found.index.unwrap_or_default();
    let upto = entries.partition_point(|entry| entry.index <= index);
    let term = entries[..upto].last().map_or(started.term, |entry| entry.term);
    let before = started.conf_state.unwrap_or_default();
    let changes = raft_group::changes(&entries[..upto]);
    let position = LogPosition {
        index: Some(index),
        term: found.term.or(Some(term)),
        conf_state: Some(raft_group::replay(&before, changes, &snapshot_db::tables(&**disk, &db)?)),
        v2_members: v2store::members(snapshot.data.as_deref().unwrap_or_default()),
    };
    tracing::info!(path = %db.display(), "importing etcd's database");
    let commit = snapshot_db::import(disk, &db, &dir.store(), &position)?;
    tracing::info!(
        "current-revision" = commit.revision,
        "applied-index" = commit.applied_index,
        "imported the database"
    );
    Ok(())
}
