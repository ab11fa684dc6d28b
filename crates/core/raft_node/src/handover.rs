//! Moves the leadership away from a member that serves clearly worse than another voter would.
//!
//! Raft keeps a leader as long as its heartbeats reach a majority, however slow it is. But each new leader
//! extends all leases, so **a missed fault is better than a needless handover**. docs/internals/handover.md
//! explains the rule, and lists what it does not detect.
//!
//! * [`local`] and [`voters`] time syncs, ticks, heartbeats and appends, without any additional message.
//! * [`leader`] starts a survey if these times are bad. All voters then ping each other ([`probes`]).
//! * [`rule`] finds a better voter in their reports, and [`limit`] bounds the number of handovers.
//! * [`hanging_disk`] is a separate rule, which cannot be turned off.
//! * [`constants`] has all thresholds.
//!
//! A handover only starts an ordinary election. Nothing here affects how votes are granted or entries are
//! committed.

mod constants;
mod decision;
mod hanging_disk;
mod leader;
mod limit;
mod local;
mod probes;
mod rule;
mod samples;
mod voters;

use std::collections::BTreeMap;

use consensus::{Append, Consensus, FollowerProgress, Leadership, Role};
use proto::raftpb::{Message, MessageType};
use types::{MemberId, Term};

use self::leader::LeaderMonitor;
use self::limit::Limit;
use self::local::LocalTimes;
use self::probes::{Probe, Prober};
use crate::effects::Choice;

pub use self::constants::HandoverConfig;
pub use self::decision::{Handover, HandoverCause, Stay, StayReason, Symptom};
pub(crate) use self::hanging_disk::HangingDisk;
pub(crate) use self::probes::is_probe;

/// The state of raft at a tick of the leader.
pub(crate) struct Replication<'a> {
    pub status: consensus::Status,
    pub progress: &'a BTreeMap<MemberId, FollowerProgress>,
}

/// Observes the inputs and outputs of one raft node, and proposes handovers while that node leads.
pub(crate) struct HandoverMonitor {
    id: MemberId,
    config: HandoverConfig,
    pub local: LocalTimes,
    pub prober: Prober,
    pub leader: Option<LeaderMonitor>,
    limit: Limit,
    /// The leader whose timestamp the next heartbeat response returns, and that timestamp.
    echo: Option<(MemberId, u64)>,
    /// The term of the election that this member has started because an operator chose it as the leader.
    chosen_for: Option<Term>,
    pub choice: Option<Choice>,
    /// Whether the last transfer that this member began was requested by an operator.
    is_transfer_by_operator: bool,
}

impl HandoverMonitor {
    pub(crate) fn new(id: MemberId, config: HandoverConfig, tick_ms: u64) -> Self {
        HandoverMonitor {
            id,
            config,
            local: LocalTimes::new(config, tick_ms),
            prober: Prober::new(id, config),
            leader: None,
            limit: Limit::default(),
            echo: None,
            chosen_for: None,
            choice: None,
            is_transfer_by_operator: false,
        }
    }

    pub(crate) fn leadership_changed(&mut self, now_ms: u64, leadership: Leadership) {
        let is_chosen = self.chosen_for == Some(leadership.term);
        self.choice = self.choice.filter(|_| is_chosen);
        let leads = leadership.role == Role::Leader;
        self.leader = leads.then(|| LeaderMonitor::new(self.id, self.config, now_ms, is_chosen));
    }

    /// Records that a transfer begins. `to` is this member itself if an operator confirms the present leader.
    pub(crate) fn transferring(&mut self, now_ms: u64, to: MemberId, by_operator: bool) {
        if to != self.id {
            self.is_transfer_by_operator = by_operator;
        } else if by_operator && let Some(leader) = &mut self.leader {
            *leader = LeaderMonitor::new(self.id, self.config, now_ms, true);
            self.choice = Some(Choice { from: self.id, at_ms: now_ms });
        }
    }

    /// Records that the driver now writes `append`.
    pub(crate) fn appending(&mut self, now_ms: u64, append: &Append) {
        let Some(last) = append.entries.last() else { return };
        let is_timed = self.local.appending(now_ms, append.number);
        if let Some(leader) = &mut self.leader {
            let bytes = append.entries.iter().map(|entry| entry.data().len() as u64).sum();
            leader.voters.appending(now_ms, last.index, bytes, is_timed);
        }
    }

    /// Takes the measurements from a raft message. `term` is this member's term before raft handles it.
    pub(crate) fn receiving(&mut self, now_ms: u64, term: Term, message: &Message) {
        let from = MemberId(message.from);
        match (message.r#type(), &mut self.leader) {
            _ if message.term < term => {}
            (MessageType::MsgHeartbeat, _) if message.index != 0 => {
                self.echo = Some((from, message.index));
                self.limit.adopt(now_ms, message.log_term);
            }
            (MessageType::MsgTimeoutNow, _) => {
                let is_by_operator = message.index == 0;
                self.chosen_for = is_by_operator.then(|| term + 1);
                self.choice = is_by_operator.then_some(Choice { from, at_ms: now_ms });
                self.limit.adopt(now_ms, message.log_term);
            }
            (MessageType::MsgHeartbeatResp, Some(leader)) => {
                leader.voters.responded(now_ms, from, message.index.checked_sub(1), self.local.starved_ms);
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
                // etcd sends 0, so its transfers count as an operator's choice.
                message.index = u64::from(!self.is_transfer_by_operator);
                message.log_term = self.limit.recovery_ms(now_ms);
            }
            _ => {}
        }
    }

    /// Handles a message for which [`is_probe`] holds.
    pub(crate) fn receive_probe(&mut self, now_ms: u64, raft: &Consensus, message: &Message) {
        let from = MemberId(message.from);
        let known_leader = raft.status().leadership.leader;
        match (Probe::of(message), &mut self.leader) {
            (Some(Probe::Ping(ping)), _) => self.prober.respond(from, &ping, known_leader.is_none()),
            (Some(Probe::Pong(pong)), _) => self.prober.responded(now_ms, from, &pong),
            (Some(Probe::Survey(mut survey)), _) if known_leader == Some(from) => {
                let voters = raft.conf_state().voters;
                survey.voters.retain(|id| voters.contains(id));
                self.prober.continue_survey(now_ms, &survey);
                self.prober.send(from, Probe::Report(self.prober.report(now_ms, &self.local)));
            }
            (Some(Probe::Report(report)), Some(leader)) if leader.voters.followers.contains_key(&from) => {
                leader.reports.insert(from, report);
            }
            _ => {}
        }
    }

    /// Must be called at every tick.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        let paused_ms = self.local.tick(now_ms);
        self.prober.tick(now_ms);
        if let Some(leader) = &mut self.leader {
            leader.voters.resumed(now_ms, paused_ms);
        }
    }

    /// Returns the handover that is due, and counts it. Must be called at every tick of a leader.
    pub(crate) fn decide(&mut self, now_ms: u64, replication: &Replication<'_>) -> Option<Handover> {
        let leader = self.leader.as_mut()?;
        leader.voters.tick(now_ms, self.id, replication);
        if !self.config.is_enabled {
            return None;
        }
        leader.decide(now_ms, replication, &mut self.local, &mut self.prober, &mut self.limit)
    }
}

#[cfg(test)]
mod tests;
