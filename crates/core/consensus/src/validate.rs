//! Validation of messages from the network, before raft-rs handles them.
//!
//! raft-rs trusts its peers: a message that no correct member sends can make it panic (an index beyond the
//! log, an empty proposal, a configuration without voters) or corrupt its state (term 0). But a peer may be
//! faulty, may have lost its disk, or may not be a member at all. So every assumption of raft-rs about a
//! message is checked here, and a message that violates one is refused without further effect.

use proto::raftpb::{self, Message, MessageType};
use raft::{Raft, StateRole};

use crate::conf;
use crate::convert;
use crate::fingerprint;
use crate::log::Log;

/// Why a message was refused. raft-rs's state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// The message type is unknown to this version, or is local to a member and never sent to peers.
    #[error("members do not send each other messages of type {0}")]
    UnexpectedType(i32),
    /// The message is addressed to another member, whose network address this member now uses.
    #[error("the message is for member {0:x}, not for this one")]
    WrongMember(u64),
    #[error("response from {0:x}, which is not a member")]
    UnknownMember(u64),
    /// No correct member sends such a message.
    #[error("malformed message: {0}")]
    Malformed(&'static str),
    /// The sender relies on entries that this log does not have: one of the two members has lost data.
    #[error("message refers to index {index}, the log ends at {last}")]
    BeyondLog { index: u64, last: u64 },
    /// The leader's log has a different entry at an index that is committed here. Either the leader's side
    /// has lost acknowledged writes, or the two logs have different lineages.
    #[error("entry {index} was committed here in term {own}, but has term {theirs} in the leader's log")]
    Contradiction {
        index: u64,
        /// Term of the entry in this member's log.
        own: u64,
        /// Term of the entry in the leader's log.
        theirs: u64,
    },
    /// A term has had two leaders, so the two logs match by index and term although their data differs.
    #[error("the leader's log has the same terms as this one, but other data up to entry {index}")]
    RepeatedTerm { index: u64 },
    /// This member has committed up to the read index, but has no committed entry of the leader's term. So
    /// its log may differ from the leader's.
    #[error("read index {0} is not known to have the same entry here as in the leader's log")]
    UnprovenReadIndex(u64),
    /// The candidate lacks entries that this member has acknowledged and lost.
    #[error(
        "vote refused: the candidate's log ends at {index}, but this member has acknowledged entries up to \
         {acknowledged}"
    )]
    NoVote { index: u64, acknowledged: u64 },
    /// A proposal or a request to campaign that cannot be handled now, or a vote that must not count.
    #[error("message dropped: there is no leader, or it is busy")]
    Dropped,
}

impl StepError {
    /// Whether two members disagree about what is committed. This does not resolve by itself.
    pub fn is_divergence(&self) -> bool {
        matches!(
            self,
            StepError::BeyondLog { .. } | StepError::Contradiction { .. } | StepError::RepeatedTerm { .. }
        )
    }
}

/// Limit for terms and indexes in messages. Larger ones are invalid, and sums of smaller ones cannot
/// overflow.
const POSITION_MAX: u64 = u64::MAX >> 2;

