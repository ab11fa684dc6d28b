//! The type [`Consensus`]: raft-rs's `RawNode`, and the additional rules that the crate's documentation
//! lists.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;

use bytes::Bytes;
use proto::raftpb::{self, ConfChangeV2, ConfState, Message, MessageType, SnapshotMetadata};
use raft::eraftpb;
use raft::{ProgressState, RawNode, Ready, SnapshotStatus, StateRole};
use types::{Index, MemberId, Term};

use crate::conf::{self, ConfChange, ConfChangeError};
use crate::convert;
use crate::effects::{Append, Effects, Leadership, ReadState, Role, promises};
use crate::log::Log;
use crate::reads::{self, Origin, ReadRequests};
use crate::rng::Rng;
use crate::served::ServedFollowers;
use crate::validate::{StepError, validate, within_log};

/// Bytes of entries that were sent to one follower and are not yet acknowledged, at most. At the limit it is
/// sent no more until it responds.
const INFLIGHT_BYTES_MAX: u64 = 64 << 20;

/// Read-index requests that a new leader keeps until it has committed an entry of its own term. More are
/// dropped, and the members that sent them retry.
const EARLY_READS_MAX: usize = 1024;

/// Configuration changes that a leader keeps until the previous one is applied. An operator or a controller
/// requests each of them and waits for the result, so there are few. More are dropped and time out.
const WAITING_CHANGES_MAX: usize = 64;

/// Applied entries after which old ones are dropped from memory. The value is etcd's.
const TRIM_INTERVAL_ENTRIES: u64 = 100;

/// Settings of a raft node. Times are in ticks; the driver decides how long a tick is.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID, not zero.
    pub id: MemberId,
    /// A follower that receives nothing from a leader for one to two times this long starts an election. The
    /// exact timeout is drawn at random for each term and role. Must be more than `heartbeat_tick`.
    pub election_tick: usize,
    /// Time between two heartbeats of a leader. Not zero.
    pub heartbeat_tick: usize,
    /// Whether a member asks in a pre-vote if it would win, before it disturbs the others with an election
    /// (raft thesis §9.6).
    pub pre_vote: bool,
    /// Whether a leader steps down when it has received nothing from a majority for `election_tick`.
    pub check_quorum: bool,
    /// Bytes of entries in one message to a follower, at most. A single larger entry is still sent.
    pub max_size_per_msg: u64,
    /// Messages with entries to one follower that are not yet acknowledged, at most. Not zero.
    pub max_inflight: usize,
    /// Seed of all random decisions. It should differ between members, and between the processes of one
    /// member.
    pub seed: u64,
}

impl Config {
    /// etcd's settings, except for the election timeout, which is a flag there (10 ticks by default).
    pub fn new(id: MemberId, election_tick: usize, seed: u64) -> Self {
        Config {
            id,
            election_tick,
            heartbeat_tick: 1,
            pre_vote: true,
            check_quorum: true,
            max_size_per_msg: 1 << 20,
            max_inflight: 512,
            seed,
        }
    }
}

/// The persistent state that a member starts from. All zero and empty for a member that joins a running
/// cluster.
///
/// The first members of a new cluster all start from the same bootstrap entries: one `ConfChangeAddNode` for
/// each member at indexes 1 to n of term 1, with hard state term 1 and commit n, and an empty configuration.
/// These entries come out as the first [`committed`](Effects::committed) ones and are applied like any other.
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

/// Why a proposal was refused. No part of it will appear in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("no leader")]
    NoLeader,
    /// The leader is transferring its leadership, which takes an election timeout at most.
    #[error("the leadership is being transferred")]
    Transferring,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    pub leadership: Leadership,
    /// The last index known to be committed.
    pub committed: Index,
    /// The last index reported by [`Consensus::applied`].
    pub applied: Index,
    /// The last index known to be durable on this member.
    pub persisted: Index,
    /// The first index in memory.
    pub first: Index,
    /// The last index in memory.
    pub last: Index,
    /// The member that this leader is transferring its leadership to.
    pub transferring_to: Option<MemberId>,
    /// The candidate that this member has voted for in this term.
    pub vote: Option<MemberId>,
}

/// A leader's view of the log of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The last index known to be durable on the member.
    pub matched: Index,
    /// The next index to send.
    pub next: Index,
    pub learner: bool,
    /// Whether the member has responded recently.
    pub recently_active: bool,
    /// Whether the leader has sent a snapshot and waits for its result.
    pub awaits_snapshot: bool,
    /// Whether the leader is still finding out where the member's log ends, and sends one message at a time
    /// until then.
    pub is_probed: bool,
}

/// The messages that a leader delays, so that one of them carries more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Batching {
    Off,
    /// Requests from followers wait.
    Requests,
    /// New commit indexes wait too. Heartbeats carry them all the same.
    RequestsAndCommits,
}

/// A message that is kept back until the append with the number `after` is durable; 0 if it waits for none.
struct Held {
    after: u64,
    message: Message,
}

/// After the leader's process has ended, the remaining voters campaign in turn, each at other ticks, so that
/// they do not split the vote.
struct Succession {
    /// Ticks until this member's next turn.
    wait: usize,
    /// Ticks from one turn of this member to the next: the number of candidates.
    round: usize,
    /// Turns left. After the last one, only the election timeout starts elections again.
    turns: usize,
}

