//! Checks of the limits of connections, for the ports of a member and those of the proxy. Each panics if the
//! server at the address fails it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use socket2::{Domain, Protocol, Socket, Type};

use crate::raw_http2::*;

/// A port that responds to `/nothing-here` with 404.
pub struct Port<'a> {
    pub address: &'a str,
    /// The number of HTTP/2 frames without content that a client may send at once.
    pub burst: u32,
}

impl Port<'_> {
    /// Runs `misbehave`. The server has to close the connection with ENHANCE_YOUR_CALM, and to serve another
    /// client in the meantime.
    fn assert_calmed(&self, misbehave: impl FnOnce(&mut RawClient)) {
        let mut client = RawClient::connect(self.address);
        misbehave(&mut client);
        get_not_found(&mut TcpStream::connect(self.address).unwrap());
        assert_eq!(client.reason(), Some(ENHANCE_YOUR_CALM), "{}", self.address);
    }

    pub fn rapid_resets_close_the_connection(&self) {
        self.assert_calmed(|client| client.send(&cancelled_requests(10 * self.burst)));
    }

    /// A client may cancel many calls and continue with others.
    pub fn is_usable_after_cancelling(&self, cancelled_count: u32) {
        let requests = cancelled_requests(cancelled_count);
        let mut client = RawClient::connect(self.address);
        client.send(&requests);
        let last = 2 * cancelled_count + 1;
        client.send(&request(last, END_STREAM, "/nothing-here"));
        let is_refused =
            frames(&mut client).take_while(|frame| *frame != (DATA, last)).any(|(kind, _)| kind == GO_AWAY);
        assert!(!is_refused, "{}", self.address);
        client.send(&frame(PING, 0, 0, &[0; 8]));
        assert!(frames(&mut client).any(|(kind, _)| kind == PING), "{}", self.address);
    }

    /// Needs a port that serves gRPC, and whose budget of frames does not refill.
    pub fn resets_of_served_streams_close_the_connection(&self) {
        let mut client = RawClient::connect(self.address);
        let reset = |stream| frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes());
        // Each stream is reset after the response to a ping that followed its request. So the server has
        // handled the request by then.
        for number in 0..self.burst {
            let stream = 2 * number + 1;
            client.send(&request(stream, 0, PUT));
            client.send(&frame(PING, 0, 0, &[0; 8]));
            loop {
                match client.next() {
                    Some((PING, ..)) => break,
                    Some((GO_AWAY, _, payload)) => {
                        return assert_eq!(payload[4..8], ENHANCE_YOUR_CALM.to_be_bytes());
                    }
                    Some(_) => {}
                    None => panic!("no reason was given"),
                }
            }
            client.send(&reset(stream));
        }
        panic!("it never ended");
    }

    pub fn endless_headers_close_the_connection(&self) {
        self.assert_calmed(|client| {
            client.send(&frame(HEADERS, 0, 1, &block("/version")));
            // Each frame contains one header, and none is marked as the last.
            let more = frame(CONTINUATION, 0, 1, b"\x00\x01a\x01b");
            client.send(&more.repeat(10_000));
        });
    }

    pub fn header_bomb_closes_the_connection(&self) {
        self.assert_calmed(|client| {
            // One header of 3000 bytes is added to the dynamic table. Each of the following bytes repeats it,
            // about 13,000 times in total.
            let mut bomb = block("/version");
            bomb.extend(b"\x40\x01a\x7f\xb9\x16");
            bomb.extend([b'b'; 3000]);
            bomb.resize(16_000, 0xbe);
            client.send(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &bomb));
        });
    }

    pub fn idle_frame_flood_closes_the_connection(&self) {
        let idle = [
            frame(PING, 0, 0, &[0; 8]),
            frame(SETTINGS, 0, 0, &[]),
            frame(PRIORITY, 0, 1, &[0, 0, 0, 3, 1]),
            frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1]),
        ];
        for idle in idle {
            self.assert_calmed(|client| self.flood(client, &idle));
        }
    }

    /// Needs a port that serves gRPC and reads the request of a put.
    pub fn empty_data_flood_closes_the_connection(&self) {
        self.assert_calmed(|client| {
            client.send(&request(1, 0, PUT));
            self.flood(client, &frame(DATA, 0, 1, &[]));
        });
    }

    /// Repeats a frame until the connection ends. The acknowledgements are read after each batch: behind a
    /// full socket buffer, the GOAWAY frame would be lost.
    fn flood(&self, client: &mut RawClient, idle: &[u8]) {
        let batch = [idle.repeat(self.burst as usize / 20), frame(PING, 0, 0, &[1; 8])].concat();
        for _ in 0..60 {
            client.send(&batch);
            if !client.any(|(kind, _, payload)| kind == PING && payload == [1; 8]) {
                return;
            }
        }
        panic!("{} has accepted three bursts", self.address);
    }

    pub fn windows_may_be_returned_in_small_steps(&self) {
        let mut client = RawClient::connect(self.address);
        // Each response causes 38 updates, so all of them together are several bursts.
        for stream in (1..(self.burst / 5).max(100)).step_by(2) {
            client.send(&request(stream, END_STREAM, "/nothing-here"));
            let data = client.find(|sent| sent.0 == DATA && !sent.2.is_empty());
            let updates = [0, stream].map(|stream| frame(WINDOW_UPDATE, 0, stream, &[0, 0, 0, 1]));
            client.send(&updates.concat().repeat(data.expect(self.address).2.len()));
        }
    }

    /// A load balancer may pass on the malformed requests of many clients.
    pub fn malformed_requests_are_reset_alone(&self) {
        let mut client = RawClient::connect(self.address);
        let malformed = [&block("/version")[..], b"\x00\x0aconnection\x05close"].concat();
        for stream in (1..4000).step_by(2) {
            client.send(&frame(HEADERS, END_HEADERS | END_STREAM, stream, &malformed));
            assert!(frames(&mut client).any(|frame| frame == (RST_STREAM, stream)), "{stream}");
        }
    }

    pub fn http1_response_arrives_while_client_still_sends_body(&self) {
        // Larger than the buffers of both sockets, so the server has to read the body.
        let body = vec![b'x'; 7 << 20];
        let head =
            format!("POST /nothing-here HTTP/1.1\r\nhost: h\r\ncontent-length: {}\r\n\r\n", body.len());
        let mut stream = TcpStream::connect(self.address).unwrap();
        for _ in 0..2 {
            stream.write_all(head.as_bytes()).unwrap();
            stream.write_all(&body).unwrap();
            read_not_found(&mut stream);
        }
    }

    pub fn stream_is_not_reset_while_client_still_sends_body(&self) {
        let mut client = RawClient::connect(self.address);
        client.send(&request(1, 0, "/nothing-here"));
        assert!(frames(&mut client).any(|frame| frame == (DATA, 1)));
        client.send(&frame(DATA, 0, 1, &[b'x'; 16 << 10]));
        client.send(&frame(DATA, END_STREAM, 1, &[]));
        client.send(&request(3, END_STREAM, "/nothing-here"));
        let mut later = frames(&mut client).take_while(|frame| *frame != (DATA, 3));
        assert!(later.all(|(kind, _)| kind != RST_STREAM), "{}", self.address);
    }
}

