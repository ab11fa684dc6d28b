//! `etcdserverpb.KV`.
//!
//! Reads use a view of the store and run on the connection's thread. If a read is large or has to wait for
//! the disk, it moves to the blocking thread pool. Writes go through the log.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::Identity;
use bytes::Bytes;
use futures_util::FutureExt;
use grpc::encoded::etcdserverpb::kv_server;
use mvcc::{Cursor, RangeError, RangeOptions, RangeResult, ReadError, SortTarget, View, Wait, sort_piece};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest,
    TxnRequest,
};
use proto::otlp::any_value::Value;
use proto::raw;
use state_machine::{Operations, Outcome, check, keys, wrapped};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};
use types::{ErrorKind, KeyRange};

use super::{blocking, complete_header, status, unexpected_outcome};
use crate::access::{self, Head};
use crate::admission::fair_pool::{Kind, Requester};
use crate::admission::large_reads::INLINE_BYTES_MAX;
use crate::admission::response_memory::{
    LIST_BYTES_INITIAL, Reservation, Reserved, UNCOUNTED_BYTES_MAX, counted_bytes,
};
use crate::admission::write_coalescing;
use crate::audit;
use crate::listen::ClientLoad;
use crate::node::Node;
use crate::traces;
use metrics::{RANGE, READ_TXN};
use replica::pending::Done;

/// Number of keys in the first message of a `RangeStream` response. Later messages adapt to the size of the
/// values.
const STREAM_FIRST_CHUNK: usize = 10;
/// Maximum number of keys in a message of a `RangeStream` response, so that a message with tiny values
/// doesn't take too long.
const STREAM_CHUNK_MAX: usize = 100_000;

pub struct Kv {
    pub node: Node,
    /// The client of a [`direct`](super::direct) call. For all others, it is an extension of the request.
    pub client: Option<Arc<ClientLoad>>,
}

impl Kv {
    pub fn new(node: &Node) -> Self {
        Kv {
            node: node.clone(),
            client: None,
        }
    }

    async fn identify(&self, head: &Head) -> Result<Identity, Status> {
        let identity = self.node.identify(head).await.map_err(status)?;
        if let Some(client) = self.client.as_ref().filter(|_| !identity.user.is_empty()) {
            client.set_user(&identity.user);
        }
        Ok(identity)
    }

    fn requester(&self, head: &Head, identity: &Identity, kind: Kind) -> Requester {
        Requester::new(kind, identity, head, self.client.as_deref())
    }

    async fn read_range(
        &self,
        head: &Head,
        request: RangeRequest,
        received: Instant,
    ) -> Result<Reserved<raw::RangeResponse>, Status> {
        let node = &self.node;
        if !request.serializable {
            node.read_barrier().await.map_err(status)?;
        }
        let identity = self.identify(head).await?;
        let began = Instant::now();
        let mut options = state_machine::range_options(&request);
        node.may_read(&identity, &options.range).map_err(status)?;
        options.max_bytes = match options.range {
            KeyRange::One(_) => UNCOUNTED_BYTES_MAX,
            _ => LIST_BYTES_INITIAL,
        };
        let (found, reservation) = loop {
            // If the range does not fit, reserve its actual size and read it again.
            let requester = || self.requester(head, &identity, Kind::Range);
            let mut reservation = reserve(node, head, requester, options.max_bytes).await?;
            let reserve_more = |bytes| reserve(node, head, requester, bytes).now_or_never()?.ok();
            match read_store(node, &mut options, &mut reservation, reserve_more).await? {
                Err(RangeError::TooLarge(bytes)) => options.max_bytes = bytes,
                found => break (found, reservation),
            }
        };
        node.measure_range(began - received, began.elapsed(), found.is_ok());
        node.check_auth_revision(&identity).map_err(status)?;
        let (found, bytes) = found.map_err(|error| node.range_failed(error))?;
        node.metrics.mvcc_range_total.inc();
        let reservation = reservation.and_then(|reservation| reservation.shrink(counted_bytes(head, bytes)));
        let response = raw::RangeResponse {
            header: Some(node.header(found.revision)),
            kvs: found.kvs,
            more: found.more,
            count: found.count,
        };
        Ok(Reserved {
            response,
            reservation,
        })
    }