/// A raft node without I/O. See the crate's documentation for how to drive it.
pub struct Consensus {
    node: RawNode<Log>,
    config: Config,
    rng: Rng,
    /// The current election timeout in ticks. It replaces the one that raft-rs draws.
    election_timeout: usize,
    /// As of the last input.
    leadership: Leadership,
    last_committed: Index,
    reads: ReadRequests,
    /// Read-index requests received before the first commit of this leader's term.
    early_reads: Vec<eraftpb::Message>,
    /// Proposed configuration changes that wait until the previous one is applied.
    waiting_changes: VecDeque<eraftpb::Message>,
    /// This member's turns to campaign after the leader's process has ended.
    succession: Option<Succession>,
    /// The leader's request to campaign at once (`MsgTimeoutNow`), kept until the disk has caught up.
    timeout_now: Option<eraftpb::Message>,
    batching: Batching,
    /// Requests that followers have forwarded to this leader, not yet in the log, and their bytes.
    forwarded: Vec<eraftpb::Entry>,
    forwarded_bytes: u64,
    /// The commit index that this leader has last sent to all followers.
    announced: Index,
    /// Followers that have reached [`INFLIGHT_BYTES_MAX`].
    throttled: BTreeSet<u64>,
    served: ServedFollowers,
    /// Numbers of the appends that were handed out and are not yet reported as persisted.
    appending: VecDeque<u64>,
    /// The number of the last `Ready` taken from raft-rs.
    number: u64,
    /// Term and vote that were last handed out to be written.
    vote_written: (Term, u64),
    /// The append that makes `vote_written` durable, until it is persisted.
    vote_append: Option<u64>,
    /// A hard state in which only the commit index is new. It waits for the next append or tick.
    unwritten_commit: Option<raftpb::HardState>,
    is_commit_due: bool,
    /// Term and index of the last acknowledgement that was handed out to be sent.
    last_acknowledgement: (Term, Index),
    /// Index of the last configuration change that was handed out to be applied; 0 once it is applied.
    conf_pending: Index,
    held: Vec<Held>,
    /// The leader has acknowledgements of this member up to this index. If the log ends before it, the disk
    /// has lost entries. Until the log reaches this index again, this member does not campaign, and votes
    /// only for candidates whose log reaches it.
    acknowledged: Index,
    /// The term of the last leader with acknowledgements of lost entries.
    acknowledged_in: Term,
    /// A term that has had two leaders, and the contradiction that has shown it. See [`Self::refuse_after_split`].
    split: Option<(u64, StepError)>,
    /// Followers that have acknowledged entries that this leader lacks, with the term. See [`Self::refuse_diverged`].
    diverged: BTreeMap<u64, (Term, StepError)>,
    /// The leader's snapshot, to be installed once the append with this number is durable.
    restoring: Option<(u64, raftpb::Snapshot)>,
    /// Effects that do not come from raft-rs.
    pending_effects: Effects,
}

