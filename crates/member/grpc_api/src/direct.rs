//! Direct calls: calls of hot methods that skip tonic's server.
//!
//! The connection passes the bytes of the request's message to the handler, and receives the bytes of the
//! response. The handlers are the same as in tonic's services, which serve all other methods, the JSON gateway,
//! and calls that are compressed or traced.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::{Either, Ready, ready};
use grpc::encoded::etcdserverpb::watch_server::Watch;
use grpc::etcdserverpb::lease_server::Lease;
use http2::{Connection, Parts, StreamId};
use prost::Message as _;
use proto::etcdserverpb::{LeaseKeepAliveRequest, WatchRequest};
use tokio_stream::Stream;
use tonic::codec::{Codec, Streaming};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::encode::{PREFIX_BYTES, StreamedResponse, UnaryResponse, prefix};
use super::{Kv, Leases, Services, Watches};
use crate::access::Head;
use crate::admission::response_memory::{Reservation, Reserved};
use crate::listen::{ClientLoad, GrpcRequestBody};
use crate::node::Node;

/// The hot methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectMethod {
    Range,
    Put,
    DeleteRange,
    Txn,
    LeaseGrant,
    LeaseRevoke,
    Watch,
    LeaseKeepAlive,
}

impl DirectMethod {
    const ALL: [(DirectMethod, &str); 8] = [
        (DirectMethod::Range, "/etcdserverpb.KV/Range"),
        (DirectMethod::Put, "/etcdserverpb.KV/Put"),
        (DirectMethod::Txn, "/etcdserverpb.KV/Txn"),
        (DirectMethod::DeleteRange, "/etcdserverpb.KV/DeleteRange"),
        (DirectMethod::LeaseGrant, "/etcdserverpb.Lease/LeaseGrant"),
        (DirectMethod::LeaseRevoke, "/etcdserverpb.Lease/LeaseRevoke"),
        (DirectMethod::Watch, "/etcdserverpb.Watch/Watch"),
        (DirectMethod::LeaseKeepAlive, "/etcdserverpb.Lease/LeaseKeepAlive"),
    ];

    pub fn find(path: &[u8]) -> Option<Self> {
        let found = Self::ALL.iter().find(|(_, known)| known.as_bytes() == path);
        found.map(|(method, _)| *method)
    }

    pub fn path(self) -> &'static str {
        let found = Self::ALL.iter().find(|(method, _)| *method == self);
        found.map_or("", |(_, path)| path)
    }

    /// Whether [`Kv`] serves it. That gets the client as a value, which costs less than an extension.
    pub fn is_for_keys(self) -> bool {
        matches!(
            self,
            DirectMethod::Range | DirectMethod::Put | DirectMethod::Txn | DirectMethod::DeleteRange
        )
    }

    /// Whether requests and responses are streams of messages.
    pub fn is_stream(self) -> bool {
        matches!(self, DirectMethod::Watch | DirectMethod::LeaseKeepAlive)
    }
}

/// A response with its prefix.
pub struct Message {
    pub body: MessageBody,
    /// Held until the message is sent.
    pub reservation: Option<Reservation>,
}

pub enum MessageBody {
    Whole(Vec<u8>),
    /// With their length.
    Parts(Parts, usize),
}

type BoxFuture<T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send>>;

/// A running handler.
pub enum DirectCall {
    Unary(BoxFuture<Message>),
    Stream(BoxFuture<Box<dyn MessageStream>>),
}

/// The responses of a streaming call.
pub trait MessageStream: Send {
    /// Waits for the next message, and sends it. Returns its length without the prefix.
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        connection: &mut Connection,
        stream: StreamId,
    ) -> Poll<Option<Result<usize, Status>>>;
}

impl<M, S> MessageStream for S
where
    M: StreamedResponse,
    S: Stream<Item = Result<M, Status>> + Send + Unpin,
{
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        connection: &mut Connection,
        stream: StreamId,
    ) -> Poll<Option<Result<usize, Status>>> {
        Pin::new(self).poll_next(context).map_ok(|response| {
            let (own, shared) = response.parts();
            let own_length = own.encoded_len();
            let length = own_length + shared.len();
            let write = |out: &mut Vec<u8>| {
                out.extend_from_slice(&prefix(length));
                own.encode_raw(out);
            };
            connection.send_with_shared(stream, PREFIX_BYTES + own_length, write, shared);
            length
        })
    }
}

fn decode<M: prost::Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Calls a handler that has tonic's types, and a small response.
async fn call_tonic<M: prost::Message + Default, R: UnaryResponse, F>(
    head: Head,
    message: Bytes,
    handler: impl FnOnce(Request<M>) -> F,
) -> Result<Message, Status>
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    let message = decode(message)?;
    let response = handler(head.map(|()| message)).await?;
    Ok(Message {
        body: MessageBody::Whole(response.into_inner().encode_whole()),
        reservation: None,
    })
}

