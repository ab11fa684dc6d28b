//! The persistent state that a member starts from, and its checks.

use proto::raftpb::{self, ConfState, SnapshotMetadata};
use types::{Index, Term};

use crate::log::Log;
use crate::{conf, convert};

/// The restore of a backup writes this placeholder vote into the hard state. It marks a log that has taken no
/// part in raft, and stays until the member enters a later term or follows a leader. No member has this ID.
pub const RESTORED_VOTE: u64 = u64::MAX;

/// The persistent state that a member starts from. All zero and empty for a member that joins a running
/// cluster.
///
/// The first members of a new cluster all start from the same bootstrap entries: one `ConfChangeAddNode` for
/// each member at indexes 1 to n of term 1, with hard state term 1 and commit n, and an empty configuration.
/// These entries come out as the first [`committed`](crate::Effects::committed) ones and are applied like any
/// other.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The last hard state on disk.
    pub hard_state: raftpb::HardState,
    /// The newest snapshot, all zero if there is none. The log starts after it.
    pub snapshot: SnapshotMetadata,
    /// All entries on disk after the snapshot.
    pub entries: Vec<raftpb::Entry>,
    /// The entries up to this index may have been loaded without their data, so they must already be applied.
    /// A follower that needs them gets a snapshot.
    pub dropped: Index,
    /// The last index that the state machine has applied. Must be at least the snapshot's index.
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
    let Restored { mut hard_state, snapshot, entries, dropped, applied, conf_state } = restored;
    for conf in [Some(&conf_state), snapshot.conf_state.as_ref()].into_iter().flatten() {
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
    if applied < snapshot.index.max(dropped) {
        let snapshot = snapshot.index.max(dropped);
        return Err(RestoreError::StateTooOld { applied, snapshot });
    }

    // The commit index on disk may lag, but every applied entry was committed.
    hard_state.commit = hard_state.commit.max(applied);
    // A crash can leave entries on disk without their hard state. This member then can't have sent a vote in
    // their term, so it may adopt that term with no vote recorded.
    if hard_state.term < last_term {
        hard_state.term = last_term;
        hard_state.vote = raft::INVALID_ID;
    }
    if hard_state.commit > last {
        let needed = hard_state.commit;
        return Err(RestoreError::LogTooShort { last, needed });
    }

    let at_applied = log_entries.iter().find(|entry| entry.index == applied);
    let replacement = at_applied.filter(|_| dropped > snapshot.index).map(|entry| SnapshotMetadata {
        conf_state: Some(conf_state.clone()),
        index: applied,
        term: entry.term,
    });

    let mut log = Log::new(
        convert::hard_state_to_eraftpb(hard_state),
        convert::conf_state_to_eraftpb(conf_state),
        convert::metadata_to_eraftpb(snapshot),
    );
    log.append(log_entries);
    if let Some(snapshot) = replacement {
        log.compact(convert::metadata_to_eraftpb(snapshot), dropped, None, &[]);
    }
    Ok((log, hard_state))
}

#[cfg(test)]
mod tests {
    use raft::Storage;

    use super::*;

    /// Restores the entries 1 to 6, each of its own term, of which 4 are applied.
    fn restore(dropped: Index) -> Result<Log, RestoreError> {
        let entry = |index| raftpb::Entry { index, term: index, ..raftpb::Entry::default() };
        let restored = Restored {
            entries: (1..=6).map(entry).collect(),
            dropped,
            applied: 4,
            conf_state: ConfState { voters: vec![1, 2], ..ConfState::default() },
            ..Restored::default()
        };
        restore_log(restored).map(|(log, _)| log)
    }

    #[test]
    fn restore_replaces_entries_with_dropped_data_by_a_snapshot() {
        assert_eq!(restore(0).expect("a whole log").first(), 1);
        for dropped in [2, 4] {
            let log = restore(dropped).expect("they are applied");
            log.check();
            assert_eq!((log.first(), log.last()), (dropped + 1, 6));
            let snapshot = log.snapshot(0, 2).expect("a snapshot for followers");
            let metadata = snapshot.get_metadata();
            assert_eq!((metadata.index, metadata.term), (4, 4));
            assert_eq!(metadata.get_conf_state().voters, [1, 2]);
        }
    }

    #[test]
    fn restore_refuses_dropped_data_that_is_not_applied() {
        let (applied, snapshot) = (4, 5);
        assert_eq!(restore(5).err(), Some(RestoreError::StateTooOld { applied, snapshot }));
    }
}
