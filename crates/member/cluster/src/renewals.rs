//! Renews leases in batches.
//!
//! All renewals that wait at a member share one request to the leader, and one confirmation of its
//! leadership. A batch is closed before it is sent, so the quorum confirms the leader after each of its
//! renewals has begun.
//!
//! A batch renews only the leases that need no further waiting, so that one lease never holds up the others.
//! The rest is renewed one by one with etcd's protocol, as is everything if the batch fails or the leader
//! knows no batches.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use http::StatusCode;
use replica::Replica;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use types::{ErrorKind, LeaseId};

use crate::leader_requests::{AttemptError, check_leadership, retry, try_renew};
use crate::member_client::{MemberClient, Unanswered};
use crate::response::{self, HttpResponse};

pub const RENEWALS_PATH: &str = "/keelson/renewals";

/// The IDs of a batch must fit into the body of a member's request.
const BATCH_MAX: usize = 2048;
/// Limits the renewals that are sent one by one at the same time, because each takes a connection.
const SINGLES_MAX: usize = peer::IDLE_CONNECTIONS_MAX;
/// A renewal that finds a queue this long is attempted again after a pause.
const QUEUE_MAX: usize = 65_536;

struct Renewal {
    id: LeaseId,
    /// Dropping it makes the caller try again.
    ttl_secs: oneshot::Sender<Result<i64, AttemptError>>,
}

/// The queue of a member's renewals. A task of its own sends them, because a caller stops when its client
/// stops reading.
pub struct Renewals {
    replica: Arc<Replica>,
    queue: mpsc::Sender<Renewal>,
}

impl Renewals {
    pub fn start(replica: Arc<Replica>, runtime: &Handle) -> Self {
        let (queue, for_batches) = mpsc::channel(QUEUE_MAX);
        let (singles, for_singles) = mpsc::channel(QUEUE_MAX);
        tasks::spawn_on(runtime, send_batches(replica.clone(), for_batches, singles));
        tasks::spawn_on(runtime, send_singles(replica.clone(), for_singles));
        Renewals { replica, queue }
    }

    /// Renews a lease and returns its TTL in seconds.
    ///
    /// # Errors
    /// `LeaseNotFound`, `TimeoutWaitAppliedIndex` if the leader lags, `NoLeader`, or `Timeout` if it has not
    /// responded.
    pub async fn renew(&self, id: LeaseId) -> Result<i64, ErrorKind> {
        retry(&self.replica, || async {
            // The only member of a cluster needs no confirmation that could be shared.
            if self.replica.status.has_every_acknowledged_write() {
                return try_renew(&self.replica, id).await;
            }
            let (ttl_secs, result) = oneshot::channel();
            let _ = self.queue.try_send(Renewal { id, ttl_secs });
            result.await.unwrap_or(Err(AttemptError::Temporary))
        })
        .await
    }
}

/// Responds to [`RENEWALS_PATH`].
pub async fn respond(replica: &Replica, body: &[u8]) -> HttpResponse {
    let Ok(ids) = serde_json::from_slice(body) else {
        return response::malformed_request();
    };
    failpoint::hit_async("beforeServeHTTPLeaseRenew").await;
    match renew_batch_here(replica, ids).await {
        Some(ttls) => response::json(replica, &ttls),
        None => response::text(StatusCode::BAD_REQUEST, "not a primary lessor\n"),
    }
}

async fn send_batches(
    replica: Arc<Replica>,
    mut queue: mpsc::Receiver<Renewal>,
    singles: mpsc::Sender<Renewal>,
) {
    let mut batch = Vec::new();
    let mut term_without_batches = None;
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let ids = Vec::from_iter(batch.iter().map(|renewal| renewal.id.0));
        let raft = replica.status.raft();
        let attempt = async {
            if raft.leads {
                return renew_batch_here(&replica, ids).await;
            }
            if term_without_batches == Some(raft.term) {
                return None;
            }
            let (members, body) = (replica.status.replicated(), serde_json::to_vec(&ids).ok()?);
            let leader = members.membership.get(raft.leader?)?;
            let ttls = MemberClient::of(&replica).get_json(leader, RENEWALS_PATH, body.into()).await;
            if ttls == Err(Unanswered::NoSuchPath) {
                term_without_batches = Some(raft.term);
            }
            ttls.ok()
        };
        let ttls = tokio::select! {
            ttls = attempt => ttls,
            () = replica.status.leader_change(raft.leader) => None,
        };
        let mut ttls = ttls.into_iter().flatten();
        for renewal in batch.drain(..) {
            match ttls.next().flatten() {
                Some(ttl_secs) => drop(renewal.ttl_secs.send(Ok(ttl_secs))),
                None => drop(singles.try_send(renewal)),
            }
        }
    }
}

async fn send_singles(replica: Arc<Replica>, mut queue: mpsc::Receiver<Renewal>) {
    let replica = &replica;
    let send = |mut renewal: Renewal| async move {
        tokio::select! {
            biased;
            // The caller has timed out, or its client is gone.
            () = renewal.ttl_secs.closed() => {}
            // The former leader may never respond.
            () = replica.status.leader_change(replica.leader()) => {}
            result = try_renew(replica, renewal.id) => drop(renewal.ttl_secs.send(result)),
        }
    };
    let renewals = stream::poll_fn(|context| queue.poll_recv(context));
    renewals.for_each_concurrent(SINGLES_MAX, send).await;
}

/// Returns a TTL for each lease that was renewed, or nothing if this member is not the leader.
async fn renew_batch_here(replica: &Replica, ids: Vec<i64>) -> Option<Vec<Option<i64>>> {
    check_leadership(replica, replica.reads().confirm_leader().await).ok()?;
    let renew = |id| {
        // A checkpoint has to be cleared through the log first.
        let renewed = replica.leases().renew(LeaseId(id)).ok().filter(|renewed| !renewed.clear_checkpoint)?;
        replica.metrics.debugging_lease_renewed_total.inc();
        Some(renewed.ttl_secs)
    };
    Some(ids.into_iter().map(renew).collect())
}