/// Needs a port for gRPC with a limit of two streams.
pub fn third_stream_is_refused(address: &str) {
    let mut client = RawClient::connect(address);
    // The limit applies after the client has acknowledged the server's settings.
    client.send(&frame(SETTINGS, 1, 0, &[]));
    for stream in [1, 3, 5] {
        client.send(&request(stream, 0, PUT));
    }
    let refusal = client.find(|(kind, ..)| *kind == RST_STREAM);
    assert_eq!(refusal, Some((RST_STREAM, 5, REFUSED_STREAM.to_be_bytes().to_vec())));
}

/// Opens streams on a port for gRPC without waiting for the server's settings. Returns how many of them are
/// reset.
pub fn resets_of_streams(address: &str, count: u32) -> usize {
    let requests: Vec<u8> = (0..count).flat_map(|n| request(2 * n + 1, 0, PUT)).collect();
    let mut client = RawClient::connect(address);
    client.send(&requests);
    client.send(&frame(DATA, END_STREAM, 1, &[]));
    let mut resets = 0;
    let is_served = frames(&mut client).any(|frame| {
        resets += usize::from(frame.0 == RST_STREAM);
        frame == (HEADERS, 1)
    });
    assert!(is_served);
    resets
}

/// Needs a port with a limit of four connections, none of which is open.
pub fn address_leaves_a_connection_for_others(address: &str) {
    let mut mine = [0; 3].map(|_| TcpStream::connect(address).unwrap());
    mine.iter_mut().for_each(get_not_found);
    assert_eq!(read_until_closed(TcpStream::connect(address).unwrap()), b"");
    // A second address of this machine.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP)).unwrap();
    let other: SocketAddr = "127.0.0.2:0".parse().unwrap();
    socket.bind(&other.into()).unwrap();
    let server_address: SocketAddr = address.parse().unwrap();
    socket.connect(&server_address.into()).unwrap();
    get_not_found(&mut socket.into());
    mine.iter_mut().for_each(get_not_found);
}

/// Needs a port with TLS. Returns when the server has closed the connections.
pub fn incomplete_handshakes_are_closed(address: &str) {
    // The client sends nothing, or only the first bytes of a TLS handshake.
    for beginning in [&b""[..], b"\x16\x03\x01\x02\x00\x01"] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(beginning).unwrap();
        read_until_closed(stream);
    }
}

fn read_until_closed(mut stream: TcpStream) -> Vec<u8> {
    let mut all = Vec::new();
    // A reset also ends the connection.
    let _ = stream.read_to_end(&mut all);
    all
}

fn get_not_found(stream: &mut TcpStream) {
    let request = b"GET /nothing-here HTTP/1.1\r\nhost: h\r\n\r\n";
    stream.write_all(request).unwrap();
    read_not_found(stream);
}

/// Frames of `count` requests that are each cancelled at once.
fn cancelled_requests(count: u32) -> Vec<u8> {
    let pair = |stream| {
        [request(stream, END_STREAM, "/version"), frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())]
    };
    let frames: Vec<_> = (0..count).flat_map(|number| pair(2 * number + 1)).collect();
    frames.concat()
}

/// Reads a whole HTTP/1 response, which has to be that for an unknown page.
fn read_not_found(stream: &mut TcpStream) {
    let (mut response, mut byte) = (Vec::new(), [0]);
    while !response.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte).unwrap();
        response.push(byte[0]);
    }
    assert!(response.starts_with(b"HTTP/1.1 404"), "{}", String::from_utf8_lossy(&response));
    let mut text = [0; 19];
    stream.read_exact(&mut text).unwrap();
    assert_eq!(&text, b"404 page not found\n");
}
