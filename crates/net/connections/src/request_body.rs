//! Ends a request whose client has stopped sending it.
//!
//! Only time without progress counts. A client with many large requests sends them in any order, so one
//! request may receive nothing for a long time although the link is busy. Therefore progress on any request
//! of a connection counts for all of them.

use std::error::Error;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http2::PROGRESS_BYTES;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

use crate::network_body::NetworkBody;

/// Tracks the combined progress of a connection's requests whose bodies are still arriving.
#[derive(Clone)]
pub struct Uploads {
    timeout: Duration,
    progress: Arc<Mutex<Progress>>,
}

struct Progress {
    latest: Instant,
    bytes_since: usize,
}

impl Uploads {
    pub fn new(timeout: Duration) -> Self {
        let progress = Progress { latest: Instant::now(), bytes_since: 0 };
        Uploads { timeout, progress: Arc::new(Mutex::new(progress)) }
    }

    /// Records that bytes have arrived for a request that the server was waiting for.
    pub(crate) fn received(&self, bytes: usize) {
        let mut progress = self.progress.lock();
        progress.bytes_since += bytes;
        if progress.bytes_since >= PROGRESS_BYTES {
            (progress.latest, progress.bytes_since) = (Instant::now(), 0);
        }
    }

    /// The time at which a request that has been waiting since `began` counts as stalled, unless more data
    /// arrives.
    pub(crate) fn deadline(&self, began: Instant) -> Instant {
        began.max(self.progress.lock().latest) + self.timeout
    }
}

/// Logs a stalled request, and returns its error. The request was not executed, so the client may retry it.
pub(crate) fn stalled(client: Option<IpAddr>) -> Status {
    crate::limits::STALLED_REQUEST.reached(client);
    Status::deadline_exceeded("the rest of the request did not arrive in time")
}

/// A request body that fails with the error from `stalled` if the client stops sending.
pub struct RequestBody {
    pub body: NetworkBody,
    /// Whether the client may pause indefinitely, which disables the stall timeout.
    pub may_pause: bool,
    uploads: Uploads,
    /// When the server began to wait for data, and the timer for the deadline. Created lazily, because most
    /// requests arrive whole.
    waiting: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl RequestBody {
    pub fn new(body: NetworkBody, uploads: &Uploads, may_pause: bool) -> Self {
        RequestBody { body, may_pause, uploads: uploads.clone(), waiting: None }
    }

    fn has_stalled(&mut self, context: &mut Context<'_>) -> bool {
        let (began, timer) = self.waiting.get_or_insert_with(|| {
            let now = Instant::now();
            (now, Box::pin(sleep_until(self.uploads.deadline(now))))
        });
        while timer.as_mut().poll(context).is_ready() {
            let deadline = self.uploads.deadline(*began);
            if deadline <= timer.deadline() {
                return true;
            }
            timer.as_mut().reset(deadline);
        }
        false
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &frame
            && self.waiting.is_some()
        {
            self.uploads.received(frame.data_ref().map_or(0, Bytes::len));
        }
        if frame.is_pending() && !self.may_pause && self.has_stalled(context) {
            Poll::Ready(Some(Err(stalled(None).into())))
        } else {
            frame
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
