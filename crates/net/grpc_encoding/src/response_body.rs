//! Applies the deadline and compression to the body of a response.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;

use crate::deadline::{Deadline, exceeded};
use crate::messages::Messages;

/// A response body that compresses its messages if requested, and ends when the deadline passes.
pub(crate) struct ResponseBody {
    /// `None` once the response has ended. Dropping the original body ends the handler's stream.
    body: Option<Body>,
    deadline: Option<Deadline>,
    compression: Option<Messages>,
}

impl ResponseBody {
    pub(crate) fn new(body: Body, deadline: Option<Deadline>, compression: Option<Messages>) -> Self {
        ResponseBody { body: Some(body), deadline, compression }
    }

    /// Ends the body, and returns the trailers that carry `error`.
    fn end(&mut self, error: &Status) -> Frame<Bytes> {
        (self.body, self.compression) = (None, None);
        let mut trailers = HeaderMap::new();
        // This fails only if the status message is not a valid header value.
        let _ = error.add_header(&mut trailers);
        Frame::trailers(trailers)
    }

    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Status>> {
        loop {
            if let Some(messages) = &mut self.compression
                && let Some(piece) = ready!(messages.poll_next(context))?
            {
                return Poll::Ready(Ok(Some(Frame::data(piece))));
            }
            let Some(body) = &mut self.body else {
                return Poll::Ready(Ok(None));
            };
            let frame = ready!(Pin::new(body).poll_frame(context)).transpose()?;
            // Trailers can be returned at once without overtaking a message: the inner body is polled only
            // after all complete messages have been returned.
            match (&mut self.compression, frame.as_ref().and_then(Frame::data_ref)) {
                (Some(messages), Some(data)) => messages.feed(data),
                _ => return Poll::Ready(Ok(frame)),
            }
        }
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match self.poll_piece(context) {
            Poll::Ready(Ok(frame)) => frame,
            Poll::Ready(Err(error)) => Some(self.end(&error)),
            Poll::Pending => {
                let has_passed = self.deadline.as_mut().is_some_and(|deadline| deadline.poll(context));
                if has_passed {
                    Some(self.end(&exceeded()))
                } else {
                    return Poll::Pending;
                }
            }
        };
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.compression.is_none() && self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }
}