    /// Runs a transaction that only reads, without the log.
    async fn read_txn(
        &self,
        head: &Head,
        request: TxnRequest,
    ) -> Result<(raw::TxnResponse, Option<Reservation>), Status> {
        let node = &self.node;
        if !check::is_serializable(&request) {
            node.read_barrier().await.map_err(status)?;
        }
        let identity = self.identify(head).await?;
        if node.status.auth_enabled() {
            let auth = node.status.auth();
            node.caller(&auth, &identity).may_run(&request).map_err(status)?;
        }
        let requester = || self.requester(head, &identity, Kind::ReadTxn);
        let reservation = reserve_for_txn(node, head, requester, &identity, &request).await?;
        let large = reservation.as_ref().filter(|reservation| reservation.is_large());
        let response = match large {
            Some(_) => Err(RangeError::Read(ReadError::WouldBlock)),
            None => state_machine::read::txn(&node.mvcc, &request, Wait::No),
        };
        let response = match response {
            Err(RangeError::Read(ReadError::WouldBlock)) => {
                let mvcc = node.mvcc.clone();
                read_elsewhere(node, large, move || {
                    state_machine::read::txn(&mvcc, &request, Wait::Yes)
                })
                .await?
            }
            response => response,
        };
        node.check_auth_revision(&identity).map_err(status)?;
        let response = response.map_err(|error| node.range_failed(error))?;
        node.metrics.count_reads(Operations::of(&response));
        Ok((response, reservation))
    }

    /// Shows operators a request that took long. `key` is its first one.
    fn record_if_slow(&self, head: &Head, method: &'static str, key: &[u8], took: Duration) {
        if took >= self.node.config.slow_request {
            let client = self.client.as_ref().or_else(|| head.extensions().get());
            let client = client.map(|client| &**client);
            self.node.insight.add_slow(method, key, took, client);
        }
    }
}

/// The handlers of the hot methods, which [direct](super::direct) calls use without tonic's types and boxes.
impl Kv {
    pub async fn serve_range(
        &self,
        head: &Head,
        request: RangeRequest,
    ) -> Result<Reserved<raw::RangeResponse>, Status> {
        let node = &self.node;
        admit_read(node, head, request.serializable)?;
        check::range(&request).map_err(status)?;
        let _span = traces::begin_span(head, "range", || range_attributes(&request));
        write_coalescing::count_read();
        node.prefix_counts.count_read(&request.key, &request.range_end);
        let (key, began) = (request.key.clone(), Instant::now());
        let response = self.read_range(head, request, began).await;
        let took = began.elapsed();
        node.metrics.measure_request(RANGE, took, response.is_ok());
        self.record_if_slow(head, "Range", &key, took);
        response
    }

    pub async fn serve_put(
        &self,
        head: &Head,
        request: PutRequest,
    ) -> Result<Reserved<raw::PutResponse>, Status> {
        let node = &self.node;
        audit::describe(head, &request);
        node.admit(head)?;
        node.check_quota(check::put_cost(&request)).await?;
        check::put(&request).map_err(status)?;
        let mut span = traces::begin_span(head, "put", || [("key", traces::text(&request.key))]);
        let identity = self.identify(head).await?;
        let requester = || self.requester(head, &identity, Kind::Put);
        let reservation = match request.prev_kv {
            true => {
                let previous = RangeOptions::new(KeyRange::One(request.key.clone()));
                reserve(node, head, requester, node.mvcc.memory_bytes(&previous)).await?
            }
            false => None,
        };
        let _write = node.writes.begin(false, requester).await.map_err(status)?;
        let on_slow = |key: &[u8], took| self.record_if_slow(head, "Put", key, took);
        let done = span
            .record_proposal(node.propose_reporting(identity, request, &on_slow, audit::witness(head)))
            .await;
        match done {
            Ok(Done {
                outcome: Outcome::Put(mut response),
                ..
            }) => {
                complete_header(&mut response.header, node);
                Ok(Reserved {
                    response,
                    reservation,
                })
            }
            Ok(other) => Err(unexpected_outcome(other)),
            Err(error) => Err(status(error)),
        }
    }