pub(crate) fn validate(message: &Message, raft: &Raft<Log>) -> Result<(), StepError> {
    use MessageType::*;
    let kind =
        MessageType::try_from(message.r#type).map_err(|_| StepError::UnexpectedType(message.r#type))?;
    if message.to != raft.id {
        return Err(StepError::WrongMember(message.to));
    }
    require(message.from != 0 && message.from != raft.id, "no sender")?;
    let positions = [message.term, message.log_term, message.index, message.commit, message.reject_hint];
    require(positions.iter().all(|position| *position <= POSITION_MAX), "position out of range")?;
    // Requests that are forwarded to the leader carry no term. All other messages belong to one.
    let for_leader = matches!(kind, MsgProp | MsgReadIndex | MsgTransferLeader);
    require(for_leader || message.term != 0, "no term")?;

    match kind {
        MsgApp => validate_append(message, raft),
        MsgSnap => validate_snapshot(message, raft),
        MsgProp => validate_proposal(message),
        MsgReadIndex | MsgReadIndexResp if message.entries.len() != 1 => {
            Err(StepError::Malformed("expected exactly one read context"))
        }
        MsgReadIndexResp => validate_read_index(message, raft),
        MsgHeartbeat if message.term >= raft.term => within_log(message.commit, raft),
        MsgAppResp if leads_in(message.term, raft) && !message.reject => within_log(message.index, raft),
        MsgAppResp | MsgHeartbeat | MsgVote | MsgVoteResp | MsgPreVote | MsgPreVoteResp | MsgReadIndex
        | MsgHeartbeatResp | MsgTransferLeader | MsgTimeoutNow => Ok(()),
        MsgHup | MsgBeat | MsgUnreachable | MsgSnapStatus | MsgCheckQuorum | MsgStorageAppend
        | MsgStorageAppendResp | MsgStorageApply | MsgStorageApplyResp | MsgForgetLeader => {
            Err(StepError::UnexpectedType(message.r#type))
        }
    }
}

/// Checks that the entries continue consecutively from `message.index`, and agree with this member's
/// committed entries.
fn validate_append(message: &Message, raft: &Raft<Log>) -> Result<(), StepError> {
    // Reject a nonzero index with term 0: raft-rs uses term 0 for a missing entry, so it would match an index
    // beyond the end of the log.
    require(
        (message.index == 0) == (message.log_term == 0),
        "index and term of the previous entry do not match",
    )?;

    let mut before = (message.index, message.log_term);
    for entry in &message.entries {
        require(convert::entry_type(entry.r#type).is_some(), "unknown entry type")?;
        require(entry.index == before.0 + 1, "entries are not consecutive")?;
        let terms = before.1.max(1)..=message.term;
        require(terms.contains(&entry.term), "entry terms out of order")?;
        before = (entry.index, entry.term);
    }

    if message.term < raft.term {
        // The sender is a deposed leader. Its log may have entries that were never committed, so a mismatch
        // proves nothing.
        return Ok(());
    }
    let sent = message.entries.iter().map(|entry| (entry.index, entry.term));
    matches_committed([(message.index, message.log_term)].into_iter().chain(sent), raft)?;
    fingerprint::check(message, raft.store())
}

/// Checks that a leader's `entries`, given as (index, term) in ascending order, agree with the committed part
/// of this log. raft-rs would skip such entries without comparing them, and acknowledge everything that this
/// member has committed.
fn matches_committed(entries: impl Iterator<Item = (u64, u64)>, raft: &Raft<Log>) -> Result<(), StepError> {
    let log = &raft.raft_log;
    let oldest = log.first_index() - 1;
    for (index, theirs) in entries.take_while(|(index, _)| *index <= log.committed) {
        // Terms never decrease in a log, so the term of a compacted entry is at most the oldest term still
        // known.
        let known = index.max(oldest);
        let own = log.term(known).unwrap_or_default();
        let fits = theirs == own || theirs < own && index < known;
        if own != 0 && !fits {
            return Err(StepError::Contradiction { index: known, own, theirs });
        }
    }
    Ok(())
}

/// Refuses a read index if this member has committed that far, but only with entries of older terms. A read
/// index always points to an entry of the leader's term, so this log contradicts the leader's. The read would
/// otherwise return this member's diverged state at once. The next append reports the contradiction.
fn validate_read_index(message: &Message, raft: &Raft<Log>) -> Result<(), StepError> {
    let (committed, term) = raft.raft_log.commit_info();
    if message.index <= committed && term < message.term {
        Err(StepError::UnprovenReadIndex(message.index))
    } else {
        Ok(())
    }
}

fn validate_snapshot(message: &Message, raft: &Raft<Log>) -> Result<(), StepError> {
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    let Some(metadata) = metadata else {
        return Err(StepError::Malformed("no snapshot"));
    };
    require((1..=POSITION_MAX).contains(&metadata.index), "snapshot without an index")?;
    require((1..=message.term).contains(&metadata.term), "snapshot term out of range")?;
    matches_committed([(metadata.index, metadata.term)].into_iter(), raft)?;
    let conf = metadata.conf_state.clone().unwrap_or_default();
    require(conf::is_valid(&conf), "snapshot with an invalid configuration")
}

fn validate_proposal(message: &Message) -> Result<(), StepError> {
    require(!message.entries.is_empty(), "empty proposal")?;
    let is_valid = |entry: &raftpb::Entry| !matches!(conf::change_of(entry), Some(Err(_)));
    require(message.entries.iter().all(is_valid), "proposal of an invalid configuration change")
}

fn leads_in(term: u64, raft: &Raft<Log>) -> bool {
    raft.state == StateRole::Leader && raft.term == term
}

pub(crate) fn within_log(index: u64, raft: &Raft<Log>) -> Result<(), StepError> {
    let last = raft.raft_log.last_index();
    if index <= last { Ok(()) } else { Err(StepError::BeyondLog { index, last }) }
}

fn require(holds: bool, what: &'static str) -> Result<(), StepError> {
    if holds { Ok(()) } else { Err(StepError::Malformed(what)) }
}
