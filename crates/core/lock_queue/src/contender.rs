//! The state of one call that waits for a lock or to become the leader.

use bytes::Bytes;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{RangeRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse};
use proto::mvccpb::KeyValue;

use crate::queue::{Queue, delete, get, is_created_at, is_written_at, put, range, touch};

/// A call that waits for a lock or to become the leader. See the [crate's documentation](crate).
///
/// The caller carries out each [`step`](Self::step) until the step is an outcome: `Granted`, `Lost` or
/// `GaveUp`.
#[derive(Clone, Debug)]
pub struct Contender {
    queue: Queue,
    key: Bytes,
    lease: i64,
    value: Bytes,
    state: State,
    /// The header of the response that confirmed that the key is in the queue.
    entered: ResponseHeader,
    /// The create revision of this call's key.
    created: i64,
    /// The revision of this call's last write to the key, if older keys were in the queue at that time. As
    /// long as that write is the key's latest, no call holds the lock through the key, so the key may be
    /// deleted. `None` if a call may have been granted the lock.
    removable: Option<i64>,
}

/// The caller's next step, or the outcome.
#[derive(Clone, Debug, PartialEq)]
pub enum LockStep {
    /// Carry out this transaction and pass the response to [`Contender::responded`]. If the transaction fails
    /// because its revision is compacted, call [`Contender::compacted`] instead.
    Txn(Box<TxnRequest>),
    /// Wait until one of these keys is deleted at revision `from` or later, then call [`Contender::woken`].
    /// If that revision is compacted, call [`Contender::compacted`].
    Wait {
        /// The next older key in the queue, and the call's own key.
        keys: [Bytes; 2],
        /// The revision from which to watch the keys.
        from: i64,
    },
    /// This call has the lock or is the leader.
    Granted(Grant),
    /// The call's key was deleted, either with its lease or by another client.
    Lost,
    /// The call has given up. Its key is deleted, unless another call with the same lease may be using the
    /// key.
    GaveUp,
}

/// The outcome of a successful call.
#[derive(Clone, Debug, PartialEq)]
pub struct Grant {
    /// The key that represents the lock or the leadership.
    pub key: Bytes,
    /// The create revision of the key, which distinguishes this grant from later ones of the same lease.
    pub created: i64,
    /// The header of the response that showed that this call is first in the queue.
    pub header: ResponseHeader,
    /// The header of the response that confirmed that the key is in the queue.
    pub entered: ResponseHeader,
}

#[derive(Clone, Debug)]
enum State {
    /// Creates the key, unless it exists.
    Entering,
    /// The key already existed and is now the oldest. Reads the queue at the key's create revision, to learn
    /// whether the key was the oldest from the start.
    ReadingHistory,
    /// Writes the key again, so that another call with the same lease does not delete the key on giving up.
    /// `value` is the new value, or `None` to keep the old one.
    Writing {
        value: Option<Bytes>,
        is_joining: bool,
    },
    /// Reads the next older key.
    ReadingOlder,
    Waiting {
        older: Bytes,
        from: i64,
    },
    Granted(ResponseHeader),
    Lost,
    /// The call gave up before the response to its first transaction. Reads whether the key exists.
    ReadingOwn,
    /// The call is giving up. Its key exists, but may belong to another call that is still waiting. Writes
    /// the key before deleting it, so that the other call notices.
    TakingOver,
    /// Deletes the key if its last write was at revision `written`.
    Removing {
        written: i64,
    },
    GaveUp,
}

impl State {
    fn joining(value: Option<Bytes>) -> Self {
        State::Writing { value, is_joining: true }
    }
}

impl Contender {
    /// Starts a call that queues with `lease` and stores `value` in its key.
    pub fn new(queue: Queue, lease: i64, value: Bytes) -> Self {
        Contender {
            key: queue.key(lease),
            queue,
            lease,
            value,
            state: State::Entering,
            entered: ResponseHeader::default(),
            created: 0,
            removable: None,
        }
    }

    pub fn step(&self) -> LockStep {
        let key = || self.key.clone();
        let txn = |txn| LockStep::Txn(Box::new(txn));
        match &self.state {
            State::Entering => txn(TxnRequest {
                compare: vec![is_created_at(key(), 0)],
                success: vec![put(key(), self.value.clone(), self.lease), range(self.queue.first())],
                failure: vec![range(get(key())), range(self.queue.first())],
            }),
            State::ReadingHistory => txn(TxnRequest {
                compare: vec![is_created_at(key(), self.created)],
                ..read([RangeRequest { revision: self.created, ..self.queue.last_before(self.created) }])
            }),
            State::Writing { value: Some(value), .. } => {
                txn(self.write(put(key(), value.clone(), self.lease)))
            }
            State::Writing { value: None, .. } | State::TakingOver => txn(self.write(touch(key()))),
            State::ReadingOlder => txn(read([get(key()), self.queue.last_before(self.created)])),
            State::ReadingOwn => txn(read([get(key()), self.queue.first()])),
            State::Removing { written } => txn(TxnRequest {
                compare: vec![is_written_at(key(), *written)],
                success: vec![delete(key())],
                failure: Vec::new(),
            }),
            State::Waiting { older, from } => LockStep::Wait { keys: [older.clone(), key()], from: *from },
            State::Granted(header) => LockStep::Granted(Grant {
                key: key(),
                created: self.created,
                header: *header,
                entered: self.entered,
            }),
            State::Lost => LockStep::Lost,
            State::GaveUp => LockStep::GaveUp,
        }
    }

