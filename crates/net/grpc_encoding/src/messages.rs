//! Compresses or decompresses the messages in a body. Each message is a flag, a big-endian length of four
//! bytes, and that many bytes. HTTP/2 frames may split them anywhere.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::oneshot;
use tonic::Status;

use crate::gzip;
use crate::request_body::Reserve;

/// Length of a message's prefix: the flag and the length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Messages up to this size are compressed or decompressed on the connection's thread. Larger ones go to
/// another thread, so that they do not delay other connections.
pub(crate) const INLINE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy)]
enum Direction {
    Compress,
    Decompress { bytes_max: usize },
}

/// Compresses or decompresses ("converts") the messages of one body.
pub(crate) struct Messages {
    direction: Direction,
    /// Received bytes that have not been compressed or decompressed yet.
    waiting: BytesMut,
    /// The number of bytes of the current message that remain to be passed through unchanged.
    unchanged_bytes: usize,
    /// Reserves the memory for decompressing a large message.
    pub reserve: Option<Reserve>,
    /// A large message that waits to be compressed or decompressed on another thread.
    large: Option<Bytes>,
    /// A message that is being converted on another thread.
    job: Option<oneshot::Receiver<Result<Vec<u8>, Status>>>,
}

impl Messages {
    /// Creates a converter that decompresses messages, and rejects those larger than `bytes_max`.
    pub(crate) fn decompressing(bytes_max: usize) -> Self {
        Self::new(Direction::Decompress { bytes_max })
    }

    pub(crate) fn compressing() -> Self {
        Self::new(Direction::Compress)
    }

    fn new(direction: Direction) -> Self {
        Messages {
            direction,
            waiting: BytesMut::new(),
            unchanged_bytes: 0,
            reserve: None,
            large: None,
            job: None,
        }
    }

    /// Adds a piece of the original body.
    pub(crate) fn feed(&mut self, piece: &Bytes) {
        self.waiting.extend_from_slice(piece);
    }

    /// Returns the next piece of the compressed or decompressed body, or `None` if `feed` must supply more
    /// input first.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(message) = self.large.clone() {
                let direction = self.direction;
                if let (Some(reserve), Direction::Decompress { bytes_max }) = (&self.reserve, direction) {
                    ready!(reserve(context, bytes_max, bytes_max))?;
                }
                self.large = None;
                self.job = Some(start_job(move || convert(direction, &message)));
            }
            if let Some(job) = &mut self.job {
                let done = ready!(Pin::new(job).poll(context));
                self.job = None;
                let message =
                    done.unwrap_or_else(|_| Err(Status::unavailable("etcdserver: server stopped")))?;
                return Poll::Ready(Ok(Some(self.framed(&message))));
            }
            if self.unchanged_bytes > 0 {
                let taken = self.unchanged_bytes.min(self.waiting.len());
                self.unchanged_bytes -= taken;
                let piece = self.waiting.split_to(taken).freeze();
                return Poll::Ready(Ok((!piece.is_empty()).then_some(piece)));
            }
            let Some(&[flag, a, b, c, d]) = self.waiting.first_chunk::<PREFIX_BYTES>() else {
                return Poll::Ready(Ok(None));
            };
            let length = u32::from_be_bytes([a, b, c, d]) as usize;
            if self.stays_unchanged(flag, length) {
                self.unchanged_bytes = PREFIX_BYTES + length;
                continue;
            }
            if let Direction::Decompress { bytes_max } = self.direction
                && length > bytes_max
            {
                return Poll::Ready(Err(Status::resource_exhausted(format!(
                    "grpc: received message larger than max ({length} vs. {bytes_max})"
                ))));
            }
            if self.waiting.len() < PREFIX_BYTES + length {
                return Poll::Ready(Ok(None));
            }
            self.waiting.advance(PREFIX_BYTES);
            let message = self.waiting.split_to(length).freeze();
            if let Some(done) = self.convert_inline(&message) {
                return Poll::Ready(done.map(|message| Some(self.framed(&message))));
            }
            self.large = Some(message);
        }
    }

    /// Whether to pass a message through unchanged. An empty message is never compressed. A message with an
    /// invalid flag is passed on, and the code that reads it rejects it.
    fn stays_unchanged(&self, flag: u8, length: usize) -> bool {
        match self.direction {
            Direction::Compress => length == 0,
            Direction::Decompress { .. } => flag != 1,
        }
    }

    /// Compresses or decompresses a message on the current thread. Returns `None` if the uncompressed size
    /// exceeds `INLINE_BYTES_MAX`.
    fn convert_inline(&self, message: &[u8]) -> Option<Result<Vec<u8>, Status>> {
        match self.direction {
            Direction::Compress => {
                (message.len() <= INLINE_BYTES_MAX).then(|| convert(self.direction, message))
            }
            Direction::Decompress { bytes_max } if bytes_max <= INLINE_BYTES_MAX => {
                Some(convert(self.direction, message))
            }
            Direction::Decompress { bytes_max } => match gzip::decompress(message, INLINE_BYTES_MAX) {
                Err(gzip::Problem::TooLarge) => None,
                done => Some(done.map_err(|problem| problem.status(bytes_max))),
            },
        }
    }

    fn framed(&self, message: &[u8]) -> Bytes {
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        framed.put_u8(matches!(self.direction, Direction::Compress).into());
        // The length fit in a `u32` before compression, and compression adds very little.
        framed.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
        framed.put_slice(message);
        framed.freeze()
    }
}

/// Runs `work` on a blocking thread, unless the receiver of its result is dropped before it begins.
fn start_job<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> oneshot::Receiver<T> {
    let (sender, result) = oneshot::channel();
    drop(tasks::run_blocking(move || {
        if !sender.is_closed() {
            let _ = sender.send(work());
        }
    }));
    result
}

fn convert(direction: Direction, message: &[u8]) -> Result<Vec<u8>, Status> {
    match direction {
        Direction::Compress => gzip::compress(message)
            .map_err(|error| Status::internal(format!("grpc: error while compressing: {error}"))),
        Direction::Decompress { bytes_max } => {
            gzip::decompress(message, bytes_max).map_err(|problem| problem.status(bytes_max))
        }
    }
}