    pub async fn serve_delete_range(
        &self,
        head: &Head,
        request: DeleteRangeRequest,
    ) -> Result<Reserved<raw::DeleteRangeResponse>, Status> {
        let node = &self.node;
        audit::describe(head, &request);
        node.admit(head)?;
        check::delete_range(&request).map_err(status)?;
        let mut span = traces::begin_span(head, "delete_range", || {
            [
                ("range_begin", traces::text(&request.key)),
                ("range_end", traces::text(&request.range_end)),
            ]
        });
        let identity = self.identify(head).await?;
        let range = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        if node.status.auth_enabled() && node.status.auth().is_disputed(&identity, &range) {
            return Err(status(ErrorKind::PermissionDenied));
        }
        let requester = || self.requester(head, &identity, Kind::DeleteRange);
        let reservation = reserve_for_deletion(node, head, requester, &identity, &request).await?;
        let _write = node.writes.begin(true, requester).await.map_err(status)?;
        let on_slow = |key: &[u8], took| self.record_if_slow(head, "DeleteRange", key, took);
        let deletion = InternalRaftRequest {
            delete_range: Some(request),
            ..Default::default()
        };
        let done = span
            .record_proposal(node.propose_reporting(identity, deletion, &on_slow, audit::witness(head)))
            .await;
        match done {
            Ok(Done {
                outcome: Outcome::DeleteRange(mut response),
                ..
            }) => {
                complete_header(&mut response.header, node);
                Ok(Reserved {
                    response,
                    reservation,
                })
            }
            Ok(other) => Err(unexpected_outcome(other)),
            Err(error) => Err(status(error)),
        }
    }

    pub async fn serve_txn(
        &self,
        head: &Head,
        request: TxnRequest,
    ) -> Result<Reserved<raw::TxnResponse>, Status> {
        let node = &self.node;
        audit::describe(head, &request);
        node.admit(head)?;
        node.check_quota(check::txn_cost(&request)).await?;
        check::txn(&request, node.config.max_txn_ops).map_err(status)?;
        let mut span = traces::begin_span(head, "txn", || txn_attributes(&request));
        let (mut response, reservation) = if check::is_read_only(&request) {
            write_coalescing::count_read();
            count_reads(node, &request);
            let (key, began) = (keys::first_of_txn(&request), Instant::now());
            let response = Box::pin(self.read_txn(head, request)).await;
            let took = began.elapsed();
            node.metrics.measure_request(READ_TXN, took, response.is_ok());
            self.record_if_slow(head, "Txn", &key, took);
            response?
        } else {
            let identity = self.identify(head).await?;
            if node.status.auth_enabled() && node.caller(&node.status.auth(), &identity).is_disputed(&request)
            {
                return Err(status(ErrorKind::PermissionDenied));
            }
            let requester = || self.requester(head, &identity, Kind::Txn);
            let reservation = reserve_for_txn(node, head, requester, &identity, &request).await?;
            let frees_space = check::txn_cost(&request) == 0;
            let _write = node.writes.begin(frees_space, requester).await.map_err(status)?;
            let is_wrapped = wrapped::is_needed(&request, &identity);
            let txn = match is_wrapped {
                true => {
                    audit::set_wrapped(head);
                    wrapped::wrap(request)
                }
                false => request,
            };
            let on_slow = |key: &[u8], took| self.record_if_slow(head, "Txn", key, took);
            let done = span
                .record_proposal(node.propose_reporting(identity, txn, &on_slow, audit::witness(head)))
                .await;
            match done {
                Ok(Done {
                    outcome: Outcome::Txn(response),
                    ..
                }) if is_wrapped => (wrapped::unwrap(response), reservation),
                Ok(Done {
                    outcome: Outcome::Txn(response),
                    ..
                }) => (response, reservation),
                Ok(other) => return Err(unexpected_outcome(other)),
                Err(error) => return Err(status(error)),
            }
        };
        complete_header(&mut response.header, node);
        Ok(Reserved {
            response,
            reservation,
        })
    }
}

