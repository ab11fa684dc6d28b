//! The persistent state that a member starts from, and its checks.

use proto::raftpb::{self, ConfState, SnapshotMetadata};
use types::{Index, Term};

use crate::log::Log;
use crate::{conf, convert};

/// The persistent state that a member starts from. All zero and empty for a member that joins a running
/// cluster.
///
/// The first members of a new cluster all start from the same bootstrap entries: one `ConfChangeAddNode` for
/// each member at indexes 1 to n of term 1, with hard state term 1 and commit n, and an empty configuration.
/// These entries come out as the first [`committed`](crate::Effects::committed) ones and are applied like any other.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The last hard state on disk.
    pub hard_state: raftpb::HardState,
    /// The newest snapshot, all zero if there is none. The log starts after it.
    pub snapshot: SnapshotMetadata,
    /// All entries on disk after the snapshot.
    pub entries: Vec<raftpb::Entry>,
    /// The last index that the state machine has applied, not before the snapshot.
    pub applied: Index,
    /// The configuration as of `applied`.
    pub conf_state: ConfState,
}

/// Why a member cannot start from its persistent state. Starting anyway could lose acknowledged writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("invalid raft settings: {0}")]
    Config(String),
    /// The entry at this index does not follow the one before it.
    #[error("log entry {0} does not follow the entry before it")]
    BrokenLog(Index),
    #[error("the log ends at {last}, but index {needed} was committed or applied")]
    LogTooShort { last: Index, needed: Index },
    /// Entries that the state machine still needs are no longer in the log.
    #[error("the state machine is at index {applied}, before the snapshot at {snapshot}")]
    StateTooOld { applied: Index, snapshot: Index },
    #[error("invalid configuration {0:?}")]
    Configuration(ConfState),
}

/// Builds the log in memory, if the persistent state is consistent.
pub(crate) fn restore_log(restored: Restored) -> Result<(Log, raftpb::HardState), RestoreError> {
    let Restored {
        mut hard_state,
        snapshot,
        entries,
        applied,
        conf_state,
    } = restored;
    for conf in [Some(&conf_state), snapshot.conf_state.as_ref()]
        .into_iter()
        .flatten()
    {
        if !conf::is_valid(conf) {
            return Err(RestoreError::Configuration(conf.clone()));
        }
    }
    let mut before: (Index, Term) = (snapshot.index, snapshot.term);
    let mut log_entries = Vec::with_capacity(entries.len());
    for entry in entries {
        let at = (entry.index, entry.term);
        let follows = at.0 == before.0 + 1 && at.1 >= before.1;
        match convert::entry_to_eraftpb(entry) {
            Some(entry) if follows => log_entries.push(entry),
            _ => return Err(RestoreError::BrokenLog(at.0)),
        }
        before = at;
    }
    let (last, last_term) = before;
    if applied < snapshot.index {
        let snapshot = snapshot.index;
        return Err(RestoreError::StateTooOld { applied, snapshot });
    }
    // The commit index reaches the disk late, but what was applied was committed.
    hard_state.commit = hard_state.commit.max(applied);
    // A crash can leave entries on disk without their hard state. Then no vote was sent in their term.
    if hard_state.term < last_term {
        hard_state.term = last_term;
        hard_state.vote = raft::INVALID_ID;
    }
    if hard_state.commit > last {
        let needed = hard_state.commit;
        return Err(RestoreError::LogTooShort { last, needed });
    }
    let mut log = Log::new(
        convert::hard_state_to_eraftpb(hard_state),
        convert::conf_state_to_eraftpb(conf_state),
        convert::metadata_to_eraftpb(snapshot),
    );
    log.append(log_entries);
    Ok((log, hard_state))
}
