//! Sessions, watches and handshakes leave a member that falls silent.

use std::io::{ErrorKind, Read};
use std::path::Path;
use std::time::Duration;

use client::{Client, Config};
use proto::etcdserverpb::LeaseGrantRequest;
use testkit::on_each_server;
use tokio::net::TcpListener;

use crate::common::{put, start, watch};
use crate::faults::{Link, Traffic};

on_each_server! {
    lease_is_renewed_elsewhere_when_its_member_is_silent,
    lease_is_renewed_by_a_late_response,
    watch_resumes_elsewhere_when_its_member_is_silent,
    connection_is_opened_again_while_its_handshake_is_silent,
}

/// This is shorter than pings take to end a connection.
const LEASE: LeaseGrantRequest = LeaseGrantRequest { ttl: 12, id: 7 };

async fn lease_is_renewed_elsewhere_when_its_member_is_silent(program: &Path) {
    let (server, direct) = start(program).await;
    let link = Link::to(&server).await;
    let client = Client::connect(Config::new([&link.endpoint])).await.unwrap();
    direct.lease_grant(LEASE).await.unwrap();
    let mut kept = client.keep_alive(LEASE.id).await.unwrap();
    kept.next().await.unwrap().unwrap();

    client.set_endpoints(&[&link.endpoint, &server.endpoint()]).unwrap();
    link.set(Traffic::Stalls);
    for _ in 0..2 {
        kept.next().await.unwrap().unwrap();
    }

    // Other calls avoid the silent member too.
    for _ in 0..2 {
        client.put(put("a", "1")).await.unwrap();
    }
}

async fn lease_is_renewed_by_a_late_response(program: &Path) {
    let (server, direct) = start(program).await;
    let link = Link::to(&server).await;
    direct.lease_grant(LEASE).await.unwrap();

    // Only the first connection is passed on, so no new stream can confirm the lease.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::connect(Config::new([listener.local_addr().unwrap().to_string()])).await.unwrap();
    let (mut near, _) = listener.accept().await.unwrap();
    let mut far = tokio::net::TcpStream::connect(&link.endpoint).await.unwrap();
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
    client.reached().await.unwrap();

    link.set(Traffic::Stalls);
    let mut kept = client.keep_alive(LEASE.id).await.unwrap();
    let _second_connection = listener.accept().await.unwrap();
    link.set(Traffic::Flows);
    assert_eq!(kept.next().await.unwrap().unwrap().ttl, LEASE.ttl);
}

async fn watch_resumes_elsewhere_when_its_member_is_silent(program: &Path) {
    let (server, direct) = start(program).await;
    let link = Link::to(&server).await;
    // The default timeout would only make the test longer.
    let config = Config { keep_alive_timeout: Duration::from_secs(2), ..Config::new([&link.endpoint]) };
    let client = Client::connect(config).await.unwrap();
    let mut watcher = client.watch(watch("a")).await.unwrap();

    client.set_endpoints(&[&link.endpoint, &server.endpoint()]).unwrap();
    link.set(Traffic::Stalls);
    direct.put(put("a", "1")).await.unwrap();
    assert_eq!(watcher.next().await.unwrap().unwrap().events.len(), 1);
}

/// The listener stands for a gateway whose first member hangs.
async fn connection_is_opened_again_while_its_handshake_is_silent(program: &Path) {
    let (server, _) = start(program).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::connect(Config::new([listener.local_addr().unwrap().to_string()])).await.unwrap();
    let (silent, _) = listener.accept().await.unwrap();
    let (mut near, _) = listener.accept().await.unwrap();

    // The first attempt is still open, so the client has not waited for its timeout.
    let mut silent = silent.into_std().unwrap();
    assert_eq!(silent.read_to_end(&mut vec![]).unwrap_err().kind(), ErrorKind::WouldBlock);

    let mut far = tokio::net::TcpStream::connect(server.address()).await.unwrap();
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
    client.put(put("a", "1")).await.unwrap();
}
