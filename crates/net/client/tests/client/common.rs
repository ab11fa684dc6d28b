//! Helpers that the tests of this crate share.

use std::path::Path;

use client::{Client, Config};
use proto::etcdserverpb::*;
use testkit::Server;
pub(crate) use testkit::server::put_request as put;

/// Starts a server, and connects a client to it.
pub(crate) async fn start(program: &Path) -> (Server, Client) {
    let server = Server::start(program, &[]).await.unwrap();
    let client = Client::connect(Config::new([server.endpoint()])).await.unwrap();
    (server, client)
}

pub(crate) fn get(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

pub(crate) fn watch(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.to_owned().into(), ..WatchCreateRequest::default() }
}
