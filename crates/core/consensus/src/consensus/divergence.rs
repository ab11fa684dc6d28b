//! Members that have lost entries or votes, as with an old copy of their data. Raft assumes that there are none.

use proto::raftpb::{Message, MessageType};
use types::Index;

use super::Consensus;
use crate::fingerprint;
use crate::validate::{StepError, within_log};

impl Consensus {
    /// Remembers what the validation of a message shows about lost entries, and refuses what is unsafe after that.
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
        if matches!(kind, MessageType::MsgVote | MessageType::MsgPreVote)
            && self.has_lost_entries()
            && message.index < self.acknowledged
        {
            return Err(StepError::NoVote { index: message.index, acknowledged: self.acknowledged });
        }
        if kind == MessageType::MsgApp && message.term == self.acknowledged_in && self.has_lost_entries() {
            // A leader with these acknowledgements gets responses only to its heartbeats: etcd 3.6 and later would
            // send this message again at once, forever. The next leader has none, and finds the end of this log.
            within_log(message.index, &self.node.raft)?;
        }
        Ok(())
    }

    /// A vote names the voter's last committed entry, unless it comes from etcd. A candidate that lacks that
    /// entry could win only if votes were forgotten. It would then contradict its followers, so that no
    /// member could serve.
    fn refuse_vote_of_other_log(&self, vote: &Message) -> Result<(), StepError> {
        let log = &self.node.raft.raft_log;
        if vote.index >= log.first_index() && log.term(vote.index).ok() != Some(vote.log_term) {
            return Err(StepError::Dropped);
        }
        fingerprint::check(vote, log.store())
    }

    /// If the leader of this log's last term contradicts the log, that term has had two leaders: a member has forgotten its
    /// vote. A fingerprint can show the same for any term. Then index and term no longer identify an entry, and a later
    /// append could continue this log with another.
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

    /// Such a log may be the longest. As the leader, this member would contradict the others, and none could
    /// serve.
    pub(super) fn has_split_log(&self) -> bool {
        let last_term = self.node.raft.raft_log.last_term();
        self.split.as_ref().is_some_and(|(term, _)| *term == last_term)
    }

    pub(super) fn has_lost_entries(&self) -> bool {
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
            let rejection = Message { index, ..rejection.clone() };
            self.pending_effects.send.push(rejection);
        }
    }
}
