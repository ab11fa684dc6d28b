//! The items in the queues between the loops. A loop needs only these to pass work to another.

use std::sync::Arc;

use proto::raftpb::{self, Entry, Snapshot};
use types::Index;

use crate::shared_status::Replicated;

pub(crate) use write_order::LogWrite;

/// An item in the apply loop's queue.
pub(crate) enum Committed {
    Entry(Entry),
    /// Replaces everything applied so far. The entries up to its index will not follow.
    Snapshot(Snapshot),
    /// The log's files now begin at this index. This changes no data, but may make a raft snapshot due.
    FirstLogIndex(Index),
    /// The log's disk is nearly full, and a raft snapshot at this index or later would let files be removed.
    SnapshotWanted(Index),
}

pub(crate) enum MaintenanceTask {
    /// Remove the history below this revision from the key index.
    Compact(i64),
    /// Save a raft snapshot of an applied entry.
    RaftSnapshot {
        metadata: raftpb::SnapshotMetadata,
        /// The members as of the snapshot's entry.
        replicated: Arc<Replicated>,
        /// Whether entries before the snapshot must never again be sent to a member, as after a downgrade.
        drops_all_entries: bool,
    },
    /// Create the next segment of the raft log, without filling it with zeros.
    ReserveLog,
    /// Create the next segment of the raft log if it does not exist, and fill it with zeros.
    PrepareLog,
    /// Segments were removed from the raft log. The maintenance loop frees their space after running the
    /// queued tasks.
    FreeLogFiles,
}
