//! The leasing cache, on our server and on etcd's. The oracle: a read sees every write that was acknowledged
//! before the read began, whichever client made it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use client::leasing::Leasing;
use client::{Client, Config, Error, Session};
use futures_util::FutureExt;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::relay::{Mode, Relay};
use testkit::tools::ours;
use testkit::{Server, on_each_server};

use crate::common::{get, put, start};

const PREFIX: &str = "leasing/";

/// A client that shares the prefix and has its own connections.
async fn leasing_client(server: &Server) -> Leasing {
    let client = Client::connect(Config::new([server.endpoint()])).await.unwrap();
    Leasing::new(&client, PREFIX)
}

async fn read(leasing: &Leasing, key: &str) -> Option<String> {
    let found = leasing.range(get(key)).await.unwrap();
    let value = found.kvs.into_iter().next()?.value;
    Some(String::from_utf8(value.to_vec()).unwrap())
}

/// Reads a key until it is owned, which requires a session. Returns the lease of the owner.
async fn own(leasing: &Leasing, direct: &Client, key: &str) -> i64 {
    loop {
        read(leasing, key).await;
        let owners = direct.range(get(&format!("{PREFIX}{key}"))).await.unwrap();
        if let Some(owner) = owners.kvs.first() {
            return owner.lease;
        }
    }
}

fn delete(key: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..DeleteRangeRequest::default()
    }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

on_each_server! {
    leasing_caches_a_key_until_another_client_writes_it,
    leasing_owner_writes_without_a_revocation,
    leasing_does_not_cache_keys_with_a_lease,
    leasing_returns_the_errors_of_direct_calls,
    leasing_cache_ends_with_the_session,
    leasing_clients_read_the_same_after_every_write,
    leasing_reads_are_linearizable,
    leasing_call_that_is_canceled_blocks_no_writer,
}

async fn leasing_call_that_is_canceled_blocks_no_writer(program: &Path) {
    let (server, direct) = start(program).await;
    let (one, two) = (leasing_client(&server).await, leasing_client(&server).await);
    own(&one, &direct, "written").await;

    // Both calls take effect, and are dropped before they see their responses.
    let mut watcher = direct.kv().watch("", 0).await.unwrap();
    let mut reading = Box::pin(one.range(get("read")));
    let mut writing = Box::pin(one.put(put("written", "1")));
    let _ = (&mut reading).now_or_never();
    watcher.next().await.unwrap().unwrap();
    let _ = (&mut writing).now_or_never();
    watcher.next().await.unwrap().unwrap();
    drop((reading, writing));

    assert_eq!(read(&one, "written").await.unwrap(), "1");
    for key in ["read", "written"] {
        two.put(put(key, "2")).await.unwrap();
        assert_eq!(read(&one, key).await.unwrap(), "2");
    }
}

async fn leasing_caches_a_key_until_another_client_writes_it(program: &Path) {
    let (server, direct) = start(program).await;
    let (one, two) = (leasing_client(&server).await, leasing_client(&server).await);
    one.put(put("k", "1")).await.unwrap();
    own(&one, &direct, "k").await;
    // A write that ignores the protocol shows that the read is served from memory.
    direct.put(put("k", "2")).await.unwrap();
    assert_eq!(read(&one, "k").await.unwrap(), "1");
    let keys_only = RangeRequest { keys_only: true, ..get("k") };
    assert_eq!(one.range(keys_only).await.unwrap().kvs[0].value, "");
    let count_only = RangeRequest { count_only: true, ..get("k") };
    let counted = one.range(count_only).await.unwrap();
    assert_eq!((counted.count, counted.kvs.len()), (1, 0));

    two.put(put("k", "3")).await.unwrap();
    assert_eq!(read(&one, "k").await.unwrap(), "3");
    // A key that does not exist can be owned too.
    own(&one, &direct, "none").await;
    direct.put(put("none", "1")).await.unwrap();
    assert_eq!(read(&one, "none").await, None);
    two.put(put("none", "2")).await.unwrap();
    assert_eq!(read(&one, "none").await.unwrap(), "2");
}

async fn leasing_owner_writes_without_a_revocation(program: &Path) {
    let (server, direct) = start(program).await;
    let one = leasing_client(&server).await;
    own(&one, &direct, "k").await;
    let inside = async || direct.range(get("leasing/k")).await.unwrap().kvs[0].clone();
    let before = inside().await;
    for value in ["1", "2"] {
        let done = one.put(put("k", value)).await.unwrap();
        let found = one.range(get("k")).await.unwrap();
        let revision = done.header.unwrap().revision;
        assert_eq!((&*found.kvs[0].value, found.kvs[0].mod_revision), (value.as_bytes(), revision));
    }
    let found = one.range(get("k")).await.unwrap();
    assert_eq!(found.kvs[0].version, 2, "nothing is written twice");
    let done = one.delete_range(delete("k", "")).await.unwrap();
    assert_eq!(done.deleted, 1);
    assert_eq!(read(&one, "k").await, None);
    assert_eq!(inside().await, before, "it was never given back");
}

