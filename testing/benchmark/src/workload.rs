//! The workloads: puts, updates, ranges, watches and leases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::lease_client::LeaseClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, request_op,
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::load::{Clients, Load};
use crate::report::Measured;
use crate::values::Content;
use crate::{Failure, Keys};

/// Requests that wait to be sent on a keep-alive stream. A caller waits for each response, so there is at
/// most one.
const STREAM_BUFFER: usize = 1;

impl Keys {
    /// The key of request `number`.
    fn key(&self, number: u64) -> Bytes {
        let (space, number) = (self.key_space_size.max(1), self.first_key + number);
        let chosen = if self.sequential_keys { number % space } else { scatter(number) % space };
        numbered_key(chosen, self.key_size)
    }

    /// The put of request `number`. `fixed` is the value for `Content::Fixed`, which all puts share.
    fn put(&self, number: u64, fixed: &Bytes) -> PutRequest {
        PutRequest {
            key: self.key(number),
            value: match self.values {
                Content::Fixed => fixed.clone(),
                content => content.value(self.first_key + number, self.val_size),
            },
            ..Default::default()
        }
    }
}

/// A number as a key of `size` digits with leading zeros, so that keys sort like numbers.
fn numbered_key(number: u64, size: usize) -> Bytes {
    let digits = format!("{number:0size$}");
    Bytes::from(digits[digits.len() - size.max(1)..].to_owned())
}

/// Maps a request number to a pseudorandom one (splitmix64), so that every run uses the same keys.
fn scatter(number: u64) -> u64 {
    types::random::nth(0, number)
}

/// Sends puts, either one by one or in transactions of `txn_ops`.
pub(crate) async fn put(
    load: &Load,
    clients: &Clients,
    keys: Keys,
    txn_ops: Option<u64>,
) -> Result<(), Failure> {
    let fixed = Content::Fixed.value(0, keys.val_size);
    let (total, rate) = (keys.total, keys.rate);
    let measured = load
        .run(clients, total, rate, |caller| {
            let (clients, keys, fixed) = (clients.clone(), keys.clone(), fixed.clone());
            move |number| {
                let mut kv = KvClient::new(clients.request_channel(caller, number));
                let (keys, fixed) = (keys.clone(), fixed.clone());
                let put = move |number| keys.put(number, &fixed);
                async move {
                    match txn_ops {
                        None => kv.put(put(number)).await.map(drop),
                        Some(ops) => {
                            kv.txn(txn_of_puts((0..ops).map(|op| put(number * ops + op)))).await.map(drop)
                        }
                    }
                }
            }
        })
        .await?;
    measured.print(if txn_ops.is_some() { "txn" } else { "put" }, &load.servers);
    Ok(())
}

pub(crate) fn txn_of_puts(puts: impl Iterator<Item = PutRequest>) -> TxnRequest {
    let operation = |put| RequestOp { request: Some(request_op::Request::RequestPut(put)) };
    TxnRequest { success: puts.map(operation).collect(), ..Default::default() }
}

/// Writes keys as Kubernetes updates objects: on condition that the key has the mod revision last seen.
pub(crate) async fn update(load: &Load, clients: &Clients, keys: Keys) -> Result<(), Failure> {
    let fixed = Content::Fixed.value(0, keys.val_size);
    let revisions = Arc::new(mod_revisions(clients.channel(0), &keys).await?);
    let measured = load
        .run(clients, keys.total, keys.rate, |caller| {
            let (clients, keys) = (clients.clone(), keys.clone());
            let (fixed, revisions) = (fixed.clone(), revisions.clone());
            move |number| {
                let channel = clients.request_channel(caller, number);
                let (put, revisions) = (keys.put(number, &fixed), revisions.clone());
                async move { update_key(channel, &put, &revisions[&put.key]).await }
            }
        })
        .await?;
    measured.print("txn", &load.servers);
    Ok(())
}

/// The mod revision of each key that the load writes; 0 if the key does not exist.
async fn mod_revisions(channel: Channel, keys: &Keys) -> Result<BTreeMap<Bytes, AtomicI64>, Failure> {
    let mut revisions: BTreeMap<_, _> =
        (0..keys.total).map(|number| (keys.key(number), AtomicI64::new(0))).collect();
    let all = RangeRequest {
        key: "0".into(),
        // Keys consist of digits, and the colon follows the 9.
        range_end: ":".into(),
        keys_only: true,
        ..Default::default()
    };
    let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    for found in kv.range(all).await?.into_inner().kvs {
        if let Some(revision) = revisions.get_mut(&found.key) {
            *revision.get_mut() = found.mod_revision;
        }
    }
    Ok(revisions)
}

