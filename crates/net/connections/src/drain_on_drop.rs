//! Reads and discards the rest of a request body that is not needed.
//!
//! When a request is rejected early, for example because its path does not exist, the client is often still
//! sending the body. If the server stopped reading, HTTP/2 would reset the stream and HTTP/1 would close the
//! connection. Many clients then report a broken connection instead of the response, which contains the
//! reason. So the server keeps reading the body until it reaches a size limit or the client stalls.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::runtime::Handle;

use crate::network_body::NetworkBody;
use crate::request_body::RequestBody;

/// The maximum number of bytes that are discarded per request. With the default settings, this is enough for
/// the largest request, even in JSON.
pub(super) const DRAIN_BYTES_MAX: usize = 8 << 20;

/// A request body. If it is dropped before its end, the rest is read and discarded.
pub struct DrainOnDrop(Option<RequestBody>);

impl DrainOnDrop {
    pub fn new(body: RequestBody) -> Self {
        DrainOnDrop(Some(body))
    }
}

impl Body for DrainOnDrop {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Box<dyn std::error::Error + Send + Sync>>>> {
        match &mut self.0 {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        let Some(body) = self.0.take().filter(|body| !body.is_end_stream()) else {
            return;
        };
        // An `Http2Connection` discards the rest of the body itself, with the same limits.
        if matches!(body.body, NetworkBody::Http2(_)) {
            return;
        }
        // Without a runtime, the server is stopping, and the connection ends anyway.
        if let Ok(runtime) = Handle::try_current() {
            tasks::spawn_on(&runtime, drain(body));
        }
    }
}

/// Reads until the body ends, an error occurs, or the size limit is reached.
async fn drain(mut body: RequestBody) {
    body.may_pause = false;
    let mut left = DRAIN_BYTES_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        let Some(rest) = left.checked_sub(bytes) else {
            return crate::limits::DISCARDED_REST.reached(None);
        };
        left = rest;
    }
}
