//! Commands to the raft loop, from request handlers, other loops and other members.

use std::collections::BTreeMap;

use consensus::Progress;
use proto::raftpb::{ConfChangeV2, Message, MessageType, SnapshotMetadata};
use raft_node::Payload;
use tokio::sync::oneshot;
use types::{ErrorKind, Index, MemberId, Term};

use crate::pending::RequestId;

pub enum Command {
    /// Pass ticks to raft from now on. Before that, this member does not campaign.
    TakePart,
    Propose {
        id: RequestId,
        /// When the caller began to wait, in milliseconds since the process started.
        began_ms: u64,
        payload: Payload,
        /// See [`raft_node::Proposal::urgent`].
        urgent: bool,
        /// See [`raft_node::Proposal::only_in`].
        only_in: Option<Term>,
    },
    /// The deadline for gathering proposals has passed. It only causes a round.
    GatheringEnded,
    /// Transfer the leadership to another member.
    Transfer {
        to: MemberId,
        reply: oneshot::Sender<Result<(), ErrorKind>>,
    },
    /// Return the replication progress of every member. Empty unless this member leads.
    Progress {
        reply: oneshot::Sender<BTreeMap<MemberId, Progress>>,
    },
    /// Return the state of raft and the replication progress of every member.
    Status {
        reply: oneshot::Sender<(consensus::Status, BTreeMap<MemberId, Progress>)>,
    },
    /// Return the read index for a linearizable read.
    ReadIndex {
        /// Otherwise it is returned as soon as a quorum has confirmed the leader.
        waits_for_apply: bool,
        reply: oneshot::Sender<Result<Index, ErrorKind>>,
    },
    /// All appends up to this number are durable.
    Persisted(u64),
    /// All entries up to `index` are applied.
    Applied {
        index: Index,
        /// The configuration changes among them.
        conf_changes: Vec<(Index, ConfChangeV2)>,
    },
    /// A snapshot from the leader has replaced the state machine.
    Installed {
        index: Index,
        /// All members that were removed up to this index.
        removed: Vec<MemberId>,
    },
    /// A raft snapshot is saved.
    SnapshotDone(SnapshotMetadata),
    /// A raft snapshot is saved, and no older entry may be sent any more: see
    /// [`raft_node::Input::SnapshotReplacesLog`].
    SnapshotReplacesLog(SnapshotMetadata),
    /// A message from another member. It is in a box because it is several times as large as a proposal.
    Message(Box<Message>),
    /// A message to this member was lost.
    Unreachable(MemberId),
    /// The process of this member has ended: its host refuses connections.
    ProcessEnded(MemberId),
    /// The result of sending a snapshot.
    SnapshotSent { to: MemberId, arrived: bool },
    /// See [`raft_node::Input::WriteCommit`].
    WriteCommit,
    /// This member is shutting down.
    Stop,
}

impl Command {
    /// The number of proposals in it, of this member or of a follower.
    pub(super) fn proposals(&self) -> usize {
        match self {
            Command::Propose { .. } => 1,
            Command::Message(message) if message.r#type() == MessageType::MsgProp => message.entries.len(),
            _ => 0,
        }
    }
}
