//! Calls to a server on loopback, at its port for clients.

use std::time::Duration;

use client::{Client, Config};
use proto::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest};

const TIMEOUT: Duration = Duration::from_secs(10);

async fn connect(port: u16) -> Result<Client, String> {
    let config = Config { call_timeout: Some(TIMEOUT), ..Config::new([format!("127.0.0.1:{port}")]) };
    Client::connect(config).await.map_err(|error| error.to_string())
}

pub(crate) async fn put(port: u16, key: &str, value: &str) -> Result<(), String> {
    let request =
        PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() };
    let response = connect(port).await?.put(request).await;
    response.map(drop).map_err(|error| error.to_string())
}

/// The values of all keys from `first` on.
pub(crate) async fn values(port: u16, first: &str) -> Result<Vec<String>, String> {
    let request =
        RangeRequest { key: first.to_owned().into(), range_end: "\0".into(), ..RangeRequest::default() };
    let response = connect(port).await?.range(request).await;
    let pairs = response.map_err(|error| error.to_string())?.kvs;
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    Ok(pairs.iter().map(|pair| text(&pair.value)).collect())
}

/// The names of all members, sorted.
pub(crate) async fn member_names(port: u16) -> Result<Vec<String>, String> {
    let request = MemberListRequest { linearizable: true };
    let response = connect(port).await?.member_list(request).await;
    let members = response.map_err(|error| error.to_string())?.members;
    let mut names: Vec<_> = members.into_iter().map(|member| member.name).collect();
    names.sort();
    Ok(names)
}
