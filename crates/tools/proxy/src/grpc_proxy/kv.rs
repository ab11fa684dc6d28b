//! Reads and writes, with a cache for serializable reads.

use std::sync::Arc;

use client::leasing::Leasing;
use client::{Client, Error};
use futures_util::stream::{BoxStream, unfold};
use grpc::Reply;
use grpc::etcdserverpb::kv_server::Kv;
use proto::etcdserverpb::request_op;
use proto::etcdserverpb::*;
use tonic::{Request, Response, Status};

use super::cache::Cache;
use super::calls::{for_call, response, status};
use super::order::Order;

pub struct KvService {
    pub client: Client,
    /// Set if this proxy owns keys, which it reads from memory.
    pub leasing: Option<Leasing>,
    pub cache: Arc<Cache>,
    /// Set if the revision of responses must not decrease.
    pub order: Option<Order>,
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(&self, request: Request<RangeRequest>) -> Reply<RangeResponse> {
        let client = for_call(&self.client, &request);
        let token = client.token().map(|token| token.as_bytes().to_vec());
        let range = request.into_inner();
        let changes = if !range.serializable {
            self.cache.changes()
        } else {
            match self.cache.get(token.as_deref(), &range) {
                Ok(known) => return Ok(Response::new(known)),
                Err(changes) => changes,
            }
        };
        let keys = self.upstream(&client);
        let read = || keys.range(range.clone());
        let found = match &self.order {
            // A linearizable read is never older than a previous one.
            Some(order) if !range.serializable => order.record(read().await.map_err(status)?),
            Some(order) => order.read_current(client.endpoints().len(), read).await?,
            None => read().await.map_err(status)?,
        };
        self.cache.add(token.as_deref(), &range, &found, changes);
        Ok(Response::new(found))
    }

    type RangeStreamStream = BoxStream<'static, Result<RangeStreamResponse, Status>>;

    async fn range_stream(&self, request: Request<RangeRequest>) -> Reply<Self::RangeStreamStream> {
        let pieces = for_call(&self.client, &request).range_stream(request.into_inner());
        let pieces = unfold(pieces, async |mut pieces| {
            let next = pieces.next().await?;
            Some((next.map_err(status), pieces))
        });
        Ok(Response::new(Box::pin(pieces)))
    }

    async fn put(&self, request: Request<PutRequest>) -> Reply<PutResponse> {
        let client = for_call(&self.client, &request);
        let put = request.into_inner();
        let key = put.key.clone();
        let upstream = self.upstream(&client);
        response(
            self.cache
                .change(upstream.put(put), |cache| cache.invalidate(&key, b""))
                .await,
        )
    }

    async fn delete_range(&self, request: Request<DeleteRangeRequest>) -> Reply<DeleteRangeResponse> {
        let client = for_call(&self.client, &request);
        let delete = request.into_inner();
        let (key, end) = (delete.key.clone(), delete.range_end.clone());
        let upstream = self.upstream(&client);
        let invalidate = |cache: &Cache| cache.invalidate(&key, &end);
        response(self.cache.change(upstream.delete_range(delete), invalidate).await)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Reply<TxnResponse> {
        let client = for_call(&self.client, &request);
        let txn = request.into_inner();
        let upstream = self.upstream(&client);
        response(
            self.cache
                .change(upstream.txn(txn.clone()), |cache| invalidate_txn(cache, &txn))
                .await,
        )
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> Reply<CompactionResponse> {
        let client = for_call(&self.client, &request);
        let compact = client.compact(request.into_inner());
        response(self.cache.change(compact, Cache::clear).await)
    }
}

impl KvService {
    fn upstream<'a>(&self, client: &'a Client) -> Upstream<'a> {
        match &self.leasing {
            Some(leasing) => Upstream::Leasing(leasing.by(client)),
            None => Upstream::Client(client),
        }
    }
}

/// Sends calls to the cluster.
enum Upstream<'a> {
    /// Directly.
    Client(&'a Client),
    /// By the leasing client, which reads the keys that it owns from memory.
    Leasing(Leasing),
}

impl Upstream<'_> {
    async fn range(&self, range: RangeRequest) -> Result<RangeResponse, Error> {
        match self {
            Upstream::Client(client) => client.range(range).await,
            Upstream::Leasing(leasing) => leasing.range(range).await,
        }
    }

    async fn put(&self, put: PutRequest) -> Result<PutResponse, Error> {
        match self {
            Upstream::Client(client) => client.put(put).await,
            Upstream::Leasing(leasing) => leasing.put(put).await,
        }
    }

    async fn delete_range(&self, delete: DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        match self {
            Upstream::Client(client) => client.delete_range(delete).await,
            Upstream::Leasing(leasing) => leasing.delete_range(delete).await,
        }
    }

    async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse, Error> {
        match self {
            Upstream::Client(client) => client.txn(txn).await,
            Upstream::Leasing(leasing) => leasing.txn(txn).await,
        }
    }
}

/// Removes responses from the cache that either branch of a transaction may have changed.
fn invalidate_txn(cache: &Cache, txn: &TxnRequest) {
    let ops = txn.success.iter().chain(&txn.failure);
    for op in ops.filter_map(|op| op.request.as_ref()) {
        match op {
            request_op::Request::RequestRange(_) => {}
            request_op::Request::RequestPut(put) => cache.invalidate(&put.key, b""),
            request_op::Request::RequestDeleteRange(delete) => {
                cache.invalidate(&delete.key, &delete.range_end)
            }
            request_op::Request::RequestTxn(txn) => invalidate_txn(cache, txn),
        }
    }
}
