//! The interface between a connection and the handlers of its requests.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Body, Frame, SizeHint};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use tonic::Status;

use crate::direct::DirectCalls;
use crate::request_body::RequestBody;
use crate::request_memory::RequestMemory;

/// Handles the requests of one connection.
pub trait Service: Send {
    /// The service for another connection.
    fn for_connection(&self) -> Box<dyn Service>;

    /// Receives the address to which the client has connected. `None` for Unix sockets.
    fn set_local_address(&mut self, _address: Option<SocketAddr>) {}

    /// If so, an HTTP/2 connection is closed without a byte, so that no gRPC client counts it as ready. Only
    /// one with the [mark of an operator](grpc_encoding::OPERATOR_MARK) is served.
    fn is_out_of_service(&self) -> bool {
        false
    }

    /// Whether the client of a call at this path may be silent, and may leave responses unread, for any time.
    fn may_pause(&self, path: &str) -> bool;

    fn respond(&self, request: Request<RequestBody>) -> ResponseFuture;

    /// The handlers of the hot gRPC methods. Without them, these calls go to [`respond`](Self::respond) too.
    fn direct_calls(&self) -> Option<&dyn DirectCalls> {
        None
    }

    /// The bound for large requests in progress, if there is one. With it, a connection buffers less of a request.
    fn request_memory(&self) -> Option<&Arc<RequestMemory>> {
        None
    }
}

pub type ResponseFuture = Pin<Box<dyn Future<Output = Response<ResponseBody>> + Send>>;

pub struct ResponseBody {
    body: UnsyncBoxBody<Bytes, Status>,
    /// Responses of gRPC have no date and no length, and their clients stop sending when they get one.
    pub(crate) is_grpc: bool,
}

impl ResponseBody {
    pub fn http(body: Bytes) -> Self {
        ResponseBody::stream(Full::new(body).map_err(|never| match never {}))
    }

    pub fn stream(body: impl Body<Data = Bytes, Error = Status> + Send + 'static) -> Self {
        ResponseBody { body: UnsyncBoxBody::new(body), is_grpc: false }
    }

    pub fn grpc(body: impl Body<Data = Bytes, Error = Status> + Send + 'static) -> Self {
        ResponseBody { is_grpc: true, ..ResponseBody::stream(body) }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
