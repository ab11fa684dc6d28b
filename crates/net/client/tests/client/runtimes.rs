//! A client in tests that change tokio's clock, or have a runtime each.

use std::time::Duration;

use client::{Client, Config, Error};
use testkit::tools::ours;
use tokio::runtime::Runtime;
use tokio::time;

use crate::common::{get, put, start, watch};

#[tokio::test]
async fn timeout_follows_the_clock_of_tokio() {
    let (_server, client) = start(ours()).await;
    client.reached().await.unwrap();
    time::pause();
    time::advance(Duration::from_hours(1)).await;
    time::resume();
    client.with_timeout(Duration::from_secs(600)).put(put("a", "1")).await.unwrap();
}

#[test]
fn client_is_closed_after_its_runtime() {
    let runtime = Runtime::new().unwrap();
    let (server, _) = runtime.block_on(start(ours()));
    let client = Runtime::new().unwrap().block_on(async {
        let client = Client::connect(Config::new([server.endpoint()])).await.unwrap();
        client.range(get("a")).await.unwrap();
        client
    });

    runtime.block_on(async {
        assert_eq!(client.range(get("a")).await, Err(Error::Closed));
        assert_eq!(client.watch(watch("a")).await.unwrap_err(), Error::Closed);
        assert_eq!(client.keep_alive_once(7).await, Err(Error::Closed));
        client.reached().await.unwrap_err();
    });
}
