//! The body of a request.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use crate::deadline::{Deadline, exceeded};
use crate::messages::Messages;

/// A request body with its messages decompressed. When the deadline passes, it ends with an error, so that a
/// handler that reads a stream of requests stops waiting for more.
pub struct RequestBody<B> {
    body: B,
    deadline: Option<Deadline>,
    decompression: Option<Messages>,
    /// Trailers, which follow the last message.
    last: Option<Frame<Bytes>>,
}

type BoxError = Box<dyn Error + Send + Sync>;

impl<B> RequestBody<B> {
    pub(crate) fn new(body: B, deadline: Option<Deadline>, decompression: Option<Messages>) -> Self {
        RequestBody {
            body,
            deadline,
            decompression,
            last: None,
        }
    }
}

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        loop {
            if let Some(messages) = &mut this.decompression
                && let Some(piece) = ready!(messages.poll_next(context))?
            {
                return Poll::Ready(Some(Ok(Frame::data(piece))));
            }
            if let Some(last) = this.last.take() {
                return Poll::Ready(Some(Ok(last)));
            }
            let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
                let has_passed = this
                    .deadline
                    .as_mut()
                    .is_some_and(|deadline| deadline.poll(context));
                return if has_passed {
                    Poll::Ready(Some(Err(exceeded().into())))
                } else {
                    Poll::Pending
                };
            };
            match (&mut this.decompression, frame.transpose().map_err(Into::into)?) {
                (Some(messages), Some(frame)) => match frame.into_data() {
                    Ok(data) => messages.feed(&data),
                    Err(trailers) => this.last = Some(trailers),
                },
                (_, frame) => return Poll::Ready(frame.map(Ok)),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.decompression.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.decompression {
            Some(_) => SizeHint::default(),
            None => self.body.size_hint(),
        }
    }
}
