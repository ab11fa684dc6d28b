//! Moves the leadership away from a member that serves clearly worse than another voter would.
//!
//! Every write and every linearizable read passes through the leader. So a leader with a slow disk, slow
//! links or a starved process slows down all clients, and a follower that cannot reach it serves none. Raft
//! does not react to any of this as long as heartbeats reach a majority.
//!
//! 1. **Measuring.** Every member times its own appends and ticks ([`local`]). The leader also times its
//!    heartbeats and the acknowledgements of each voter ([`voters`]). This takes no additional message.
//! 2. **Surveying.** If these figures look bad, the leader asks the other voters to probe their links and to
//!    report the results ([`probes`]). A survey that finds no better leader is not repeated for a while.
//! 3. **Comparing.** A pure function estimates how long a write would take under each voter ([`rule`]).
//! 4. **Deciding.** The same voter must be clearly better for several seconds ([`verdicts`]), and the cluster
//!    must not have handed over too often ([`limit`]).
//!
//! The leader then transfers its leadership. If its entries no longer reach the successor, a transfer cannot
//! finish, so it steps down instead. Both only start an ordinary election. No figure in this module affects
//! how votes are granted or entries are committed.
//!
//! Members of etcd and of older releases send no reports. Whatever is not known about a voter is assumed to
//! be as bad as on the leader, so only a slow disk can move the leadership to them.

mod leader;
mod limit;
mod local;
mod probes;
mod rule;
mod samples;
mod verdicts;
mod voters;

use std::collections::BTreeMap;

use consensus::{Append, FollowerProgress, Leadership, Role};
use proto::raftpb::{Message, MessageType};
use types::{MemberId, Term};

use self::leader::LeaderMonitor;
use self::limit::HandoverLimit;
use self::local::LocalTimes;
use self::probes::{Probe, Prober};

pub(crate) use self::probes::is_probe;

/// The minimum of [`HandoverConfig::period_ms`]. Without it, a short election timeout would turn every brief
/// delay into a handover.
const PERIOD_MIN_MS: u64 = 1000;
/// Differences below this are common between healthy members, and hardly matter to clients.
const MARGIN_MS: u64 = 20;

/// The `index` of a `MsgTimeoutNow` whose sender has chosen the successor by itself. etcd and older releases
/// send 0, so their transfers count as an operator's choice.
const CHOSEN_AUTOMATICALLY: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverConfig {
    /// Whether this member hands over when it leads. It reports to another leader in any case.
    pub is_enabled: bool,
    /// Whether a slow disk is a reason to hand over.
    pub compares_disks: bool,
    /// The *period*, which is the unit of all waiting times in this module. It equals the election timeout,
    /// unless that is very short.
    pub period_ms: u64,
    /// A write must take at least this much longer to count as clearly slower.
    pub margin_ms: u64,
}

impl HandoverConfig {
    pub fn new(election_timeout_ms: u64) -> Self {
        HandoverConfig {
            is_enabled: true,
            compares_disks: true,
            period_ms: election_timeout_ms.max(PERIOD_MIN_MS),
            margin_ms: MARGIN_MS,
        }
    }

    /// The *interval*, which is the time between two probes of a link, and between two comparisons.
    fn interval_ms(&self) -> u64 {
        self.period_ms / 4
    }
}

/// A decision of the leader to give up its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handover {
    pub to: MemberId,
    pub cause: HandoverCause,
    /// Whether the leader steps down without waiting until the successor has its whole log.
    pub steps_down: bool,
    /// The estimated time of a write under this member. If the cause is the disk, the time of an append.
    pub local_ms: u64,
    /// The corresponding time for the successor.
    pub successor_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverCause {
    /// The leader's log or store does not respond at all. Nothing was compared.
    DiskHangs,
    SlowDisk,
    /// The leader's process often has to wait before it runs.
    StarvedProcess,
    /// The leader's links to the other voters are slow, or lose messages.
    SlowLinks,
    /// The leader's link to this voter is slow or cut.
    LinkTo(MemberId),
    /// The voters respond to heartbeats, but the leader's entries do not reach a quorum.
    NoCommit,
}

