//! Resets an HTTP/2 stream of hyper whose client has stopped reading, by the rule of crate `http2`: see [`Stall`].
//!
//! Hyper serves each stream in a task of its own, which takes the next piece of a body when the client's windows cover
//! the pieces before it. So [`TimedResponse`] sees the progress, and [`StreamExecutor`] ends the task if there is none.
//! Hyper then resets the stream. HTTP/1 needs none of this: there, a response that is not read blocks the socket.

use std::cell::Cell;
use std::future::Future;
use std::mem::replace;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http2::{PROGRESS_BYTES, STALL_CHECKS, Stall};
use http2_limits::Congestion;
use hyper::rt::Executor;
use tokio::time::sleep;
use tonic::Status;

use super::router::ResponseBody;
use crate::response_memory::UNCOUNTED_BYTES_MAX;

tokio::task_local! {
    /// Exists while hyper waits to send a piece of the task's response.
    static STALL: Cell<Option<Stall>>;
}

/// Runs the streams of one connection.
#[derive(Clone)]
pub struct StreamExecutor {
    congestion: Congestion,
    timeout: Duration,
}

impl StreamExecutor {
    pub fn new(congestion: Congestion, timeout: Duration) -> Self {
        StreamExecutor { congestion, timeout }
    }

    /// Returns when the response of this task has stalled.
    async fn stalled(self) {
        let mut sent_bytes = self.congestion.sent_bytes();
        loop {
            sleep(self.timeout / STALL_CHECKS).await;
            let before = replace(&mut sent_bytes, self.congestion.sent_bytes());
            let waiting = STALL.with(Cell::get);
            // The client can't return a window for data that has not reached it.
            let Some(mut stall) = waiting.filter(|_| !self.congestion.is_socket_blocked()) else {
                continue;
            };
            if self.congestion.is_window_closed() {
                stall.advance((sent_bytes - before) as usize);
            }
            if stall.check() {
                return log_reset(1);
            }
            STALL.with(|cell| cell.set(Some(stall)));
        }
    }
}

impl<F: Future + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let stalled = self.clone().stalled();
        concurrency::spawn(STALL.scope(Cell::default(), async move {
            tokio::select! {
                _ = stream => {}
                () = stalled => {}
            }
        }));
    }
}

pub fn log_reset(streams: usize) {
    tracing::info!(streams, "reset streams whose client has stopped reading");
}

/// The body of a response that hyper sends.
pub struct TimedResponse {
    body: ResponseBody,
    /// If not, or outside of the tasks of a [`StreamExecutor`], the body is passed on as it is.
    is_timed: bool,
    /// The rest of a large chunk.
    rest: Bytes,
}

impl TimedResponse {
    pub fn new(body: ResponseBody, is_timed: bool) -> Self {
        TimedResponse {
            body,
            is_timed,
            rest: Bytes::new(),
        }
    }

    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.rest.is_empty() {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context)?);
            match frame.as_ref().and_then(Frame::data_ref) {
                Some(data) if data.len() as u64 > UNCOUNTED_BYTES_MAX => self.rest = data.clone(),
                _ => return Poll::Ready(frame.map(Ok)),
            }
        }
        // After the last piece, the task ends, and hyper keeps that piece for as long as the client likes. So it is one
        // byte, and a copy that keeps no other memory.
        let piece = match self.rest.len() {
            1 => Bytes::copy_from_slice(&std::mem::take(&mut self.rest)),
            length => self.rest.split_to(PROGRESS_BYTES.min(length - 1)),
        };
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }
}

impl Body for TimedResponse {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let stall = STALL.try_with(Cell::get).ok();
        let Some(stall) = stall.filter(|_| self.is_timed) else {
            return Pin::new(&mut self.body).poll_frame(context);
        };
        let piece = self.poll_piece(context);
        let stall = match &piece {
            Poll::Ready(Some(Ok(piece))) => {
                let mut stall = stall.unwrap_or_default();
                stall.advance(piece.data_ref().map_or(0, Bytes::len));
                Some(stall)
            }
            _ => None,
        };
        STALL.with(|cell| cell.set(stall));
        piece
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.body.size_hint().exact() {
            Some(length) => SizeHint::with_exact(length + self.rest.len() as u64),
            None => SizeHint::default(),
        }
    }
}
