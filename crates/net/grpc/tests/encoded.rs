//! For a client with the ordinary stubs, the responses of the encoded server stubs are identical to the plain
//! messages.

use std::pin::Pin;
use std::task::Waker;

use grpc::encoded::etcdserverpb::kv_server::{Kv, KvServer};
use grpc::encoded::etcdserverpb::watch_server::{Watch, WatchServer};
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use prost::Message;
use proto::etcdserverpb::*;
use proto::mvccpb::{Event, KeyValue};
use proto::raw;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};
use types::KeyRange;
use watch::{Create, Frame, HeaderFields, Hub, Options};

fn header() -> ResponseHeader {
    ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 }
}

fn stored(key: &'static str) -> KeyValue {
    KeyValue {
        key: key.into(),
        create_revision: 2,
        mod_revision: 3,
        version: 2,
        value: vec![b'v'; 200].into(),
        lease: -7,
    }
}

fn bytes(key: &'static str) -> prost::bytes::Bytes {
    stored(key).encode_to_vec().into()
}

fn raw_range() -> raw::RangeResponse {
    raw::RangeResponse { header: Some(header()), kvs: vec![bytes("a"), bytes("b")], more: true, count: 9 }
}

fn plain_range() -> RangeResponse {
    RangeResponse { header: Some(header()), kvs: vec![stored("a"), stored("b")], more: true, count: 9 }
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

struct Fixed;

#[tonic::async_trait]
impl Kv for Fixed {
    async fn range(&self, _: Request<RangeRequest>) -> Result<Response<raw::RangeResponse>, Status> {
        Ok(Response::new(raw_range()))
    }

    type RangeStreamStream = ResponseStream<raw::RangeStreamResponse>;

    async fn range_stream(
        &self,
        _: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let response = raw::RangeStreamResponse { range_response: Some(raw_range()) };
        Ok(Response::new(Box::pin(tokio_stream::iter([Ok(response.clone()), Ok(response)]))))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<raw::PutResponse>, Status> {
        Ok(Response::new(raw::PutResponse { header: Some(header()), prev_kv: Some(bytes("a")) }))
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<raw::DeleteRangeResponse>, Status> {
        let response =
            raw::DeleteRangeResponse { header: Some(header()), deleted: 1, prev_kvs: vec![bytes("a")] };
        Ok(Response::new(response))
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<raw::TxnResponse>, Status> {
        let response = Some(raw::response_op::Response::ResponseRange(raw_range()));
        let responses = vec![raw::ResponseOp { response }];
        Ok(Response::new(raw::TxnResponse { header: Some(header()), succeeded: true, responses }))
    }

    async fn compact(&self, _: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        Ok(Response::new(CompactionResponse { header: Some(header()) }))
    }
}

#[tokio::test]
async fn kv_responses_equal_the_plain_messages() {
    let mut client = KvClient::new(KvServer::new(Fixed));
    let received = client.range(RangeRequest::default()).await.unwrap().into_inner();
    assert_eq!(received, plain_range());

    let received = client.range_stream(RangeRequest::default()).await.unwrap().into_inner();
    let parts: Vec<_> = received.map(Result::unwrap).collect().await;
    assert_eq!(parts, vec![RangeStreamResponse { range_response: Some(plain_range()) }; 2]);

    let received = client.put(PutRequest::default()).await.unwrap().into_inner();
    assert_eq!(received, PutResponse { header: Some(header()), prev_kv: Some(stored("a")) });

    let received = client.delete_range(DeleteRangeRequest::default()).await.unwrap().into_inner();
    let expected = DeleteRangeResponse { header: Some(header()), deleted: 1, prev_kvs: vec![stored("a")] };
    assert_eq!(received, expected);

    let received = client.txn(TxnRequest::default()).await.unwrap().into_inner();
    let response = Some(response_op::Response::ResponseRange(plain_range()));
    let responses = vec![ResponseOp { response }];
    assert_eq!(received, TxnResponse { header: Some(header()), succeeded: true, responses });

    let received = client.compact(CompactionRequest::default()).await.unwrap().into_inner();
    assert_eq!(received, CompactionResponse { header: Some(header()) });
}

/// Serves one stream, with one watcher of `k` and one event.
struct OneEvent;

#[tonic::async_trait]
impl Watch for OneEvent {
    type WatchStream = ResponseStream<Frame>;

    async fn watch(
        &self,
        _: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let header = HeaderFields { cluster_id: 1, member_id: 2, raft_term: 4 };
        let mut hub = Hub::new(header, 2, 0, Options::default(), Waker::noop().clone());
        let (outbox, frames) = hub.opener().open();
        let stream = outbox.id();
        hub.open(outbox, 0);
        hub.create(stream, Create { prev_kv: true, ..Create::new(KeyRange::One("k".into())) }, 2);
        let event = watch::Event::parse(3, false, bytes("k")).unwrap();
        hub.publish(3, &[event], &mut |_, _| Ok(Some(bytes("old"))));
        // The queued responses are read before the hub is dropped, because that ends the stream.
        let responses: Vec<_> = frames.take(2).map(|frame| Ok(frame.unwrap())).collect().await;
        Ok(Response::new(Box::pin(tokio_stream::iter(responses))))
    }
}

#[tokio::test]
async fn watch_responses_equal_the_plain_messages() {
    let mut client = WatchClient::new(WatchServer::new(OneEvent));
    let responses = client.watch(tokio_stream::empty()).await.unwrap().into_inner();
    let responses: Vec<_> = responses.map(Result::unwrap).collect().await;
    let created = ResponseHeader { revision: 2, ..header() };
    let event = Event { kv: Some(stored("k")), prev_kv: Some(stored("old")), ..Event::default() };
    assert_eq!(
        responses,
        [
            WatchResponse { header: Some(created), created: true, ..WatchResponse::default() },
            WatchResponse { header: Some(header()), events: vec![event], ..WatchResponse::default() },
        ]
    );
}