/// Encodes a response. A large range is encoded while it is sent, and any other large response on another thread.
///
/// This is not an `async fn`, because the future of a small call would contain that of a large one.
fn respond<M: UnaryResponse + 'static>(
    node: &Node,
    Reserved {
        response,
        reservation,
    }: Reserved<M>,
) -> Either<Ready<Result<Message, Status>>, BoxFuture<Message>> {
    let body = match reservation.clone() {
        None => MessageBody::Whole(response.encode_whole()),
        Some(reserved) => match response.into_parts() {
            Ok((parts, length)) => MessageBody::Parts(parts, length),
            Err(response) if !reserved.is_large() => MessageBody::Whole(response.encode_whole()),
            Err(response) => {
                let (node, encode) = (node.clone(), move || MessageBody::Whole(response.encode_whole()));
                return Either::Right(Box::pin(async move {
                    let body = node
                        .large_reads
                        .run(reserved.requester(), reserved.bytes(), encode)
                        .await?;
                    Ok(Message { body, reservation })
                }));
            }
        },
    };
    Either::Left(ready(Ok(Message { body, reservation })))
}

/// Services whose hot methods can be called directly.
pub trait DirectService {
    /// Whether there are direct calls.
    fn is_direct(&self) -> bool {
        false
    }

    /// Maximum size of a request's message.
    fn message_bytes_max(&self) -> usize {
        0
    }

    /// Starts the handler of a call with one message.
    fn call(
        &self,
        _method: DirectMethod,
        _head: Head,
        _message: Bytes,
        _client: Option<&Arc<ClientLoad>>,
    ) -> DirectCall {
        DirectCall::Unary(Box::pin(std::future::ready(Err(Status::unimplemented("")))))
    }

    /// Starts the handler of a call with a stream of messages.
    fn call_stream(&self, method: DirectMethod, head: Head, _body: GrpcRequestBody) -> DirectCall {
        self.call(method, head, Bytes::new(), None)
    }
}

impl DirectService for Services {
    fn is_direct(&self) -> bool {
        true
    }

    fn message_bytes_max(&self) -> usize {
        self.message_bytes_max
    }

    fn call(
        &self,
        method: DirectMethod,
        head: Head,
        message: Bytes,
        client: Option<&Arc<ClientLoad>>,
    ) -> DirectCall {
        let kv = Kv {
            node: self.node.clone(),
            client: client.cloned(),
        };
        DirectCall::Unary(match method {
            DirectMethod::Range => Box::pin(async move {
                let response = kv.serve_range(&head, decode(message)?).await?;
                respond(&kv.node, response).await
            }),
            DirectMethod::Put => Box::pin(async move {
                let response = kv.serve_put(&head, decode(message)?).await?;
                respond(&kv.node, response).await
            }),
            DirectMethod::Txn => Box::pin(async move {
                let response = kv.serve_txn(&head, decode(message)?).await?;
                respond(&kv.node, response).await
            }),
            DirectMethod::DeleteRange => Box::pin(async move {
                let response = kv.serve_delete_range(&head, decode(message)?).await?;
                respond(&kv.node, response).await
            }),
            DirectMethod::LeaseGrant => Box::pin(async move {
                let leases = Leases(kv.node);
                call_tonic(head, message, |request| leases.lease_grant(request)).await
            }),
            DirectMethod::LeaseRevoke => Box::pin(async move {
                let leases = Leases(kv.node);
                call_tonic(head, message, |request| leases.lease_revoke(request)).await
            }),
            DirectMethod::Watch | DirectMethod::LeaseKeepAlive => Box::pin(std::future::ready(Err(
                Status::internal("a stream has many messages"),
            ))),
        })
    }

    fn call_stream(&self, method: DirectMethod, head: Head, body: GrpcRequestBody) -> DirectCall {
        let max = Some(self.message_bytes_max);
        let (metadata, extensions, ()) = head.into_parts();
        DirectCall::Stream(match method {
            DirectMethod::Watch => {
                let decoder = ProstCodec::<(), WatchRequest>::default().decoder();
                let requests = Streaming::new_request(decoder, body, None, max);
                let watches = Watches(self.node.clone());
                let request = Request::from_parts(metadata, extensions, requests);
                Box::pin(async move { Ok(stream(watches.watch(request).await?)) })
            }
            _ => {
                let decoder = ProstCodec::<(), LeaseKeepAliveRequest>::default().decoder();
                let requests = Streaming::new_request(decoder, body, None, max);
                let leases = Leases(self.node.clone());
                let request = Request::from_parts(metadata, extensions, requests);
                Box::pin(async move { Ok(stream(leases.lease_keep_alive(request).await?)) })
            }
        })
    }
}

fn stream(response: Response<impl MessageStream + 'static>) -> Box<dyn MessageStream> {
    Box::new(response.into_inner())
}
