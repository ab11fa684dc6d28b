//! A session's position in the queue for a lock or an election. Crate `lock_queue` decides on each step, and
//! this module carries out the steps with the client.

use bytes::Bytes;
use lock_queue::{Contender, Grant, LockStep, Queue, resign};
use tokio::sync::oneshot;
use tracing::warn;
use types::ErrorKind;

use crate::session::Session;
use crate::{Client, Error};

/// A position in a queue. Dropping it leaves the queue.
#[derive(Debug)]
pub(crate) struct QueuePosition {
    client: Client,
    state: State,
}

#[derive(Debug)]
enum State {
    Contending(Box<Contender>),
    Held { key: Bytes, created: i64 },
    Left,
}

/// Whether to wait or to fail if other sessions are ahead in the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfLocked {
    Wait,
    Fail,
}

impl Session {
    /// Waits until the session is first in the queue `name`. The wait runs in a separate task, so that the
    /// session can still leave the queue if the caller's future is dropped.
    pub(crate) async fn enter_queue(
        &self,
        name: &[u8],
        value: Bytes,
        if_locked: IfLocked,
    ) -> Result<(QueuePosition, Grant), Error> {
        let contender = Contender::new(Queue::of(name), self.lease(), value);
        let mut position =
            QueuePosition { client: self.client.clone(), state: State::Contending(Box::new(contender)) };
        let (mut response, outcome) = oneshot::channel();
        tasks::spawn(async move {
            let granted = position.contend(&mut response, if_locked).await;
            if let Err(Error::Locked) = granted {
                // Delete the session's key before returning, so that the next attempt does not find it. If
                // the deletion fails, the key is deleted when the lease expires.
                let _ = position.leave().await;
            }
            // If the caller has stopped waiting, the send fails and drops the position, which leaves the
            // queue.
            drop(response.send(granted.map(|grant| (position, grant))));
        });
        self.during(async { outcome.await.unwrap_or(Err(Error::Closed)) }).await
    }
}

impl QueuePosition {
    /// Carries out the contender's steps until the session is first in the queue or the caller has stopped
    /// waiting. A transaction is never interrupted, because it could then create the key after `leave` has
    /// looked for that key.
    async fn contend<T>(
        &mut self,
        response: &mut oneshot::Sender<T>,
        if_locked: IfLocked,
    ) -> Result<Grant, Error> {
        while let (State::Contending(contender), false) = (&mut self.state, response.is_closed()) {
            match contender.step() {
                LockStep::Txn(txn) => match self.client.repeatable_txn(*txn).await {
                    Ok(response) => contender.responded(response),
                    Err(error) if error.kind() == Some(ErrorKind::Compacted) => contender.compacted(),
                    Err(error) => return Err(error),
                },
                LockStep::Wait { .. } if if_locked == IfLocked::Fail => return Err(Error::Locked),
                LockStep::Wait { keys: [older, own], from } => {
                    tokio::select! {
                        deleted = self.client.wait_for_deletion(older, from - 1) => deleted?,
                        deleted = self.client.wait_for_deletion(own, from - 1) => deleted?,
                        () = response.closed() => continue,
                    }
                    contender.woken();
                }
                LockStep::Granted(grant) => {
                    let (key, created) = (grant.key.clone(), grant.created);
                    self.state = State::Held { key, created };
                    return Ok(grant);
                }
                LockStep::Lost | LockStep::GaveUp => return Err(Error::SessionExpired),
            }
        }
        Err(Error::Closed)
    }

    /// Leaves the queue. If the session was first, this releases the lock or the leadership.
    pub(crate) async fn leave(&mut self) -> Result<(), Error> {
        match &mut self.state {
            State::Contending(contender) => {
                contender.give_up();
                while let LockStep::Txn(txn) = contender.step() {
                    contender.responded(self.client.repeatable_txn(*txn).await?);
                }
            }
            State::Held { key, created } => {
                self.client.repeatable_txn(resign(key.clone(), *created)).await?;
            }
            State::Left => {}
        }
        self.state = State::Left;
        Ok(())
    }

    /// Consumes the position without leaving the queue. The key stays until it is deleted or the session
    /// ends.
    pub(crate) fn keep(mut self) {
        self.state = State::Left;
    }
}

impl Drop for QueuePosition {
    fn drop(&mut self) {
        let state = std::mem::replace(&mut self.state, State::Left);
        let (false, Ok(runtime)) = (matches!(state, State::Left), tokio::runtime::Handle::try_current())
        else {
            return;
        };
        let client = self.client.clone();
        tasks::spawn_on(&runtime, async move {
            let mut position = QueuePosition { client, state };
            // If leaving fails, the key is deleted when the lease expires.
            if let Err(error) = position.leave().await {
                warn!(%error, "cannot leave the lock queue");
                position.keep();
            }
        });
    }
}
