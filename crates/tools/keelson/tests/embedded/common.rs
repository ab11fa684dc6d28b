//! Helpers that the tests share.

use std::net::SocketAddr;
use std::time::Duration;

use keelson::embed::Member;
use keelson::messages::RangeRequest;
use keelson::{Bytes, Client, Config, Error};
use testkit::server::put_request;

/// The pause between two checks of a condition.
pub(crate) const PAUSE: Duration = Duration::from_millis(5);

pub(crate) fn address(member: &Member) -> SocketAddr {
    member.endpoint().strip_prefix("http://").unwrap().parse().unwrap()
}

pub(crate) async fn connect(endpoint: &str) -> Client {
    Client::connect(Config::new([endpoint])).await.unwrap()
}

/// Returns the revision of the write.
pub(crate) async fn put(client: &Client, key: &str, value: &str) -> Result<i64, Error> {
    Ok(client.put(put_request(key, value)).await?.header.unwrap().revision)
}

pub(crate) async fn get(client: &Client, key: &str) -> Bytes {
    let range = RangeRequest { key: key.to_owned().into(), ..Default::default() };
    client.range(range).await.unwrap().kvs.remove(0).value
}
