//! The socket of an HTTP/1 connection, which detects a [`HalfClose`].

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::half_close::HalfClose;
use crate::timed_socket::TimedSocket;

pub struct Http1Socket<S> {
    socket: TimedSocket<S>,
    half_close: HalfClose,
    /// A byte that was read to find out whether the client has closed its side.
    ahead: Option<u8>,
}

impl<S: AsyncRead + Unpin> Http1Socket<S> {
    /// The connection ends if the socket accepts no data within `write_timeout`.
    pub fn new(socket: S, write_timeout: Duration, half_close: HalfClose) -> Self {
        Http1Socket { socket: TimedSocket::new(socket, write_timeout), half_close, ahead: None }
    }

    /// Tries to read one byte to detect a half-close. This is needed because nothing else reads from the
    /// socket while a response is being produced.
    fn look_ahead(&mut self, context: &mut Context<'_>) {
        if !self.half_close.is_watched() || self.ahead.is_some() || self.half_close.has_happened() {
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
}

impl<S: AsyncRead + Unpin> AsyncRead for Http1Socket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.half_close.has_happened() {
            return Poll::Ready(Ok(()));
        }
        if buffer.remaining() > 0
            && let Some(byte) = self.ahead.take()
        {
            buffer.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Http1Socket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, data)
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
            let mut limited = Http1Socket::new(socket, Duration::from_secs(30), half_close.clone());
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
