//! Sessions: a lease that is kept alive, and the locks and leaderships that depend on it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lock_queue::Queue;
use parking_lot::Mutex;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, RangeResponse, TxnResponse, WatchCreateRequest,
};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use tracing::debug;
use types::ErrorKind;

use crate::call::jittered;
use crate::lease::{Granted, OnRefusal};
use crate::queue_keys::{LeaseKeys, QueueKey, RETRY_WAIT};
use crate::watch::AfterLoss;
use crate::{Client, Error, KeepAlive};

/// A lease that is kept alive, and to which the client's locks and leaderships are attached. They are
/// released when the session ends: when the session is closed, or when the client has crashed or was
/// disconnected for too long.
///
/// The lease is renewed until the session is closed, or until it and all its guards are dropped.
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
#[must_use = "the lease is no longer renewed once the session and its guards are dropped"]
pub struct Session {
    client: Client,
    lease: i64,
    end: watch::Receiver<Option<Error>>,
    /// When the lease expires, unless it is renewed again.
    until: Arc<Mutex<Option<Instant>>>,
    renewals: Arc<Renewals>,
    queue_keys: Arc<LeaseKeys>,
}

/// Stops the task that renews a session's lease when it is dropped. A session shares it with its guards.
#[derive(Debug)]
pub(crate) struct Renewals(AbortHandle);

impl Drop for Renewals {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Session {
    /// Starts a session. It expires `ttl_secs` after its last renewal.
    pub async fn new(client: &Client, ttl_secs: i64) -> Result<Self, Error> {
        let sent = Instant::now();
        let grant = client.lease_grant(LeaseGrantRequest { ttl: ttl_secs, id: 0 }).await?;

        // The TTL may have started as soon as the request was sent. After a slow call, too little of it is
        // guaranteed to remain, so the session waits for a renewal instead.
        let ttl = Duration::from_secs(grant.ttl.unsigned_abs());
        let expires_at = sent.checked_add(ttl).filter(|_| sent.elapsed() < ttl / 3);
        let granted = expires_at.map(|expires_at| Granted { ttl, expires_at });
        Ok(Self::start(client, grant.id, granted, Bytes::new()).await)
    }

    /// Starts a session with an existing lease, and waits for the outcome of its first renewal. Sessions with
    /// one lease count as one holder of a lock.
    ///
    /// Clients with one lease should not use the same lock at the same time, because either one releases it
    /// for both, even by a call that fails or is canceled. In an election, give them different values: after
    /// a request without a response, a client recognizes the key that it has to delete by its value.
    pub async fn of_lease(client: &Client, lease: i64) -> Result<Self, Error> {
        // Only the client that created the lease leaves the keys of its locks empty, as etcd's clients do.
        let lock_value = format!("{:016x}", fastrand::u64(..));
        Ok(Self::start(client, lease, None, lock_value.into()).await)
    }

    async fn start(client: &Client, lease: i64, granted: Option<Granted>, lock_value: Bytes) -> Self {
        let mut kept = client.renew(lease, granted, OnRefusal::Repeat).await;
        let (ends, end) = watch::channel(None);
        if granted.is_none() {
            // After a timeout the renewals go on, and the session lasts once one of them is confirmed.
            let first = client.within_timeout(async { Ok(kept.next().await) }).await;
            if let Ok(Some(Err(error))) = first {
                ends.send_replace(Some(error));
            }
        }

        let until = Arc::new(Mutex::new(kept.until()));
        let task = tasks::spawn(keep(kept, ends, until.clone()));
        Session {
            client: client.clone(),
            lease,
            end,
            until,
            renewals: Arc::new(Renewals(task.abort_handle())),
            queue_keys: client.core.queue_keys.of(lease, lock_value),
        }
    }

    /// The ID of the session's lease. Keys that are attached to it are deleted when the session ends.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Whether the session is certainly still alive, judging by the grant or the last renewal of its lease.
    pub fn lasts(&self) -> bool {
        self.until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Waits until the session has ended or may have expired, and returns the reason.
    pub async fn ended(&self) -> Error {
        ended(self.end.clone()).await
    }

    /// Revokes the session's lease, which immediately releases its locks and leaderships, even if their
    /// guards still exist. If this fails or is canceled, they are released when the lease expires.
    pub fn close(self) -> impl Future<Output = Result<(), Error>> + Send {
        // Guards must not keep the lease alive, even if the future is dropped before its first poll.
        let renewals = Renewals(self.renewals.0.clone());
        async move {
            let _renewals = renewals;
            let revoke = LeaseRevokeRequest { id: self.lease };
            self.client.lease_revoke(revoke).await.map(drop)
        }
    }

    /// Returns a handle with which a guard keeps the lease alive.
    pub(crate) fn renewals(&self) -> Arc<Renewals> {
        self.renewals.clone()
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

/// Waits for the end of a session, and returns the reason.
pub(crate) async fn ended(mut end: watch::Receiver<Option<Error>>) -> Error {
    match end.wait_for(Option::is_some).await {
        Ok(end) => end.clone().unwrap_or(Error::Closed),
        Err(_) => Error::Closed,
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
    /// Repeats an idempotent call until the cluster answers or refuses it. This is for calls within a long
    /// wait, which must outlast an outage as its watch does, whatever the client's timeout.
    pub(crate) async fn despite_outages<T, F>(&self, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match call().await {
                Err(error) if self.requires_leader && error.kind() == Some(ErrorKind::NoLeader) => {
                    return Err(error);
                }
                Err(error) if !error.is_refusal() => debug!(%error, "waiting for the cluster"),
                result => return result,
            }
            sleep(jittered(RETRY_WAIT)).await;
        }
    }

    /// Waits for the deletion of `key`, which existed at revision `seen`. Returns false if it may have missed
    /// the deletion: after a compaction, or after a lost connection, which may have been a restore.
    pub(crate) async fn wait_for_deletion(&self, key: Bytes, seen: i64) -> Result<bool, Error> {
        self.watch_deletion(key, seen).await.or_else(|error| ignore_compacted(error).map(|()| false))
    }

    async fn watch_deletion(&self, key: Bytes, seen: i64) -> Result<bool, Error> {
        let create = WatchCreateRequest {
            key,
            start_revision: seen + 1,
            filters: vec![FilterType::Noput.into()],
            ..WatchCreateRequest::default()
        };

        // A member that is cut off from the others would never report the deletion. The session lives on at
        // another member, so its key would block the whole queue.
        let client = Client { timeout: None, ..self.clone() };
        let mut watcher = client.watch_at_member_with_leader(create, AfterLoss::ResumeAndTell).await?;
        loop {
            let response = watcher.next().await.unwrap_or(Err(Error::Closed))?;
            if response.created || !response.events.is_empty() {
                return Ok(!response.created);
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
