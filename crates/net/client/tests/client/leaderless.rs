//! Calls and the client's own watches leave a member that has no leader.

use std::path::Path;

use client::{Client, Config, ErrorKind, Session};
use proto::etcdserverpb::{RangeRequest, StatusRequest};
use testkit::server::Server;
use testkit::{eventually, on_each_server};

use crate::common::{get, put, start, watch};
use crate::faults::Gateway;
use crate::local_copy::CheckedCopy;

on_each_server! {
    client_leaves_a_member_without_a_leader,
}

/// The healthy member is a cluster of its own, so that its keys show where a call has gone.
async fn client_leaves_a_member_without_a_leader(program: &Path) {
    let [cut_off, mut peer] = Server::start_pair(program, |_| ()).await.unwrap();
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
    let has_no_leader = async || match at_cut_off.status(StatusRequest {}).await.unwrap().leader {
        0 => Ok(()),
        leader => Err(format!("{leader:x} leads")),
    };
    eventually("the member has no leader", has_no_leader).await.unwrap();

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
