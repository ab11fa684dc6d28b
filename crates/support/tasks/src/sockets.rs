//! Shared code for types that wrap a socket.

/// Implements the methods of tokio's `AsyncWrite` by forwarding to the named field, for a socket wrapper that
/// changes only reading. The caller must import `io`, `Pin`, `Context` and `Poll`, as it already does for its
/// `poll_read`.
#[macro_export]
macro_rules! forward_writes {
    ($socket:tt) => {
        fn poll_write(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            data: &[u8],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.$socket).poll_write(context, data)
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            data: &[io::IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.$socket).poll_write_vectored(context, data)
        }

        fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.$socket).poll_flush(context)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.$socket).poll_shutdown(context)
        }

        fn is_write_vectored(&self) -> bool {
            self.$socket.is_write_vectored()
        }
    };
}
