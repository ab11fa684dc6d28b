//! Locks and elections have one holder, and become free, whatever happens to their calls and guards.

use std::cell::Cell;
use std::future::poll_fn;
use std::path::Path;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use client::{Client, Config, Error, Session, txn};
use fastrand::Rng;
use futures_util::future::join_all;
use proto::etcdserverpb::*;
use testkit::{eventually, on_each_server, seeds};
use tonic::Code;

use crate::common::{get, put, start};
use crate::faults::{Link, LinkedCluster, Traffic};

/// No lease expires during a test, so only a release frees a lock.
const TTL_SECS: i64 = 3600;
const SEEDS: [u64; 3] = [0, 1, 2];
const TURNS: usize = 6;
const NAME: &str = "job";

on_each_server! {
    lock_has_one_holder_when_guards_are_dropped_under_faults,
    lock_becomes_free_when_calls_are_canceled_under_faults,
    lock_becomes_free_after_a_failed_release_and_a_late_write,
    lock_is_held_until_its_last_guard_is_gone,
    lock_call_that_is_canceled_spares_another_client_with_its_lease,
    lock_call_without_a_response_spares_another_client_with_its_lease,
    election_is_kept_until_the_leader_resigns,
}

#[derive(Clone, Copy)]
enum Turn {
    Drop,
    TryLock,
    CancelLock,
    CancelUnlock,
    CancelCampaign,
    CancelResign,
}

async fn lock_has_one_holder_when_guards_are_dropped_under_faults(program: &Path) {
    contend_under_faults(program, &[Turn::Drop]).await;
}

async fn lock_becomes_free_when_calls_are_canceled_under_faults(program: &Path) {
    use Turn::*;
    contend_under_faults(program, &[TryLock, CancelLock, CancelUnlock, CancelCampaign, CancelResign]).await;
}

async fn contend_under_faults(program: &Path, turns: &[Turn]) {
    let mut cluster = LinkedCluster::start(program).await;
    let judge = Judge { client: cluster.direct.clone(), is_held: Cell::new(false), grants: Cell::new(0) };
    let mut sessions = vec![];
    for client in [cluster.connect().await, cluster.connect().await, cluster.gateway.connect().await] {
        sessions.push(Session::new(&client, TTL_SECS).await.unwrap());
    }

    let selected = seeds::selected(SEEDS);
    for seed in seeds::each(SEEDS) {
        let mut chance = Rng::with_seed(seed);
        let work = join_all(sessions.iter().map(|session| take_turns(session, turns, &judge, chance.fork())));
        tokio::select! {
            _ = work => {}
            () = disturb(&mut cluster, chance, selected.last() == Some(&seed)) => {}
            () = judge.wait_for_standstill() => panic!("the lock is taken, and nobody has its guard"),
        }
        cluster.set_links(Traffic::Flows);
        becomes_free(&judge.client).await;
    }
    assert!(judge.grants.get() >= selected.len() as u64);
}

async fn take_turns(session: &Session, turns: &[Turn], judge: &Judge, mut chance: Rng) {
    for _ in 0..TURNS {
        let turn = turns[chance.usize(..turns.len())];
        if let Err(error) = take_turn(session, turn, judge, chance.usize(..4)).await {
            // etcd reports some timeouts during an election with the code `Unknown`.
            let is_timeout =
                matches!(error, Error::Server { code: Code::Unknown | Code::DeadlineExceeded, .. });
            assert!(error == Error::Locked || error.is_transient() || is_timeout, "{error}");
        }
    }
}

async fn take_turn(session: &Session, turn: Turn, judge: &Judge, polls: usize) -> Result<(), Error> {
    match turn {
        Turn::Drop => {
            let lock = session.lock(NAME).await?;
            judge.hold(lock.is_owner()).await;
        }
        Turn::TryLock => {
            let lock = session.try_lock(NAME).await?;
            judge.hold(lock.is_owner()).await;
            lock.unlock().await?;
        }
        Turn::CancelLock => drop(cancel_after(polls, judge, session.lock(NAME)).await?),
        Turn::CancelUnlock => {
            let lock = session.lock(NAME).await?;
            judge.hold(lock.is_owner()).await;
            cancel_after(polls, judge, lock.unlock()).await?;
        }
        Turn::CancelCampaign => {
            if let Some(office) = cancel_after(polls, judge, session.campaign(NAME, "me")).await? {
                office.resign().await?;
            }
        }
        Turn::CancelResign => {
            let office = session.campaign(NAME, "me").await?;
            judge.hold(office.is_owner()).await;
            cancel_after(polls, judge, office.resign()).await?;
        }
    }
    Ok(())
}

