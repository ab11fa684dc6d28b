//! Serves all unary methods with one instance of tonic's server code.
//!
//! Tonic would otherwise compile that code separately for each method's message types, and there are about
//! fifty methods. Here, requests are passed as bytes and responses as trait objects. The generated stubs call
//! this module.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use grpc_encoding::EncodedCodec;
use prost::Message;
use proto::DecodeError;
use tonic::codec::{Codec, EnabledCompressionEncodings, EncodeBuf, Encoder};
use tonic::codegen::{Body, BoxFuture, StdError, http};
use tonic::server::{ClientStreamingService, Grpc, UnaryService};
use tonic::{Request, Response, Status, Streaming};

/// A response message of any type. It is encoded only when the HTTP body is polled, which may happen on
/// another thread.
pub(crate) type AnyResponse = Box<dyn Encode>;

pub(crate) trait Encode: Send + Sync {
    fn encode(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), Status>;
}

impl<M: Message> Encode for M {
    fn encode(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        Message::encode(self, buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

type AnyFuture = Pin<Box<dyn Future<Output = Result<Response<AnyResponse>, Status>> + Send>>;

/// A request extension that validates the encoded message before it is decoded.
#[derive(Clone)]
pub struct Precheck(pub Arc<dyn Fn(&[u8]) -> Check + Send + Sync>);

type Check = Result<(), Status>;

/// Decodes a request. A transaction that is too deep gets etcd's "too many operations" error, because etcd
/// counts nested transactions toward that limit.
pub fn decode_request<M: Message + Default + 'static>(message: Bytes) -> Result<M, Status> {
    proto::decode(message).map_err(|error| match error {
        DecodeError::TooDeep => Status::invalid_argument("etcdserver: too many operations in txn request"),
        cause => Status::internal(format!("grpc: error unmarshalling request: {cause}")),
    })
}

/// A unary method with its message types erased.
pub(crate) struct AnyMethod(Box<dyn FnMut(Request<Bytes>) -> AnyFuture + Send>);

impl AnyMethod {
    pub(crate) fn new<S, M>(mut method: S) -> Self
    where
        S: UnaryService<M, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
        M: Message + Default + 'static,
    {
        AnyMethod(Box::new(move |request| {
            let (metadata, extensions, message) = request.into_parts();
            let checked = extensions.get().map_or(Ok(()), |Precheck(check)| check(&message));
            match checked.and_then(|()| decode_request(message)) {
                Ok(message) => {
                    let response = method.call(Request::from_parts(metadata, extensions, message));
                    Box::pin(
                        async move { Ok(response.await?.map(|message| Box::new(message) as AnyResponse)) },
                    )
                }
                Err(refusal) => Box::pin(std::future::ready(Err(refusal))),
            }
        }))
    }
}

/// Calls a method with the first message of a request. Further messages are ignored as in etcd, whereas
/// tonic's unary calls reject them.
struct FirstMessage(Option<AnyMethod>);

impl ClientStreamingService<Bytes> for FirstMessage {
    type Response = AnyResponse;
    type Future = AnyFuture;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> AnyFuture {
        let AnyMethod(mut method) = self.0.take().expect("tonic calls a method only once");
        Box::pin(async move {
            let (metadata, extensions, mut messages) = request.into_parts();
            // This is tonic's text, which crate `grpc_encoding` replaces with etcd's.
            let missing = || Status::internal("Missing request message.");
            let message = messages.message().await?.ok_or_else(missing)?;
            while messages.message().await?.is_some() {}
            drop(messages);

            let response = method(Request::from_parts(metadata, extensions, message));
            response.await
        })
    }
}

/// Serves a unary call. The last four arguments are the compression settings and size limits of the method's
/// service.
pub(crate) fn serve<B>(
    method: AnyMethod,
    request: http::Request<B>,
    accepted: EnabledCompressionEncodings,
    sent: EnabledCompressionEncodings,
    max_decoding_bytes: Option<usize>,
    max_encoding_bytes: Option<usize>,
) -> BoxFuture<http::Response<tonic::body::Body>, Infallible>
where
    B: Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    let mut grpc = Grpc::new(AnyCodec)
        .apply_compression_config(accepted, sent)
        .apply_max_message_size_config(max_decoding_bytes, max_encoding_bytes);
    Box::pin(async move { Ok(grpc.client_streaming(FirstMessage(Some(method)), request).await) })
}

/// The codec for [`AnyMethod`].
pub(crate) struct AnyCodec;

impl Codec for AnyCodec {
    type Encode = AnyResponse;
    type Decode = Bytes;
    type Encoder = AnyCodec;
    type Decoder = EncodedCodec;

    fn encoder(&mut self) -> AnyCodec {
        AnyCodec
    }

    fn decoder(&mut self) -> EncodedCodec {
        EncodedCodec
    }
}

impl Encoder for AnyCodec {
    type Item = AnyResponse;
    type Error = Status;

    fn encode(&mut self, response: AnyResponse, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        (*response).encode(buffer)
    }
}
