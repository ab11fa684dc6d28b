//! Detects by the first bytes of a connection whether the client uses HTTP/2 or HTTP/1.

use std::io;

use grpc_encoding::OPERATOR_MARK;
use http2::PREFACE;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Reads until the protocol is known. Returns whether it is HTTP/2, and the bytes that were read.
pub(crate) async fn detect_http2(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<(bool, Vec<u8>)> {
    let mut read = Vec::with_capacity(PREFACE.len());
    loop {
        let is_http2 = PREFACE.starts_with(&read);
        if !is_http2 || read.len() == PREFACE.len() {
            return Ok((is_http2, read));
        }
        let missing = (PREFACE.len() - read.len()) as u64;
        if (&mut *socket).take(missing).read_buf(&mut read).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Reads the SETTINGS frame that follows the preface, and appends its bytes to `read`. Returns whether the
/// frame contains the [`OPERATOR_MARK`], by which an operator's tool identifies itself.
pub(crate) async fn detect_operator(
    socket: &mut (impl AsyncRead + Unpin),
    read: &mut Vec<u8>,
) -> io::Result<bool> {
    const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];
    let mut head = [0; 9];
    socket.read_exact(&mut head).await?;
    // An operator's client sends only a few settings, so the low byte of the frame length is enough.
    let mut settings = vec![0; head[2].into()];
    socket.read_exact(&mut settings).await?;
    read.extend(head.iter().chain(&settings));
    let mark = [&MAX_CONCURRENT_STREAMS[..], &OPERATOR_MARK.to_be_bytes()].concat();
    Ok(settings.chunks(mark.len()).any(|setting| setting == mark))
}
