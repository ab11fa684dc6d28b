//! The short forms of calls, and the constructors for transactions.

use std::path::Path;

use client::txn::{self, Equal, Greater, Less, NotEqual};
use client::{Client, Config, ErrorKind, Session};
use futures_util::StreamExt;
use proto::etcdserverpb::*;
use testkit::on_each_server;

use crate::common::{get, start};

on_each_server! {
    kv_writes_only_if_the_key_is_as_expected,
    kv_lists_pages_of_one_revision,
    txn_constructors_compare_the_field_that_they_name,
    watcher_is_a_stream_that_ends_after_a_compaction,
}

async fn kv_writes_only_if_the_key_is_as_expected(program: &Path) {
    let (_server, client) = start(program).await;
    let kv = client.kv();
    assert_eq!(kv.get("a").await, Ok(None));
    assert_eq!(kv.create("a", "").await, Ok(Ok(2)));
    assert_eq!(kv.update("a", "1", 2).await, Ok(Ok(3)));

    let current = kv.get("a").await.unwrap();
    assert_eq!(current.as_ref().unwrap().value, "1");
    assert_eq!(kv.create("a", "2").await.unwrap().unwrap_err().current, current);
    assert_eq!(kv.update("a", "2", 2).await.unwrap().unwrap_err().current, current);

    assert_eq!(kv.delete("a").await, Ok(true));
    assert_eq!(kv.delete("a").await, Ok(false));
    assert_eq!(kv.update("a", "2", 3).await.unwrap().unwrap_err().current, None);

    let session = Session::new(&client, 600).await.unwrap();
    let leased = kv.with_lease(session.lease());
    assert_eq!(leased.put("a", "1").await, Ok(5));
    assert_eq!(leased.create("b", "1").await, Ok(Ok(6)));
    session.close().await.unwrap();
    assert_eq!(kv.list("").await.unwrap().kvs, []);
}

async fn kv_lists_pages_of_one_revision(program: &Path) {
    let (server, client) = start(program).await;
    let keys = (0..100).map(|number| format!("a/{number}")).chain(["a", "a0"].map(String::from));
    let success = keys.map(|key| txn::put(key, [b'v'; 100])).collect();
    client.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();

    // The whole list is several times as large as a response may be.
    let config = Config { max_receive_bytes: 2000, ..Config::new([server.endpoint()]) };
    let reader = Client::connect(config).await.unwrap().kv();
    let writes = async {
        loop {
            client.kv().put("a/99", "changed").await.unwrap();
        }
    };
    let listing = tokio::select! {
        listing = reader.list("a/") => listing.unwrap(),
        () = writes => unreachable!(),
    };

    let whole = RangeRequest { range_end: "a0".into(), revision: listing.revision, ..get("a/") };
    assert_eq!(listing.kvs, client.range(whole).await.unwrap().kvs);
    assert_eq!(reader.list("").await.unwrap().kvs.len(), 102);
}

async fn txn_constructors_compare_the_field_that_they_name(program: &Path) {
    let (_server, client) = start(program).await;
    client.lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    for _ in 0..3 {
        client.kv().with_lease(7).put("a", "v").await.unwrap();
    }

    for (is, holds) in [(Equal, true), (NotEqual, false), (Less, false), (Greater, false)] {
        for compare in [
            txn::create_revision("a", is, 2),
            txn::version("a", is, 3),
            txn::mod_revision("a", is, 4),
            txn::lease("a", is, 7),
            txn::value("a", is, "v"),
        ] {
            let request = TxnRequest { compare: vec![compare.clone()], ..TxnRequest::default() };
            assert_eq!(client.txn(request).await.unwrap().succeeded, holds, "{compare:?}");
        }
    }
}

async fn watcher_is_a_stream_that_ends_after_a_compaction(program: &Path) {
    let (_server, client) = start(program).await;
    let kv = client.kv();
    let watcher = kv.watch("a/", 0).await.unwrap();
    for key in ["a/1", "b", "a/2"] {
        kv.put(key, "").await.unwrap();
    }
    let events = watcher.flat_map(|response| futures_util::stream::iter(response.unwrap().events));
    let keys: Vec<_> = events.map(|event| event.kv.unwrap().key).take(2).collect().await;
    assert_eq!(keys, ["a/1", "a/2"]);

    client.compact(CompactionRequest { revision: 4, physical: true }).await.unwrap();
    let watcher = kv.watch("a/", 2).await.unwrap();
    let kinds: Vec<_> = watcher.map(|response| response.unwrap_err().kind()).collect().await;
    assert_eq!(kinds, [Some(ErrorKind::Compacted)]);
}
