//! The examples work, and calls continue while members fail and recover.

use std::path::Path;
use std::time::Duration;

use client::{Client, Config};
use testkit::on_each_server;
use testkit::ports::Ports;
use testkit::relay::{Mode, Relay};

use crate::common::{get, put, start};

#[allow(dead_code)]
#[path = "../../examples/counter.rs"]
mod counter;
#[allow(dead_code)]
#[path = "../../examples/follow.rs"]
mod follow;
#[allow(dead_code)]
#[path = "../../examples/worker.rs"]
mod worker;

on_each_server! {
    examples_work_on_a_real_server,
    calls_continue_while_members_fail_and_recover,
}

async fn examples_work_on_a_real_server(program: &Path) {
    let (server, client) = start(program).await;
    let endpoint = server.endpoint();
    let mut watcher = follow::follow(&client, "example/").await.unwrap();
    let counts = [(); 5].map(|()| counter::count(&endpoint));
    let mut counted = futures_util::future::try_join_all(counts).await.unwrap();
    counted.sort_unstable();
    assert_eq!(counted, [1, 2, 3, 4, 5]);
    let mut is_done = false;
    worker::work_alone(&endpoint, async || is_done = true).await.unwrap();
    assert!(is_done);
    let event = watcher.next().await.unwrap().unwrap().events.remove(0);
    assert_eq!(event.kv.unwrap().key, "example/counter");
}

async fn calls_continue_while_members_fail_and_recover(program: &Path) {
    let (server, direct) = start(program).await;
    let relay = Relay::to(&server.endpoint()).await;
    let nobody = format!("127.0.0.1:{}", Ports::next());
    let client = Client::connect(Config::new([nobody, relay.endpoint.clone()])).await.unwrap();
    client.put(put("a", "1")).await.unwrap();
    for _ in 0..4 {
        let (found, ()) = tokio::join!(client.range(get("a")), async { relay.cut() });
        assert_eq!(found.unwrap().kvs[0].value, "1");
    }
    // An added member takes over when the only other one is gone.
    client.set_endpoints(&[relay.endpoint.clone(), server.endpoint()]).unwrap();
    relay.set(Mode::Refuses);
    for _ in 0..5 {
        client.range(get("a")).await.unwrap();
    }
    assert!(direct.with_timeout(Duration::from_secs(60)).range(get("a")).await.is_ok());
}
