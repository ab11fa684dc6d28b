//! Pending reads: linearizable reads that wait for their read index.
//!
//! A member may serve a linearizable read from its own state machine once it has applied everything that was
//! committed when the read arrived. The leader responds with that commit index after confirming that it still
//! leads. Only one request to the leader is in progress at a time. It serves all reads that were waiting when
//! it was sent:
//!
//! ```text
//!   add ──► waiting ──(leader known, no request in progress)──► request ──(response)──► confirmed
//!              │                                                   │                        │
//!       deadline: Timeout                     deadline: Timeout ◄──┤               index applied: Ok
//!                                         another leader: LeaderChanged            deadline: Timeout
//! ```
//!
//! A read that arrives later waits for the next request, because a response does not cover entries committed
//! after its request was sent. An unanswered request is repeated every [`RETRY_MS`]. The response to any
//! attempt is valid, because all reads of the request arrived before the first attempt.

use std::collections::VecDeque;

use consensus::{Consensus, Leadership};
use types::{ErrorKind, Index};

use crate::effects::{ReadId, ReadOutcome};

/// Time after which a request without a response is repeated. The value is etcd's.
const RETRY_MS: u64 = 500;

/// The maximum number of pending reads, which is more than even a busy server has connections. Further reads
/// are refused with `TooManyRequests`.
const PENDING_READS_MAX: usize = 1 << 16;

struct PendingRead {
    id: ReadId,
    waits_for_apply: bool,
    deadline_ms: u64,
}

/// A request to the leader, and the reads that it serves.
struct IndexRequest {
    id: u64,
    reads: VecDeque<PendingRead>,
    /// The leader that got the first attempt, and its term.
    leadership: Leadership,
    retry_at_ms: u64,
}

#[derive(Default)]
pub(crate) struct Reads {
    /// Reads for which no request has been sent yet, in the order of their deadlines.
    waiting: VecDeque<PendingRead>,
    /// The request in progress.
    request: Option<IndexRequest>,
    last_request_id: u64,
    /// Reads whose index is known but not yet applied, in the order of their requests. So their deadlines and
    /// indexes are in order, too.
    confirmed: VecDeque<(Index, PendingRead)>,
}

impl Reads {
    /// Adds a pending read, unless there are too many.
    pub(crate) fn add(
        &mut self,
        id: ReadId,
        waits_for_apply: bool,
        deadline_ms: u64,
    ) -> Result<(), ErrorKind> {
        let requested = self.request.as_ref().map_or(0, |request| request.reads.len());
        if self.waiting.len() + requested + self.confirmed.len() >= PENDING_READS_MAX {
            return Err(ErrorKind::TooManyRequests);
        }
        self.waiting.push_back(PendingRead { id, waits_for_apply, deadline_ms });
        Ok(())
    }

    /// Whether [`send_request`](Self::send_request) would send a request if there is a leader.
    pub(crate) fn can_send_request(&self) -> bool {
        self.request.is_none() && !self.waiting.is_empty()
    }

    /// Sends a request for all waiting reads, if there is a leader and no request is in progress.
    pub(crate) fn send_request(&mut self, raft: &mut Consensus, now_ms: u64) {
        if !self.can_send_request() || !raft.read_index(self.last_request_id + 1) {
            return;
        }
        self.last_request_id += 1;
        self.request = Some(IndexRequest {
            id: self.last_request_id,
            reads: std::mem::take(&mut self.waiting),
            leadership: raft.status().leadership,
            retry_at_ms: now_ms + RETRY_MS,
        });
    }

    /// Repeats the request in progress.
    pub(crate) fn repeat_request(&mut self, raft: &mut Consensus, now_ms: u64) {
        if let Some(request) = &mut self.request
            && raft.read_index(request.id)
        {
            request.retry_at_ms = now_ms + RETRY_MS;
        }
    }

    /// Repeats the request if that is due, and fails the reads whose deadline has passed.
    pub(crate) fn tick(&mut self, raft: &mut Consensus, now_ms: u64, outcomes: &mut Vec<ReadOutcome>) {
        if self.request.as_ref().is_some_and(|request| request.retry_at_ms <= now_ms) {
            self.repeat_request(raft, now_ms);
        }
        let is_expired = |read: &PendingRead| read.deadline_ms <= now_ms;
        let timeout = |read: PendingRead| (read.id, Err(ErrorKind::Timeout));
        let expired = self.confirmed.partition_point(|(_, read)| is_expired(read));
        outcomes.extend(self.confirmed.drain(..expired).map(|(_, read)| timeout(read)));
        let requested = self.request.as_mut().map(|request| &mut request.reads);
        for reads in requested.into_iter().chain([&mut self.waiting]) {
            let expired = reads.partition_point(is_expired);
            outcomes.extend(reads.drain(..expired).map(timeout));
        }
        self.request = self.request.take().filter(|request| !request.reads.is_empty());
    }

    /// Fails the reads of the request in progress if the leader or term has changed, because a new leader
    /// does not respond to requests that were sent to the previous one.
    pub(crate) fn leader_changed(
        &mut self,
        now: Leadership,
        raft: &mut Consensus,
        now_ms: u64,
        outcomes: &mut Vec<ReadOutcome>,
    ) {
        let Some(request) = self.request.as_ref().filter(|_| now.leader.is_some()) else {
            return;
        };
        if (request.leadership.term, request.leadership.leader) == (now.term, now.leader) {
            // The leader and term are the same: this member had only lost contact, so it retries.
            self.repeat_request(raft, now_ms);
        } else if let Some(request) = self.request.take() {
            let failed = |read: PendingRead| (read.id, Err(ErrorKind::LeaderChanged));
            outcomes.extend(request.reads.into_iter().map(failed));
        }
    }

    /// Handles a read-index response. Ignores it if it belongs to an earlier request.
    pub(crate) fn confirm(&mut self, id: u64, index: Index, outcomes: &mut Vec<ReadOutcome>) {
        let Some(request) = self.request.take_if(|request| request.id == id) else {
            return;
        };
        for read in request.reads {
            if read.waits_for_apply {
                self.confirmed.push_back((index, read));
            } else {
                outcomes.push((read.id, Ok(index)));
            }
        }
    }

    /// Completes the reads whose index is applied.
    pub(crate) fn release(&mut self, applied: Index, outcomes: &mut Vec<ReadOutcome>) {
        let is_applied = |(index, _): &&(Index, PendingRead)| *index <= applied;
        let released = self.confirmed.iter().take_while(is_applied).count();
        let released = self.confirmed.drain(..released);
        outcomes.extend(released.map(|(index, read)| (read.id, Ok(index))));
    }

    pub(crate) fn fail(&mut self, error: ErrorKind, outcomes: &mut Vec<ReadOutcome>) {
        let confirmed = self.confirmed.drain(..).map(|(_, read)| read);
        let requested = self.request.take().map(|request| request.reads);
        let unconfirmed = requested.into_iter().flatten().chain(self.waiting.drain(..));
        outcomes.extend(confirmed.chain(unconfirmed).map(|read| (read.id, Err(error))));
    }
}
