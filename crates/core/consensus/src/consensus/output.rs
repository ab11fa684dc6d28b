//! Turns raft-rs's `Ready` into [`Effects`], and decides which messages must wait for which disk write.

use std::collections::BTreeSet;
use std::mem;

use proto::raftpb::{Message, MessageType};
use raft::{Ready, eraftpb};

use super::Consensus;
use crate::convert;
use crate::effects::{Append, Effects, ReadState, promises};
use crate::fingerprint;
use crate::reads::ReadOrigin;

/// A message that is held back until append number `after` is durable. `after` is 0 if the message waits for
/// no append.
pub(super) struct Held {
    after: u64,
    message: Message,
}

impl Consensus {
    /// Whether [`take_effects`](Self::take_effects) has anything to return.
    pub fn has_effects(&self) -> bool {
        !self.pending_effects.is_empty() || self.node.has_ready() || self.has_batch() || self.is_commit_due
    }

    /// Returns the actions that the driver must carry out now. The driver may pass more inputs before it has
    /// finished them.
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

        if let Some(change) = committed.iter().rev().find(|entry| convert::is_conf_change(entry)) {
            self.conf_pending = change.index;
        }
        effects.committed = committed.into_iter().map(convert::entry_from_eraftpb).collect();
        for state in read_states {
            if let Some(ReadOrigin::Local(id)) = self.reads.take_origin(&state.request_ctx) {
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

    /// Makes the next effects write a deferred commit index instead of waiting for an append, for example
    /// before a shutdown.
    pub fn write_commit(&mut self) {
        self.is_commit_due = self.unwritten_commit.is_some();
    }

    /// Moves the new entries and the new snapshot into the log in memory, and returns them as an append
    /// without messages.
    fn take_append(&mut self, ready: &mut Ready) -> Append {
        let mut append = Append { number: ready.number(), must_sync: ready.must_sync(), ..Append::default() };

        // The snapshot goes first, because it replaces the log that the entries continue.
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

    /// Defers the write of a hard state in which only the commit index is new. That is safe, because a member
    /// that loses the index learns it again.
    ///
    /// The commit of a configuration change is written at once, because `--force-new-cluster` discards the
    /// log from the first change that is not known to be committed.
    fn defer_commit(&mut self, append: &mut Append) {
        let hard_state = append.hard_state.take().or(self.unwritten_commit.take());
        if mem::take(&mut self.is_commit_due) || append.must_sync || self.conf_pending != 0 {
            append.hard_state = hard_state
        } else {
            self.unwritten_commit = hard_state
        }
    }

    /// Drops a repeated acknowledgement if the leader's message only brought a new commit index. This is safe
    /// even if the first acknowledgement was lost: the leader sends another append after the next heartbeat,
    /// and that append is acknowledged because it has no new commit index.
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
            let Some(message) = self.restore_read_id(self.add_fingerprint(message)) else {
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

    fn add_fingerprint(&self, mut message: eraftpb::Message) -> eraftpb::Message {
        use eraftpb::MessageType::{MsgAppend, MsgRequestPreVoteResponse, MsgRequestVoteResponse};
        let is_vote =
            matches!(message.msg_type, MsgRequestPreVoteResponse | MsgRequestVoteResponse) && !message.reject;
        if is_vote {
            // A vote names the voter's last committed entry, which the candidate checks in
            // `refuse_vote_of_other_log`.
            (message.index, message.log_term) = self.node.raft.raft_log.commit_info();
        }
        if is_vote || message.msg_type == MsgAppend {
            let fingerprint = fingerprint::of_log(self.node.store(), message.index, message.log_term);
            message.context = fingerprint.unwrap_or_default();
        }
        message
    }

    /// Whether outgoing messages are held back. A non-leader sends nothing until it has applied a committed
    /// configuration change, so that it never counts or grants votes under an outdated configuration.
    fn holds_messages(&self) -> bool {
        self.conf_pending != 0 && !self.is_leader()
    }

    pub(super) fn release_held(&mut self) {
        if self.holds_messages() || self.held.is_empty() {
            return;
        }
        let durable = self.durable();
        let (free, held) = mem::take(&mut self.held).into_iter().partition(|held| held.after <= durable);
        self.held = held;
        for Held { message, .. } in free {
            match message.r#type() {
                MessageType::MsgSnap => self.pending_effects.send_snapshots.push(message),
                _ => self.pending_effects.send.push(message),
            }
        }
    }
}

/// Keeps only the last acknowledgement to each member, because it covers the earlier ones. etcd does the
/// same.
fn keep_last_acknowledgements(mut messages: Vec<eraftpb::Message>) -> Vec<eraftpb::Message> {
    let mut acknowledged = BTreeSet::new();
    messages.reverse();
    messages.retain(|message| {
        message.get_msg_type() != eraftpb::MessageType::MsgAppendResponse || acknowledged.insert(message.to)
    });
    messages.reverse();
    messages
}
