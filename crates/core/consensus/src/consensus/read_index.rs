//! Read-index requests of this member and of its followers.

use std::mem;

use proto::raftpb::Message;
use raft::eraftpb;

use super::Consensus;
use crate::convert;
use crate::reads::{self, ReadOrigin};

/// Maximum number of read-index requests that a new leader queues until it has committed an entry of its own
/// term. Further requests are dropped, and their senders retry.
const EARLY_READS_MAX: usize = 1024;

impl Consensus {
    /// Requests a read index. The response, if one comes, is a [`ReadState`](crate::ReadState) with this ID.
    /// A retry may use the same ID. Returns `false` if no leader is known.
    pub fn read_index(&mut self, id: u64) -> bool {
        if self.leadership.leader.is_none() {
            return false;
        }
        let entry = eraftpb::Entry {
            data: self.reads.new_id(ReadOrigin::Local(id), self.node.raft.term),
            ..Default::default()
        };
        self.step_read_request(eraftpb::Message {
            msg_type: eraftpb::MessageType::MsgReadIndex,
            entries: vec![entry].into(),
            ..Default::default()
        });
        true
    }

    /// Handles a follower's read-index request. Responds without a heartbeat round if the request was made in
    /// this term and the follower and this leader form a quorum. See module `reads`.
    pub(super) fn step_followers_read(&mut self, mut request: eraftpb::Message) {
        let raft = &mut self.node.raft;
        let id = mem::take(&mut request.mut_entries()[0].data);
        let is_confirmed = reads::term_of(&id) == Some(raft.term)
            && raft.commit_to_current_term()
            && raft.prs().has_quorum(&[raft.id, request.from].into_iter().collect());

        request.mut_entries()[0].data = self.reads.new_id(ReadOrigin::Follower(id), raft.term);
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

    /// Passes a read-index request to raft-rs. A new leader queues the request until it has committed an
    /// entry of its own term.
    fn step_read_request(&mut self, request: eraftpb::Message) {
        if !self.is_leader() || self.node.raft.commit_to_current_term() {
            // Without a leader raft-rs drops the request. The caller gets no response, and retries.
            let _ = self.node.raft.step(request);
            self.finish_input();
        } else if self.early_reads.len() < EARLY_READS_MAX {
            self.early_reads.push(request);
        }
    }

    pub(super) fn step_early_reads(&mut self) {
        if self.node.raft.commit_to_current_term() {
            for request in mem::take(&mut self.early_reads) {
                let _ = self.node.raft.step(request);
            }
        }
    }

    /// Restores the follower's own ID in the response to its read-index request.
    pub(super) fn restore_read_id(&mut self, mut message: eraftpb::Message) -> Option<Message> {
        if message.get_msg_type() == eraftpb::MessageType::MsgReadIndexResp {
            let entry = message.mut_entries().first_mut()?;
            let Some(ReadOrigin::Follower(id)) = self.reads.take_origin(&entry.data) else {
                return None;
            };
            entry.data = id;
        }
        Some(convert::message_from_eraftpb(message))
    }
}
