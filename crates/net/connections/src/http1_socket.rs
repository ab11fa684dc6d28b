//! Sockets that close connections which stall or overload the server.
//!
//! [`TimedSocket`] ends a connection whose client has stopped reading. Every connection has one.
//!
//! [`LimitedSocket`] adds what crate `http2` does for its own connections, where hyper serves HTTP/2: in the proxy. The library `h2`
//! limits streams that are reset before the server has handled them, headers that are endless or too large, and tiny
//! data frames. For the rest, the socket reads the head of each frame, and charges those that bring no part of a request
//! to the [budget](http2::Budget) of crate `http2`. A client that exceeds it receives a GOAWAY frame with the code
//! ENHANCE_YOUR_CALM, and the connection is closed.

// The budget refills with time, so this crate reads the clock.
#![allow(clippy::disallowed_methods)]

mod half_close;
mod timed_socket;
mod traffic;

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http2::ConnectionError;
use logging::Limit;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

pub use half_close::{HalfClose, half_closed};
pub use http2::FrameLimits;
pub use timed_socket::TimedSocket;
use traffic::Traffic;

/// Streams of a connection that hyper may reset because they violate the protocol. It counts them for the whole life of
/// the connection, and needs a limit because it queues the resets while the client does not read.
pub const PROTOCOL_RESETS_MAX: usize = 20_000;

/// A socket of any kind, with or without TLS. Behind a pointer, so that the code that serves connections is
/// compiled once, and not for each kind.
pub type AnySocket = Box<dyn Socket>;

pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// A socket that enforces the limits.
pub struct LimitedSocket<S> {
    socket: TimedSocket<S>,
    traffic: Traffic,
    started: Instant,
    half_close: HalfClose,
    /// A byte that was read to find out whether the client has closed its side.
    ahead: Option<u8>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> LimitedSocket<S> {
    /// The connection ends if the socket accepts no data within `write_timeout`.
    pub fn new(socket: S, frame_limits: FrameLimits, write_timeout: Duration, half_close: HalfClose) -> Self {
        LimitedSocket {
            socket: TimedSocket::new(socket, write_timeout),
            traffic: Traffic::new(frame_limits),
            started: Instant::now(),
            half_close,
            ahead: None,
        }
    }

    /// Checks whether an HTTP/1 client has closed its side. While a response is being made, nothing else
    /// reads from the socket.
    fn look_ahead(&mut self, context: &mut Context<'_>) {
        let is_busy = self.traffic.is_http1() && self.half_close.is_watched();
        if !is_busy || self.ahead.is_some() || self.half_close.has_happened() {
            return;
        }
        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        if let Poll::Ready(read) = Pin::new(&mut self.socket).poll_read(context, &mut buffer) {
            self.ahead = buffer.filled().first().copied();
            if read.is_err() || self.ahead.is_none() {
                self.half_close.set_happened();
            }
        }
    }

    /// Sends the reason to the client if possible, and returns the error that ends the connection.
    fn end(&mut self, context: &mut Context<'_>, error: ConnectionError) -> io::Error {
        log_end(error, None);
        if let Some(goaway_frame) = self.traffic.goaway_frame(error) {
            let _ = Pin::new(&mut self.socket).poll_write(context, &goaway_frame);
            let _ = Pin::new(&mut self.socket).poll_flush(context);
        }
        io::Error::new(io::ErrorKind::ConnectionAborted, error.reason)
    }

    fn sent(
        &mut self,
        written: Poll<io::Result<usize>>,
        bytes: impl FnOnce(&mut Traffic, usize),
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(count)) = written {
            bytes(&mut self.traffic, count);
        }
        written
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for LimitedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        if this.half_close.has_happened() {
            return Poll::Ready(Ok(()));
        }
        if buffer.remaining() > 0
            && let Some(byte) = this.ahead.take()
        {
            // Only HTTP/1 connections read ahead, and they have no frames to count.
            buffer.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        ready!(Pin::new(&mut this.socket).poll_read(context, buffer))?;
        match this
            .traffic
            .received(&buffer.filled()[before..], this.started.elapsed())
        {
            Ok(()) => Poll::Ready(Ok(())),
            Err(error) => Poll::Ready(Err(this.end(context, error))),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for LimitedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let written = Pin::new(&mut this.socket).poll_write(context, data);
        this.sent(written, |traffic, count| traffic.sent(&data[..count]))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let written = Pin::new(&mut this.socket).poll_write_vectored(context, data);
        this.sent(written, |traffic, mut count| {
            for slice in data {
                let taken = count.min(slice.len());
                traffic.sent(&slice[..taken]);
                count -= taken;
            }
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.socket).poll_flush(context))?;
        self.look_ahead(context);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

static FRAMES: Limit = Limit::new(
    "HTTP/2 frames without content",
    "have the client ping and cancel less often; --log-level=debug shows the kind of frames",
);

/// The limit of the headers of a request, in HTTP/1 and HTTP/2.
pub static HEADERS: Limit = Limit::new("request headers", "send a shorter token, or less metadata");

/// Logs that a connection is ended because its client has violated the protocol or a limit.
pub fn log_end(error: ConnectionError, client: Option<IpAddr>) {
    tracing::debug!(reason = error.reason, "ended a connection");
    match (error.code, error.reason) {
        (_, "too_many_continuations" | "header_list_way_too_large") => HEADERS.reached(client),
        (http2::ErrorCode::EnhanceYourCalm, _) => FRAMES.reached(client),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn http1_half_close_is_noticed_only_if_an_operation_waits_for_it() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
        const REQUESTS: &[u8] = b"GET /a HTTP/1.1\r\n\r\nGET /b HTTP/1.1\r\n\r\n";
        for is_watched in [false, true] {
            let (mut client, socket) = duplex(1024);
            let half_close = HalfClose::default();
            let (frame_limits, timeout) = (FrameLimits::usual(None), Duration::from_secs(30));
            let mut limited = LimitedSocket::new(socket, frame_limits, timeout, half_close.clone());
            client.write_all(REQUESTS).await.unwrap();
            let mut first = [0; REQUESTS.len() / 2];
            limited.read_exact(&mut first).await.unwrap();
            let mut happened = std::pin::pin!(half_close.happened());
            if is_watched {
                assert!(futures_util::poll!(happened.as_mut()).is_pending());
            }
            limited.flush().await.unwrap();
            // The second request is read before the end of the stream, so the end is not noticed yet.
            client.shutdown().await.unwrap();
            limited.flush().await.unwrap();
            assert!(!half_close.has_happened());
            let mut second = [0; REQUESTS.len() / 2];
            limited.read_exact(&mut second).await.unwrap();
            assert_eq!([first, second].concat(), REQUESTS);
            limited.flush().await.unwrap();
            assert_eq!(half_close.has_happened(), is_watched);
            if is_watched {
                happened.await;
            }
            assert_eq!(limited.read(&mut [0]).await.unwrap(), 0);
        }
    }
}
