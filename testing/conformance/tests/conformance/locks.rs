//! Locks and elections in a cluster of three of our members. Callers give up, repeat their call at another
//! member with the same lease, and lose leases, while the history is compacted and the leader changes. There
//! is never more than one holder, and every caller gets its turns.
//!
//! `KEELSON_SEED` determines the order of events (1), `KEELSON_ROUNDS` how often each caller
//! holds the lock (10).

use std::cell::Cell;
use std::time::Duration;

use conformance::trial::{Trial, TrialResult};
use conformance::users::with_users;
use futures_util::future::{select, try_join_all};
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::lease_client::LeaseClient;
use grpc::v3electionpb::election_client::ElectionClient;
use grpc::v3lockpb::lock_client::LockClient;
use proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
};
use proto::v3electionpb::{CampaignRequest, LeaderKey, ResignRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::grpc::channel;
use testkit::login::User;
use testkit::tools::Tools;
use testkit::{Cluster, eventually, seeds};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::interceptor::{InterceptedService, Interceptor};
use tonic::{Request, Status};

/// The timeout of the whole test, in case a call hangs.
const TIMEOUT: Duration = Duration::from_secs(600);
const CALLERS: u64 = 6;
/// Longer than the test runs.
const TTL_SECS: i64 = 3600;
const NAME: &str = "prize";

pub(crate) fn trials() -> Vec<Trial> {
    let trial =
        |name, service, has_auth| Trial::new(name, async move |tools| run(tools, service, has_auth).await);
    vec![
        trial("lock_has_one_holder_while_waiting_callers_fail", Service::Lock, false),
        trial("lock_has_one_holder_while_waiting_callers_fail_with_auth", Service::Lock, true),
        trial("election_has_one_leader_while_candidates_fail", Service::Election, false),
    ]
}

type Channel = InterceptedService<tonic::transport::Channel, Token>;

/// Adds the token, if there is one, to every call.
#[derive(Clone)]
struct Token(Option<AsciiMetadataValue>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// The lock or election that the callers compete for.
#[derive(Clone, Copy)]
enum Service {
    Lock,
    Election,
}

impl Service {
    async fn acquire(self, at: Channel, lease: i64) -> Result<LeaderKey, Status> {
        let name = bytes::Bytes::from_static(NAME.as_bytes());
        match self {
            Service::Lock => {
                let locked = LockClient::new(at).lock(LockRequest { name, lease }).await?;
                Ok(LeaderKey { key: locked.into_inner().key, ..LeaderKey::default() })
            }
            Service::Election => {
                let campaign = CampaignRequest { name, lease, value: lease.to_string().into() };
                let elected = ElectionClient::new(at).campaign(campaign).await?;
                Ok(elected.into_inner().leader.unwrap_or_default())
            }
        }
    }

    async fn release(self, at: Channel, acquired: &LeaderKey) -> Result<(), Status> {
        match self {
            Service::Lock => {
                let key = acquired.key.clone();
                LockClient::new(at).unlock(UnlockRequest { key }).await.map(drop)
            }
            Service::Election => {
                let leader = Some(acquired.clone());
                ElectionClient::new(at).resign(ResignRequest { leader }).await.map(drop)
            }
        }
    }
}

struct Test {
    service: Service,
    members: Vec<Channel>,
    /// The caller who has received the lock and has not started to release it.
    holder: Cell<Option<u64>>,
    /// The number of times that a caller has received it.
    acquisitions: watch::Sender<usize>,
}

async fn run(tools: &Tools, service: Service, has_auth: bool) -> TrialResult {
    let seed = seeds::seed();
    let rounds = seeds::rounds(10);
    let binary = tools.ours.as_path();
    let root = User::root();
    let cluster = if has_auth {
        let cluster = with_users(&[binary; 3]).await?;
        let log_in = async || root.log_in(channel(cluster[0].address())).await.map_err(|it| it.to_string());
        eventually("root logs in", log_in).await?;
        cluster
    } else {
        Cluster::start(&[binary; 3], &[]).await?
    };
    let token = Token(root.request(()).metadata().get("token").cloned());
    let connect = |address| Channel::new(channel(address), token.clone());

    let test = Test {
        service,
        members: cluster.addresses().into_iter().map(connect).collect(),
        holder: Cell::new(None),
        acquisitions: watch::Sender::new(0),
    };
    let callers = (0..CALLERS).map(|caller| {
        let random = StdRng::seed_from_u64(seed << 8 | caller);
        Caller::new(&test, caller, random).run_rounds(rounds)
    });
    let all = async {
        tokio::select! {
            done = try_join_all(callers) => done.map(drop),
            error = test.compact() => Err(error),
            error = test.change_leaders(&cluster) => Err(error),
        }
    };
    timeout(TIMEOUT, all).await.map_err(|_| "a lock call never returns")??;
    // Calls that gave up must not leave keys, which would block others.
    eventually("the queue is empty", async || {
        let left = test.read_queue().await?;
        match left {
            0 => Ok(()),
            _ => Err(format!("{left} keys are left")),
        }
    })
    .await?;
    Ok(())
}

impl Test {
    /// Compacts the whole history again and again. Returns only errors.
    async fn compact(&self) -> String {
        for at in self.members.iter().cycle().cloned() {
            let mut kv = KvClient::new(at);
            let put = PutRequest { key: "other".into(), ..PutRequest::default() };
            // This may fail during an election.
            let Ok(put) = kv.put(put).await else { continue };
            let revision = put.into_inner().header.unwrap_or_default().revision;
            let compaction = CompactionRequest { revision, physical: false };
            let _ = kv.compact(compaction).await;
        }
        unreachable!("members take turns for ever")
    }

    /// Transfers leadership after every few wins. Returns only errors.
    async fn change_leaders(&self, cluster: &Cluster) -> String {
        let mut acquisitions = self.acquisitions.subscribe();
        for (turn, next) in (0..cluster.len()).cycle().enumerate() {
            if acquisitions.wait_for(|acquisitions| *acquisitions > 7 * turn).await.is_err() {
                break;
            }
            if let Err(error) = cluster.move_leader(next).await {
                return error;
            }
        }
        "the contest is over".into()
    }

    async fn read_queue(&self) -> Result<usize, String> {
        let range = RangeRequest {
            key: format!("{NAME}/").into(),
            range_end: format!("{NAME}0").into(),
            ..RangeRequest::default()
        };
        let found = KvClient::new(self.members[0].clone()).range(range).await;
        Ok(found.map_err(|error| error.to_string())?.into_inner().kvs.len())
    }
}

/// A caller who competes again and again.
struct Caller<'a> {
    test: &'a Test,
    caller: u64,
    random: StdRng,
    lease: i64,
}

impl<'a> Caller<'a> {
    fn new(test: &'a Test, caller: u64, random: StdRng) -> Self {
        Caller { test, caller, random, lease: 0 }
    }

    async fn run_rounds(mut self, rounds: usize) -> Result<(), String> {
        self.grant_lease().await?;
        for _ in 0..rounds {
            let acquired = loop {
                if let Some(acquired) = self.attempt().await? {
                    break acquired;
                }
            };
            let before = self.test.holder.replace(Some(self.caller));
            if let Some(other) = before {
                return Err(format!("{other} has it, and {} gets it", self.caller));
            }
            self.test.acquisitions.send_modify(|acquisitions| *acquisitions += 1);
            // In this time, another caller could receive the lock by mistake.
            for _ in 0..self.random.random_range(0..4) {
                let _ = self.test.read_queue().await;
            }
            self.test.holder.set(None);
            let at = self.member();
            eventually("it is given back", async || {
                let released = self.test.service.release(at.clone(), &acquired).await;
                released.map_err(|error| error.to_string())
            })
            .await?;
        }
        self.revoke_lease().await
    }

    fn member(&mut self) -> Channel {
        let number = self.random.random_range(0..self.test.members.len());
        self.test.members[number].clone()
    }

    /// Tries to get the lock in one of several ways. `None` if the caller gave up or the call failed.
    async fn attempt(&mut self) -> Result<Option<LeaderKey>, String> {
        let service = self.test.service;
        let (one, other) = (self.member(), self.member());
        let call = Box::pin(service.acquire(one, self.lease));
        let response = match self.random.random_range(0..10) {
            // Gives up after some time.
            0..4 => {
                let mut acquisitions = self.test.acquisitions.subscribe();
                let last = *acquisitions.borrow_and_update() + self.random.random_range(0..4);
                tokio::select! {
                    response = call => response,
                    _ = acquisitions.wait_for(|acquisitions| *acquisitions >= last) => return Ok(None),
                }
            }
            // Calls two members, and cancels the slower call.
            4..7 => {
                let second = Box::pin(service.acquire(other, self.lease));
                select(call, second).await.factor_first().0
            }
            // Revokes the lease during the call.
            7 => {
                let (response, ended) = tokio::join!(call, self.revoke_lease());
                ended?;
                self.grant_lease().await?;
                // If the caller got the lock, it was lost with the lease.
                response.and(Err(Status::unknown("the lease has ended")))
            }
            _ => call.await,
        };
        match response {
            Ok(acquired) => Ok(Some(acquired)),
            Err(error) if error.message().contains("compacted") => Err(error.to_string()),
            // There was an election, or another call with the same lease and thus the same key has given up.
            Err(_) => Ok(None),
        }
    }

    async fn grant_lease(&mut self) -> Result<(), String> {
        let at = self.member();
        self.lease = eventually("a lease is granted", async || {
            let grant = LeaseGrantRequest { ttl: TTL_SECS, id: 0 };
            let granted = LeaseClient::new(at.clone()).lease_grant(grant).await;
            Ok(granted.map_err(|error| error.to_string())?.into_inner().id)
        })
        .await?;
        Ok(())
    }

    async fn revoke_lease(&self) -> Result<(), String> {
        let at = self.test.members[self.caller as usize % self.test.members.len()].clone();
        eventually("a lease is revoked", async || {
            let revoke = LeaseRevokeRequest { id: self.lease };
            match LeaseClient::new(at.clone()).lease_revoke(revoke).await {
                Ok(_) => Ok(()),
                Err(error) if error.message().contains("lease not found") => Ok(()),
                Err(error) => Err(error.to_string()),
            }
        })
        .await
    }
}