/// The state of raft at a tick of the leader.
pub(crate) struct Replication<'a> {
    pub status: consensus::Status,
    pub progress: &'a BTreeMap<MemberId, FollowerProgress>,
}

/// Observes the inputs and outputs of one raft node, and proposes handovers while that node leads.
pub(crate) struct HandoverMonitor {
    id: MemberId,
    config: HandoverConfig,
    local: LocalTimes,
    prober: Prober,
    limit: HandoverLimit,
    leader: Option<LeaderMonitor>,
    /// The leader whose timestamp the next heartbeat response returns, and that timestamp.
    echo: Option<(MemberId, u64)>,
    /// The term of the election that this member has started because an operator chose it as the leader.
    chosen_for: Option<Term>,
    /// Whether the last transfer that this member began was requested by an operator.
    is_transfer_by_operator: bool,
    /// Probes and reports that the driver has not taken yet.
    outbox: Vec<(MemberId, Probe)>,
}

impl HandoverMonitor {
    pub(crate) fn new(id: MemberId, config: HandoverConfig, tick_ms: u64) -> Self {
        HandoverMonitor {
            id,
            config,
            local: LocalTimes::new(config, tick_ms),
            prober: Prober::new(config),
            limit: HandoverLimit::default(),
            leader: None,
            echo: None,
            chosen_for: None,
            is_transfer_by_operator: false,
            outbox: Vec::new(),
        }
    }

    pub(crate) fn leadership_changed(&mut self, now_ms: u64, leadership: Leadership) {
        self.leader = (leadership.role == Role::Leader).then(|| LeaderMonitor::new(self.config, now_ms));
        if self.chosen_for == Some(leadership.term) {
            self.accept_operators_choice(now_ms);
        }
    }

    /// Records that a transfer begins. `to` is this member itself if an operator confirms the present leader.
    pub(crate) fn transferring(&mut self, now_ms: u64, to: MemberId, by_operator: bool) {
        if to != self.id {
            self.is_transfer_by_operator = by_operator;
        } else if by_operator {
            self.accept_operators_choice(now_ms);
        }
    }

    fn accept_operators_choice(&mut self, now_ms: u64) {
        if let Some(leader) = &mut self.leader {
            leader.accept_operators_choice(now_ms);
        }
    }

    /// Records that the driver now writes `append`.
    pub(crate) fn appending(&mut self, now_ms: u64, append: &Append) {
        self.local.appending(now_ms, append);
        if let (Some(leader), Some(last)) = (&mut self.leader, append.entries.last()) {
            let bytes = append.entries.iter().map(|entry| entry.data().len() as u64).sum();
            leader.voters.appending(now_ms, last.index, append.entries.len() as u64, bytes);
        }
    }

    /// Records that the appends up to `number` are durable. The next one began at `next_since_ms`.
    pub(crate) fn persisted(&mut self, now_ms: u64, number: u64, next_since_ms: Option<u64>) {
        self.local.persisted(now_ms, number, next_since_ms);
    }

    pub(crate) fn served_large_read(&mut self, now_ms: u64, bytes: u64) {
        if let Some(leader) = &mut self.leader {
            leader.voters.served_much_data(now_ms, bytes);
        }
    }

    /// Takes the measurements from a raft message. `term` is this member's term before raft handles it.
    pub(crate) fn receiving(&mut self, now_ms: u64, term: Term, message: &Message) {
        if message.term < term {
            return;
        }
        let from = MemberId(message.from);
        match (message.r#type(), &mut self.leader) {
            (MessageType::MsgHeartbeat, _) if message.index != 0 => {
                self.echo = Some((from, message.index));
                self.limit.adopt(now_ms, message.log_term);
            }
            (MessageType::MsgTimeoutNow, _) => {
                self.chosen_for = (message.index != CHOSEN_AUTOMATICALLY).then(|| term + 1);
                self.limit.adopt(now_ms, message.log_term);
            }
            (MessageType::MsgHeartbeatResp, Some(leader)) => {
                leader.voters.responded(now_ms, from, message.index.checked_sub(1));
            }
            (MessageType::MsgAppResp, Some(leader)) if !message.reject => {
                leader.voters.acknowledged(now_ms, from, message.index);
            }
            _ => {}
        }
    }

