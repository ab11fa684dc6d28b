//! Counts the messages in the bodies of a call, and ends the call with the status of its response.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use connections::RequestBody;
use grpc_encoding::MessageCounter;
use http::Response;
use http_body::{Body, Frame, SizeHint};
use http_body_util::Either;
use metrics::grpc::Method;
use types::Code;

use super::call::Call;
use crate::admission::response_memory::{Reservation, UNCOUNTED_BYTES_MAX, release_when_sent};

pub type GrpcFuture = Pin<Box<dyn Future<Output = Result<Response<tonic::body::Body>, Infallible>> + Send>>;

/// The body of a gRPC request, with its messages counted.
pub type GrpcRequestBody = MeteredBody<CallBody>;

/// The body of a gRPC request: `Left` from a gRPC client, or `Right` from the JSON gateway in this process.
pub type CallBody = Either<RequestBody, tonic::body::Body>;

/// A call whose response has not begun.
pub struct MeteredFuture {
    response: GrpcFuture,
    call: Option<Call>,
}

impl MeteredFuture {
    pub(super) fn new(call: Call, response: GrpcFuture) -> Self {
        MeteredFuture { response, call: Some(call) }
    }
}

impl Future for MeteredFuture {
    type Output = Result<Response<MeteredBody<tonic::body::Body>>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(self.response.as_mut().poll(cx))?;
        let mut call = self.call.take().expect("polled once after it was ready");
        // A response without messages has its status in the headers.
        if response.headers().contains_key(tonic::Status::GRPC_STATUS) {
            call.end_with_status(response.headers());
        }
        // The extension is copied, not removed, because the JSON gateway needs it for its own copy of the
        // body.
        let reservation = response.extensions().get::<Reservation>().cloned();
        Poll::Ready(Ok(response.map(|body| MeteredBody {
            body,
            messages: MessageCounter::default(),
            direction: Direction::Response(call),
            reservation,
        })))
    }
}

/// A body whose messages are counted while it is transferred.
pub struct MeteredBody<B> {
    body: B,
    messages: MessageCounter,
    direction: Direction,
    /// Memory that is reserved for the response, until its large chunks are sent.
    reservation: Option<Reservation>,
}

enum Direction {
    Request(&'static Method),
    Response(Call),
}

impl<B> MeteredBody<B> {
    pub(super) fn request(method: &'static Method, body: B) -> Self {
        MeteredBody {
            body,
            messages: MessageCounter::default(),
            direction: Direction::Request(method),
            reservation: None,
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for MeteredBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = &mut *self;
        let reserve = |data: Bytes| {
            if data.len() as u64 > UNCOUNTED_BYTES_MAX {
                release_when_sent(data, this.reservation.clone())
            } else {
                data
            }
        };
        let frame = Pin::new(&mut this.body).poll_frame(cx);
        let frame = ready!(frame.map_ok(|frame| frame.map_data(reserve)));
        match (&mut this.direction, &frame) {
            (Direction::Request(method), Some(Ok(frame))) => {
                if let Some(data) = frame.data_ref() {
                    let (messages, bytes) = this.messages.feed(data);
                    let counts = method.counts.local();
                    counts.received.fetch_add(messages, Relaxed);
                    counts.received_bytes.fetch_add(bytes, Relaxed);
                }
            }
            (Direction::Request(_), _) => {}
            (Direction::Response(call), Some(Ok(frame))) => {
                if let Some(data) = frame.data_ref() {
                    let (messages, bytes) = this.messages.feed(data);
                    let counts = call.method.counts.local();
                    counts.sent.fetch_add(messages, Relaxed);
                    counts.sent_bytes.fetch_add(bytes, Relaxed);
                } else if let Some(trailers) = frame.trailers_ref() {
                    call.end_with_status(trailers);
                }
            }
            (Direction::Response(call), _) => call.end(Code::Unknown as usize),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
