//! A simulated slow network link for tests. The tests of crate `server` include this file too.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::time::sleep;

/// The rate of a dial-up modem, in bits per second.
pub(crate) const MODEM: usize = 56_000;

/// Wraps `socket` in a link that is limited to `bits_per_sec` in each direction.
pub(crate) fn slow(socket: DuplexStream, bits_per_sec: usize) -> DuplexStream {
    async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, bits_per_sec: usize) {
        let mut buffer = vec![0; bits_per_sec / 80];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            sleep(Duration::from_secs_f64(8.0 * count as f64 / bits_per_sec as f64)).await;
            if to.write_all(&buffer[..count]).await.is_err() {
                break;
            }
        }
        let _ = to.shutdown().await;
    }
    let (near, far) = duplex(64 << 10);
    let ((from_server, to_server), (from_client, to_client)) = (split(socket), split(far));
    tasks::spawn(copy(from_server, to_client, bits_per_sec));
    tasks::spawn(copy(from_client, to_server, bits_per_sec));
    near
}
