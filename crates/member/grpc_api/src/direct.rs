//! Dispatches [direct calls](connections::direct), the frequent gRPC calls that bypass tonic's servers.
//!
//! Direct calls run the same handlers as tonic's services. Tonic still serves all other methods, the JSON
//! gateway, and calls that are compressed or traced.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use call_middleware::access::CallHead;
use call_middleware::admission::Admission;
use call_middleware::admission::response_memory::{Reserved, release_when_parts_are_sent, release_when_sent};
use call_middleware::services::GrpcRequestBody;
use connections::ClientLoad;
use connections::direct::{
    BoxFuture, DirectCall, DirectMethod, DirectService, Message, MessageStream, PREFIX_BYTES,
};
use futures_util::future::{Either, Ready, ready};
use grpc::encoded::etcdserverpb::watch_server::Watch;
use grpc::etcdserverpb::lease_server::Lease;
use http2::{Connection, StreamId};
use prost::Message as _;
use proto::etcdserverpb::{DeleteRangeRequest, LeaseKeepAliveRequest, PutRequest, WatchRequest};
use tokio_stream::Stream;
use tonic::codec::{Codec, Streaming};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::encode::{StreamedResponse, UnaryResponse, prefix};
use crate::kv::{Encoder, Kv, RangeReply, Write};
use crate::lease::Leases;
use crate::watch::Watches;

struct Responses<S>(S);

impl<M, S> MessageStream for Responses<S>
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
        Pin::new(&mut self.0).poll_next(context).map_ok(|response| {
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

/// Adapts a tonic handler to a direct call. The response is encoded in one piece, so it should be small.
async fn call_tonic<M: prost::Message + Default + 'static, R: UnaryResponse, F>(
    head: CallHead,
    message: Bytes,
    handler: impl FnOnce(Request<M>) -> F,
) -> Result<Message, Status>
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    let message = grpc::decode_request(message)?;
    let response = handler(head.map(|()| message)).await?;
    Ok(Message::Whole(response.into_inner().encode_whole()))
}

/// Encodes a response. A large range is encoded while it is sent, and any other large response on another
/// thread.
///
/// This is not an `async fn`, because every small call would then carry the future state that only large
/// responses need.
fn respond<M: UnaryResponse + 'static>(
    admission: &Arc<Admission>,
    Reserved { response, reservation }: Reserved<M>,
) -> Either<Ready<Result<Message, Status>>, BoxFuture<Message>> {
    let Some(reserved) = reservation else {
        return Either::Left(ready(Ok(Message::Whole(response.encode_whole()))));
    };

    let held = |bytes: Vec<u8>, reserved| Message::Held(release_when_sent(bytes.into(), Some(reserved)));
    let message = match response.into_parts() {
        Ok((parts, length)) => {
            Message::Parts(release_when_parts_are_sent(parts, length, Some(reserved)), length)
        }
        Err(response) if !reserved.is_large() => held(response.encode_whole(), reserved),
        Err(response) => {
            let (admission, encode) = (admission.clone(), move || response.encode_whole());
            return Either::Right(Box::pin(async move {
                let bytes = admission.large_reads.run(reserved.requester(), reserved.bytes(), encode).await?;
                Ok(held(bytes, reserved))
            }));
        }
    };
    Either::Left(ready(Ok(message)))
}

pub(crate) struct DirectHandlers {
    pub kv: Arc<Kv>,
    pub leases: Arc<Leases>,
    pub watches: Arc<Watches>,
    pub message_bytes_max: usize,
}

impl DirectHandlers {
    fn write<W: Write + prost::Message + Default>(
        &self,
        head: CallHead,
        message: Bytes,
        client: Option<Arc<ClientLoad>>,
    ) -> BoxFuture<Message> {
        let kv = self.kv.clone();
        Box::pin(async move {
            let response =
                kv.call(&head, client.as_deref()).write::<W>(grpc::decode_request(message)?).await?;
            respond(&kv.admission, response).await
        })
    }
}

impl DirectService<GrpcRequestBody> for DirectHandlers {
    fn message_bytes_max(&self) -> usize {
        self.message_bytes_max
    }

    fn call(
        &self,
        method: DirectMethod,
        head: CallHead,
        message: Bytes,
        client: Option<&Arc<ClientLoad>>,
    ) -> DirectCall {
        let client = client.cloned();
        DirectCall::Unary(match method {
            DirectMethod::Range => {
                let kv = self.kv.clone();
                Box::pin(async move {
                    let call = kv.call(&head, client.as_deref());
                    let response = match call.range(grpc::decode_request(message)?, Encoder::Direct).await? {
                        RangeReply::Whole(response) => response,
                        RangeReply::Long(range) => return Ok(Message::Streamed(range)),
                    };
                    respond(&kv.admission, response).await
                })
            }
            DirectMethod::Put => self.write::<PutRequest>(head, message, client),
            DirectMethod::DeleteRange => self.write::<DeleteRangeRequest>(head, message, client),
            DirectMethod::Txn => {
                let kv = self.kv.clone();
                Box::pin(async move {
                    state_machine::check::encoded_txn(&message, kv.txn_ops_max)
                        .map_err(call_middleware::status)?;
                    let response =
                        kv.call(&head, client.as_deref()).txn(grpc::decode_request(message)?).await?;
                    respond(&kv.admission, response).await
                })
            }
            DirectMethod::LeaseGrant => {
                let leases = self.leases.clone();
                Box::pin(
                    async move { call_tonic(head, message, |request| leases.lease_grant(request)).await },
                )
            }
            DirectMethod::LeaseRevoke => {
                let leases = self.leases.clone();
                Box::pin(
                    async move { call_tonic(head, message, |request| leases.lease_revoke(request)).await },
                )
            }
            DirectMethod::Watch | DirectMethod::LeaseKeepAlive => {
                Box::pin(std::future::ready(Err(Status::internal("a stream has many messages"))))
            }
        })
    }

    fn call_stream(&self, method: DirectMethod, head: CallHead, body: GrpcRequestBody) -> DirectCall {
        let max = Some(self.message_bytes_max);
        let (metadata, extensions, ()) = head.into_parts();
        DirectCall::Stream(match method {
            DirectMethod::Watch => {
                let decoder = ProstCodec::<(), WatchRequest>::default().decoder();
                let requests = Streaming::new_request(decoder, body, None, max);
                let watches = self.watches.clone();
                let request = Request::from_parts(metadata, extensions, requests);
                Box::pin(async move { Ok(stream(watches.watch(request).await?)) })
            }
            _ => {
                let decoder = ProstCodec::<(), LeaseKeepAliveRequest>::default().decoder();
                let requests = Streaming::new_request(decoder, body, None, max);
                let leases = self.leases.clone();
                let request = Request::from_parts(metadata, extensions, requests);
                Box::pin(async move { Ok(stream(leases.lease_keep_alive(request).await?)) })
            }
        })
    }
}

fn stream<S>(response: Response<S>) -> Box<dyn MessageStream>
where
    Responses<S>: MessageStream + 'static,
{
    Box::new(Responses(response.into_inner()))
}