#[tonic::async_trait]
impl kv_server::Kv for Kv {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<raw::RangeResponse>, Status> {
        let (head, request) = access::split(request);
        self.serve_range(&head, request).await.map(Response::from)
    }

    type RangeStreamStream = Pin<Box<dyn Stream<Item = Result<raw::RangeStreamResponse, Status>> + Send>>;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let node = self.node.clone();
        let (head, request) = access::split(request);
        node.admit(&head)?;
        check::range_stream(&request).map_err(status)?;
        let _span = traces::begin_span(&head, "range_streaming", || range_attributes(&request));
        if !request.serializable {
            node.read_barrier().await.map_err(status)?;
        }
        let identity = node.identify(&head).await.map_err(status)?;
        let options = state_machine::range_options(&request);
        node.may_read(&identity, &options.range).map_err(status)?;
        // The stream has one message at a time in memory. Reserve twice the intended size.
        let two_messages = (node.config.max_request_bytes as u64).saturating_mul(2);
        let requester = || self.requester(&head, &identity, Kind::RangeStream);
        let reservation = reserve(&node, &head, requester, two_messages).await?;
        node.metrics.mvcc_range_total.inc();
        let chunks = RangeChunks::new(node, identity, options).await?;
        let stream = futures_util::stream::try_unfold(Some(chunks), |chunks| async move {
            match chunks {
                Some(chunks) => chunks.next().await.map(Some),
                None => Ok(None),
            }
        });
        let stream: Self::RangeStreamStream = Box::pin(stream);
        Ok(Reserved {
            response: stream,
            reservation,
        }
        .into())
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<raw::PutResponse>, Status> {
        let (head, request) = access::split(request);
        self.serve_put(&head, request).await.map(Response::from)
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<raw::DeleteRangeResponse>, Status> {
        let (head, request) = access::split(request);
        self.serve_delete_range(&head, request).await.map(Response::from)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<raw::TxnResponse>, Status> {
        let (head, request) = access::split(request);
        self.serve_txn(&head, request).await.map(Response::from)
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let node = &self.node;
        let (head, request) = audit::split(request);
        node.admit(&head)?;
        let identity = node.require_root(&head).await.map_err(status)?;
        let CompactionRequest {
            physical,
            revision: compact_revision,
        } = request;
        let mut span = traces::begin_span(&head, "compact", || {
            [
                ("is_physical", Value::BoolValue(physical)),
                ("rev", Value::IntValue(compact_revision)),
            ]
        });
        let compaction = InternalRaftRequest {
            compaction: Some(request),
            ..Default::default()
        };
        let proposal = node.propose_witnessed(identity, compaction, audit::witness(&head));
        match span.record_proposal(proposal).await {
            Ok(Done { revision, .. }) => {
                if physical {
                    node.compactions.wait(compact_revision).await;
                }
                Ok(Response::new(CompactionResponse {
                    header: Some(node.header(revision)),
                }))
            }
            Err(error) => Err(status(error)),
        }
    }
}

/// Counts the ranges of a transaction that only reads.
fn count_reads(node: &Node, request: &TxnRequest) {
    for operation in &request.success {
        if let Some(Operation::RequestRange(range)) = &operation.request {
            node.prefix_counts.count_read(&range.key, &range.range_end);
        }
    }
}

fn range_attributes(request: &RangeRequest) -> [(&'static str, Value); 6] {
    [
        ("range_begin", traces::text(&request.key)),
        ("range_end", traces::text(&request.range_end)),
        ("rev", Value::IntValue(request.revision)),
        ("limit", Value::IntValue(request.limit)),
        ("count_only", Value::BoolValue(request.count_only)),
        ("keys_only", Value::BoolValue(request.keys_only)),
    ]
}

fn txn_attributes(request: &TxnRequest) -> [(&'static str, Value); 5] {
    let compared = request.compare.first().map_or(&[][..], |compare| &compare.key);
    let len = |len: usize| Value::IntValue(len as i64);
    [
        ("compare_first_key", traces::text(compared)),
        ("compare_len", len(request.compare.len())),
        ("success_len", len(request.success.len())),
        ("failure_len", len(request.failure.len())),
        ("read_only", Value::BoolValue(check::is_read_only(request))),
    ]
}

/// Reads a range, on another thread if it is large or not in memory. Also returns the size of its keys and values.
///
/// `reserve_more` reserves memory if that needs no waiting. Then the reservation and the limit are replaced.
async fn read_store(
    node: &Node,
    options: &mut RangeOptions,
    reservation: &mut Option<Reservation>,
    reserve_more: impl Fn(u64) -> Option<Option<Reservation>>,
) -> Result<Result<(RangeResult, u64), RangeError>, Status> {
    let with_size = |found: RangeResult| {
        let bytes = found.kvs.iter().map(|kv| kv.len() as u64).sum();
        (found, bytes)
    };
    let mut max_bytes = options.max_bytes;
    let is_large = max_bytes > INLINE_BYTES_MAX;
    let found = match is_large {
        false => node.mvcc.range_reserving(options, Wait::No, &mut |bytes| {
            let more = (bytes <= INLINE_BYTES_MAX).then(|| reserve_more(bytes)).flatten();
            more.map(|more| (*reservation, max_bytes) = (more, bytes))
                .is_some()
        }),
        true => Err(RangeError::Read(ReadError::WouldBlock)),
    };
    options.max_bytes = max_bytes;
    let large = reservation.as_ref().filter(|_| is_large);
    match found {
        Err(RangeError::Read(ReadError::WouldBlock)) => {
            let (mvcc, options) = (node.mvcc.clone(), options.clone());
            read_elsewhere(node, large, move || {
                mvcc.range(&options, Wait::Yes).map(with_size)
            })
            .await
        }
        found => Ok(found.map(with_size)),
    }
}

/// Runs a read on another thread. If it is large, it waits for its turn.
async fn read_elsewhere<T: Send + 'static>(
    node: &Node,
    large: Option<&Reservation>,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    match large {
        Some(reservation) => {
            let (requester, bytes) = (reservation.requester(), reservation.bytes());
            Box::pin(node.large_reads.run(requester, bytes, read)).await
        }
        None => blocking(read).await,
    }
}

/// Reserves memory for a response of this size.
async fn reserve(
    node: &Node,
    head: &Head,
    requester: impl FnOnce() -> Requester,
    bytes: u64,
) -> Result<Option<Reservation>, Status> {
    let bytes = counted_bytes(head, bytes);
    if bytes <= UNCOUNTED_BYTES_MAX {
        return Ok(None);
    }
    // In a box, because most calls don't need this future, but would have to contain it.
    let requester = requester();
    let reserved = Box::pin(async move { node.response_memory.reserve(&requester, bytes).await });
    reserved.await.map_err(status)
}

/// Reserves memory for the response to a transaction, unless the transaction will be rejected anyway.
async fn reserve_for_txn(
    node: &Node,
    head: &Head,
    requester: impl FnOnce() -> Requester,
    identity: &Identity,
    request: &TxnRequest,
) -> Result<Option<Reservation>, Status> {
    let may_run = {
        let auth = node.status.auth();
        !node.status.auth_enabled() || node.caller(&auth, identity).may_run(request).is_ok()
    };
    match may_run {
        true => {
            let bytes = state_machine::read::txn_bytes(&node.mvcc, request);
            reserve(node, head, requester, bytes).await
        }
        false => Ok(None),
    }
}

/// Reserves memory for the deleted pairs that the response returns.
async fn reserve_for_deletion(
    node: &Node,
    head: &Head,
    requester: impl FnOnce() -> Requester,
    identity: &Identity,
    request: &DeleteRangeRequest,
) -> Result<Option<Reservation>, Status> {
    let range = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    match node.may_read(identity, &range) {
        Ok(()) => {
            let bytes = state_machine::read::delete_bytes(&node.mvcc, request);
            reserve(node, head, requester, bytes).await
        }
        Err(_) => Ok(None),
    }
}

/// Learners serve only serializable reads.
fn admit_read(node: &Node, head: &Head, serializable: bool) -> Result<(), Status> {
    match serializable {
        true => node.admit_on_learner(head),
        false => node.admit(head),
    }
}

/// A range that is read and sent in chunks, all at the same revision.
struct RangeChunks {
    node: Node,
    identity: Identity,
    view: View,
    /// The store's revision at the time of the request, which may be later than the revision that is read.
    current_revision: i64,
    options: RangeOptions,
    cursor: Cursor,
    /// Number of keys in the whole range.
    count: i64,
    /// Number of keys that are still to be sent.
    remaining: i64,
    chunk: usize,
}

impl RangeChunks {
    async fn new(node: Node, identity: Identity, mut options: RangeOptions) -> Result<Self, Status> {
        let (view, current_revision) = match options.revision {
            ..=0 => {
                let view = node.mvcc.view();
                let revision = view.revision();
                (view, revision)
            }
            revision => (node.mvcc.view_at(revision).map_err(status)?, node.mvcc.current()),
        };
        options.revision = 0;
        let count = match view.count(&options.range, Wait::No) {
            Err(RangeError::Read(ReadError::WouldBlock)) => {
                let (view, range) = (view.clone(), options.range.clone());
                blocking(move || view.count(&range, Wait::Yes)).await?
            }
            count => count,
        };
        let count = count.map_err(|error| node.range_failed(error))?;
        let remaining = match options.limit {
            _ if options.count_only => 0,
            ..=0 => count,
            limit => count.min(limit),
        };
        Ok(RangeChunks {
            node,
            identity,
            view,
            current_revision,
            options,
            cursor: Cursor::default(),
            count,
            remaining,
            chunk: STREAM_FIRST_CHUNK,
        })
    }

    /// The next message, and the remaining range if there is more.
    async fn next(mut self) -> Result<(raw::RangeStreamResponse, Option<Self>), Status> {
        failpoint::hit_async("beforeRangeStreamChunk").await;
        let kvs = match self.remaining {
            0 => Vec::new(),
            remaining => self.read(self.chunk.min(remaining as usize)).await?,
        };
        self.node.check_auth_revision(&self.identity).map_err(status)?;
        self.adapt_chunk(kvs.iter().map(Bytes::len).sum());
        self.remaining -= kvs.len() as i64;
        let mut response = raw::RangeResponse {
            kvs,
            ..Default::default()
        };
        let more_to_come = self.remaining > 0 && !response.kvs.is_empty();
        if !more_to_come {
            response.header = Some(self.node.header(self.current_revision));
            response.count = self.count;
            response.more =
                !self.options.count_only && self.options.limit > 0 && self.count > self.options.limit;
        }
        Ok((
            raw::RangeStreamResponse {
                range_response: Some(response),
            },
            more_to_come.then_some(self),
        ))
    }

    async fn read(&mut self, keys: usize) -> Result<Vec<Bytes>, Status> {
        let (range, target) = (&self.options.range, self.options.target);
        let keys_only = self.options.keys_only && target != SortTarget::Value;
        let found = match self
            .view
            .chunk(range, keys_only, &mut self.cursor, keys, Wait::No)
        {
            Err(RangeError::Read(ReadError::WouldBlock)) => {
                let (view, range, mut cursor) = (self.view.clone(), range.clone(), self.cursor.clone());
                let read = move || {
                    (
                        view.chunk(&range, keys_only, &mut cursor, keys, Wait::Yes),
                        cursor,
                    )
                };
                let (found, cursor) = blocking(read).await?;
                self.cursor = cursor;
                found
            }
            found => found,
        };
        let sorted = found.and_then(|mut found| {
            sort_piece(&mut found, target, self.options.keys_only)?;
            Ok(found)
        });
        sorted.map_err(|error| self.node.range_failed(error))
    }

    /// Doubles the number of keys per message while messages are small, and halves it when they are too
    /// large.
    fn adapt_chunk(&mut self, bytes: usize) {
        let target = self.node.config.max_request_bytes;
        if bytes < target / 2 {
            self.chunk = (self.chunk * 2).min(STREAM_CHUNK_MAX);
        } else if bytes / 2 > target {
            self.chunk = (self.chunk / 2).max(1);
        }
    }
}
