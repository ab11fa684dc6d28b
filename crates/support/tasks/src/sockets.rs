//! Shared code for wrappers of sockets.

/// The methods of tokio's `AsyncWrite` for a wrapper that changes only reading. They call those of the named
/// field. The caller imports `io`, `Pin`, `Context` and `Poll`, as it does for its `poll_read`.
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
