//! A local copy equals the store after faults and compactions, and so does the sum of its changes.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use client::{Client, Config, ErrorKind, LocalCopy, txn};
use fastrand::Rng;
use proto::etcdserverpb::*;
use proto::mvccpb::KeyValue;
use testkit::{eventually, on_each_server};

use crate::common::start;
use crate::faults::{LinkedCluster, Traffic};

on_each_server! {
    local_copy_equals_the_store_after_faults_and_compactions,
    local_copy_reports_a_refusal_and_recovers,
}

async fn local_copy_equals_the_store_after_faults_and_compactions(program: &Path) {
    let mut cluster = LinkedCluster::start(program).await;
    let direct = cluster.direct.clone();
    let mut chance = Rng::with_seed(testkit::seeds::seed());
    write(&direct, &mut chance).await;
    let mut copies = [
        CheckedCopy::new(&cluster.connect().await, "a/").await,
        CheckedCopy::new(&cluster.gateway.connect().await, "a/").await,
    ];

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

        println!("round {round}");
        for copy in &mut copies {
            copy.comes_to_equal(&direct).await;
        }
    }
}

/// A copy, and the sum of the changes that it has reported.
pub(crate) struct CheckedCopy {
    pub copy: LocalCopy,
    prefix: &'static str,
    told: BTreeMap<Bytes, KeyValue>,
}

impl CheckedCopy {
    pub(crate) async fn new(client: &Client, prefix: &'static str) -> Self {
        let copy = client.kv().local_copy(prefix).await.unwrap();
        let told = copy.list().kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        CheckedCopy { copy, prefix, told }
    }

    /// Waits until the copy equals the store, which has changed since the last call, and checks its changes.
    pub(crate) async fn comes_to_equal(&mut self, direct: &Client) {
        let CheckedCopy { copy, prefix, told } = self;
        let is_equal = async || {
            let stored = direct.kv().list(*prefix).await.map_err(|error| error.to_string())?.kvs;
            match copy.out_of_touch() {
                None if copy.list().kvs == stored => Ok(stored),
                out_of_touch => Err(format!("{copy:?}, {out_of_touch:?}")),
            }
        };
        let stored = eventually("the copy equals the store", is_equal).await.unwrap();

        for change in copy.changes().await.unwrap() {
            assert_ne!(change.before, change.after);
            assert_eq!(copy.get(&change.key), change.after);
            assert_eq!(told.remove(&change.key), change.before);
            told.extend(change.after.map(|kv| (change.key, kv)));
        }
        assert!(told.values().eq(&stored));
    }
}

/// Puts and deletes random keys inside the prefix, and one outside. Returns the last revision.
pub(crate) async fn write(client: &Client, chance: &mut Rng) -> i64 {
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
