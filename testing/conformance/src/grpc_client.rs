//! Connections and timeouts for gRPC calls.

use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use testkit::raw_grpc::framed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A channel that connects when it is first used, and again after the connection is lost.
pub fn channel(address: SocketAddr) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = endpoint.expect("an address makes a URL");
    endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy()
}

/// Waits for the response to a call. After `CALL_TIMEOUT`, returns `DeadlineExceeded`.
pub async fn with_timeout<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    match timeout(CALL_TIMEOUT, call).await {
        Ok(response) => response.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("no answer comes")),
    }
}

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
