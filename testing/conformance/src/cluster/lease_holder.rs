//! A client that uses leases while a cluster changes. It renews one lease all the time. Meanwhile it grants
//! others, attaches a key to each, and revokes them.
//!
//! It repeats failed calls at other members. The renewed lease must never expire. The client logs in as the
//! user of the load.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::stream;
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::*;
use testkit::grpc::{channel, with_timeout};
use testkit::login::User;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::{Code, Response, Status};

use crate::load::{self, OPERATION_TIMEOUT};

/// The lease that is renewed.
const RENEWED: i64 = 8;

/// Its TTL in seconds. The restart of a member and an election take much less.
const RENEWED_TTL: i64 = 30;

/// The pause between two renewals.
const RENEWAL_PAUSE: Duration = Duration::from_millis(500);

/// The pause before another member is called.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The running client.
#[derive(Debug)]
pub struct LeaseHolder {
    stopping: watch::Sender<bool>,
    work: JoinHandle<Result<(), String>>,
}

impl LeaseHolder {
    /// Starts the client for a cluster with these members.
    pub fn start(addresses: Vec<SocketAddr>) -> Self {
        let stopping = watch::Sender::new(false);
        let worker = Worker { addresses, turn: 0, user: load::user() };
        let work = tokio::spawn(worker.work(stopping.subscribe()));
        Self { stopping, work }
    }

    /// Stops the client. Returns an error if a lease has expired, or if its keys are left.
    pub async fn finish(self) -> Result<(), String> {
        self.stopping.send_replace(true);
        self.work.await.map_err(|error| error.to_string())?
    }
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Grant { id: i64, ttl: i64 },
    Put { id: i64 },
    Revoke { id: i64 },
    Renew { id: i64 },
}

struct Worker {
    addresses: Vec<SocketAddr>,
    turn: usize,
    user: User,
}

impl Worker {
    async fn work(mut self, stopping: watch::Receiver<bool>) -> Result<(), String> {
        let (id, ttl) = (RENEWED, RENEWED_TTL);
        self.make(Call::Grant { id, ttl }).await?;
        for id in RENEWED + 1.. {
            if *stopping.borrow() {
                break;
            }
            self.make(Call::Renew { id: RENEWED }).await?;
            self.make(Call::Grant { id, ttl: 1000 }).await?;
            self.make(Call::Put { id }).await?;
            self.make(Call::Revoke { id }).await?;
            sleep(RENEWAL_PAUSE).await;
        }
        self.make(Call::Revoke { id }).await?;
        let left =
            RangeRequest { key: "lived/".into(), range_end: "lived0".into(), ..RangeRequest::default() };
        let left = self.user.call(channel(self.addresses[0]), left, async |at, request| {
            KvClient::new(at).range(request).await
        });
        match left.await.map_err(|status| status.to_string())?.into_inner().count {
            0 => Ok(()),
            count => Err(format!("{count} keys have outlived their leases")),
        }
    }

    /// Makes a call to one member after the other until it succeeds.
    async fn make(&mut self, call: Call) -> Result<(), String> {
        let begin = Instant::now();
        loop {
            let failed = match (call, self.attempt(call).await) {
                (_, Ok(())) => return Ok(()),
                // An earlier attempt has succeeded, but its response was lost.
                (Call::Grant { .. }, Err(status)) if status.code() == Code::FailedPrecondition => {
                    return Ok(());
                }
                (Call::Revoke { .. }, Err(status)) if status.code() == Code::NotFound => return Ok(()),
                (_, Err(status)) => status,
            };
            if failed.code() == Code::NotFound || begin.elapsed() > OPERATION_TIMEOUT {
                return Err(format!("{call:?}: {failed}"));
            }
            self.turn += 1;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(&self, call: Call) -> Result<(), Status> {
        let at = channel(self.addresses[self.turn % self.addresses.len()]);
        let user = &self.user;
        match call {
            Call::Grant { id, ttl } => {
                let grant = LeaseGrantRequest { ttl, id };
                let granted =
                    user.call(at, grant, async |at, request| LeaseClient::new(at).lease_grant(request).await);
                with_timeout(granted).await.map(drop)
            }
            Call::Put { id } => {
                let put =
                    PutRequest { key: format!("lived/{id}").into(), lease: id, ..PutRequest::default() };
                let put = user.call(at, put, async |at, request| KvClient::new(at).put(request).await);
                with_timeout(put).await.map(drop)
            }
            Call::Revoke { id } => {
                let revoke = LeaseRevokeRequest { id };
                let revoked = user
                    .call(at, revoke, async |at, request| LeaseClient::new(at).lease_revoke(request).await);
                with_timeout(revoked).await.map(drop)
            }
            Call::Renew { id } => {
                let renew = LeaseKeepAliveRequest { id };
                let renewed = user.call(at, renew, async |at, request| {
                    let request = request.map(|renew| stream::iter([renew]));
                    let mut responses = LeaseClient::new(at).lease_keep_alive(request).await?.into_inner();
                    responses.message().await.map(Response::new)
                });
                match with_timeout(renewed).await? {
                    Some(response) if response.ttl > 0 => Ok(()),
                    Some(_) => Err(Status::not_found("the lease has ended")),
                    None => Err(Status::unavailable("the stream has ended")),
                }
            }
        }
    }
}
