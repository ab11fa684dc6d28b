//! Measures the memory that idle clients take in a server of this machine: first connections that have made
//! one call, then watchers without events.

use std::time::Duration;

use clap::Args;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use tokio::time::sleep;

use crate::Failure;
use crate::abuse::{RANGE, WINDOW_MAX, require_loopback};
use crate::http2::{self, Connection};
use crate::process::ServerProcess;

#[derive(Args, Clone)]
pub(crate) struct Plan {
    /// Connections that make one call each.
    #[arg(long, default_value_t = 10_000)]
    connections: usize,
    /// Watchers, each of a key of its own.
    #[arg(long, default_value_t = 100_000)]
    watchers: usize,
}

/// The connections come from this many addresses, because servers limit those of one address.
const ADDRESSES: usize = 4;
const WATCHERS_PER_STREAM: usize = 1000;
/// Creates that are sent before their responses are read.
const CREATES_AT_ONCE: usize = 100;
/// Time for the server to release memory that it needed only for a moment.
const PAUSE: Duration = Duration::from_secs(2);

const WATCH: &str = "/etcdserverpb.Watch/Watch";

pub(crate) async fn run(endpoint: &str, pid: Option<u32>, plan: Plan) -> Result<(), Failure> {
    let address = endpoint.trim_start_matches("http://");
    require_loopback(address)?;
    let server = ServerProcess::find(pid, endpoint).ok_or("the server is not running on this machine")?;
    let resident = async || {
        sleep(PAUSE).await;
        server.memory().map_or(0, |(now, _)| now)
    };
    let before = resident().await;
    let mut connections = Vec::new();
    for number in 0..plan.connections {
        let mut connection = connect(address, number).await?;
        let request = RangeRequest { key: "idle".into(), ..Default::default() };
        connection.call(RANGE, &request).await?;
        while !matches!(connection.next().await?, (http2::HEADERS, flags, _)
            if flags & http2::END_STREAM != 0)
        {}
        connections.push(connection);
    }
    let connected = resident().await;
    report("connection", plan.connections, before, connected);
    for first in (0..plan.watchers).step_by(WATCHERS_PER_STREAM) {
        let count = WATCHERS_PER_STREAM.min(plan.watchers - first);
        let mut connection = connect(address, connections.len()).await?;
        watch(&mut connection, first, count).await?;
        connections.push(connection);
    }
    report("watcher", plan.watchers, connected, resident().await);
    Ok(())
}

async fn connect(address: &str, number: usize) -> Result<Connection, Failure> {
    let from = [127, 0, 0, 1 + (number % ADDRESSES) as u8];
    Ok(Connection::connect_from(address, from.into(), WINDOW_MAX).await?)
}

/// Creates watchers on a new stream, and waits for the responses.
async fn watch(connection: &mut Connection, first: usize, count: usize) -> Result<(), Failure> {
    let stream = connection.next_stream();
    connection.send(&http2::headers_frame(stream, WATCH, 0)).await?;
    for start in (0..count).step_by(CREATES_AT_ONCE) {
        let mut missing = CREATES_AT_ONCE.min(count - start);
        let creates = (start..start + missing).flat_map(|number| {
            let create = WatchCreateRequest {
                key: format!("/registry/pods/default/{:08}", first + number).into(),
                ..Default::default()
            };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            http2::frame(http2::DATA, 0, stream, &http2::grpc_message(&request))
        });
        connection.send(&creates.collect::<Vec<u8>>()).await?;
        let mut received = Vec::new();
        while missing > 0 {
            let (kind, _, payload) = connection.next().await?;
            if kind == http2::DATA {
                received.extend(payload);
            }
            while let Some(length) = http2::grpc_message_len(&received).filter(|len| *len <= received.len()) {
                received.drain(..length);
                missing -= 1;
            }
        }
    }
    Ok(())
}

fn report(what: &str, count: usize, before: u64, after: u64) {
    if count > 0 {
        let each = after.saturating_sub(before) / count as u64;
        println!("memory per idle {what:<16}{each} bytes, {count} of them");
    }
}