/// Repeats the transaction until no other caller has written the key in between.
pub(crate) async fn update_key(
    channel: Channel,
    put: &PutRequest,
    known: &AtomicI64,
) -> Result<(), tonic::Status> {
    let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut revision = known.load(Ordering::Relaxed);
    loop {
        let response = kv.txn(conditional_put(put.clone(), revision)).await?.into_inner();
        if response.succeeded {
            known.fetch_max(response.header.map_or(0, |header| header.revision), Ordering::Relaxed);
            return Ok(());
        }
        let Some(Response::ResponseRange(range)) = response.responses.into_iter().find_map(|op| op.response)
        else {
            return Err(tonic::Status::internal("the failed transaction has not read the key"));
        };
        revision = range.kvs.first().map_or(0, |found| found.mod_revision);
    }
}

/// A transaction that writes a key if it has this mod revision, and reads it otherwise.
pub(crate) fn conditional_put(put: PutRequest, mod_revision: i64) -> TxnRequest {
    let compare = Compare {
        key: put.key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Default::default()
    };
    let read = RangeRequest { key: put.key.clone(), ..Default::default() };
    TxnRequest {
        compare: vec![compare],
        failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(read)) }],
        ..txn_of_puts([put].into_iter())
    }
}

/// The range requests of a load.
#[derive(Clone)]
pub(crate) struct Range {
    /// The first key. `{}` in it is replaced by a number below `key_space_size`.
    pub key: String,
    pub range_end: Option<String>,
    pub limit: i64,
    pub serializable: bool,
    pub key_space_size: u64,
    /// Least number of digits of that number.
    pub key_size: usize,
}

/// Sends range requests.
pub(crate) async fn range(
    load: &Load,
    clients: &Clients,
    range: Range,
    total: u64,
    rate: u64,
) -> Result<(), Failure> {
    let measured = load
        .run(clients, total, rate, |caller| {
            let (clients, range) = (clients.clone(), range.clone());
            move |number| {
                let channel = clients.request_channel(caller, number);
                let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
                let chosen = scatter(number) % range.key_space_size.max(1);
                let digits = format!("{chosen:0size$}", size = range.key_size);
                let request = RangeRequest {
                    key: range.key.replace("{}", &digits).into(),
                    range_end: range.range_end.clone().unwrap_or_default().into(),
                    limit: range.limit,
                    serializable: range.serializable,
                    ..Default::default()
                };
                async move { kv.range(request).await.map(drop) }
            }
        })
        .await?;
    measured.print("range", &load.servers);
    Ok(())
}

/// The watchers of a load, and the writes that they receive.
pub(crate) struct Watch {
    pub streams: usize,
    /// Watchers on each stream.
    pub per_stream: usize,
    /// Number of watched keys. They are assigned to the watchers in turn.
    pub keys: usize,
    pub puts: u64,
    /// Writes per second; 0 is no limit.
    pub rate: u64,
    pub val_size: usize,
}

impl Watch {
    fn key(&self, number: usize) -> Bytes {
        Bytes::from(format!("watched/{number:08}"))
    }

    /// The number of watchers of key `number`.
    fn watchers_of(&self, number: usize) -> u64 {
        let watchers = self.streams * self.per_stream;
        (watchers / self.keys + usize::from(number < watchers % self.keys)) as u64
    }
}