impl Consensus {
    /// Starts as a follower from the persistent state.
    pub fn new(config: Config, restored: Restored) -> Result<Self, RestoreError> {
        let id = config.id;
        let applied = restored.applied;
        let raft_config = raft::Config {
            id: id.0,
            election_tick: config.election_tick,
            heartbeat_tick: config.heartbeat_tick,
            applied,
            max_size_per_msg: config.max_size_per_msg,
            max_inflight_msgs: config.max_inflight,
            pre_vote: config.pre_vote,
            check_quorum: config.check_quorum,
            // This type sends it, together with new entries if there are any.
            skip_bcast_commit: true,
            ..raft::Config::default()
        };
        raft_config
            .validate()
            .map_err(|error| RestoreError::Config(error.to_string()))?;
        let (log, hard_state) = restore_log(restored)?;
        let vote_written = (hard_state.term, hard_state.vote);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&raft_config, log, &logger)
            .map_err(|error| RestoreError::Config(error.to_string()))?;
        let mut rng = Rng::new(config.seed);
        let reads = ReadRequests::new(rng.next());
        let mut this = Consensus {
            node,
            config,
            rng,
            election_timeout: 0,
            leadership: Leadership::default(),
            last_committed: 0,
            reads,
            early_reads: Vec::new(),
            waiting_changes: VecDeque::new(),
            succession: None,
            timeout_now: None,
            batching: Batching::Off,
            forwarded: Vec::new(),
            forwarded_bytes: 0,
            announced: 0,
            throttled: BTreeSet::new(),
            served: ServedFollowers::default(),
            appending: VecDeque::new(),
            number: 0,
            vote_written,
            vote_append: None,
            unwritten_commit: None,
            is_commit_due: false,
            last_acknowledgement: (0, 0),
            conf_pending: 0,
            held: Vec::new(),
            acknowledged: 0,
            acknowledged_in: 0,
            split: None,
            diverged: BTreeMap::new(),
            restoring: None,
            pending_effects: Effects::default(),
        };
        this.draw_election_timeout();
        this.finish_input();
        Ok(this)
    }

    // Inputs: time, messages, requests.

    /// Advances time by one tick.
    ///
    /// An election that is due waits for the disk: raft-rs may become leader only when its whole log is
    /// durable, and a member whose disk hangs would be a poor leader.
    pub fn tick(&mut self) {
        self.write_commit();
        let raft = &self.node.raft;
        let election_due =
            raft.state != StateRole::Leader && raft.election_elapsed + 1 >= self.election_timeout;
        if election_due && !self.may_campaign() {
            return;
        }
        self.node.tick();
        self.finish_input();
        if let Some(succession) = &mut self.succession {
            succession.wait = succession.wait.saturating_sub(1);
        }
        self.campaign_if_next();
    }

    /// Has a commit index that waits for an append written now, as before a shutdown.
    pub fn write_commit(&mut self) {
        self.is_commit_due = self.unwritten_commit.is_some();
    }

    /// Handles a message from another member.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        let kind = message.r#type();
        let validated = validate(&message, &self.node.raft);
        if let (MessageType::MsgHeartbeat, Err(StepError::BeyondLog { index, last })) = (kind, &validated) {
            self.acknowledged = self.acknowledged.max(*index);
            self.acknowledged_in = message.term;
            self.report_lost_entries(&message, *last);
        }
        let validated = self.refuse_diverged(&message, validated);
        self.refuse_after_split(&message, validated)?;
        if matches!(kind, MessageType::MsgVote | MessageType::MsgPreVote)
            && self.has_lost_entries()
            && message.index < self.acknowledged
        {
            return Err(StepError::NoVote {
                index: message.index,
                acknowledged: self.acknowledged,
            });
        }
        if kind == MessageType::MsgApp && message.term == self.acknowledged_in && self.has_lost_entries() {
            // A leader with these acknowledgements gets responses only to its heartbeats: etcd 3.6 and later would
            // send this message again at once, forever. The next leader has none, and finds the end of this log.
            within_log(message.index, &self.node.raft)?;
        }
        let Some(mut message) = convert::message_to_eraftpb(message) else {
            return Err(StepError::Malformed("unknown entry type"));
        };
        match kind {
            MessageType::MsgTimeoutNow if !self.may_campaign() => {
                self.timeout_now = Some(message);
                return Ok(());
            }
            MessageType::MsgTransferLeader => message.term = 0,
            MessageType::MsgProp => {
                message.term = 0;
                return self.propose_forwarded(message).map_err(|_| StepError::Dropped);
            }
            MessageType::MsgReadIndex => {
                message.term = 0;
                if self.is_leader() {
                    self.step_followers_read(message);
                    return Ok(());
                }
            }
            _ => {}
        }
        let from = message.from;
        let result = self.node.step(message);
        self.finish_input();
        result.map_err(|error| match error {
            raft::Error::StepPeerNotFound => StepError::UnknownMember(from),
            _ => StepError::Dropped,
        })
    }

    /// If the leader of this log's last term contradicts the log, that term has had two leaders: a member has forgotten its
    /// vote. Then index and term no longer identify an entry, and a later leader could continue this log with its own.
    fn refuse_after_split(
        &mut self,
        message: &Message,
        validated: Result<(), StepError>,
    ) -> Result<(), StepError> {
        let last_term = self.node.raft.raft_log.last_term();
        match (&validated, &self.split) {
            (Err(error @ StepError::Contradiction { .. }), _) if message.term == last_term => {
                self.split = Some((last_term, error.clone()));
                validated
            }
            (Ok(()), Some((term, error)))
                if *term == last_term
                    && matches!(message.r#type(), MessageType::MsgApp | MessageType::MsgSnap) =>
            {
                Err(error.clone())
            }
            _ => validated,
        }
    }

    /// A follower that acknowledges more than this leader's log has committed other entries. Once the log has grown past
    /// them, the same response would look valid, and the follower would get this log's entries on top of its own.
    fn refuse_diverged(
        &mut self,
        message: &Message,
        validated: Result<(), StepError>,
    ) -> Result<(), StepError> {
        if message.r#type() != MessageType::MsgAppResp {
            return validated;
        }
        if let Err(error @ StepError::BeyondLog { .. }) = &validated
            && self.node.raft.prs().get(message.from).is_some()
        {
            self.diverged.insert(message.from, (message.term, error.clone()));
        }
        match self.diverged.get(&message.from) {
            Some((term, error)) if *term == message.term => Err(error.clone()),
            _ => validated,
        }
    }

    /// Whether a proposal would be accepted now.
    pub fn can_propose(&self) -> Result<(), ProposeError> {
        let raft = &self.node.raft;
        match raft.state {
            StateRole::Leader if raft.lead_transferee.is_some() => Err(ProposeError::Transferring),
            StateRole::Leader => Ok(()),
            StateRole::Follower if raft.leader_id != raft::INVALID_ID => Ok(()),
            _ => Err(ProposeError::NoLeader),
        }
    }

    /// Proposes all requests, or none. A leader appends them as one batch. A follower forwards them to the
    /// leader, and each may still be lost without notice.
    pub fn propose(&mut self, requests: Vec<Bytes>) -> Result<(), ProposeError> {
        self.can_propose()?;
        let entry = |data: Bytes| eraftpb::Entry {
            data,
            ..Default::default()
        };
        if self.is_leader() {
            let mut entries = self.take_forwarded();
            entries.extend(requests.into_iter().map(entry));
            return self.propose_entries(entries);
        }
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for data in requests {
            let bytes = data.len() as u64;
            if !batch.is_empty() && batch_bytes + bytes > self.config.max_size_per_msg {
                self.propose_entries(mem::take(&mut batch))?;
                batch_bytes = 0;
            }
            batch_bytes += bytes;
            batch.push(entry(data));
        }
        self.propose_entries(batch)
    }

    /// Delays messages until this is called with [`Batching::Off`]. The driver does so after a few milliseconds at most.
    pub fn set_batching(&mut self, batching: Batching) {
        self.batching = batching;
    }

    /// Proposes a configuration change. The leader keeps it back while the previous change is not yet
    /// applied. A new leader also keeps it back until its whole log is applied, because that may hold a
    /// change.
    pub fn propose_conf_change(&mut self, change: &ConfChange) -> Result<(), ProposeError> {
        self.can_propose()?;
        let entry = convert::entry_to_eraftpb(change.to_entry()).expect("its type is known");
        self.propose_entries(vec![entry])
    }

    /// Requests a read index. The response, if one comes, is a [`ReadState`] with this ID. A retry may use
    /// the same ID. Returns `false` if there is no leader to ask.
    pub fn read_index(&mut self, id: u64) -> bool {
        if self.leadership.leader.is_none() {
            return false;
        }
        let entry = eraftpb::Entry {
            data: self.reads.new_id(Origin::Local(id), self.node.raft.term),
            ..Default::default()
        };
        self.step_read_request(eraftpb::Message {
            msg_type: eraftpb::MessageType::MsgReadIndex,
            entries: vec![entry].into(),
            ..Default::default()
        });
        true
    }

    /// Transfers the leadership to a voter, once that has the whole log. Gives up after an election timeout.
    pub fn transfer_leader(&mut self, to: MemberId) {
        // They would be refused from now on.
        self.append_forwarded();
        self.node.transfer_leader(to.0);
        self.finish_input();
    }

    /// Starts an election at once, if this member may vote and is ready to lead.
    pub fn campaign(&mut self) {
        if self.node.raft.promotable() && !self.is_leader() && self.may_campaign() {
            // raft-rs refuses this while a configuration change is committed but not applied, which is right.
            let _ = self.node.campaign();
            self.finish_input();
        }
    }

    /// Reports that the leader's process has ended: it is not just silent, its machine refuses connections.
    /// This member then neither waits for its election timeout nor refuses votes because it has a leader. If
    /// the leader is alive after all, the majority that still receives its heartbeats refuses the pre-vote
    /// (thesis §9.6).
    pub fn leader_lost(&mut self, leader: MemberId) {
        if self.leadership.leader != Some(leader) || self.is_leader() {
            return;
        }
        self.node.raft.leader_id = raft::INVALID_ID;
        let voters = self.conf_state().voters;
        let candidates: Vec<u64> = voters.into_iter().filter(|id| *id != leader.0).collect();
        self.finish_input();
        if let Some(place) = candidates.iter().position(|id| *id == self.config.id.0) {
            self.succession = Some(Succession {
                wait: place,
                round: candidates.len(),
                turns: (self.config.election_tick / candidates.len()).max(1),
            });
            self.campaign_if_next();
        }
    }

    /// Reports that a message to this member was lost. Replication to it slows down until it responds.
    pub fn report_unreachable(&mut self, id: MemberId) {
        self.node.report_unreachable(id.0);
        self.finish_input();
    }

    /// Reports whether a snapshot has arrived at the member it was sent to.
    pub fn report_snapshot(&mut self, id: MemberId, arrived: bool) {
        let status = if arrived {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        // The state that has arrived is newer than the snapshot that raft-rs named. If the log no longer reaches back to
        // that one, raft-rs would send the next snapshot without asking the follower.
        let base = self.node.store().first() - 1;
        if let Some(progress) = self.node.raft.mut_prs().get_mut(id.0)
            && progress.state == ProgressState::Snapshot
        {
            progress.pending_snapshot = progress.pending_snapshot.max(base);
        }
        self.node.report_snapshot(id.0, status);
        self.finish_input();
    }

    // Inputs: results of effects.

    /// Reports that the append with this number, and every one before it, is durable.
    pub fn persisted(&mut self, number: u64) {
        while self
            .appending
            .front()
            .is_some_and(|appending| *appending <= number)
        {
            self.appending.pop_front();
        }
        let durable = self.durable();
        self.node.on_persist_ready(durable);
        self.vote_append = self.vote_append.filter(|append| *append > durable);
        if self
            .restoring
            .as_ref()
            .is_some_and(|(append, _)| *append <= durable)
        {
            self.pending_effects.restore = self.restoring.take().map(|(_, snapshot)| snapshot);
        }
        self.release_held();
        self.finish_input();
        self.campaign_if_next();
    }

    /// Puts a configuration change into effect and returns the new configuration. To be called when the entry
    /// at `index` that holds the change is applied, before [`applied`](Self::applied) reports that index. Not
    /// to be called for a change that the membership rules refuse.
    pub fn apply_conf_change(
        &mut self,
        index: Index,
        change: &ConfChangeV2,
    ) -> Result<ConfState, ConfChangeError> {
        if index < self.node.raft.raft_log.first_index() {
            // Meanwhile a snapshot from the leader, with a later configuration, has replaced the log.
            return Ok(self.conf_state());
        }
        // Otherwise this member could have campaigned with the previous configuration already, and lead a
        // term that has another leader.
        let applied = self.node.raft.raft_log.applied;
        assert!(
            index > applied,
            "the change at {index} must be applied before applied() is called with {applied}"
        );
        let next = conf::apply(&self.conf_state(), change)?;
        self.node
            .apply_conf_change(&conf::to_eraftpb(change))
            .expect("raft-rs accepts every change that conf::apply accepts");
        assert_eq!(self.conf_state(), next, "conf::apply and raft-rs agree");
        if self.is_leader() && !self.is_voter() {
            // raft-rs would continue to lead although it has no progress entry for itself, which it relies
            // on.
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, raft::INVALID_ID);
        }
        self.finish_input();
        Ok(next)
    }

    /// Reports that the state machine has applied everything up to `index`, including the effects of
    /// [`apply_conf_change`](Self::apply_conf_change).
    pub fn applied(&mut self, index: Index) {
        let log = &self.node.raft.raft_log;
        debug_assert!(index <= log.committed, "applied {index} before it was committed");
        let index = index.min(log.committed).min(log.persisted);
        if index > log.applied {
            self.node.advance_apply_to(index);
        }
        if index >= self.conf_pending {
            self.conf_pending = 0;
        }
        self.release_held();
        self.finish_input();
    }

    /// Reports a snapshot of the state machine, at or before the applied index. Drops older entries
    /// from memory, except for the last `catch_up` before the snapshot, or fewer if these are large. Followers
    /// that need dropped entries get the snapshot. Unless `catch_up` is 0, a leader also keeps what a follower needs
    /// that was sent a snapshot and has not caught up.
    pub fn compact(&mut self, snapshot: SnapshotMetadata, catch_up: u64) {
        let raft = &mut self.node.raft;
        if snapshot.index > raft.raft_log.applied {
            return;
        }
        let upto = snapshot.index.saturating_sub(catch_up);
        let served = self.served.needed_after(raft).filter(|_| catch_up > 0);
        raft.mut_store()
            .compact(convert::metadata_to_eraftpb(snapshot), upto, served);
    }

    /// Like [`compact`](Self::compact) at the applied index, if enough was applied since the last time. No snapshot has to
    /// be saved for that: a follower is sent the state as it is then.
    pub fn trim_log(&mut self, catch_up: u64) {
        let log = &self.node.raft.raft_log;
        if log.applied >= log.store().snapshot_index() + TRIM_INTERVAL_ENTRIES
            && let Ok(term) = log.term(log.applied)
        {
            let snapshot = SnapshotMetadata {
                conf_state: Some(self.conf_state()),
                index: log.applied,
                term,
            };
            self.compact(snapshot, catch_up);
        }
    }

    // Outputs.

    /// Whether [`take_effects`](Self::take_effects) has anything to return.
    pub fn has_effects(&self) -> bool {
        !self.pending_effects.is_empty() || self.node.has_ready() || self.has_batch() || self.is_commit_due
    }

    /// Returns everything that is to be done now. More inputs may come before it is done.
    pub fn take_effects(&mut self) -> Effects {
        if self.has_batch() {
            self.send_batch();
        }
        let mut effects = mem::take(&mut self.pending_effects);
        if !self.node.has_ready() && !self.is_commit_due {
            return effects;
        }
        let mut ready = self.node.ready();
        self.number = ready.number();
        let mut append = self.take_append(&mut ready);
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        let committed = ready.take_committed_entries();
        let read_states = ready.take_read_states();
        self.node.advance_append_async(ready);

        if let Some(change) = committed
            .iter()
            .rev()
            .find(|entry| convert::is_conf_change(entry))
        {
            self.conf_pending = change.index;
        }
        effects.committed = committed.into_iter().map(convert::entry_from_eraftpb).collect();
        for state in read_states {
            if let Some(Origin::Local(id)) = self.reads.take_origin(&state.request_ctx) {
                let index = state.index;
                effects.read_states.push(ReadState { id, index });
            }
        }
        self.drop_repeated_acknowledgements(&mut messages, append.hard_state.is_some());
        self.defer_commit(&mut append);
        self.route(messages, &mut effects, &mut append);

        if append.writes() || !append.send_after.is_empty() {
            self.appending.push_back(append.number);
            effects.append = Some(append);
        } else if self.appending.is_empty() {
            self.node.on_persist_ready(self.number);
        }
        effects
    }

    pub fn status(&self) -> Status {
        let raft = &self.node.raft;
        Status {
            leadership: self.leadership,
            committed: raft.raft_log.committed,
            applied: raft.raft_log.applied,
            persisted: raft.raft_log.persisted,
            first: raft.raft_log.first_index(),
            last: raft.raft_log.last_index(),
            transferring_to: raft.lead_transferee.map(MemberId),
            vote: (raft.vote != 0).then_some(MemberId(raft.vote)),
        }
    }

    /// The current configuration, with sorted IDs.
    pub fn conf_state(&self) -> ConfState {
        convert::conf_state_from_eraftpb(self.node.raft.prs().conf().to_conf_state())
    }

    pub fn is_voter(&self) -> bool {
        self.node.raft.promotable()
    }

    /// Whether this member is the only voter, so that it needs no other member to commit or to be elected.
    pub fn is_lone_voter(&self) -> bool {
        self.is_voter() && self.node.raft.prs().is_singleton()
    }

    /// Whether an entry of the current term is applied. Before that, a leader does not know everything that
    /// was committed in earlier terms.
    pub fn has_applied_in_term(&self) -> bool {
        self.node.raft.apply_to_current_term()
    }

    /// A leader's view of the log of every member, including its own. It is empty on other members.
    pub fn progress(&self) -> BTreeMap<MemberId, Progress> {
        if !self.is_leader() {
            return BTreeMap::new();
        }
        let members = self.node.raft.prs();
        let progress = |(id, progress): (&u64, &raft::Progress)| {
            let progress = Progress {
                matched: progress.matched,
                next: progress.next_idx,
                learner: members.conf().learners().contains(id),
                recently_active: progress.recent_active || *id == self.config.id.0,
                awaits_snapshot: progress.state == ProgressState::Snapshot,
                is_probed: progress.state == ProgressState::Probe,
            };
            (MemberId(*id), progress)
        };
        members.iter().map(progress).collect()
    }

    /// Panics if an invariant does not hold. Takes time in proportion to the log, so only tests call it.
    pub fn check(&self) {
        let raft = &self.node.raft;
        let log = &raft.raft_log;
        raft.store().check();
        assert!(log.applied <= log.committed.min(log.persisted));
        assert!(log.committed <= log.last_index());
        assert!(log.persisted <= log.last_index());
        assert!(raft.store().snapshot_index() <= log.committed);
        assert!(self.appending.iter().is_sorted());
        assert!(self.appending.back().is_none_or(|last| *last <= self.number));
        assert_eq!(raft.randomized_election_timeout(), self.election_timeout);
        assert_eq!(self.leadership, self.current_leadership());
        assert!(conf::is_valid(&self.conf_state()));
        if self.is_leader() {
            assert!(self.is_voter() && self.leadership.leader == Some(self.config.id));
        }
    }

    // Internals.

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Campaigns if the leader's process has ended and it is this member's turn.
    fn campaign_if_next(&mut self) {
        let may_campaign = self.may_campaign();
        let Some(succession) = self.succession.as_mut().filter(|it| it.wait == 0 && may_campaign) else {
            return;
        };
        (succession.wait, succession.turns) = (succession.round, succession.turns - 1);
        if succession.turns == 0 {
            self.succession = None;
        }
        self.campaign();
    }

    /// Whether the whole log is durable and installed, and no write that matters for an election is in
    /// progress.
    fn may_campaign(&self) -> bool {
        let log = &self.node.raft.raft_log;
        !self.has_lost_entries()
            && self.appending.is_empty()
            && log.unstable_entries().is_empty()
            && log.unstable_snapshot().is_none()
            && log.applied + 1 >= log.store().first()
    }

    fn has_lost_entries(&self) -> bool {
        self.node.raft.raft_log.last_index() < self.acknowledged
    }

    /// Tells the leader where this log ends, as if it had sent entries after the ones that are lost. Without this, it
    /// would notice only with later writes, because it has acknowledgements for all entries.
    fn report_lost_entries(&mut self, heartbeat: &Message, last: Index) {
        let rejection = Message {
            r#type: MessageType::MsgAppResp as i32,
            to: heartbeat.from,
            from: self.config.id.0,
            term: heartbeat.term,
            reject: true,
            reject_hint: last,
            log_term: self.node.raft.raft_log.term(last).unwrap_or_default(),
            ..Message::default()
        };
        // A leader that sends entries without waiting ignores the rejection of an acknowledged one. That of the next one
        // makes it probe, and then it accepts the other.
        for index in [heartbeat.commit + 1, heartbeat.commit] {
            let rejection = Message {
                index,
                ..rejection.clone()
            };
            self.pending_effects.send.push(rejection);
        }
    }

    /// The highest append number up to which everything is durable.
    fn durable(&self) -> u64 {
        self.appending.front().map_or(self.number, |first| first - 1)
    }

    fn propose_entries(&mut self, entries: Vec<eraftpb::Entry>) -> Result<(), ProposeError> {
        if entries.is_empty() {
            return Ok(());
        }
        let proposed = self.propose_message(eraftpb::Message {
            msg_type: eraftpb::MessageType::MsgPropose,
            from: self.config.id.0,
            entries: entries.into(),
            ..Default::default()
        });
        proposed.map_err(|_| ProposeError::NoLeader)
    }

    /// Passes a proposal to raft-rs, or keeps it if it is a configuration change that comes too early.
    /// raft-rs would append an empty entry in place of such a change, and the client that waits for the
    /// change would get no result.
    fn propose_message(&mut self, proposal: eraftpb::Message) -> raft::Result<()> {
        let is_change = proposal.entries.len() == 1 && convert::is_conf_change(&proposal.entries[0]);
        let is_early = self.is_leader() && self.node.raft.has_pending_conf();
        if is_change && is_early && self.waiting_changes.len() < WAITING_CHANGES_MAX {
            self.waiting_changes.push_back(proposal);
            return Ok(());
        }
        let result = self.node.raft.step(proposal);
        if result.is_ok() && self.is_leader() {
            // The messages with the new entries have it.
            self.announced = self.node.raft.raft_log.committed;
        }
        self.finish_input();
        result
    }

    /// Adds the requests of a follower to the next batch. Configuration changes do not wait.
    fn propose_forwarded(&mut self, mut proposal: eraftpb::Message) -> raft::Result<()> {
        if self.can_propose().is_err()
            || !self.is_leader()
            || proposal.entries.iter().any(convert::is_conf_change)
        {
            return self.propose_message(proposal);
        }
        let entries = proposal.take_entries().into_vec();
        self.forwarded_bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.forwarded.extend(entries);
        if self.forwarded_bytes >= self.config.max_size_per_msg {
            self.append_forwarded();
        }
        Ok(())
    }

    fn take_forwarded(&mut self) -> Vec<eraftpb::Entry> {
        self.forwarded_bytes = 0;
        mem::take(&mut self.forwarded)
    }

    fn append_forwarded(&mut self) {
        let entries = self.take_forwarded();
        // Refused while the leadership is being transferred. The clients get no response, as if the message
        // had been lost.
        let _ = self.propose_entries(entries);
    }

    /// Whether requests of followers or a new commit index are to be sent now.
    fn has_batch(&self) -> bool {
        let has_commit = self.announced < self.node.raft.raft_log.committed;
        self.is_leader()
            && match self.batching {
                Batching::Off => has_commit || !self.forwarded.is_empty(),
                Batching::Requests => has_commit,
                Batching::RequestsAndCommits => false,
            }
    }

    fn send_batch(&mut self) {
        if self.batching == Batching::Off {
            self.append_forwarded();
        }
        let committed = self.node.raft.raft_log.committed;
        if self.announced < committed {
            self.announced = committed;
            self.node.raft.bcast_append();
            self.served.update(&self.node.raft);
            self.node.store().refill_burst();
        }
    }

    /// Passes the next waiting configuration change to raft-rs, if the previous one is applied.
    fn step_waiting_change(&mut self) {
        let raft = &self.node.raft;
        if raft.has_pending_conf() || raft.lead_transferee.is_some() {
            return;
        }
        if let Some(proposal) = self.waiting_changes.pop_front() {
            let _ = self.node.raft.step(proposal);
        }
    }

    /// Responds to a follower's read-index request at once if that confirms the leadership: see module `reads`.
    fn step_followers_read(&mut self, mut request: eraftpb::Message) {
        let raft = &mut self.node.raft;
        let id = mem::take(&mut request.mut_entries()[0].data);
        let is_confirmed = reads::term_of(&id) == Some(raft.term)
            && raft.commit_to_current_term()
            && raft
                .prs()
                .has_quorum(&[raft.id, request.from].into_iter().collect());
        request.mut_entries()[0].data = self.reads.new_id(Origin::Follower(id), raft.term);
        if !is_confirmed {
            return self.step_read_request(request);
        }
        let response = eraftpb::Message {
            msg_type: eraftpb::MessageType::MsgReadIndexResp,
            from: raft.id,
            to: request.from,
            term: raft.term,
            index: raft.raft_log.committed,
            entries: request.take_entries(),
            ..Default::default()
        };
        raft.msgs.push(response);
    }

    /// Passes a read-index request to raft-rs, or keeps it until raft-rs would accept it.
    fn step_read_request(&mut self, request: eraftpb::Message) {
        if !self.is_leader() || self.node.raft.commit_to_current_term() {
            // Without a leader raft-rs drops the request. The caller gets no response, and retries.
            let _ = self.node.raft.step(request);
            self.finish_input();
        } else if self.early_reads.len() < EARLY_READS_MAX {
            self.early_reads.push(request);
        }
    }

    /// Ends every input: notices changes of the term, the leader and the role, puts this type's settings over
    /// those of raft-rs, and passes on what had to wait.
    fn finish_input(&mut self) {
        if self.timeout_now.is_some() && self.may_campaign() {
            let _ = self.timeout_now.take().map(|message| self.node.step(message));
        }
        let before = self.leadership;
        let now = self.current_leadership();
        assert!(now.term >= before.term, "terms never go back");
        let committed = self.node.raft.raft_log.committed;
        assert!(committed >= self.last_committed, "commit never goes back");
        self.last_committed = committed;
        if now != before {
            self.leadership = now;
            self.pending_effects.leadership = Some(now);
            self.reads.clear();
            self.early_reads.clear();
            self.waiting_changes.clear();
            self.served = ServedFollowers::default();
            self.timeout_now = None;
            self.take_forwarded();
            self.announced = committed;
            if now.leader.is_some() {
                self.succession = None;
            }
            if (now.term, now.role) != (before.term, before.role) {
                self.draw_election_timeout();
            }
        }
        // raft-rs draws a random timeout of its own at every change of role.
        self.node
            .raft
            .set_randomized_election_timeout(self.election_timeout);
        if now.role == Role::Leader {
            self.step_early_reads();
            self.step_waiting_change();
            self.throttle();
            self.served.update(&self.node.raft);
        }
        self.node.store().refill_burst();
    }

    fn current_leadership(&self) -> Leadership {
        let raft = &self.node.raft;
        Leadership {
            term: raft.term,
            leader: (raft.leader_id != raft::INVALID_ID).then_some(MemberId(raft.leader_id)),
            role: match raft.state {
                StateRole::Follower => Role::Follower,
                StateRole::PreCandidate => Role::PreCandidate,
                StateRole::Candidate => Role::Candidate,
                StateRole::Leader => Role::Leader,
            },
        }
    }

    fn draw_election_timeout(&mut self) {
        let ticks = self.config.election_tick as u64;
        self.election_timeout = self.rng.between(ticks, 2 * ticks) as usize;
    }

    fn step_early_reads(&mut self) {
        if self.node.raft.commit_to_current_term() {
            for request in mem::take(&mut self.early_reads) {
                let _ = self.node.raft.step(request);
            }
        }
    }

    /// Stops sending entries to followers with too many unacknowledged bytes, and resumes when they have
    /// fewer.
    fn throttle(&mut self) {
        let raft = &self.node.raft;
        let mut changed = Vec::new();
        for (&id, progress) in raft.prs().iter() {
            let replicating = progress.state == ProgressState::Replicate && id != raft.id;
            let bytes = raft
                .store()
                .bytes_between(progress.matched, progress.next_idx.saturating_sub(1));
            let throttle = replicating && bytes >= INFLIGHT_BYTES_MAX;
            if throttle != self.throttled.contains(&id) {
                // raft-rs sends no more when as many messages are in flight as the window allows. Each
                // heartbeat response still frees one place, so that a lost message is noticed.
                let window = if throttle {
                    progress.ins.count().max(1)
                } else {
                    self.config.max_inflight
                };
                changed.push((id, throttle, window));
            }
        }
        for (id, throttle, window) in changed {
            self.node.raft.adjust_max_inflight_msgs(id, window);
            if throttle {
                self.throttled.insert(id);
            } else {
                self.throttled.remove(&id);
            }
        }
    }

    /// Moves the new entries and the new snapshot into the log in memory, and returns them as an append
    /// without messages.
    fn take_append(&mut self, ready: &mut Ready) -> Append {
        let mut append = Append {
            number: ready.number(),
            must_sync: ready.must_sync(),
            ..Append::default()
        };
        if !ready.snapshot().is_empty() {
            let snapshot = convert::snapshot_from_eraftpb(ready.snapshot().clone());
            let log = self.node.mut_store();
            log.restore(ready.snapshot().get_metadata().clone());
            self.restoring = Some((append.number, snapshot.clone()));
            append.snapshot = Some(snapshot);
        }
        let entries = ready.take_entries();
        append.entries = entries.iter().cloned().map(convert::entry_from_eraftpb).collect();
        self.node.mut_store().append(entries);
        if let Some(state) = ready.hs() {
            if (state.term, state.vote) != self.vote_written {
                self.vote_written = (state.term, state.vote);
                self.vote_append = Some(append.number);
            }
            append.hard_state = Some(convert::hard_state_from_eraftpb(state));
        }
        append
    }

    /// A commit index alone is not worth a write: a member that loses it learns it again. That of a configuration change
    /// is, because a forced start discards the log from the first change that is not known to be committed.
    fn defer_commit(&mut self, append: &mut Append) {
        let hard_state = append.hard_state.take().or(self.unwritten_commit.take());
        match mem::take(&mut self.is_commit_due) || append.must_sync || self.conf_pending != 0 {
            true => append.hard_state = hard_state,
            false => self.unwritten_commit = hard_state,
        }
    }

    /// A message that only brings a new commit index gets no response. If the leader has missed the first
    /// acknowledgement, it asks again after the next heartbeat, and then has no new commit index.
    fn drop_repeated_acknowledgements(&mut self, messages: &mut Vec<eraftpb::Message>, has_new_commit: bool) {
        messages.retain(|message| {
            if message.get_msg_type() != eraftpb::MessageType::MsgAppendResponse || message.reject {
                return true;
            }
            let acknowledgement = (message.term, message.index);
            mem::replace(&mut self.last_acknowledgement, acknowledgement) != acknowledgement
                || !has_new_commit
        });
    }

    /// Decides for every message from raft-rs when it may be sent.
    fn route(&mut self, messages: Vec<eraftpb::Message>, effects: &mut Effects, append: &mut Append) {
        let disk_busy = append.writes() || !self.appending.is_empty();
        for message in keep_last_acknowledgements(messages) {
            let Some(message) = self.restore_read_id(message) else {
                continue;
            };
            // A leader sends messages only when its term is on its own disk. Otherwise a lone voter could
            // lead the same term twice, with different entries.
            let waits = disk_busy && (promises(&message) || self.is_leader() && self.vote_append.is_some());
            let is_snapshot = message.r#type() == MessageType::MsgSnap;
            if self.holds_messages() || waits && is_snapshot {
                let after = if waits { append.number } else { 0 };
                self.held.push(Held { after, message });
            } else if waits {
                append.send_after.push(message);
            } else if is_snapshot {
                effects.send_snapshots.push(message);
            } else {
                effects.send.push(message);
            }
        }
    }

    /// A follower sends nothing while a committed configuration change is not applied: it could count or give
    /// votes by a configuration that is outdated.
    fn holds_messages(&self) -> bool {
        self.conf_pending != 0 && !self.is_leader()
    }

    fn release_held(&mut self) {
        if self.holds_messages() || self.held.is_empty() {
            return;
        }
        let durable = self.durable();
        let (free, held) = mem::take(&mut self.held)
            .into_iter()
            .partition(|held| held.after <= durable);
        self.held = held;
        for Held { message, .. } in free {
            match message.r#type() {
                MessageType::MsgSnap => self.pending_effects.send_snapshots.push(message),
                _ => self.pending_effects.send.push(message),
            }
        }
    }

    /// Restores the follower's own ID in the response to its read-index request.
    fn restore_read_id(&mut self, mut message: eraftpb::Message) -> Option<Message> {
        if message.get_msg_type() == eraftpb::MessageType::MsgReadIndexResp {
            let entry = message.mut_entries().first_mut()?;
            let Some(Origin::Follower(id)) = self.reads.take_origin(&entry.data) else {
                return None;
            };
            entry.data = id;
        }
        Some(convert::message_from_eraftpb(message))
    }
}

/// Keeps only the last of several acknowledgements to a member, which covers the others. etcd's driver does
/// the same.
fn keep_last_acknowledgements(mut messages: Vec<eraftpb::Message>) -> Vec<eraftpb::Message> {
    let mut acknowledged = BTreeSet::new();
    messages.reverse();
    messages.retain(|message| {
        message.get_msg_type() != eraftpb::MessageType::MsgAppendResponse || acknowledged.insert(message.to)
    });
    messages.reverse();
    messages
}

/// Builds the log in memory, if the persistent state is consistent.
fn restore_log(restored: Restored) -> Result<(Log, raftpb::HardState), RestoreError> {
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
