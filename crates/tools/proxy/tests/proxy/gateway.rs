//! `etcd gateway` with servers of Keelson and of etcd.

use std::path::Path;
use std::time::Duration;

use client::{Client, Config};
use proto::etcdserverpb::{PutRequest, RangeRequest};
use proxy::gateway;
use testkit::ports::Ports;
use testkit::{Server, on_each_server};
use tokio::sync::oneshot;

async fn start(endpoints: Vec<String>) -> String {
    let listen = format!("127.0.0.1:{}", Ports::next());
    let config = gateway::Config {
        listen: listen.clone(),
        endpoints,
        discovery: None,
        retry_delay: Duration::from_millis(20),
    };
    let (ready, listens) = oneshot::channel();
    let ready = || ready.send(()).unwrap();
    tokio::spawn(async { gateway::run(config, ready).await.unwrap() });
    listens.await.unwrap();
    listen
}

on_each_server! {
    gateway_skips_unreachable_members,
}

async fn gateway_skips_unreachable_members(program: &Path) {
    let mut server = Server::start(program, &[]).await.unwrap();
    let nobody = format!("127.0.0.1:{}", Ports::next());
    let through = start(vec![nobody, format!("http://{}", server.endpoint())]).await;
    // One of the endpoints can't be reached, but every connection works.
    for _ in 0..4 {
        let client = Client::connect(Config::new([&*through])).await.unwrap();
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        client.put(put).await.unwrap();
    }
    let client = Client::connect(Config::new([&*through])).await.unwrap();
    let range = RangeRequest { key: "a".into(), ..RangeRequest::default() };
    assert_eq!(client.range(range.clone()).await.unwrap().kvs[0].version, 4);
    // A member that could not be reached is used again after it has restarted.
    server.kill();
    let away = Client::connect(Config::new([&*through])).await.unwrap();
    assert!(away.with_timeout(Duration::from_millis(200)).range(range.clone()).await.is_err());
    server.launch().await.unwrap();
    assert_eq!(client.range(range).await.unwrap().kvs[0].version, 4);
}