/// Opens the watchers, writes, and waits until every watcher has seen every write of its key. Each
/// value carries the time of its put, so the latencies are those from put to event.
pub(crate) async fn watch(load: &Load, clients: &Clients, plan: Watch) -> Result<(), Failure> {
    let start = Instant::now();
    let received = Arc::new(AtomicU64::new(0));
    let (latency_in, mut latency_out) = mpsc::channel::<Vec<Duration>>(plan.streams.max(1));
    let expected: u64 = (0..plan.puts).map(|put| plan.watchers_of(put as usize % plan.keys)).sum();
    let done = tokio::sync::watch::channel(());
    for stream in 0..plan.streams {
        let (requests, feed) = mpsc::channel(plan.per_stream.max(1));
        for watcher in 0..plan.per_stream {
            let key = plan.key((stream * plan.per_stream + watcher) % plan.keys);
            let create = WatchCreateRequest { key, ..Default::default() };
            requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await?;
        }
        let mut responses =
            WatchClient::new(clients.channel(stream)).watch(ReceiverStream::new(feed)).await?.into_inner();
        for _ in 0..plan.per_stream {
            let response = responses.message().await?.ok_or("the watch stream ended early")?;
            if !response.created || response.canceled {
                return Err(format!("the server refused a watcher: {response:?}").into());
            }
        }
        let (received, latency_in, mut done) = (received.clone(), latency_in.clone(), done.1.clone());
        tokio::spawn(async move {
            let _keep_open = requests;
            let mut latencies = Vec::new();
            loop {
                let response = tokio::select! {
                    response = responses.next() => response,
                    _ = done.changed() => break,
                };
                let Some(Ok(response)) = response else { break };
                for event in &response.events {
                    let sent = event.kv.as_ref().and_then(|kv| kv.value.first_chunk::<8>().copied());
                    let sent = Duration::from_nanos(sent.map_or(0, u64::from_be_bytes));
                    latencies.push(start.elapsed().saturating_sub(sent));
                }
                received.fetch_add(response.events.len() as u64, Ordering::Release);
            }
            let _ = latency_in.send(latencies).await;
        });
    }
    drop(latency_in);

    let cpu_before = crate::process::cpu(&load.servers);
    let began = Instant::now();
    let keys: Arc<Vec<Bytes>> = Arc::new((0..plan.keys).map(|number| plan.key(number)).collect());
    let val_size = plan.val_size.max(8);
    let puts = load
        .run(clients, plan.puts, plan.rate, |caller| {
            let kv = KvClient::new(clients.channel(caller));
            let keys = keys.clone();
            move |number| {
                let mut kv = kv.clone();
                let key = keys[number as usize % keys.len()].clone();
                let mut value = vec![b'v'; val_size];
                value[..8].copy_from_slice(&(start.elapsed().as_nanos() as u64).to_be_bytes());
                let put = PutRequest { key, value: value.into(), ..Default::default() };
                async move { kv.put(put).await.map(drop) }
            }
        })
        .await?;
    if puts.failed.0 > 0 {
        return Err(format!("{} puts failed: {}", puts.failed.0, puts.failed.1.unwrap_or_default()).into());
    }
    let bar = load.bar(expected);
    while received.load(Ordering::Acquire) < expected {
        bar.set_position(received.load(Ordering::Acquire));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    bar.finish_and_clear();
    let elapsed = began.elapsed();
    let server_cpu = load.cpu_since(cpu_before);
    done.0.send_replace(());
    let mut latencies = Vec::with_capacity(expected as usize);
    while let Some(of_stream) = latency_out.recv().await {
        latencies.extend(of_stream);
    }
    puts.print("put", &[]);
    println!();
    Measured { latencies, elapsed, server_cpu, counts: Vec::new(), failed: (0, None) }
        .print("event", &load.servers);
    Ok(())
}

/// Grants leases that do not expire during the load.
pub(crate) async fn lease_grant(
    load: &Load,
    clients: &Clients,
    total: u64,
    rate: u64,
) -> Result<(), Failure> {
    let measured = load
        .run(clients, total, rate, |caller| {
            let leases = LeaseClient::new(clients.channel(caller));
            move |_| {
                let mut leases = leases.clone();
                let request = LeaseGrantRequest { ttl: 3600, id: 0 };
                async move { leases.lease_grant(request).await.map(drop) }
            }
        })
        .await?;
    measured.print("grant", &load.servers);
    Ok(())
}

/// Renews leases. Each caller has a lease and a stream of its own.
pub(crate) async fn lease_keepalive(
    load: &Load,
    clients: &Clients,
    total: u64,
    rate: u64,
) -> Result<(), Failure> {
    let mut sessions = Vec::new();
    for caller in 0..clients.callers() {
        let mut client = LeaseClient::new(clients.channel(caller));
        let lease = client.lease_grant(LeaseGrantRequest { ttl: 100, id: 0 }).await?.into_inner().id;
        let (requests, feed) = mpsc::channel(STREAM_BUFFER);
        requests.send(LeaseKeepAliveRequest { id: lease }).await?;
        let mut responses = client.lease_keep_alive(ReceiverStream::new(feed)).await?.into_inner();
        responses.message().await?;
        sessions.push((lease, requests, Arc::new(tokio::sync::Mutex::new(responses))));
    }
    let measured = load
        .run(clients, total, rate, |caller| {
            let (lease, requests, responses) = sessions[caller].clone();
            move |_| {
                let (requests, responses) = (requests.clone(), responses.clone());
                async move {
                    let gone = || tonic::Status::unavailable("the keep-alive stream ended");
                    requests.send(LeaseKeepAliveRequest { id: lease }).await.map_err(|_| gone())?;
                    match responses.lock().await.message().await? {
                        Some(response) if response.ttl > 0 => Ok(()),
                        Some(_) => Err(tonic::Status::not_found("the lease has expired")),
                        None => Err(gone()),
                    }
                }
            }
        })
        .await?;
    measured.print("keepalive", &load.servers);
    Ok(())
}
