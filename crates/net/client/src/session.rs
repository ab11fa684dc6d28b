//! Sessions: a lease that is kept alive, and the locks and leaderships that depend on it.

use std::sync::Arc;

use bytes::Bytes;
use lock_queue::Queue;
use parking_lot::Mutex;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, RangeResponse, TxnResponse, WatchCreateRequest,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use types::ErrorKind;

use crate::call::jittered;
use crate::queue_keys::{LeaseKeys, QueueKey, RETRY_WAIT};
use crate::{Client, Error, KeepAlive};

/// A lease that is kept alive, and to which the client's locks and leaderships are attached. They are
/// released when the session ends: when the session is closed, or when the client has crashed or was
/// disconnected for too long.
///
/// ```no_run
/// # async fn example(client: client::Client) -> Result<(), client::Error> {
/// use client::Session;
///
/// let session = Session::new(&client, 10).await?;
/// let lock = session.lock("jobs/nightly").await?;
/// tokio::select! {
///     () = work() => {}
///     error = session.ended() => eprintln!("the lock may belong to another client now: {error}"),
/// }
/// lock.unlock().await?;
/// session.close().await
/// # }
/// # async fn work() {}
/// ```
#[derive(Debug)]
pub struct Session {
    client: Client,
    lease: i64,
    end: watch::Receiver<Option<Error>>,
    /// When the lease expires, unless it is renewed again.
    until: Arc<Mutex<Option<Instant>>>,
    keeper: JoinHandle<()>,
    queue_keys: Arc<LeaseKeys>,
}

impl Session {
    /// Starts a session. It expires `ttl_secs` after its last renewal.
    pub async fn new(client: &Client, ttl_secs: i64) -> Result<Self, Error> {
        let grant = LeaseGrantRequest { ttl: ttl_secs, id: 0 };
        let lease = client.lease_grant(grant).await?.id;
        Self::start(client, lease, Bytes::new()).await
    }

    /// Starts a session with an existing lease. Sessions with one lease count as one holder of a lock.
    ///
    /// Clients with one lease should not use the same lock at the same time, because either one releases it
    /// for both, even by a call that fails or is canceled. In an election, give them different values: after
    /// a request without a response, a client recognizes the key that it has to delete by its value.
    pub async fn of_lease(client: &Client, lease: i64) -> Result<Self, Error> {
        // Only the client that created the lease leaves the keys of its locks empty, as etcd's clients do.
        let lock_value = format!("{:016x}", fastrand::u64(..));
        Self::start(client, lease, lock_value.into()).await
    }

    async fn start(client: &Client, lease: i64, lock_value: Bytes) -> Result<Self, Error> {
        let kept = client.keep_alive(lease).await?;
        let (ends, end) = watch::channel(None);
        let until = Arc::default();
        Ok(Session {
            client: client.clone(),
            lease,
            end,
            until: Arc::clone(&until),
            keeper: tasks::spawn(keep(kept, ends, until)),
            queue_keys: client.core.queue_keys.of(lease, lock_value),
        })
    }

    /// The ID of the session's lease. Keys that are attached to it are deleted when the session ends.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Whether the session is certainly still alive, judging by the last confirmed renewal of its lease.
    pub fn lasts(&self) -> bool {
        self.until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Waits until the session has ended or may have expired, and returns the reason.
    pub async fn ended(&self) -> Error {
        let mut end = self.end.clone();
        match end.wait_for(Option::is_some).await {
            Ok(end) => end.clone().unwrap_or(Error::Closed),
            Err(_) => Error::Closed,
        }
    }

    /// Revokes the session's lease, which immediately releases its locks and leaderships. Merely dropping a
    /// session releases them only when the lease expires.
    pub async fn close(self) -> Result<(), Error> {
        let revoke = LeaseRevokeRequest { id: self.lease };
        self.client.lease_revoke(revoke).await.map(drop)
    }

    /// The value of the session's key in the queue of a lock.
    pub(crate) fn lock_value(&self) -> Bytes {
        self.queue_keys.lock_value.clone()
    }

    /// The session's key in the queue of the lock or the election `name`.
    pub(crate) fn queue_key(&self, name: &[u8]) -> QueueKey {
        QueueKey {
            client: self.client.clone(),
            key: Queue::of(name).key(self.lease),
            keys: self.queue_keys.clone(),
            session_end: self.end.clone(),
        }
    }

    /// Runs `work`, or returns [`Error::SessionExpired`] if the session ends first.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        tokio::select! {
            biased;
            _ = self.ended() => Err(Error::SessionExpired),
            done = work => done,
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

async fn keep(mut kept: KeepAlive, ends: watch::Sender<Option<Error>>, until: Arc<Mutex<Option<Instant>>>) {
    while let Some(confirmation) = kept.next().await {
        *until.lock() = kept.until();
        if let Err(error) = confirmation {
            ends.send_replace(Some(error));
        }
    }
}

impl Client {
    /// Waits for the deletion of `key`, which existed at revision `seen`. Also returns if the events after
    /// `seen` have been compacted.
    pub(crate) async fn wait_for_deletion(&self, key: Bytes, seen: i64) -> Result<(), Error> {
        // A member that is cut off from the others would never report the deletion. The session lives on at
        // another member, so its key would block the whole queue.
        let client = Client { timeout: None, ..self.requiring_leader() };
        loop {
            match client.watch_deletion(key.clone(), seen).await {
                Err(error) if error.kind() == Some(ErrorKind::NoLeader) && !self.requires_leader => {
                    sleep(jittered(RETRY_WAIT)).await;
                }
                result => return result.or_else(ignore_compacted),
            }
        }
    }

    async fn watch_deletion(&self, key: Bytes, seen: i64) -> Result<(), Error> {
        let create = WatchCreateRequest {
            key,
            start_revision: seen + 1,
            filters: vec![FilterType::Noput.into()],
            ..WatchCreateRequest::default()
        };
        let mut watcher = self.watch(create).await?;
        loop {
            let response = watcher.next().await.unwrap_or(Err(Error::Closed))?;
            if !response.events.is_empty() {
                return Ok(());
            }
        }
    }
}

/// Turns `Error::Compacted` into `Ok`, for callers that then read the current state again.
pub(crate) fn ignore_compacted(error: Error) -> Result<(), Error> {
    match error {
        Error::Compacted { .. } => Ok(()),
        error => Err(error),
    }
}

/// The responses to the range requests of a transaction.
pub(crate) fn ranges(response: TxnResponse) -> impl Iterator<Item = RangeResponse> {
    response.responses.into_iter().filter_map(|op| match op.response {
        Some(Response::ResponseRange(range)) => Some(range),
        _ => None,
    })
}
