//! Locks: the session with the oldest key in a queue holds the lock.
//!
//! A session that wants a lock creates the key `name/lease`, and waits until all older keys under `name/` are
//! deleted. The key is attached to the session's lease, so the lock of a crashed holder is released when the
//! lease expires. etcd's own clients do the same, so they can share locks with this client.

use std::sync::Arc;

use bytes::Bytes;
use lock_queue::{Grant, is_created_at};
use proto::etcdserverpb::{Compare, ResponseHeader};

use crate::Error;
use crate::queue_keys::Claim;
use crate::queue_position::IfLocked;
use crate::session::{Renewals, Session, ended};

/// A lock that a session holds until the lock is released or dropped, or the session ends. The guard keeps
/// the session's lease alive, even if the [`Session`] is dropped.
///
/// The holder is the session, as in etcd's own client. A session that holds a lock gets further guards for it
/// at once, and releases it with the last one. Tasks that must exclude each other need a session each.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock at once"]
pub struct Lock {
    claim: Claim,
    grant: Grant,
    _renewals: Arc<Renewals>,
}

impl Session {
    /// Waits for the lock `name`. If the call fails or its future is dropped, the session leaves the queue.
    pub async fn lock(&self, name: impl AsRef<[u8]>) -> Result<Lock, Error> {
        self.acquire(name.as_ref(), IfLocked::Wait).await
    }

    /// Acquires the lock `name`, or returns [`Error::Locked`] if another session holds it.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<Lock, Error> {
        self.acquire(name.as_ref(), IfLocked::Fail).await
    }

    async fn acquire(&self, name: &[u8], if_locked: IfLocked) -> Result<Lock, Error> {
        let (claim, grant) = self.enter_queue(name, self.lock_value(), if_locked).await?;
        Ok(Lock { claim, grant, _renewals: self.renewals() })
    }
}

impl Lock {
    /// The key that represents the lock.
    pub fn key(&self) -> &Bytes {
        &self.grant.key
    }

    /// The header of the response that granted the lock. Its revision is larger for each new holder, so it
    /// can serve as a fencing token.
    pub fn header(&self) -> &ResponseHeader {
        &self.grant.header
    }

    /// A compare that holds only while the lock is held. Include it in transactions that must not be carried
    /// out without the lock.
    ///
    /// To only check the lock, add a get to the transaction. etcd evaluates a transaction without operations
    /// on one member's own data, which may be out of date.
    pub fn is_owner(&self) -> Compare {
        is_created_at(self.grant.key.clone(), self.grant.created)
    }

    /// Like [`Session::ended`], for a caller that has only the guard.
    pub async fn session_ended(&self) -> Error {
        ended(self.claim.key().session_end.clone()).await
    }

    /// Releases the lock like dropping it, and waits until the cluster has confirmed that. If this fails or
    /// is canceled, the session keeps trying for as long as it lives.
    pub async fn unlock(self) -> Result<(), Error> {
        self.claim.release().await
    }
}
