//! The items in the queues between the loops. A loop needs only these to pass work to another.

use std::sync::Arc;

use consensus::Append;
use proto::raftpb::{self, Entry, Snapshot};

use crate::shared_status::Replicated;

/// An item in the log loop's queue.
pub(crate) enum LogWrite {
    /// Write this, and report it to the raft loop.
    Append(Append),
    /// This member has saved a raft snapshot: record it, and then remove files that are no longer needed.
    Snapshot(raftpb::SnapshotMetadata),
}

/// An item in the apply loop's queue.
pub(crate) enum Committed {
    Entry(Entry),
    /// Replaces everything applied so far. The entries up to its index will not follow.
    Snapshot(Snapshot),
}

pub(crate) enum MaintenanceTask {
    /// Remove the history below this revision from the key index.
    Compact(i64),
    /// Save a raft snapshot of an applied entry.
    RaftSnapshot {
        metadata: raftpb::SnapshotMetadata,
        /// The members as of that entry.
        replicated: Arc<Replicated>,
        /// Whether older entries must not be sent to any member after that.
        drops_all_entries: bool,
    },
    /// Create the next segment of the raft log.
    PrepareLog,
    /// Segments were removed from the raft log. The loop frees their space after all tasks.
    FreeLogFiles,
}
