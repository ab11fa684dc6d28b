//! Applies the deadline, decompression and memory reservations to the body of a request.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tonic::Status;

use crate::deadline::{Deadline, exceeded};
use crate::messages::{INLINE_BYTES_MAX, Messages, PREFIX_BYTES};

/// A callback that waits until memory is reserved for a message. Its arguments are the number of bytes
/// received so far and the message's size.
pub type Reserve = Arc<dyn Fn(&mut Context<'_>, usize, usize) -> Poll<Result<(), Status>> + Send + Sync>;

/// A request body with its messages decompressed. When the deadline passes, the body ends with an error, so
/// that a handler that reads a stream of requests stops waiting for more.
pub struct RequestBody<B> {
    body: B,
    deadline: Option<Deadline>,
    decompression: Option<Messages>,
    memory: Option<Memory>,
}

/// Detects whether the single message of a unary request is large enough to need a memory reservation.
struct Memory {
    reserve: Reserve,
    message_bytes_max: usize,
    received_bytes: usize,
    /// The number of bytes to reserve before reading on. `None` while the message appears small.
    needed: Option<usize>,
}

impl Memory {
    fn count(&mut self, data: &[u8]) {
        if self.received_bytes == 0
            && let Some(&[flag, a, b, c, d]) = data.first_chunk::<PREFIX_BYTES>()
        {
            let length = u32::from_be_bytes([a, b, c, d]) as usize;
            // The decompressed size of a compressed message is unknown, so assume the maximum.
            let size = if flag == 0 { length } else { usize::MAX };
            self.needed = (length > INLINE_BYTES_MAX).then_some(size.min(self.message_bytes_max));
        }
        self.received_bytes = self.received_bytes.saturating_add(data.len());
        if self.received_bytes > PREFIX_BYTES + INLINE_BYTES_MAX {
            self.needed.get_or_insert(self.message_bytes_max);
        }
    }
}

type BoxError = Box<dyn Error + Send + Sync>;

impl<B> RequestBody<B> {
    pub(crate) fn new(body: B, deadline: Option<Deadline>, decompression: Option<Messages>) -> Self {
        RequestBody { body, deadline, decompression, memory: None }
    }

    /// Makes a unary call reserve memory with `reserve` before it reads or decompresses a large message.
    pub fn wait_for_memory(&mut self, reserve: Reserve, message_bytes_max: usize) {
        if let Some(messages) = &mut self.decompression {
            messages.reserve = Some(reserve.clone());
        }
        self.memory = Some(Memory { reserve, message_bytes_max, received_bytes: 0, needed: None });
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
            if let Some(memory) = &this.memory
                && let Some(size) = memory.needed
            {
                ready!((memory.reserve)(context, memory.received_bytes, size))?;
            }
            let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
                let has_passed = this.deadline.as_mut().is_some_and(|deadline| deadline.poll(context));
                return if has_passed { Poll::Ready(Some(Err(exceeded().into()))) } else { Poll::Pending };
            };
            let frame = frame.transpose().map_err(Into::into)?;
            let data = frame.as_ref().and_then(Frame::data_ref);
            if let (Some(memory), Some(data)) = (&mut this.memory, data) {
                memory.count(data);
            }
            // Trailers can be returned at once without overtaking a message: the inner body is polled only
            // after all complete messages have been returned.
            match (&mut this.decompression, data) {
                (Some(messages), Some(data)) => messages.feed(data),
                _ => return Poll::Ready(frame.map(Ok)),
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

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::gzip;

    const MESSAGE_BYTES_MAX: usize = 1 << 20;

    /// A body with these frames.
    struct Frames(std::vec::IntoIter<Bytes>);

    impl Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(self.0.next().map(|data| Ok(Frame::data(data))))
        }
    }

    /// The size that reading a message tries to reserve, if any.
    async fn reserved_size(flag: u8, message: &[u8], frame_bytes: usize) -> Option<usize> {
        let framed = [&[flag][..], &(message.len() as u32).to_be_bytes(), message].concat();
        let frames: Vec<_> = framed.chunks(frame_bytes).map(Bytes::copy_from_slice).collect();
        let decompression = (flag == 1).then(|| Messages::decompressing(MESSAGE_BYTES_MAX));
        let mut body = RequestBody::new(Frames(frames.into_iter()), None, decompression);
        let refuse: Reserve = Arc::new(|_: &mut Context<'_>, _, size: usize| {
            Poll::Ready(Err(Status::unknown(size.to_string())))
        });
        body.wait_for_memory(refuse, MESSAGE_BYTES_MAX);
        loop {
            if let Err(error) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await? {
                return Some(error.downcast::<Status>().unwrap().message().parse().unwrap());
            }
        }
    }

    #[tokio::test]
    async fn only_large_messages_reserve_memory() {
        let (small, large) = (vec![0; INLINE_BYTES_MAX], vec![0; 100_000]);
        assert_eq!(reserved_size(0, &small, 1000).await, None);
        assert_eq!(reserved_size(0, &large, 1000).await, Some(large.len()));
        assert_eq!(reserved_size(0, &large, 4).await, Some(MESSAGE_BYTES_MAX));
        assert_eq!(reserved_size(1, &large, 1000).await, Some(MESSAGE_BYTES_MAX));
        let [small, large] = [small, large].map(|message| gzip::compress(&message).unwrap());
        assert_eq!(reserved_size(1, &small, 1000).await, None);
        assert_eq!(reserved_size(1, &large, 1000).await, Some(MESSAGE_BYTES_MAX));
    }
}
