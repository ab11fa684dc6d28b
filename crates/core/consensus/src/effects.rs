//! The output of [`Consensus`](crate::Consensus): what the driver has to do, and in which order.

use proto::raftpb::{Entry, HardState, Message, MessageType, Snapshot};
use types::{Index, MemberId, Term};

/// The actions that the driver must carry out after a round of inputs. Three rules hold within one `Effects`
/// and across several:
///
/// 1. Appends are written in the order of their numbers. [`Append::send_after`] is sent when its append is
///    durable, [`send`](Self::send) is sent at once.
/// 2. [`restore`](Self::restore) replaces the state machine before [`committed`](Self::committed) is applied
///    to it. Both are durable already.
/// 3. Nothing else is ordered: disk, network and state machine work in parallel.
#[derive(Debug, Default)]
pub struct Effects {
    /// To be written to the log on disk.
    pub append: Option<Append>,
    /// Messages to send now. Losing one is safe and only causes a delay.
    pub send: Vec<Message>,
    /// Snapshot messages to send now, after the driver has added the state machine's data. If the data is
    /// newer than the snapshot's index, the driver raises the index. The driver reports each result with
    /// [`report_snapshot`](crate::Consensus::report_snapshot).
    pub send_snapshots: Vec<Message>,
    /// A snapshot from the leader, sent because the leader no longer has the entries that this member lacks.
    /// The driver installs the snapshot, and then passes its index to [`applied`](crate::Consensus::applied).
    pub restore: Option<Snapshot>,
    /// Entries to apply in this order, each once. They are committed, *and* durable on this member.
    pub committed: Vec<Entry>,
    /// Responses to [`read_index`](crate::Consensus::read_index).
    pub read_states: Vec<ReadState>,
    /// Set if the term, the leader or the role has changed.
    pub leadership: Option<Leadership>,
}

impl Effects {
    pub fn is_empty(&self) -> bool {
        self.append.is_none()
            && self.send.is_empty()
            && self.send_snapshots.is_empty()
            && self.restore.is_none()
            && self.committed.is_empty()
            && self.read_states.is_empty()
            && self.leadership.is_none()
    }
}

/// One write to the log on disk, reported by [`persisted`](crate::Consensus::persisted) when it is durable.
///
/// The driver writes the fields in order. A snapshot makes the earlier log unnecessary. The entries then
/// extend the log, or overwrite it from their first index on. The hard state comes last.
#[derive(Debug, Default)]
pub struct Append {
    /// The sequence number of this append. Numbers increase, but not consecutively.
    pub number: u64,
    /// A snapshot from the leader. Its data was received with the message.
    pub snapshot: Option<Snapshot>,
    /// The entries to write, with consecutive indexes.
    pub entries: Vec<Entry>,
    /// Set if the hard state has changed. A change of only the commit index is deferred to a later append.
    pub hard_state: Option<HardState>,
    /// Whether the write must be synced before it counts as persisted. `false` if only the commit index has
    /// changed, or if there is nothing to write and `send_after` only waits for earlier appends.
    pub must_sync: bool,
    /// To be sent when this append and all earlier ones are durable: acknowledgements and votes, which must
    /// survive a crash.
    pub send_after: Vec<Message>,
}

impl Append {
    pub(crate) fn writes(&self) -> bool {
        self.snapshot.is_some() || self.hard_state.is_some() || !self.entries.is_empty()
    }
}

/// Whether `message` must wait for the disk write, because it promises something that must survive a crash:
/// entries, a vote, or a candidacy (a vote for oneself).
///
/// All other messages may be sent at once. This includes heartbeat responses, because a majority already has
/// the leader's term on disk.
pub(crate) fn promises(message: &Message) -> bool {
    use MessageType::*;
    matches!(message.r#type(), MsgAppResp | MsgVote | MsgVoteResp | MsgPreVote | MsgPreVoteResp)
}

/// A read index. A state machine that has applied `index` shows every write that was acknowledged before the
/// request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadState {
    /// As passed to [`read_index`](crate::Consensus::read_index).
    pub id: u64,
    pub index: Index,
}

/// A member's current term, with the leader and the member's role in that term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: Term,
    /// The leader of this term, if known.
    pub leader: Option<MemberId>,
    pub role: Role,
}

/// A member's role in its term. Learners are followers that may not vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Follower,
    /// Checks in a pre-vote whether it would win an election, without disrupting the others (raft thesis
    /// §9.6).
    PreCandidate,
    Candidate,
    Leader,
}
