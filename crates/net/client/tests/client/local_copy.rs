//! A local copy equals the store after faults and compactions, and so does the sum of its changes.

use std::collections::BTreeMap;
use std::path::Path;

use client::{Client, Config, ErrorKind, txn};
use fastrand::Rng;
use proto::etcdserverpb::*;
use testkit::{eventually, on_each_server};

use crate::common::{get, start};
use crate::faults::{Cluster, Traffic};

on_each_server! {
    local_copy_equals_the_store_after_faults_and_compactions,
    local_copy_reports_a_refusal_and_recovers,
}

async fn local_copy_equals_the_store_after_faults_and_compactions(program: &Path) {
    let mut cluster = Cluster::start(program).await;
    let direct = cluster.direct.clone();
    let mut chance = Rng::with_seed(1);
    write(&direct, &mut chance).await;
    let copy = cluster.connect().await.kv().local_copy("a/").await.unwrap();
    let mut told: BTreeMap<_, _> = copy.list().kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();

    for round in 0..8 {
        cluster.set_links([Traffic::Flows, Traffic::Breaks, Traffic::Stalls][round % 3]);
        if round == 6 {
            cluster.members[chance.usize(..3)].kill();
        }
        let revision = write(&direct, &mut chance).await;
        if round % 2 == 1 {
            let compact = async || match direct.compact(CompactionRequest { revision, physical: true }).await
            {
                Err(error) if error.kind() != Some(ErrorKind::Compacted) => Err(error.to_string()),
                _ => Ok(()),
            };
            eventually("it is compacted", compact).await.unwrap();
        }
        cluster.set_links(Traffic::Flows);

        let is_equal = async || {
            let stored = direct.range(RangeRequest { range_end: "a0".into(), ..get("a/") }).await;
            let stored = stored.map_err(|error| error.to_string())?.kvs;
            if copy.list().kvs == stored { Ok(stored) } else { Err(format!("round {round}: {copy:?}")) }
        };
        let stored = eventually("the copy equals the store", is_equal).await.unwrap();
        for change in copy.changes().await.unwrap() {
            assert_ne!(change.before, change.after);
            assert_eq!(copy.get(&change.key), change.after);
            assert_eq!(told.remove(&change.key), change.before);
            told.extend(change.after.map(|kv| (change.key, kv)));
        }
        assert!(told.values().eq(&stored), "round {round}");
    }
}

/// Puts and deletes random keys inside the prefix, and one outside. Returns the last revision.
async fn write(client: &Client, chance: &mut Rng) -> i64 {
    let mut revision = 0;
    for _ in 0..6 {
        let number = chance.u8(..16);
        let success = vec![
            txn::put(format!("a/{number}"), chance.u64(..).to_string()),
            txn::delete(format!("a/{}", number + 1)),
            txn::put("b", ""),
        ];
        let request = TxnRequest { success, ..TxnRequest::default() };
        let attempt = async || client.txn(request.clone()).await.map_err(|error| error.to_string());
        revision = eventually("it is written", attempt).await.unwrap().header.unwrap().revision;
    }
    revision
}

async fn local_copy_reports_a_refusal_and_recovers(program: &Path) {
    let (server, direct) = start(program).await;
    let config =
        Config { max_receive_bytes: 1000, namespace: "app/".into(), ..Config::new([server.endpoint()]) };
    let copy = Client::connect(config).await.unwrap().kv().local_copy("").await.unwrap();

    direct.kv().put("app/a", [b'v'; 2000]).await.unwrap();
    assert!(copy.changes().await.unwrap_err().is_message_too_large());

    direct.kv().put("app/a", "small").await.unwrap();
    while copy.changes().await.is_err() {}
    assert_eq!(copy.get("a").unwrap().value, "small");
}
