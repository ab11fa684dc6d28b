//! The type [`Consensus`]: raft-rs's `RawNode`, and the additional rules that the crate's documentation
//! lists. Its methods are grouped by topic in the submodules.

mod divergence;
mod elections;
mod followers;
mod output;
mod proposals;
mod read_index;
mod status;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proto::raftpb::{self, ConfChangeV2, ConfState, Message, MessageType, SnapshotMetadata};
use raft::{INVALID_ID, RawNode, StateRole, eraftpb};
use types::{Index, MemberId, Term};

use self::elections::Succession;
use self::output::Held;
use crate::conf::{self, ConfChangeError};
use crate::config::Config;
use crate::convert;
use crate::effects::{Effects, Leadership, Role};
use crate::log::{CATCH_UP_BYTES_MAX, Log};
use crate::reads::ReadRequests;
use crate::restore::{RESTORED_VOTE, RestoreError, Restored, restore_log};
use crate::rng::Rng;
use crate::served::ServedFollowers;
use crate::validate::{StepError, validate};

pub use self::proposals::{Batching, ProposeError};
pub use self::status::{FollowerProgress, Status};

/// Old entries are dropped from memory each time this many entries have been applied. The value is etcd's.
const TRIM_INTERVAL_ENTRIES: u64 = 100;

/// The log is also trimmed once more than the cache's limit divided by this number was applied since the
/// last trim, so that large entries are dropped sooner.
const TRIMS_PER_CACHE: u64 = 4;

