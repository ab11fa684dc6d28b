//! The keys that a lease has in the queues of locks and elections, and their deletion.
//!
//! All calls with one lease and one name share a key. Each call that waits, and each guard, has a [`Claim`]
//! on that key. Invariants:
//!
//! * A key is deleted only when it has no claim and is not a leader's. The deletion is then repeated until it
//!   is confirmed or the session ends.
//! * No claim is given out during a deletion. The new call could otherwise overtake the deletion at another
//!   member, and be granted the lock through a key that is about to disappear.
//! * A deletion compares a revision of the key, so an attempt that arrives late spares the next key.
//! * Unless the lock was granted here, a deletion spares a key that has been written since. Another client
//!   with the same lease has then taken it over; see crate `lock_queue`.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::etcdserverpb::TxnRequest;
use proto::mvccpb::KeyValue;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use crate::call::jittered;
use crate::late_writes::{LateWrites, Write};
use crate::{Client, Error, txn};

/// The timeout of a request in the background. It is longer than a member waits for a commit.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The wait before a request in the background is repeated.
pub(crate) const RETRY_WAIT: Duration = Duration::from_millis(500);

/// The queue keys of each of a client's leases. Sessions with the same lease share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeysByLease(Arc<Mutex<HashMap<i64, Weak<LeaseKeys>>>>);

impl KeysByLease {
    /// Returns the keys of a lease. `lock_value` is ignored if the lease is in use already.
    pub(crate) fn of(&self, lease: i64, lock_value: Bytes) -> Arc<LeaseKeys> {
        let mut leases = self.0.lock();
        if let Some(keys) = leases.get(&lease).and_then(Weak::upgrade) {
            return keys;
        }
        let keys =
            Arc::new(LeaseKeys { lease, lock_value, states: Mutex::default(), listed_in: self.clone() });
        leases.insert(lease, Arc::downgrade(&keys));
        keys
    }
}

/// The queue keys of one lease that are in use.
#[derive(Debug)]
pub(crate) struct LeaseKeys {
    lease: i64,
    /// The value of the keys of locks. It differs between clients that share the lease.
    pub lock_value: Bytes,
    states: Mutex<HashMap<Bytes, KeyState>>,
    listed_in: KeysByLease,
}

impl Drop for LeaseKeys {
    fn drop(&mut self) {
        let mut leases = self.listed_in.0.lock();
        // A new session may have replaced the entry already.
        if leases.get(&self.lease).is_some_and(|keys| keys.strong_count() == 0) {
            leases.remove(&self.lease);
        }
    }
}

#[derive(Debug, Default)]
struct KeyState {
    claims: usize,
    /// The key that this client has to delete, until its deletion begins.
    adopted: Option<Adopted>,
    /// The create revision with which the key has won an election, until the leader resigns.
    elected: Option<i64>,
    deletion: Option<Deletion>,
    /// A task watches the key unless this is empty.
    late_writes: LateWrites,
}

impl KeyState {
    fn adopt(&mut self, created: i64, stage: Stage) {
        self.adopted = self.adopted.max(Some(Adopted { created, stage }));
    }

    fn adopt_late_write(&mut self) {
        if let Some(kv) = self.late_writes.take_own() {
            self.adopt(kv.create_revision, Stage::Written(kv.mod_revision));
        }
    }
}

/// A key that this client is responsible for. Responses arrive in any order, and the greatest value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Adopted {
    created: i64,
    stage: Stage,
}

/// The state of a call's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// The call has written the key at this revision.
    Written(i64),
    Granted,
}

impl Adopted {
    fn deletion(self, key: &[u8]) -> TxnRequest {
        let is_ours = match self.stage {
            Stage::Written(revision) => txn::mod_revision(key, txn::Equal, revision),
            Stage::Granted => txn::create_revision(key, txn::Equal, self.created),
        };
        TxnRequest { compare: vec![is_ours], success: vec![txn::delete(key)], failure: vec![] }
    }
}

/// The outcome of a deletion in progress. After a refusal, it may still change to success.
type Deletion = watch::Receiver<Option<Result<(), Error>>>;

/// A session's key in one queue, whether or not it exists.
#[derive(Clone, Debug)]
pub(crate) struct QueueKey {
    pub client: Client,
    pub key: Bytes,
    pub keys: Arc<LeaseKeys>,
    /// Has an error, or is closed, once the session has ended.
    pub session_end: watch::Receiver<Option<Error>>,
}

