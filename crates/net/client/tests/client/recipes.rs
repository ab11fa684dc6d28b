//! Locks, elections and software transactions, on our server and on etcd's.

use std::path::Path;

use bytes::Bytes;
use client::{Client, Error, Isolation, Session};
use proto::etcdserverpb::*;
use testkit::{Server, on_each_server};

use crate::common::{get, put, start};

async fn sessions(program: &Path) -> (Server, Client, Session, Session) {
    let (server, client) = start(program).await;
    let first = Session::new(&client, 60).await.unwrap();
    let second = Session::new(&client, 60).await.unwrap();
    (server, client, first, second)
}

async fn keys(client: &Client, prefix: &str) -> usize {
    let range = RangeRequest {
        key: prefix.to_owned().into(),
        range_end: client::prefix_end(prefix.as_bytes()),
        ..RangeRequest::default()
    };
    client.range(range).await.unwrap().kvs.len()
}

on_each_server! {
    lock_passes_to_the_next_session_in_the_queue,
    lock_is_released_with_its_session_and_waiting_can_be_canceled,
    lock_is_not_granted_to_an_expired_session,
    election_reports_each_leader_and_value,
    stm_loses_no_concurrent_transfer,
}

async fn lock_passes_to_the_next_session_in_the_queue(program: &Path) {
    let (_server, client, first, second) = sessions(program).await;
    let lock = first.lock("a").await.unwrap();
    assert_eq!(second.try_lock("a").await.unwrap_err(), Error::Locked);
    let owner = lock.is_owner();
    let (next, ()) = tokio::join!(second.lock("a"), async { lock.unlock().await.unwrap() });
    let next = next.unwrap();
    assert_eq!(next.key(), &format!("a/{:x}", second.lease()));
    for (compare, holds) in [(owner, false), (next.is_owner(), true)] {
        let txn = TxnRequest { compare: vec![compare], ..TxnRequest::default() };
        assert_eq!(client.txn(txn).await.unwrap().succeeded, holds);
    }
}

async fn lock_is_released_with_its_session_and_waiting_can_be_canceled(program: &Path) {
    let (_server, client, first, second) = sessions(program).await;
    let lock = first.lock("a").await.unwrap();
    let mut watched = client
        .watch(WatchCreateRequest {
            key: "a/".into(),
            range_end: "a0".into(),
            ..WatchCreateRequest::default()
        })
        .await
        .unwrap();
    {
        let mut waiting = Box::pin(second.lock("a"));
        // The session joins the queue: its key appears.
        tokio::select! {
            _ = &mut waiting => panic!("it is locked"),
            seen = watched.next() => assert_eq!(seen.unwrap().unwrap().events.len(), 1),
        }
    }
    // The future was dropped, so the session leaves the queue: its key is deleted.
    assert_eq!(watched.next().await.unwrap().unwrap().events.len(), 1);
    assert_eq!(keys(&client, "a/").await, 1);
    let (next, ()) = tokio::join!(second.lock("a"), async { first.close().await.unwrap() });
    next.unwrap().unlock().await.unwrap();
    drop(lock);
}

async fn lock_is_not_granted_to_an_expired_session(program: &Path) {
    let (_server, client, first, second) = sessions(program).await;
    let _lock = first.lock("a").await.unwrap();
    let revoke = LeaseRevokeRequest { id: second.lease() };
    let (waited, revoked) = tokio::join!(second.lock("a"), client.lease_revoke(revoke));
    revoked.unwrap();
    // Either the session was in the queue, or its lease had ended before it could join.
    assert!(waited.is_err());
}

async fn election_reports_each_leader_and_value(program: &Path) {
    let (_server, client, first, second) = sessions(program).await;
    assert_eq!(client.elected("a").await.unwrap_err(), Error::NobodyElected);
    let mut followed = client.follow_election("a");
    let mut says = async || followed.next().await.unwrap().unwrap().kvs[0].value.clone();
    let (said, office) = tokio::join!(says(), first.campaign("a", "one"));
    let mut office = office.unwrap();
    assert_eq!(said, "one");
    office.proclaim("two").await.unwrap();
    assert_eq!(says().await, "two");
    assert_eq!(client.elected("a").await.unwrap().kvs[0].value, "two");
    let (next, ()) = tokio::join!(second.campaign("a", "three"), async {
        office.resign().await.unwrap();
    });
    assert_eq!(says().await, "three");
    next.unwrap().resign().await.unwrap();
}

async fn stm_loses_no_concurrent_transfer(program: &Path) {
    const ACCOUNTS: u64 = 4;
    const MOVES: u64 = 4;
    let account = |number: u64| Bytes::from(format!("account/{}", number % ACCOUNTS));
    let number = |text: &Bytes| String::from_utf8_lossy(text).parse::<i64>().unwrap();
    let (_server, client) = start(program).await;
    for isolation in [Isolation::SerializableSnapshot, Isolation::Serializable, Isolation::RepeatableReads] {
        for at in 0..ACCOUNTS {
            let key = String::from_utf8(account(at).to_vec()).unwrap();
            client.put(put(&key, "100")).await.unwrap();
        }
        let move_all = async |who: u64| {
            for turn in 0..MOVES {
                let (from, to) = (account(who + turn), account(who + turn + 1));
                let work = async |stm: &mut client::Stm| -> Result<(), Error> {
                    let (a, b) = (stm.get(from.clone()).await?, stm.get(to.clone()).await?);
                    stm.put(from.clone(), (number(&a) - 1).to_string());
                    stm.put(to.clone(), (number(&b) + 2).to_string());
                    Ok(())
                };
                client.stm(isolation, work).await.unwrap();
            }
        };
        tokio::join!(move_all(0), move_all(1), move_all(2), move_all(3));
        let mut sum = 0;
        for at in 0..ACCOUNTS {
            let key = String::from_utf8(account(at).to_vec()).unwrap();
            sum += number(&client.range(get(&key)).await.unwrap().kvs[0].value);
        }
        assert_eq!(sum, 400 + 4 * MOVES as i64, "{isolation:?}");
    }
}
