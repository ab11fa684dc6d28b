//! Direct calls: a fast path for the most frequent methods of etcd's API, which bypasses tonic's server.
//!
//! An HTTP/2 connection passes the bytes of the request's message to the handler, and receives the bytes of
//! the response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http2::{BodyParts, Connection, StreamId};
use tonic::{Request, Status};

use crate::client::Client;
use crate::client_load::ClientLoad;
use crate::request_body::RequestBody;

/// The length of a gRPC message's prefix: the compression flag and the size.
pub const PREFIX_BYTES: usize = 5;

pub type CallHead = Request<()>;

/// The handlers of direct calls. They read the messages of a stream from a `Body`.
pub trait DirectService<Body> {
    /// Maximum size of a request's message.
    fn message_bytes_max(&self) -> usize;

    /// Starts the handler of a unary call. `client` holds the connection's load counters.
    fn call(
        &self,
        method: DirectMethod,
        head: CallHead,
        message: Bytes,
        client: Option<&Arc<ClientLoad>>,
    ) -> DirectCall;

    /// Starts the handler of a streaming call.
    fn call_stream(&self, method: DirectMethod, head: CallHead, body: Body) -> DirectCall;
}

/// The handlers as a connection uses them, with an observer for each call.
pub trait DirectCalls: DirectService<RequestBody> {
    /// Begins a call whose headers have arrived. `version` is the value of `client-api-version`.
    fn begin(
        &self,
        method: DirectMethod,
        head: &mut CallHead,
        version: Option<&[u8]>,
        client: &Client,
    ) -> Box<dyn CallProgress>;
}

/// Observes the progress of a direct call. If the observer is dropped before `succeeded` or `failed` is
/// called, the call was canceled.
pub trait CallProgress: Send {
    /// Reports that the request message of a unary call has arrived.
    fn received(&self, bytes: usize);

    /// Reports that a response message was queued for the client.
    fn sent(&self, bytes: usize);

    fn succeeded(&mut self);

    fn failed(&mut self, error: &Status);
}

/// The frequently used gRPC methods that are served as direct calls.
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

    #[inline]
    pub fn find(path: &[u8]) -> Option<Self> {
        let found = Self::ALL.iter().find(|(_, known)| known.as_bytes() == path);
        found.map(|(method, _)| *method)
    }

    #[inline]
    pub fn path(self) -> &'static str {
        let found = Self::ALL.iter().find(|(method, _)| *method == self);
        found.map_or("", |(_, path)| path)
    }

    /// Whether the method belongs to the KV service. KV handlers receive the connection's `ClientLoad` as an
    /// argument, which is cheaper than a request extension.
    #[inline]
    pub(crate) fn is_for_keys(self) -> bool {
        matches!(
            self,
            DirectMethod::Range | DirectMethod::Put | DirectMethod::Txn | DirectMethod::DeleteRange
        )
    }

    /// Whether requests and responses are streams of messages.
    #[inline]
    pub fn is_stream(self) -> bool {
        matches!(self, DirectMethod::Watch | DirectMethod::LeaseKeepAlive)
    }
}

/// An encoded response message, including its gRPC prefix.
pub enum Message {
    Whole(Vec<u8>),
    /// Bytes that are sent without a copy. This keeps their owner, such as a memory reservation, alive until
    /// they are sent.
    Held(Bytes),
    /// Parts that are encoded while they are sent, and their total length.
    Parts(BodyParts, usize),
    /// A message that is still being read from the store while it is sent. The call can still fail.
    Streamed(Box<dyn MessageStream>),
}

pub type BoxFuture<T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send>>;

/// A running handler.
pub enum DirectCall {
    Unary(BoxFuture<Message>),
    Stream(BoxFuture<Box<dyn MessageStream>>),
}

/// The responses of a streaming call.
pub trait MessageStream: Send {
    /// Waits for the next message and sends it on `stream`. Returns the message's length without the gRPC
    /// prefix, or `None` after the last message.
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        connection: &mut Connection,
        stream: StreamId,
    ) -> Poll<Option<Result<usize, Status>>>;
}