impl QueueKey {
    /// Claims the key, after an earlier deletion of it is confirmed.
    pub(crate) async fn claim(&self) -> Result<Claim, Error> {
        loop {
            let deletion = self.update(|state| {
                if state.deletion.is_none() {
                    state.claims += 1;
                }
                state.deletion.clone()
            });
            match deletion {
                Some(deletion) => self.wait_for(deletion).await?,
                None => return Ok(Claim(self.clone())),
            }
        }
    }

    /// Takes responsibility for the key that was created at this revision. Without a claim, it is deleted.
    pub(crate) fn adopt(&self, created: i64, stage: Stage) {
        self.update(|state| state.adopt(created, stage));
    }

    /// Keeps the key even without a claim, because dropping an `Office` does not resign.
    pub(crate) fn keep_elected(&self, created: i64) {
        self.update(|state| state.elected = state.elected.max(Some(created)));
    }

    /// Exchanges a leadership for a claim, so that the key is deleted when the claim ends.
    pub(crate) fn resign(self, created: i64) -> Claim {
        self.update(|state| {
            state.claims += 1;
            state.elected.take_if(|elected| *elected == created);
        });
        Claim(self)
    }

    /// Records a write that has had no response. Returns whether the caller has to begin watching the key.
    pub(crate) fn expect_late_write(&self, write: Write) -> bool {
        self.update(|state| {
            let is_first = state.late_writes.is_empty();
            state.late_writes.add(write);
            state.adopt_late_write();
            is_first
        })
    }

    /// Adopts the key if `kv` may be the result of a late write by this client.
    pub(crate) fn observe(&self, kv: KeyValue) {
        self.update(|state| {
            state.late_writes.observe(kv);
            state.adopt_late_write();
        });
    }

    /// Records that the key is no longer watched.
    pub(crate) fn forget_late_writes(&self) {
        self.update(|state| state.late_writes = LateWrites::default());
    }

    /// Changes the key's state, and begins its deletion if it then has no claim and is not a leader's.
    fn update<T>(&self, change: impl FnOnce(&mut KeyState) -> T) -> T {
        let mut states = self.keys.states.lock();
        let state = states.entry(self.key.clone()).or_default();
        let result = change(state);
        if state.claims > 0 || state.deletion.is_some() {
            return result;
        }

        match state.adopted {
            Some(adopted) if state.elected != Some(adopted.created) => {
                let (outcome, deletion) = watch::channel(None);
                state.adopted = None;
                state.elected = None;
                state.deletion = Some(deletion);
                // A guard may be dropped on a thread that has no runtime.
                tasks::spawn_on(&self.client.core.runtime, self.clone().delete(adopted, outcome));
            }
            None if state.late_writes.is_empty() => drop(states.remove(&self.key)),
            _ => {}
        }
        result
    }

    async fn delete(self, adopted: Adopted, outcome: watch::Sender<Option<Result<(), Error>>>) {
        let client = self.client.with_timeout(ATTEMPT_TIMEOUT);
        let result = loop {
            let Err(error) = client.repeatable_txn(adopted.deletion(&self.key)).await else {
                break Ok(());
            };
            warn!(%error, "cannot leave the lock queue");
            if self.has_session_ended() {
                break Err(Error::SessionExpired);
            }
            outcome.send_replace(error.is_refusal().then_some(Err(error)));
            sleep(jittered(RETRY_WAIT)).await;
        };

        // Calls that the outcome wakes must find the deletion finished.
        self.update(|state| state.deletion = None);
        outcome.send_replace(Some(result));
    }

    fn has_session_ended(&self) -> bool {
        self.session_end.has_changed().is_err() || self.session_end.borrow().is_some()
    }

    async fn wait_for(&self, mut deletion: Deletion) -> Result<(), Error> {
        let outcome = async {
            let outcome = deletion.wait_for(Option::is_some).await;
            outcome.ok().and_then(|outcome| outcome.clone()).unwrap_or(Err(Error::Closed))
        };
        self.client.within_timeout(outcome).await
    }
}

/// Keeps a key from being deleted.
#[derive(Debug)]
pub(crate) struct Claim(QueueKey);

impl Claim {
    pub(crate) fn key(&self) -> &QueueKey {
        &self.0
    }

    /// Drops the claim, and waits for the key's deletion if it was the last one. The deletion goes on after
    /// an error.
    pub(crate) async fn release(self) -> Result<(), Error> {
        let key = self.0.clone();
        drop(self);
        match key.update(|state| state.deletion.clone()) {
            Some(deletion) => key.wait_for(deletion).await,
            None => Ok(()),
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.update(|state| state.claims -= 1);
    }
}
