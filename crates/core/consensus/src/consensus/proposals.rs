//! Proposals, and the batches in which a leader appends and announces them.

use std::mem;

use bytes::Bytes;
use raft::{StateRole, eraftpb};

use super::Consensus;
use crate::conf::ConfChange;
use crate::convert;

/// Maximum number of configuration changes that a leader queues until the previous one is applied. An
/// operator or a controller requests each change and waits for the result, so there are few. Further changes
/// are dropped and time out.
const WAITING_CHANGES_MAX: usize = 64;

/// Why a proposal was refused. No part of it will appear in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("no leader")]
    NoLeader,
    /// The leader is transferring its leadership, which takes an election timeout at most.
    #[error("the leadership is being transferred")]
    Transferring,
}

/// Which messages a leader delays in order to send fewer, larger ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Batching {
    Off,
    /// Proposals forwarded by followers are delayed.
    Requests,
    /// Broadcasts of a new commit index are delayed too. Heartbeats still carry the commit index.
    RequestsAndCommits,
}

impl Consensus {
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
        let entry = |data: Bytes| eraftpb::Entry { data, ..Default::default() };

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

    /// Sets which messages a leader delays. The driver must return to [`Batching::Off`] within a few
    /// milliseconds.
    pub fn set_batching(&mut self, batching: Batching) {
        self.batching = batching;
    }

    /// Proposes a configuration change. The leader holds the change back until the previous change is
    /// applied. A new leader also waits until its whole log is applied, because the log may contain a change.
    pub fn propose_conf_change(&mut self, change: &ConfChange) -> Result<(), ProposeError> {
        self.can_propose()?;
        let entry = convert::entry_to_eraftpb(change.to_entry()).expect("its type is known");
        self.propose_entries(vec![entry])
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

    /// Passes a proposal to raft-rs, but queues a configuration change while the previous change is not
    /// applied. raft-rs would replace such a change with an empty entry, and the waiting client would get no
    /// result.
    fn propose_message(&mut self, proposal: eraftpb::Message) -> raft::Result<()> {
        let is_change = proposal.entries.len() == 1 && convert::is_conf_change(&proposal.entries[0]);
        let is_early = self.is_leader() && self.node.raft.has_pending_conf();
        if is_change && is_early && self.waiting_changes.len() < WAITING_CHANGES_MAX {
            self.waiting_changes.push_back(proposal);
            return Ok(());
        }
        let result = self.node.raft.step(proposal);
        if result.is_ok() && self.is_leader() {
            // The messages with the new entries carry the commit index, so it needs no separate broadcast.
            self.announced = self.node.raft.raft_log.committed;
        }
        self.finish_input();
        result
    }

    /// Adds the requests of a follower to the next batch. Configuration changes do not wait.
    pub(super) fn propose_forwarded(&mut self, mut proposal: eraftpb::Message) -> raft::Result<()> {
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

    pub(super) fn take_forwarded(&mut self) -> Vec<eraftpb::Entry> {
        self.forwarded_bytes = 0;
        mem::take(&mut self.forwarded)
    }

    pub(super) fn append_forwarded(&mut self) {
        let entries = self.take_forwarded();
        // Ignore the error: raft-rs refuses proposals during a leadership transfer. The clients get no
        // response, as if the message had been lost.
        let _ = self.propose_entries(entries);
    }

    /// Whether this leader has forwarded proposals or a new commit index that the batching mode allows it to
    /// send now.
    pub(super) fn has_batch(&self) -> bool {
        let has_commit = self.announced < self.node.raft.raft_log.committed;
        self.is_leader()
            && match self.batching {
                Batching::Off => has_commit || !self.forwarded.is_empty(),
                Batching::Requests => has_commit,
                Batching::RequestsAndCommits => false,
            }
    }

    pub(super) fn send_batch(&mut self) {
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
    pub(super) fn step_waiting_change(&mut self) {
        let raft = &self.node.raft;
        if raft.has_pending_conf() || raft.lead_transferee.is_some() {
            return;
        }
        if let Some(proposal) = self.waiting_changes.pop_front() {
            let _ = self.node.raft.step(proposal);
        }
    }
}