    /// Whether the next step is a transaction that writes the key if it succeeds.
    pub fn is_writing(&self) -> bool {
        matches!(self.state, State::Entering | State::Writing { .. } | State::TakingOver)
    }

    /// The value of the new key, if the next step is the transaction that creates it.
    pub fn creating(&self) -> Option<&Bytes> {
        matches!(self.state, State::Entering).then_some(&self.value)
    }

    /// The create revision of the key, or 0 before the first response.
    pub fn created(&self) -> i64 {
        self.created
    }

    /// Processes the response to the transaction of the last step.
    pub fn responded(&mut self, response: TxnResponse) {
        let header = response.header.unwrap_or_default();
        let succeeded = response.succeeded;
        let mut found = response.responses.into_iter().map(|op| match op.response {
            Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        });
        let (one, two) = (found.next().flatten(), found.next().flatten());
        self.state = match std::mem::replace(&mut self.state, State::GaveUp) {
            State::Entering if succeeded => self.entered(header, two),
            State::Entering => self.joined(header, one, two),
            // Another call with the same lease has just deleted the key.
            State::ReadingHistory | State::Writing { is_joining: true, .. } if !succeeded => State::Entering,
            State::ReadingHistory => match one {
                None => State::Granted(self.entered),
                Some(_) => State::joining(None),
            },
            State::Writing { .. } if !succeeded => State::Lost,
            State::Writing { .. } => self.written(header, two),
            State::ReadingOlder => self.read_older(header, one, two),
            State::ReadingOwn => self.read_own(one, two),
            State::TakingOver => {
                if succeeded && !self.is_own(two.as_ref()) {
                    State::Removing { written: header.revision }
                } else {
                    State::GaveUp
                }
            }
            State::Removing { .. } => State::GaveUp,
            other => other,
        };
    }

    /// Reports that one of the keys in [`LockStep::Wait`] was deleted.
    pub fn woken(&mut self) {
        if let State::Waiting { .. } = self.state {
            self.state = State::ReadingOlder;
        }
    }

    /// Reports that the revision in the last step is compacted.
    pub fn compacted(&mut self) {
        match self.state {
            State::ReadingHistory => self.state = State::joining(None),
            _ => self.woken(),
        }
    }

    /// Gives up, because the caller no longer waits for the outcome. The caller should still carry out the
    /// remaining steps: they delete this call's key, which would block the calls behind it.
    pub fn give_up(&mut self) {
        self.state = match (&self.state, self.removable) {
            (State::ReadingOwn | State::TakingOver | State::Removing { .. }, _) => return,
            (State::Entering, _) => State::ReadingOwn,
            (State::Lost | State::GaveUp, _) | (_, None) => State::GaveUp,
            (_, Some(written)) => State::Removing { written },
        };
    }

    fn entered(&mut self, header: ResponseHeader, first: Option<KeyValue>) -> State {
        (self.entered, self.created) = (header, header.revision);
        if self.is_own(first.as_ref()) {
            State::Granted(header)
        } else {
            self.removable = Some(header.revision);
            State::ReadingOlder
        }
    }

    /// Handles the case that the queue key already existed, because another call with the same lease created
    /// it.
    fn joined(&mut self, header: ResponseHeader, own: Option<KeyValue>, first: Option<KeyValue>) -> State {
        let Some(own) = own else {
            return State::Lost;
        };
        (self.entered, self.created) = (header, own.create_revision);
        let value = (own.value != self.value).then(|| self.value.clone());
        if value.is_none() && self.is_own(first.as_ref()) {
            State::ReadingHistory
        } else {
            State::joining(value)
        }
    }

    fn written(&mut self, header: ResponseHeader, first: Option<KeyValue>) -> State {
        if self.is_own(first.as_ref()) {
            self.removable = None;
            State::Granted(header)
        } else {
            self.removable = Some(header.revision);
            State::ReadingOlder
        }
    }

    fn read_older(
        &mut self,
        header: ResponseHeader,
        own: Option<KeyValue>,
        older: Option<KeyValue>,
    ) -> State {
        let Some(own) = own.filter(|own| own.create_revision == self.created) else {
            return State::Lost;
        };
        match older {
            Some(older) => State::Waiting { older: older.key, from: header.revision + 1 },
            None if self.removable == Some(own.mod_revision) => State::Granted(header),
            None => State::Writing { value: None, is_joining: false },
        }
    }

    fn read_own(&mut self, own: Option<KeyValue>, first: Option<KeyValue>) -> State {
        match own {
            Some(own) if !self.is_own(first.as_ref()) => {
                self.created = own.create_revision;
                State::TakingOver
            }
            // Delete nothing. Either the key is gone, or it is the oldest in the queue and another call may
            // hold the lock through it.
            _ => State::GaveUp,
        }
    }

    /// Returns a transaction that runs `write` if the key still has its create revision, and then reads the
    /// oldest key of the queue.
    fn write(&self, write: RequestOp) -> TxnRequest {
        TxnRequest {
            compare: vec![is_created_at(self.key.clone(), self.created)],
            success: vec![write, range(self.queue.first())],
            failure: Vec::new(),
        }
    }

    fn is_own(&self, first: Option<&KeyValue>) -> bool {
        first.is_some_and(|first| first.key == self.key)
    }
}

/// A transaction that only reads. All its reads are of one revision.
fn read<const N: usize>(ranges: [RangeRequest; N]) -> TxnRequest {
    TxnRequest { success: ranges.map(range).into(), ..Default::default() }
}
