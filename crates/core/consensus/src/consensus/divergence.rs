//! Safeguards against members that have lost entries or votes, for example by starting from an old copy of
//! their data. Raft assumes that this never happens.

use proto::raftpb::{Message, MessageType};
use types::Index;

use super::Consensus;
use crate::fingerprint;
use crate::validate::{StepError, within_log};

impl Consensus {
    /// Records any loss of entries that `validated`, the validation result for `message`, reveals. Refuses
    /// the message if the known losses make it unsafe.
    pub(super) fn refuse_divergence(
        &mut self,
        message: &Message,
        validated: Result<(), StepError>,
    ) -> Result<(), StepError> {
        let kind = message.r#type();
        if let (MessageType::MsgHeartbeat, Err(StepError::BeyondLog { index, last })) = (kind, &validated) {
            self.acknowledged = self.acknowledged.max(*index);
            self.acknowledged_in = message.term;
            self.report_lost_entries(message, *last);
        }

        let validated = self.refuse_diverged(message, validated);
        self.refuse_after_split(message, validated)?;
        if matches!(kind, MessageType::MsgVoteResp | MessageType::MsgPreVoteResp) {
            self.refuse_vote_of_other_log(message)?;
        }

        // A candidate that lacks the lost entries could overwrite an acknowledged write.
        if matches!(kind, MessageType::MsgVote | MessageType::MsgPreVote)
            && self.has_lost_entries()
            && message.index < self.acknowledged
        {
            return Err(StepError::NoVote { index: message.index, acknowledged: self.acknowledged });
        }

        if kind == MessageType::MsgApp && message.term == self.acknowledged_in && self.has_lost_entries() {
            // Drop an append beyond the log's end without a response. The leader still counts the lost
            // entries as acknowledged, and after a rejection, etcd 3.6 and later would resend the append at
            // once, forever. Heartbeats still get responses. The next leader starts without these
            // acknowledgements, and finds the end of this log.
            within_log(message.index, &self.node.raft)?;
        }
        Ok(())
    }

    /// Refuses a vote if this candidate lacks the voter's last committed entry. Keelson's votes name that
    /// entry; etcd's do not.
    ///
    /// Such a candidate could win only if members had forgotten their votes. Its log would then contradict
    /// those of its followers, and no member could serve.
    fn refuse_vote_of_other_log(&self, vote: &Message) -> Result<(), StepError> {
        let log = &self.node.raft.raft_log;
        if vote.index >= log.first_index() && log.term(vote.index).ok() != Some(vote.log_term) {
            return Err(StepError::Dropped);
        }
        fingerprint::check(vote, log.store())
    }

    /// Refuses appends and snapshots once a term is known to have had two leaders (a split), because a member
    /// forgot its vote. Index and term then no longer identify an entry, so an append could extend this log
    /// with entries of a different log.
    ///
    /// A split is detected when the leader of this log's last term contradicts the log, or when a fingerprint
    /// differs in any term.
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
            (Err(error @ StepError::RepeatedTerm { .. }), _) => {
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

    /// Refuses a follower's append responses for the rest of the term, once the follower has acknowledged an
    /// index beyond this leader's log. That follower has committed different entries. After this log has
    /// grown past the index, the same response would look valid, and the follower would get this log's
    /// entries on top of its own.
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

    /// Whether this log conflicts with a leader's log, and still ends in the term in which the conflict was
    /// found. If so, this member must not campaign: it could win with the longest log and then contradict all
    /// its followers, so that no member could serve.
    pub(super) fn has_split_log(&self) -> bool {
        let last_term = self.node.raft.raft_log.last_term();
        self.split.as_ref().is_some_and(|(term, _)| *term == last_term)
    }

    pub(super) fn has_lost_entries(&self) -> bool {
        self.node.raft.raft_log.last_index() < self.acknowledged
    }

    /// Reports the end of this log to the leader, by rejecting appends that the leader never sent. The leader
    /// considers all entries acknowledged, so it would otherwise notice the loss only at the next write.
    fn report_lost_entries(&mut self, heartbeat: &Message, last: Index) {
        let from = self.config.id.0;
        let response = |index| Message {
            r#type: MessageType::MsgAppResp as i32,
            to: heartbeat.from,
            from,
            term: heartbeat.term,
            index,
            ..Message::default()
        };
        let log_term = self.node.raft.raft_log.term(last).unwrap_or_default();
        let rejection = |index| Message { reject: true, reject_hint: last, log_term, ..response(index) };

        // A report makes the leader send one append, which may be lost or have only some of the entries. The
        // leader then accepts only a rejection of the index before its next append. Repeating the lost
        // acknowledgement moves that index back up. It promises nothing new, and commits nothing: a
        // heartbeat's commit index is one that the leader has committed, and counts as acknowledged already.
        //
        // Without progress it is repeated seldom, because etcd 3.6 and later respond with useless appends.
        let has_progressed = self.repeated_at != Some(last);
        if has_progressed || self.ticks_since_repeated >= self.config.election_tick {
            self.repeated_at = Some(last);
            self.ticks_since_repeated = 0;
            self.pending_effects.send.push(response(heartbeat.commit));
        }

        // Two rejections are needed, because a leader in the replicate state ignores the rejection of an
        // acknowledged index. Rejecting the next index switches it to probing, and then it accepts the second
        // rejection.
        self.pending_effects.send.extend([heartbeat.commit + 1, heartbeat.commit].map(rejection));
    }
}
