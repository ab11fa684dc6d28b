//! A small HTTP/2 client that can send what no library would.

use std::io;
use std::net::IpAddr;

use bytes::{Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GO_AWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;

/// The setting for the initial flow-control window of each stream.
const INITIAL_WINDOW_SIZE: u16 = 4;

pub(crate) struct Connection {
    socket: TcpStream,
    stream: u32,
    /// Frames that were not returned yet.
    received: BytesMut,
}

impl Connection {
    /// Connects, and sets the initial window for responses.
    pub(crate) async fn connect(address: &str, window: u32) -> io::Result<Self> {
        Self::begin(TcpStream::connect(address).await?, window).await
    }

    /// Connects from a certain address of this machine.
    pub(crate) async fn connect_from(address: &str, from: IpAddr, window: u32) -> io::Result<Self> {
        #[allow(clippy::disallowed_methods, reason = "this socket is bound before it connects")]
        let to = tokio::net::lookup_host(address).await?.next();
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let socket = socket.connect(to.ok_or(io::ErrorKind::NotFound)?).await?;
        Self::begin(socket, window).await
    }

    async fn begin(socket: TcpStream, window: u32) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        let mut connection = Connection { socket, stream: 1, received: BytesMut::new() };
        let mut preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let setting = [&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &window.to_be_bytes()].concat();
        preface.extend(frame(SETTINGS, 0, 0, &setting));
        // Widen the window of the whole connection to its maximum.
        let rest = (1_u32 << 31) - 1 - 65_535;
        preface.extend(frame(WINDOW_UPDATE, 0, 0, &rest.to_be_bytes()));
        connection.send(&preface).await?;
        Ok(connection)
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.write_all(bytes).await
    }

    /// Returns the ID for a new stream.
    pub(crate) fn next_stream(&mut self) -> u32 {
        let stream = self.stream;
        self.stream += 2;
        stream
    }

    /// Sends the request of a gRPC call, and does not wait for the response.
    pub(crate) async fn call(&mut self, path: &str, request: &impl Message) -> io::Result<()> {
        let stream = self.next_stream();
        let mut call = headers_frame(stream, path, 0);
        call.extend(frame(DATA, END_STREAM, stream, &grpc_message(request)));
        self.send(&call).await
    }

    /// Receives a frame. Returns its type, its flags and its payload. If the caller stops waiting, the next
    /// call continues.
    pub(crate) async fn next(&mut self) -> io::Result<(u8, u8, Bytes)> {
        const HEAD_BYTES: usize = 9;
        loop {
            if let Some(&[a, b, c, kind, flags, ..]) = self.received.first_chunk::<HEAD_BYTES>() {
                let length = HEAD_BYTES + u32::from_be_bytes([0, a, b, c]) as usize;
                if self.received.len() >= length {
                    let mut frame = self.received.split_to(length).freeze();
                    return Ok((kind, flags, frame.split_off(HEAD_BYTES)));
                }
            }
            if self.socket.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Encodes a message with gRPC's prefix: a flag and the length.
pub(crate) fn grpc_message(message: &impl Message) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend((message.encoded_len() as u32).to_be_bytes());
    bytes.extend(message.encode_to_vec());
    bytes
}

/// The length of the first message in `bytes` with its prefix; `None` if the prefix is incomplete.
pub(crate) fn grpc_message_len(bytes: &[u8]) -> Option<usize> {
    let (prefix, _) = bytes.split_first_chunk::<5>()?;
    let [_, length @ ..] = *prefix;
    Some(5 + u32::from_be_bytes(length) as usize)
}

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// The HEADERS frame of a gRPC call.
pub(crate) fn headers_frame(stream: u32, path: &str, flags: u8) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | flags, stream, &header_block(path))
}

/// The headers of a gRPC call in HPACK: method and scheme as indexed fields, the others as literals.
pub(crate) fn header_block(path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    let literals = [(&[0x04][..], path), (&[0x01], "abuse"), (&[0x0f, 0x10], "application/grpc")];
    for (name, value) in literals {
        block.extend(name);
        block.push(value.len() as u8);
        block.extend(value.as_bytes());
    }
    block.extend(b"\x00\x02te\x08trailers");
    block
}