/// Drops `call` after it was polled `polls` times, with a round trip to the cluster after each poll.
async fn cancel_after<T>(
    polls: usize,
    judge: &Judge,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<Option<T>, Error> {
    let mut call = pin!(call);
    for _ in 0..polls {
        if let Poll::Ready(result) = poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await {
            return result.map(Some);
        }
        round_trip(&judge.client).await;
    }
    Ok(None)
}

/// Lets time pass in proportion to the machine's speed.
async fn round_trip(client: &Client) {
    let _ = client.range(get("any")).await;
}

/// Stalls and breaks links without end, and kills one member if `must_kill`.
async fn disturb(cluster: &mut LinkedCluster, mut chance: Rng, mut must_kill: bool) {
    loop {
        let member = chance.usize(..3);
        cluster.links[member].set(if chance.u8(..16) == 0 { Traffic::Breaks } else { Traffic::Stalls });
        for _ in 0..chance.u8(1..12) {
            round_trip(&cluster.direct).await;
        }
        if must_kill {
            cluster.members[member].kill();
            must_kill = false;
        }
        cluster.links[member].set(Traffic::Flows);
    }
}

struct Judge {
    client: Client,
    is_held: Cell<bool>,
    grants: Cell<u64>,
}

impl Judge {
    /// Checks for a while that the caller is the only holder, both in this process and in the store.
    async fn hold(&self, is_owner: Compare) {
        assert!(!self.is_held.replace(true), "the lock has two holders");
        self.grants.set(self.grants.get() + 1);
        // Without an operation, etcd would compare on one member's own data, which may not have the key yet.
        let check = TxnRequest { compare: vec![is_owner], success: vec![txn::get(NAME)], failure: vec![] };
        for _ in 0..4 {
            if let Ok(response) = self.client.txn(check.clone()).await {
                assert!(response.succeeded, "the key of a held lock was deleted");
            }
        }
        self.is_held.set(false);
    }

    async fn wait_for_standstill(&self) {
        loop {
            let before = self.grants.get();
            let is_granted = async || if self.grants.get() > before { Ok(()) } else { Err(String::new()) };
            if eventually("the lock is granted", is_granted).await.is_err() {
                return;
            }
        }
    }
}

async fn becomes_free(client: &Client) {
    let is_free = async || match client.elected(NAME).await {
        Err(Error::NobodyElected) => Ok(()),
        found => Err(format!("{found:?}")),
    };
    eventually("the lock is free", is_free).await.unwrap();
}

async fn lock_becomes_free_after_a_failed_release_and_a_late_write(program: &Path) {
    let (server, direct) = start(program).await;
    let link = Link::to(&server).await;
    let client = Client::connect(Config::new([&link.endpoint])).await.unwrap();
    let lease = client.lease_grant(LeaseGrantRequest { ttl: TTL_SECS, id: 0 }).await.unwrap().id;
    let session = Session::of_lease(&client.with_timeout(Duration::from_secs(1)), lease).await.unwrap();
    client.keep_alive_once(lease).await.unwrap();

    let lock = eventually("it locks", async || session.lock(NAME).await.map_err(|error| error.to_string()));
    let lock = lock.await.unwrap();
    let key = lock.key().clone();
    let value = direct.kv().get(&key).await.unwrap().unwrap().value;
    link.set(Traffic::Breaks);
    lock.unlock().await.unwrap_err();
    for _ in 0..2 {
        session.lock(NAME).await.unwrap_err();
    }
    link.set(Traffic::Flows);
    becomes_free(&direct).await;

    // This waits until the session, too, knows that the key is deleted.
    let patient = Session::of_lease(&client, lease).await.unwrap();
    patient.lock(NAME).await.unwrap().unlock().await.unwrap();
    link.set(Traffic::Stalls);
    session.lock(NAME).await.unwrap_err();
    link.set(Traffic::Flows);
    patient.lock(NAME).await.unwrap().unlock().await.unwrap();

    // The put stands for the write of the failed call, which a slow member may propose at any time.
    direct.put(PutRequest { key, value, lease, ..put("", "") }).await.unwrap();
    becomes_free(&direct).await;
}

async fn lock_is_held_until_its_last_guard_is_gone(program: &Path) {
    let (_server, client) = start(program).await;
    let session = Session::new(&client, TTL_SECS).await.unwrap();
    let same_lease = Session::of_lease(&client, session.lease()).await.unwrap();
    let other = Session::new(&client, TTL_SECS).await.unwrap();

    let lock = session.lock(NAME).await.unwrap();
    for session in [&session, &same_lease] {
        session.lock(NAME).await.unwrap().unlock().await.unwrap();
        assert_eq!(other.try_lock(NAME).await.unwrap_err(), Error::Locked);
    }

    // This thread has no runtime.
    std::thread::spawn(|| drop(lock)).join().unwrap();
    becomes_free(&client).await;
}

async fn lock_call_that_is_canceled_spares_another_client_with_its_lease(program: &Path) {
    let (server, client) = start(program).await;
    let other = Session::new(&client, TTL_SECS).await.unwrap();
    let first = Session::new(&client, TTL_SECS).await.unwrap();
    let second_client = Client::connect(Config::new([server.endpoint()])).await.unwrap();
    let second = Session::of_lease(&second_client, first.lease()).await.unwrap();
    let key = format!("{NAME}/{:x}", first.lease());
    let held = other.lock(NAME).await.unwrap();

    // If both give up, the one that wrote last deletes the key.
    let earlier = run_until_version(first.lock(NAME), &client, &key, 1).await;
    let later = run_until_version(second.lock(NAME), &client, &key, 2).await;
    drop((earlier, later));
    reaches_version(&client, &key, 0).await;

    let earlier = run_until_version(first.lock(NAME), &client, &key, 1).await;
    let later = run_until_version(second.lock(NAME), &client, &key, 2).await;
    held.unlock().await.unwrap();
    let lock = later.await.unwrap();
    drop(earlier);

    // This call waits for the deletion that the canceled one has begun.
    let _same_lock = first.lock(NAME).await.unwrap();
    let check = TxnRequest { compare: vec![lock.is_owner()], ..TxnRequest::default() };
    assert!(client.txn(check).await.unwrap().succeeded, "the key of a held lock was deleted");
}

async fn lock_call_without_a_response_spares_another_client_with_its_lease(program: &Path) {
    let (server, direct) = start(program).await;
    let link = Link::to(&server).await;
    let client = Client::connect(Config::new([&link.endpoint])).await.unwrap();
    let owner = Session::new(&client, TTL_SECS).await.unwrap();
    let lease = owner.lease();
    let impatient = Session::of_lease(&client.with_timeout(Duration::from_secs(1)), lease).await.unwrap();
    let second = Session::of_lease(&direct, lease).await.unwrap();

    link.set(Traffic::Stalls);
    impatient.lock(NAME).await.unwrap_err();
    link.set(Traffic::Flows);

    // The put stands for the write of the failed call. Its deletion shows that the key is being watched.
    direct.kv().with_lease(lease).create(format!("{NAME}/{lease:x}"), "").await.unwrap().ok();
    becomes_free(&direct).await;

    let lock = second.lock(NAME).await.unwrap();
    let judge = Judge { client, is_held: Cell::new(false), grants: Cell::new(0) };
    for _ in 0..TURNS {
        judge.hold(lock.is_owner()).await;
    }
}

/// Returns `call`, unfinished, once `key` has this version. The bounds check the auto traits of its future.
async fn run_until_version<F>(call: F, client: &Client, key: &str, version: i64) -> Pin<Box<F>>
where
    F: Future + Send + Sync,
{
    let mut call = Box::pin(call);
    tokio::select! {
        _ = &mut call => panic!("the call did not wait"),
        () = reaches_version(client, key, version) => call,
    }
}

async fn reaches_version(client: &Client, key: &str, version: i64) {
    let has_version = async || {
        let found = client.kv().get(key).await.unwrap().map_or(0, |kv| kv.version);
        if found == version { Ok(()) } else { Err(format!("{found} instead of {version}")) }
    };
    eventually("the key has its version", has_version).await.unwrap();
}

async fn election_is_kept_until_the_leader_resigns(program: &Path) {
    let (_server, client) = start(program).await;
    let session = Session::new(&client, TTL_SECS).await.unwrap();
    let revision = session.campaign(NAME, "one").await.unwrap().revision();
    let stale = session.campaign(NAME, "two").await.unwrap();
    assert_eq!(stale.revision(), revision);

    session.campaign(NAME, "two").await.unwrap().resign().await.unwrap();
    assert_eq!(client.elected(NAME).await, Err(Error::NobodyElected));

    let office = session.campaign(NAME, "three").await.unwrap();
    stale.resign().await.unwrap();
    assert_eq!(client.elected(NAME).await.unwrap().kvs[0].value, "three");
    drop(office.resign());
    becomes_free(&client).await;
}