    /// Adds this module's figures to an outgoing raft message, in fields that its type leaves unused.
    pub(crate) fn sending(&mut self, now_ms: u64, message: &mut Message) {
        let to = MemberId(message.to);
        match (message.r#type(), &mut self.leader) {
            (MessageType::MsgHeartbeat, Some(leader)) => {
                let is_timed = leader.voters.sending_heartbeat(now_ms, to);
                if is_timed {
                    // One is added, because 0 means that there is no timestamp.
                    message.index = now_ms + 1;
                    message.log_term = self.limit.recovery_ms(now_ms);
                }
            }
            (MessageType::MsgHeartbeatResp, _) => {
                if let Some((_, timestamp)) = self.echo.take_if(|(leader, _)| *leader == to) {
                    message.index = timestamp;
                }
            }
            (MessageType::MsgTimeoutNow, _) => {
                message.index = if self.is_transfer_by_operator { 0 } else { CHOSEN_AUTOMATICALLY };
                message.log_term = self.limit.recovery_ms(now_ms);
            }
            _ => {}
        }
    }

    /// Handles a message for which [`is_probe`] holds. `leader` is the leader that this member follows.
    pub(crate) fn receive_probe(&mut self, now_ms: u64, leader: Option<MemberId>, message: &Message) {
        let from = MemberId(message.from);
        let response = match Probe::of(message) {
            Some(Probe::Ping(ping)) => Some(ping.response(self.local.disk_ms(now_ms), self.leader.is_some())),
            Some(Probe::Pong(pong)) => {
                self.prober.responded(now_ms, from, &pong);
                None
            }
            Some(Probe::Survey(survey)) if leader == Some(from) => {
                self.prober.continue_survey(now_ms, self.id, &survey);
                Some(Probe::Report(self.prober.report(now_ms, &self.local)))
            }
            Some(Probe::Report(report)) => {
                if let Some(leader) = &mut self.leader {
                    leader.voters.reported(now_ms, from, report);
                }
                None
            }
            Some(Probe::Survey(_)) | None => None,
        };
        self.outbox.extend(response.map(|response| (from, response)));
    }

    /// Must be called at every tick.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        let paused_ms = self.local.tick(now_ms);
        match &mut self.leader {
            Some(leader) => leader.voters.resumed(now_ms, paused_ms),
            None => self.prober.tick(now_ms, &mut self.outbox),
        }
    }

    /// Returns the handover that is due, and counts it. Must be called at every tick of a leader.
    pub(crate) fn decide(&mut self, now_ms: u64, replication: &Replication<'_>) -> Option<Handover> {
        let leader = self.leader.as_mut()?;
        leader.voters.tick(now_ms, self.id, replication);
        if !self.config.is_enabled || !leader.is_comparison_due(now_ms) {
            return None;
        }
        leader.compare(now_ms, self.id, &self.local, &mut self.outbox);
        leader.decide(now_ms, replication, &mut self.limit)
    }

    /// Whether the cluster's limit allows another handover for a fault that stops writes.
    pub(crate) fn allows_outage_handover(&self, now_ms: u64) -> bool {
        self.limit.allows(now_ms, true)
    }

    /// Counts a handover that was not proposed by [`decide`](Self::decide). One beyond the limit does not
    /// postpone the limit's recovery.
    pub(crate) fn count_outage_handover(&mut self, now_ms: u64) {
        if self.allows_outage_handover(now_ms) {
            self.limit.count(now_ms);
        }
    }

    /// Whether voter `id` acknowledges appends clearly sooner than after `waiting_ms`.
    pub(crate) fn writes_faster(&self, id: MemberId, waiting_ms: u64) -> bool {
        let its_ms = self.leader.as_ref().map_or(0, |leader| leader.voters.acknowledgement_ms(id));
        rule::is_clearly_slower(waiting_ms, its_ms, self.config.margin_ms)
    }

    pub(crate) fn starved_ms(&self) -> u64 {
        self.local.starved_ms()
    }

    pub(crate) fn has_messages(&self) -> bool {
        !self.outbox.is_empty()
    }

    pub(crate) fn take_messages(&mut self) -> impl Iterator<Item = Message> {
        let from = self.id;
        self.outbox.drain(..).map(move |(to, probe)| probe.into_message(from, to))
    }
}
