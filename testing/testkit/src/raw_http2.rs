//! HTTP/2 frame by frame.

use std::io::{Read, Write};
use std::net::TcpStream;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GO_AWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;

pub const REFUSED_STREAM: u32 = 7;
pub const ENHANCE_YOUR_CALM: u32 = 11;

/// An HTTP/2 client that can send any bytes.
pub struct RawClient {
    socket: TcpStream,
    /// The error code of the last GOAWAY frame that was read.
    reason: Option<u32>,
}

impl RawClient {
    pub fn connect(address: &str) -> Self {
        Self::with_settings(address, &[])
    }

    pub fn with_settings(address: &str, settings: &[u8]) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut client = RawClient { socket, reason: None };
        client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        client.send(&frame(SETTINGS, 0, 0, settings));
        client
    }

    /// Sends the bytes. Ignores errors, because the server may have closed the connection.
    pub fn send(&mut self, bytes: &[u8]) {
        let _ = self.socket.write_all(bytes);
    }

    /// Reads until the connection ends. Returns the error code of the GOAWAY frame, if there was one.
    pub fn reason(mut self) -> Option<u32> {
        self.by_ref().for_each(drop);
        self.reason
    }
}

/// Type, stream ID and payload of each frame, until the connection ends.
impl Iterator for RawClient {
    type Item = (u8, u32, Vec<u8>);

    fn next(&mut self) -> Option<Self::Item> {
        let mut head = [0; 9];
        self.socket.read_exact(&mut head).ok()?;
        let [a, b, c, kind, _, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.socket.read_exact(&mut payload).ok()?;
        if kind == GO_AWAY {
            self.reason = Some(u32::from_be_bytes(payload[4..8].try_into().unwrap()));
        }
        Some((kind, u32::from_be_bytes(stream), payload))
    }
}

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// The header block of a request: POST for [`PUT`], and GET for other paths.
pub fn block(path: &str) -> Vec<u8> {
    let mut block = vec![if path == PUT { 0x83 } else { 0x82 }, 0x86];
    // Literal header fields without indexing, whose names are in the static table: path, authority, content
    // type.
    let kind = if path == PUT { "application/grpc" } else { "text/plain" };
    for (name, value) in [(&[0x04][..], path), (&[0x01], "h"), (&[0x0f, 0x10], kind)] {
        block.extend(name);
        block.push(value.len() as u8);
        block.extend(value.as_bytes());
    }
    block
}

pub const PUT: &str = "/etcdserverpb.KV/Put";

pub fn request(stream: u32, flags: u8, path: &str) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | flags, stream, &block(path))
}

/// Types and stream IDs of the frames that arrive.
pub fn frames(client: &mut RawClient) -> impl Iterator<Item = (u8, u32)> {
    client.map(|(kind, stream, _)| (kind, stream))
}
