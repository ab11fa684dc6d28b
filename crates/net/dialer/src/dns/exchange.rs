//! Sends a query to a name server, and waits for the response.
//!
//! Each query has its own socket, for which the operating system chooses a random port. Together with the
//! random query ID, the port makes a response hard to forge. The socket is connected, so it receives nothing
//! from other addresses, and the operating system reports at once if no server listens. Lookups on a machine
//! without a name server therefore fail immediately.

#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustix::net::RecvFlags;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::message::{Query, Response, ResponseError, UDP_BYTES_MAX};
use crate::any_address;

/// Queries a server over UDP, and over TCP if the response is truncated. With `uses_tcp`, only TCP is used.
/// The timeout `limit` applies to each transport separately.
pub(crate) async fn exchange(
    server: SocketAddr,
    query: &Query,
    limit: Duration,
    uses_tcp: bool,
) -> io::Result<Response> {
    if !uses_tcp {
        let response = timeout(limit, by_udp(server, query)).await??;
        if !response.is_truncated {
            return Ok(response);
        }
    }
    timeout(limit, by_tcp(server, query)).await?
}

/// Queries a server over UDP. Messages that do not match the query are ignored, since the right one may still
/// arrive.
async fn by_udp(server: SocketAddr, query: &Query) -> io::Result<Response> {
    let socket = UdpSocket::bind((any_address(server.ip()), 0)).await?;
    socket.connect(server).await?;
    socket.send(query.as_bytes()).await?;
    let mut message = [0; UDP_BYTES_MAX];
    loop {
        let length = receive(&socket, &mut message).await?;
        if let Some(response) = query.read(&message[..length]) {
            return Ok(response);
        }
    }
}

/// Receives a datagram or a socket error. `UdpSocket::recv` is not used, because an error would not wake it.
async fn receive(socket: &UdpSocket, message: &mut [u8]) -> io::Result<usize> {
    let interest = Interest::READABLE | Interest::ERROR;
    let receive = || Ok(rustix::net::recv(socket, &mut *message, RecvFlags::empty())?.0);
    socket.async_io(interest, receive).await
}

/// Queries a server over TCP, where each message is prefixed with its length. The response is used even if it
/// is marked as truncated.
async fn by_tcp(server: SocketAddr, query: &Query) -> io::Result<Response> {
    let mut stream = TcpStream::connect(server).await?;
    let message = query.as_bytes();
    let length = (message.len() as u16).to_be_bytes();
    stream.write_all(&[&length[..], message].concat()).await?;
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(query
        .read(&message)
        .unwrap_or(Response { is_truncated: false, records: Err(ResponseError::Malformed) }))
}
