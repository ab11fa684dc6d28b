//! Calls and the client's own watches leave a member that has no leader, or wait for one.

use std::path::Path;
use std::time::Duration;

use client::{Client, Config, ErrorKind, Session};
use proto::etcdserverpb::{RangeRequest, StatusRequest};
use testkit::{Cluster, eventually, on_each_server};

use crate::common::{get, put, start, watch};
use crate::faults::{Gateway, Link, Traffic};
use crate::local_copy::CheckedCopy;

on_each_server! {
    client_leaves_a_member_without_a_leader,
    waiters_outlast_an_outage_that_is_longer_than_their_timeout,
}

/// The healthy member is a cluster of its own, so that its keys show where a call has gone.
async fn client_leaves_a_member_without_a_leader(program: &Path) {
    let [cut_off, mut peer] = Cluster::start(&[program; 2], &[]).await.unwrap().into_members();
    let (healthy, at_healthy) = start(program).await;
    let endpoints = [cut_off.endpoint(), healthy.endpoint()];
    let connect = async || Client::connect(Config::new([cut_off.endpoint()])).await.unwrap();
    let at_cut_off = connect().await;
    at_cut_off.put(put("a/old", "")).await.unwrap();

    // These clients must begin at the first member, even if its handshake is slow.
    healthy.freeze().unwrap();
    let gateways = [Gateway::to(program, &endpoints), Gateway::to(program, &endpoints)];
    let mut copy = CheckedCopy::new(&gateways[0].connect().await, "a/").await;
    let behind_gateway = gateways[1].connect().await;
    assert!(copy.copy.get("a/old").is_some() && behind_gateway.kv().get("a/old").await.unwrap().is_some());
    healthy.thaw().unwrap();

    let watching = connect().await;
    let mut watcher = watching.watch_with_quorum(watch("a/new")).await.unwrap();
    let mut strict = at_cut_off.requiring_leader().watch_with_quorum(watch("a/new")).await.unwrap();
    let _old = Session::new(&at_cut_off, 3600).await.unwrap().campaign("job", "old").await.unwrap();
    let _new = Session::new(&at_healthy, 3600).await.unwrap().campaign("job", "new").await.unwrap();
    let mut followed = watching.follow_election("job");
    assert_eq!(followed.next().await.unwrap().unwrap().kvs[0].value, "old");
    watching.set_endpoints(&endpoints).unwrap();

    peer.kill();
    loses_its_leader(&at_cut_off).await;

    // Each write succeeds, and takes effect once.
    let writing = Client::connect(Config::new(&endpoints)).await.unwrap();
    for endpoint in &endpoints {
        writing.at(endpoint).unwrap().reached().await.unwrap();
    }
    for _ in 0..10 {
        writing.put(put("a/new", "")).await.unwrap();
    }
    assert_eq!(at_healthy.kv().get("a/new").await.unwrap().unwrap().version, 10);
    let write = async || behind_gateway.put(put("b", "")).await.map_err(|error| error.to_string());
    eventually("a write passes the gateway", write).await.unwrap();

    copy.comes_to_equal(&at_healthy).await;
    assert!(!watcher.next().await.unwrap().unwrap().events.is_empty());
    assert_eq!(followed.next().await.unwrap().unwrap().kvs[0].value, "new");

    // A client that has no other member still gets what needs no leader.
    assert_eq!(strict.next().await.unwrap().unwrap_err().kind(), Some(ErrorKind::NoLeader));
    let found = at_cut_off.range(RangeRequest { serializable: true, ..get("a/old") }).await.unwrap();
    assert_eq!(found.kvs.len(), 1);
}

async fn waiters_outlast_an_outage_that_is_longer_than_their_timeout(program: &Path) {
    let [member, peer] = Cluster::start(&[program; 2], &[]).await.unwrap().into_members();
    let direct = Client::connect(Config::new([member.endpoint()])).await.unwrap();
    let office = Session::new(&direct, 3600).await.unwrap().campaign("job", "old").await.unwrap();
    let link = Link::to(&member).await;
    let patient = Client::connect(Config::new([&link.endpoint])).await.unwrap();
    let client = patient.with_timeout(Duration::from_secs(1));

    // On a slow machine, the first calls may time out.
    let begin = async || {
        let mut followed = client.follow_election("job");
        followed.next().await.unwrap().map_err(|error| error.to_string())?;
        let copy = client.kv().local_copy("job").await.map_err(|error| error.to_string())?;
        let session = Session::new(&client, 3600).await.map_err(|error| error.to_string())?;
        let key = format!("job/{:x}", session.lease());
        let waiter = tokio::spawn(async move { session.lock("job").await });
        while patient.kv().get(&key).await.unwrap().is_none() && !waiter.is_finished() {}
        patient.put(put("round-trip", "")).await.unwrap();
        if waiter.is_finished() { Err(format!("{:?}", waiter.await)) } else { Ok((followed, copy, waiter)) }
    };
    let (mut followed, copy, waiter) = eventually("the waiters have begun", begin).await.unwrap();
    let follower = tokio::spawn(async move { followed.next().await });

    // The watches resume while the member still believes in its leader, so the reads after them time out.
    link.set(Traffic::Breaks);
    client.with_timeout(Duration::from_millis(50)).range(get("any")).await.unwrap_err();
    peer.freeze().unwrap();
    link.set(Traffic::Flows);
    loses_its_leader(&direct).await;
    client.range(get("any")).await.unwrap_err();
    peer.thaw().unwrap();

    let write = async || direct.put(put("any", "")).await.map_err(|error| error.to_string());
    eventually("the cluster is back", write).await.unwrap();
    office.resign().await.unwrap();
    let lock = waiter.await.unwrap().unwrap();
    assert_eq!(follower.await.unwrap().unwrap().unwrap().kvs[0].key, lock.key());
    while copy.list().kvs.iter().map(|kv| &kv.key).ne([lock.key()]) {
        copy.changes().await.unwrap();
    }
}

async fn loses_its_leader(member: &Client) {
    let has_no_leader = async || match member.status(StatusRequest {}).await.unwrap().leader {
        0 => Ok(()),
        leader => Err(format!("{leader:x} leads")),
    };
    eventually("the member has no leader", has_no_leader).await.unwrap();
}
