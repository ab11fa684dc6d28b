//! Time, elections and transfers of the leadership.

use proto::raftpb::{Message, MessageType};
use raft::StateRole;
use types::MemberId;

use super::Consensus;

/// A leader that has stepped down leaves the elections to the others for this many election timeouts. That is
/// enough for two elections. If both fail, it campaigns again, because a slow leader is better than none.
const ABSTAINING_TIMEOUTS: usize = 5;

/// The schedule for campaigning after the leader's process has exited. The remaining voters take turns, at
/// different ticks, so that they do not split the vote.
pub(super) struct Succession {
    /// Ticks until this member's next turn.
    wait: usize,
    /// Ticks from one turn of this member to the next: the number of candidates.
    round: usize,
    /// The number of turns left. After the last turn, only the election timeout starts elections.
    turns: usize,
}

impl Consensus {
    /// Advances time by one tick.
    ///
    /// An election that is due waits for the disk: raft-rs may become leader only when its whole log is
    /// durable, and a member whose disk hangs would be a poor leader.
    pub fn tick(&mut self) {
        self.write_commit();
        self.served.tick();
        self.abstaining_ticks = self.abstaining_ticks.saturating_sub(1);
        self.ticks_since_repeated = self.ticks_since_repeated.saturating_add(1);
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

    /// Transfers the leadership to the voter `to`, once that voter has the whole log. Gives up after an
    /// election timeout.
    pub fn transfer_leader(&mut self, to: MemberId) {
        // Append the forwarded proposals first, because raft-rs refuses proposals during a transfer.
        self.append_forwarded();
        self.node.transfer_leader(to.0);
        self.finish_input();
    }

    /// Gives up the leadership at once, and asks the voter `successor` to campaign. Unlike a transfer, this
    /// does not need the successor to have the whole log. The election follows the usual rules, so only
    /// uncommitted entries can be lost.
    ///
    /// This member has the longest log, and would win again. So it abstains until another leader is known.
    pub fn step_down(&mut self, successor: MemberId) {
        if !self.is_leader() {
            return;
        }
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, raft::INVALID_ID);
        self.abstaining_ticks = ABSTAINING_TIMEOUTS * self.config.election_tick;
        self.pending_effects.send.push(Message {
            r#type: MessageType::MsgTimeoutNow as i32,
            from: self.config.id.0,
            to: successor.0,
            term,
            ..Message::default()
        });
        self.finish_input();
    }

    /// Starts an election at once, if this member may vote and is ready to lead.
    pub fn campaign(&mut self) {
        if self.node.raft.promotable() && !self.is_leader() && self.may_campaign() {
            // Ignore the error: raft-rs rightly refuses to campaign while a configuration change is committed
            // but not applied.
            let _ = self.node.campaign();
            self.finish_input();
        }
    }

    /// Sets the running voters that should lead rather than this member. If one of them survives the leader,
    /// this member votes at once, but campaigns only after its election timeout.
    pub fn prefer(&mut self, voters: Vec<MemberId>) {
        self.preferred = voters;
    }

    /// Reports that the leader's process has ended, as shown by refused connections rather than silence. This
    /// member then skips its election timeout, and no longer refuses votes on account of that leader. If the
    /// leader is alive after all, the majority that still receives its heartbeats refuses the pre-vote
    /// (thesis §9.6).
    pub fn leader_lost(&mut self, leader: MemberId) {
        if self.leadership.leader != Some(leader) || self.is_leader() {
            return;
        }
        self.node.raft.leader_id = raft::INVALID_ID;
        let voters = self.conf_state().voters;
        let candidates: Vec<u64> = voters.into_iter().filter(|id| *id != leader.0).collect();
        self.finish_input();

        if self.preferred.iter().any(|voter| candidates.contains(&voter.0)) {
            return;
        }
        if let Some(place) = candidates.iter().position(|id| *id == self.config.id.0) {
            self.succession = Some(Succession {
                wait: place,
                round: candidates.len(),
                turns: (self.config.election_tick / candidates.len()).max(1),
            });
            self.campaign_if_next();
        }
    }

    /// Campaigns if the leader's process has ended and it is this member's turn.
    pub(super) fn campaign_if_next(&mut self) {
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

    /// Whether this member may start an election: its log is intact and fully durable, any snapshot is
    /// installed, and it has not just stepped down.
    pub(super) fn may_campaign(&self) -> bool {
        let log = &self.node.raft.raft_log;
        self.abstaining_ticks == 0
            && !self.has_lost_entries()
            && !self.has_split_log()
            && self.appending.is_empty()
            && log.unstable_entries().is_empty()
            && log.unstable_snapshot().is_none()
            && log.applied + 1 >= log.store().first()
    }

    pub(super) fn draw_election_timeout(&mut self) {
        let ticks = self.config.election_tick as u64;
        self.election_timeout = self.rng.between(ticks, 2 * ticks) as usize;
    }
}