/// A raft node without I/O. See the crate's documentation for how to drive it.
pub struct Consensus {
    node: RawNode<Log>,
    config: Config,
    rng: Rng,
    /// The current election timeout in ticks. It replaces the one that raft-rs draws.
    election_timeout: usize,
    /// The term, leader and role after the last input, to detect changes.
    leadership: Leadership,
    last_committed: Index,
    reads: ReadRequests,
    /// Read-index requests received before the first commit of this leader's term.
    early_reads: Vec<eraftpb::Message>,
    /// Proposed configuration changes that wait until the previous one is applied.
    waiting_changes: VecDeque<eraftpb::Message>,
    /// This member's schedule for campaigning after the leader's process has exited.
    succession: Option<Succession>,
    /// The voters to which this member leaves that election.
    preferred: Vec<MemberId>,
    /// The ticks for which this member does not campaign, because it has stepped down.
    abstaining_ticks: usize,
    /// The leader's request to campaign at once (`MsgTimeoutNow`), kept until the disk has caught up.
    timeout_now: Option<eraftpb::Message>,
    batching: Batching,
    /// Proposals that followers have forwarded to this leader and that are not yet in the log.
    /// `forwarded_bytes` is their total size.
    forwarded: Vec<eraftpb::Entry>,
    forwarded_bytes: u64,
    /// The commit index that this leader last sent to all followers.
    announced: Index,
    /// Followers that have reached the limit of unacknowledged bytes.
    throttled: BTreeSet<u64>,
    served: ServedFollowers,
    /// The numbers of the appends that were given to the driver and are not yet reported as persisted.
    appending: VecDeque<u64>,
    /// The number of the last `Ready` taken from raft-rs.
    number: u64,
    /// The term and vote that were last given to the driver to write.
    vote_written: (Term, u64),
    /// The number of the append that writes `vote_written`; `None` once that append is durable.
    vote_append: Option<u64>,
    /// A hard state in which only the commit index is new. Its write is deferred to the next append or tick.
    unwritten_commit: Option<raftpb::HardState>,
    is_commit_due: bool,
    /// The term and index of the last `MsgAppResp` that was given to the driver to send.
    last_acknowledgement: (Term, Index),
    /// Index of the last configuration change that was given to the driver to apply; 0 once it is applied.
    conf_pending: Index,
    held: Vec<Held>,
    /// The index up to which this member once acknowledged entries, according to a leader's heartbeat. If the
    /// log ends before this index, the disk has lost entries. Until the log reaches the index again, this
    /// member does not campaign, and votes only for candidates whose log reaches it.
    acknowledged: Index,
    /// The term of the last leader that still counted this member's acknowledgements of the lost entries.
    acknowledged_in: Term,
    /// The end of this log when a lost acknowledgement was last repeated, and the ticks since then. See
    /// [`Self::report_lost_entries`].
    repeated_at: Option<Index>,
    ticks_since_repeated: usize,
    /// A term that has had two leaders, and the error that revealed this. See [`Self::refuse_after_split`].
    split: Option<(u64, StepError)>,
    /// Followers that acknowledged entries that this leader lacks, each with the term and the error. See
    /// [`Self::refuse_diverged`].
    diverged: BTreeMap<u64, (Term, StepError)>,
    /// An append number and the leader's snapshot, which is installed once that append is durable.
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
            // `Consensus` broadcasts the commit index itself, together with new entries if there are any.
            skip_bcast_commit: true,
            ..raft::Config::default()
        };
        raft_config.validate().map_err(|error| RestoreError::Config(error.to_string()))?;

        let (mut log, hard_state) = restore_log(restored)?;
        log.limit_memory(config.cache_bytes_max, config.served_bytes_max);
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
            preferred: Vec::new(),
            abstaining_ticks: 0,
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
            repeated_at: None,
            ticks_since_repeated: 0,
            split: None,
            diverged: BTreeMap::new(),
            restoring: None,
            pending_effects: Effects::default(),
        };

        this.draw_election_timeout();
        this.finish_input();
        Ok(this)
    }

    /// Handles a message from another member.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        // Check first, because raft-rs panics on some messages that contradict its log.
        let kind = message.r#type();
        let validated = validate(&message, &self.node.raft);
        self.refuse_divergence(&message, validated)?;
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
        self.served.receive_message(from);
        let result = self.node.step(message);
        self.finish_input();
        result.map_err(|error| match error {
            raft::Error::StepPeerNotFound => StepError::UnknownMember(from),
            _ => StepError::Dropped,
        })
    }

    /// Reports that all appends up to `number` are durable.
    pub fn persisted(&mut self, number: u64) {
        while self.appending.front().is_some_and(|appending| *appending <= number) {
            self.appending.pop_front();
        }
        let durable = self.durable();
        self.node.on_persist_ready(durable);
        self.vote_append = self.vote_append.filter(|append| *append > durable);
        if self.restoring.as_ref().is_some_and(|(append, _)| *append <= durable) {
            self.pending_effects.restore = self.restoring.take().map(|(_, snapshot)| snapshot);
        }
        self.release_held();
        self.finish_input();
        self.campaign_if_next();
    }

    /// Puts a configuration change into effect and returns the new configuration. Call this when applying the
    /// change's entry at `index`, before [`applied`](Self::applied) reports that index. Do not call this for
    /// a change that the membership rules reject.
    pub fn apply_conf_change(
        &mut self,
        index: Index,
        change: &ConfChangeV2,
    ) -> Result<ConfState, ConfChangeError> {
        if index < self.node.raft.raft_log.first_index() {
            // Meanwhile a snapshot from the leader, with a later configuration, has replaced the log.
            return Ok(self.conf_state());
        }

        // If the index were already reported as applied, this member could have campaigned with the previous
        // configuration, and become the second leader of a term.
        let applied = self.node.raft.raft_log.applied;
        assert!(
            index > applied,
            "the change at {index} must be applied before applied() is called with {applied}"
        );

        // Our own rules go first, so that a refused change leaves raft-rs untouched.
        let next = conf::apply(&self.conf_state(), change)?;
        self.node
            .apply_conf_change(&conf::to_eraftpb(change))
            .expect("raft-rs accepts every change that conf::apply accepts");
        assert_eq!(self.conf_state(), next, "conf::apply and raft-rs agree");

        if self.is_leader() && !self.is_voter() {
            // Step down: this leader is no longer a voter. raft-rs would keep leading without the progress
            // entry for itself that it relies on.
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, INVALID_ID);
        }

        self.finish_input();
        Ok(next)
    }

    /// Reports that the state machine has applied everything up to `index`, including the effects of
    /// [`apply_conf_change`](Self::apply_conf_change).
    pub fn applied(&mut self, index: Index) {
        let log = &self.node.raft.raft_log;
        assert!(index <= log.committed, "applied {index} before it was committed");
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

    /// Records a snapshot of the state machine, at or before the applied index, and drops older entries from
    /// memory. Followers that need dropped entries get the snapshot.
    ///
    /// Keeps the last `catch_up` entries before the snapshot, or fewer if they are large. Unless `catch_up`
    /// is 0, a leader also keeps the entries needed by followers that are still catching up after a snapshot.
    pub fn compact(&mut self, snapshot: SnapshotMetadata, catch_up: u64) {
        let raft = &mut self.node.raft;
        if snapshot.index > raft.raft_log.applied {
            return;
        }
        let upto = snapshot.index.saturating_sub(catch_up);
        let served = self.served.needed_after(raft).filter(|_| catch_up > 0);
        let known = raft.prs().iter().filter(|_| raft.state == StateRole::Leader);
        let matched = Vec::from_iter(known.map(|(_, progress)| progress.matched));
        raft.mut_store().compact(convert::metadata_to_eraftpb(snapshot), upto, served, &matched);
    }

    /// Reports the size of the state machine. [`compact`](Self::compact) keeps no more entries than that,
    /// unless a follower is known to lack them.
    pub fn set_state_bytes(&mut self, bytes: u64) {
        self.node.raft.mut_store().state_bytes = bytes;
    }

    /// Calls [`compact`](Self::compact) at the applied index, if enough entries or bytes were applied since
    /// the last compaction. This needs no saved snapshot, because a follower is sent the state machine's
    /// current state.
    pub fn trim_log(&mut self, catch_up: u64) {
        let log = &self.node.raft.raft_log;
        let trimmed = log.store().snapshot_index();
        let bytes = log.store().bytes_between(trimmed, log.applied);
        let cache_bytes_max = self.config.cache_bytes_max.min(CATCH_UP_BYTES_MAX);
        if (log.applied >= trimmed + TRIM_INTERVAL_ENTRIES || bytes > cache_bytes_max / TRIMS_PER_CACHE)
            && let Ok(term) = log.term(log.applied)
        {
            let snapshot = SnapshotMetadata { conf_state: Some(self.conf_state()), index: log.applied, term };
            self.compact(snapshot, catch_up);
        }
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

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// The highest append number up to which everything is durable.
    fn durable(&self) -> u64 {
        self.appending.front().map_or(self.number, |first| first - 1)
    }

    /// Runs after every input: detects changes of the term, leader and role, overrides raft-rs's election
    /// timeout, and passes deferred messages to raft-rs.
    fn finish_input(&mut self) {
        // This may start an election, so it precedes the comparison of the leadership.
        let is_election_due = self.timeout_now.is_some() && self.may_campaign();
        if is_election_due && let Some(message) = self.timeout_now.take() {
            let _ = self.node.step(message);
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

            // All of these were meant for the previous leader or term.
            self.reads.clear();
            self.early_reads.clear();
            self.waiting_changes.clear();
            self.served = ServedFollowers::default();
            self.timeout_now = None;
            self.take_forwarded();
            self.announced = committed;

            if let Some(leader) = now.leader {
                self.succession = None;
                self.abstaining_ticks = 0;

                // A member that was restored a second after the others starts in their first leader's term.
                // Its log must still show that it has taken part. Voting for the winner changes no election.
                if self.node.raft.vote == RESTORED_VOTE {
                    self.node.raft.vote = leader.0;
                }
            }
            if (now.term, now.role) != (before.term, before.role) {
                self.draw_election_timeout();
            }
        }

        // raft-rs draws a random timeout of its own at every change of role.
        self.node.raft.set_randomized_election_timeout(self.election_timeout);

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
            leader: (raft.leader_id != INVALID_ID).then_some(MemberId(raft.leader_id)),
            role: match raft.state {
                StateRole::Follower => Role::Follower,
                StateRole::PreCandidate => Role::PreCandidate,
                StateRole::Candidate => Role::Candidate,
                StateRole::Leader => Role::Leader,
            },
        }
    }
}
