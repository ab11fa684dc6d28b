//! Traits through which other crates call the gRPC services. With them, those crates compile in parallel with
//! the handlers.

use std::sync::Arc;

use bytes::Bytes;
use connections::direct::{BoxFuture, CallHead, DirectCall, DirectMethod};
use connections::{ClientLoad, RequestMemory};
use http::Request;
use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, TxnRequest};
use proto::raw;

pub use crate::metered::body::{CallBody, GrpcFuture, GrpcRequestBody};

/// All gRPC services of a port.
pub trait GrpcService: Send + Sync + 'static {
    fn serve(&self, request: Request<GrpcRequestBody>) -> GrpcFuture;

    /// The handlers that serve the most frequent methods directly, bypassing tonic, if there are any.
    fn direct(&self) -> Option<&dyn DirectService> {
        None
    }

    /// The memory limit for large requests in progress, if there is one.
    fn request_memory(&self) -> Option<&Arc<RequestMemory>> {
        None
    }
}

/// The handlers of [direct calls](connections::direct).
pub trait DirectService {
    /// Maximum size of a request's message.
    fn message_bytes_max(&self) -> usize;

    /// Starts the handler of a call with one message.
    fn call(
        &self,
        method: DirectMethod,
        head: CallHead,
        message: Bytes,
        client: Option<&Arc<ClientLoad>>,
    ) -> DirectCall;

    /// Starts the handler of a call with a stream of messages.
    fn call_stream(&self, method: DirectMethod, head: CallHead, body: GrpcRequestBody) -> DirectCall;
}

/// The calls that the console makes for its users. They are not counted as gRPC calls.
pub trait ConsoleCalls: Send + Sync {
    fn authenticate(&self, request: tonic::Request<AuthenticateRequest>) -> BoxFuture<AuthenticateResponse>;

    fn txn(&self, request: tonic::Request<TxnRequest>) -> BoxFuture<raw::TxnResponse>;
}
