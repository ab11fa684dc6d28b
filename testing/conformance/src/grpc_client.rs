//! Parts of gRPC that a usual client hides: the first bytes of a connection, and compressed messages.

use std::io::Write;
use std::net::SocketAddr;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use testkit::grpc::CONNECT_TIMEOUT;
use testkit::raw_grpc::framed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Whether a gRPC client would count a connection to this address as ready, and send calls to it.
pub async fn is_ready_for_grpc(address: SocketAddr) -> bool {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let first_byte = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(PREFACE).await?;
        stream.read_u8().await
    };
    matches!(timeout(CONNECT_TIMEOUT, first_byte).await, Ok(Ok(0)))
}

/// A gRPC message, compressed with gzip.
pub fn compressed(message: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(message).expect("memory takes everything");
    framed(1, &encoder.finish().expect("memory takes everything"))
}