async fn leasing_does_not_cache_keys_with_a_lease(program: &Path) {
    let (server, direct) = start(program).await;
    let one = leasing_client(&server).await;
    own(&one, &direct, "k").await;
    direct.lease_grant(LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap();
    let leased = PutRequest { lease: 7, ..put("k", "1") };
    one.put(leased).await.unwrap();
    assert_eq!(read(&one, "k").await.unwrap(), "1");
    direct.lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    assert_eq!(read(&one, "k").await, None);
}

async fn leasing_returns_the_errors_of_direct_calls(program: &Path) {
    let (server, direct) = start(program).await;
    let one = leasing_client(&server).await;
    own(&one, &direct, "k").await;
    let leased = PutRequest { lease: 8, ..put("k", "1") };
    for refused in [leased.clone(), put("", "1")] {
        let (ours, theirs) = (one.put(refused.clone()).await, direct.put(refused).await);
        assert_eq!(ours.unwrap_err(), theirs.unwrap_err());
    }
    assert_eq!(read(&one, "k").await, None);
    own(&one, &direct, "k").await;
}

async fn leasing_cache_ends_with_the_session(program: &Path) {
    let (server, direct) = start(program).await;
    let (one, two) = (leasing_client(&server).await, leasing_client(&server).await);
    one.put(put("k", "1")).await.unwrap();
    let lease = own(&one, &direct, "k").await;
    direct.lease_revoke(LeaseRevokeRequest { id: lease }).await.unwrap();
    two.put(put("k", "2")).await.unwrap();
    // The client learns a moment later that its lease has ended.
    while read(&one, "k").await.unwrap() != "2" {}
    // The client starts a new session by itself.
    assert_ne!(own(&one, &direct, "k").await, lease);
}

#[tokio::test]
async fn session_expires_without_confirmed_renewals() {
    let (server, _) = start(ours()).await;
    let relay = Relay::to(&server.endpoint()).await;
    let client = Client::connect(Config::new([&*relay.endpoint])).await.unwrap();
    let session = Session::new(&client, 2).await.unwrap();
    relay.set(Mode::Refuses);
    let end = session.ended().await;
    assert!(!session.lasts() && matches!(end, Error::LeaseSilent { .. }), "{end}");
}

/// Two clients make random writes. After each write, both read all keys.
async fn leasing_clients_read_the_same_after_every_write(program: &Path) {
    const STEPS: usize = 120;
    let keys = ["a", "b", "c"];
    let (server, direct) = start(program).await;
    let clients = [leasing_client(&server).await, leasing_client(&server).await];
    for leasing_client in &clients {
        own(leasing_client, &direct, "a").await;
        leasing_client.delete_range(delete("a", "")).await.unwrap();
    }
    let mut chance = StdRng::seed_from_u64(11);
    let mut model = BTreeMap::new();
    for step in 0..STEPS {
        let who = &clients[chance.random_range(0..2)];
        let key = keys[chance.random_range(0..keys.len())];
        let value = step.to_string();
        match chance.random_range(0..5) {
            0 | 1 => {
                who.put(put(key, &value)).await.unwrap();
                model.insert(key, value);
            }
            2 => {
                let done = who.delete_range(delete(key, "")).await.unwrap();
                assert_eq!(done.deleted > 0, model.remove(key).is_some());
            }
            3 => {
                let end = ["c", "d", "\0"][chance.random_range(0..3)];
                // A range without an end also contains the owner keys.
                who.delete_range(delete(key, end)).await.unwrap();
                model.retain(|known, _| *known < key || *known >= end && end != "\0");
            }
            _ => {
                let is_there = Compare {
                    key: key.into(),
                    result: CompareResult::Greater.into(),
                    target: CompareTarget::Version.into(),
                    target_union: Some(TargetUnion::Version(0)),
                    ..Compare::default()
                };
                let txn = TxnRequest {
                    compare: vec![is_there],
                    success: vec![
                        op(Request::RequestPut(put(key, &value))),
                        op(Request::RequestRange(get(key))),
                    ],
                    failure: vec![op(Request::RequestDeleteRange(delete("b", "d")))],
                };
                let done = who.txn(txn).await.unwrap();
                assert_eq!(done.succeeded, model.contains_key(key));
                assert_eq!(done.responses.len(), if done.succeeded { 2 } else { 1 });
                if done.succeeded {
                    model.insert(key, value);
                } else {
                    model.retain(|known, _| *known < "b");
                }
            }
        }
        for (leasing_client, key) in
            clients.iter().flat_map(|leasing_client| keys.map(|key| (leasing_client, key)))
        {
            assert_eq!(read(leasing_client, key).await.as_ref(), model.get(key), "step {step}, {key}");
        }
    }
}

/// Three clients write in turn, while all of them read.
async fn leasing_reads_are_linearizable(program: &Path) {
    const WRITES: u64 = 60;
    let (server, direct) = start(program).await;
    let clients =
        [leasing_client(&server).await, leasing_client(&server).await, leasing_client(&server).await];
    for leasing_client in &clients {
        own(leasing_client, &direct, "shared").await;
        leasing_client.put(put("shared", "0")).await.unwrap();
    }
    let acknowledged = AtomicU64::new(0);
    let write = async {
        for number in 1..=WRITES {
            let leasing_client = &clients[(number % 3) as usize];
            leasing_client.put(put("shared", number.to_string())).await.unwrap();
            acknowledged.store(number, Ordering::SeqCst);
        }
    };
    let follow = async |leasing_client: &Leasing| {
        let mut seen = 0;
        while seen < WRITES {
            let before = acknowledged.load(Ordering::SeqCst);
            let now = read(leasing_client, "shared").await.unwrap().parse().unwrap();
            assert!(now >= before.max(seen), "{now} after {before} and {seen}");
            seen = now;
            tokio::task::yield_now().await;
        }
    };
    let [one, two, three] = &clients;
    tokio::join!(write, follow(one), follow(two), follow(three));
}
