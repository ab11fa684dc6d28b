//! Clients that exceed limits. On every port, their connection is closed with the right reason, while another
//! client is served.

use std::net::SocketAddr;

use http_body_util::BodyExt;
use http2::FrameLimits;
use socket2::{Domain, Protocol, Socket, Type};

use super::*;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GO_AWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;

const REFUSED_STREAM: u32 = 7;
const ENHANCE_YOUR_CALM: u32 = 11;

/// Limit of idle frames. It does not refill with time, so that the tests do not depend on their speed.
const FRAME_LIMITS: FrameLimits = FrameLimits {
    burst: 100,
    per_sec: 0,
    ping_interval_min: None,
};

/// Starts a server with all kinds of ports. Returns it with their addresses.
pub fn every_port() -> (Server, [String; 4]) {
    every_port_with(|_| ())
}

fn every_port_with(change: impl FnOnce(&mut Config)) -> (Server, [String; 4]) {
    let limit = |limits: &mut Limits| limits.frame_limits = FRAME_LIMITS;
    let mut server = Server::bind_with(
        |config| {
            let any = || urls("http://localhost:0");
            (config.listen_client_http_urls, config.listen_metrics_urls) = (any(), any());
            config.listen_peer_urls = any();
            change(config);
        },
        limit,
    )
    .unwrap();
    let ports = serve(&mut server);
    (server, ports)
}

/// Serves all ports. Returns the addresses for clients, HTTP clients, metrics and members.
fn serve(server: &mut Server) -> [String; 4] {
    let [metrics_endpoints, peer_endpoints] = [server.endpoints(Port::Metrics), server.endpoints(Port::Peer)];
    let metrics = server.listeners.metrics[0].address();
    let peer = server.listeners.peer[0].address();
    let [client, http] = server.serve_clients_with(ReadingServices, 100);
    let ports = server.ports.as_ref().unwrap();
    ports.serve_metrics(&mut server.listeners, &Router::http(metrics_endpoints));
    ports.serve_peers(&mut server.listeners, &Router::http(peer_endpoints));
    [client, http, metrics, peer]
}

/// gRPC services that read the whole request and then refuse it.
pub struct ReadingServices;

impl GrpcService for ReadingServices {
    fn serve(&self, request: Request<GrpcRequestBody>) -> GrpcFuture {
        Box::pin(async move {
            let refusal = match request.into_body().collect().await {
                Ok(_) => tonic::Status::unavailable("refused"),
                Err(_) => tonic::Status::cancelled("broken off"),
            };
            Ok(refusal.into_http())
        })
    }
}

/// An HTTP/2 client that can send any bytes.
pub struct RawClient(TcpStream);

impl RawClient {
    fn connect(address: &str) -> Self {
        Self::with_settings(address, &[])
    }

    pub fn with_settings(address: &str, settings: &[u8]) -> Self {
        let mut client = RawClient(TcpStream::connect(address).unwrap());
        client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        client.send(&frame(SETTINGS, 0, 0, settings));
        client
    }

    /// Sends the bytes. Ignores errors, because the server may have closed the connection.
    pub fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.write_all(bytes);
    }

    /// Returns type, stream ID and payload of the next frame, or `None` at the end of the connection.
    pub fn next(&mut self) -> Option<(u8, u32, Vec<u8>)> {
        let mut head = [0; 9];
        self.0.read_exact(&mut head).ok()?;
        let [a, b, c, kind, _, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.0.read_exact(&mut payload).ok()?;
        Some((kind, u32::from_be_bytes(stream), payload))
    }

    /// Reads until the connection ends. Returns the error code of the GOAWAY frame, if there was one.
    fn reason(mut self) -> Option<u32> {
        let mut reason = None;
        while let Some((kind, _, payload)) = self.next() {
            if kind == GO_AWAY {
                reason = Some(u32::from_be_bytes(payload[4..8].try_into().unwrap()));
            }
        }
        reason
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
fn block(path: &str) -> Vec<u8> {
    let mut block = vec![if path == PUT { 0x83 } else { 0x82 }, 0x86];
    // Literal header fields without indexing, whose names are in the static table: path, authority, content
    // type.
    let kind = if path == PUT {
        "application/grpc"
    } else {
        "text/plain"
    };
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

/// Runs `misbehave` on every port. The server has to close the connection with ENHANCE_YOUR_CALM, and to
/// serve another client in the meantime.
fn assert_calmed(misbehave: impl Fn(&mut RawClient)) {
    let (_server, ports) = every_port();
    for address in &ports {
        let mut other_client = TcpStream::connect(address).unwrap();
        let mut client = RawClient::connect(address);
        misbehave(&mut client);
        let served = get(&mut other_client, "/nothing-here", "");
        assert!(served.starts_with("HTTP/1.1 404"), "{address}: {served}");
        assert_eq!(client.reason(), Some(ENHANCE_YOUR_CALM), "{address} of {ports:?}");
    }
}

/// Frames of `count` requests that are each cancelled at once.
fn cancelled_requests(count: u32) -> Vec<u8> {
    let pair = |stream| {
        let mut pair = request(stream, END_STREAM, "/version");
        pair.extend(frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
        pair
    };
    (0..count).flat_map(|number| pair(2 * number + 1)).collect()
}

#[test]
fn http2_rapid_resets_close_the_connection() {
    assert_calmed(|client| client.send(&cancelled_requests(1000)));
    assert!(logging::Limit::was_logged("HTTP/2 frames without content"));
}

/// A client may cancel many calls and continue with others.
#[test]
fn http2_cancelling_many_calls_at_once_is_allowed() {
    let within = FRAME_LIMITS.burst * 9 / 10;
    let (_server, ports) = every_port();
    for address in &ports {
        assert_usable_after_cancelling(address, within);
    }
    // With the default limits, a client may cancel as many calls as it may have.
    let mut server = Server::bind_with(|_| (), |_| ()).unwrap();
    let [address, _] = server.serve_clients_with(ReadingServices, 100);
    assert_usable_after_cancelling(&address, 16_384);
}

fn assert_usable_after_cancelling(address: &str, cancelled_count: u32) {
    let requests = cancelled_requests(cancelled_count);
    let mut client = RawClient::connect(address);
    client.send(&requests);
    let last = 2 * cancelled_count + 1;
    client.send(&request(last, END_STREAM, "/nothing-here"));
    let is_refused = frames(&mut client)
        .take_while(|frame| *frame != (DATA, last))
        .any(|(kind, _)| kind == GO_AWAY);
    assert!(!is_refused, "{address}");
    client.send(&frame(PING, 0, 0, &[0; 8]));
    assert!(frames(&mut client).any(|(kind, _)| kind == PING), "{address}");
}

#[test]
fn http2_resets_of_served_streams_close_the_connection() {
    let (_server, [address, ..]) = every_port();
    let mut client = RawClient::connect(&address);
    let reset = |stream| frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes());
    // Each stream is reset after the response to a ping that followed its request. So the server has handled
    // the request by then.
    for number in 0..FRAME_LIMITS.burst {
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

#[test]
fn http2_endless_headers_close_the_connection() {
    assert_calmed(|client| {
        client.send(&frame(HEADERS, 0, 1, &block("/version")));
        // Each frame contains one header, and none is marked as the last.
        let more = frame(CONTINUATION, 0, 1, b"\x00\x01a\x01b");
        client.send(&more.repeat(10_000));
    });
}

#[test]
fn http2_header_bomb_closes_the_connection() {
    assert_calmed(|client| {
        // One header of 3000 bytes is added to the dynamic table. Each of the following bytes repeats it,
        // about 13,000 times in total.
        let mut bomb = block("/version");
        bomb.extend(b"\x40\x01a\x7f\xb9\x16");
        bomb.extend([b'b'; 3000]);
        bomb.resize(16_000, 0xbe);
        client.send(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &bomb));
    });
}

#[test]
fn http2_idle_frame_flood_closes_the_connection() {
    let idle = [
        frame(PING, 0, 0, &[0; 8]),
        frame(SETTINGS, 0, 0, &[]),
        frame(PRIORITY, 0, 1, &[0, 0, 0, 3, 1]),
        frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1]),
    ];
    for idle in idle {
        assert_calmed(|client| client.send(&idle.repeat(2 * FRAME_LIMITS.burst as usize)));
    }
}

#[test]
fn http2_empty_data_flood_closes_the_connection() {
    let (_server, [address, ..]) = every_port();
    let mut client = RawClient::connect(&address);
    client.send(&request(1, 0, PUT));
    client.send(&frame(DATA, 0, 1, &[]).repeat(2 * FRAME_LIMITS.burst as usize));
    assert_eq!(client.reason(), Some(ENHANCE_YOUR_CALM));
}

#[test]
fn honest_client_returns_its_windows_in_small_steps() {
    let (_server, ports) = every_port();
    for address in &ports {
        let mut client = RawClient::connect(address);
        for stream in (1..FRAME_LIMITS.burst).step_by(2) {
            client.send(&request(stream, END_STREAM, "/nothing-here"));
            let data = std::iter::from_fn(|| client.next()).find(|sent| sent.0 == DATA && !sent.2.is_empty());
            let updates = [0, stream].map(|stream| frame(WINDOW_UPDATE, 0, stream, &[0, 0, 0, 1]));
            client.send(&updates.concat().repeat(data.expect(address).2.len()));
        }
    }
}

/// Opens streams without waiting for the server's settings. Returns how many of them are reset.
fn resets_of_streams(streams_max: u32, count: u32) -> usize {
    let mut server = Server::bind_with(|config| config.max_concurrent_streams = streams_max, |_| ()).unwrap();
    let [address, _] = server.serve_clients_with(ReadingServices, 10);
    let mut client = RawClient::connect(&address);
    let requests: Vec<u8> = (0..count).flat_map(|n| request(2 * n + 1, 0, PUT)).collect();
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

#[test]
fn honest_client_opens_streams_before_it_knows_the_limit() {
    assert_eq!(resets_of_streams(100, 5000), 4900);
    assert_eq!(resets_of_streams(u32::MAX, 16_384), 0);
}

#[test]
fn max_concurrent_streams_of_zero_is_no_limit() {
    assert_eq!(resets_of_streams(0, 17_000), 0);
}

#[test]
fn honest_proxy_passes_on_malformed_requests() {
    let any = || urls("http://localhost:0");
    let mut server = Server::bind_with(|config| config.listen_client_http_urls = any(), |_| ()).unwrap();
    for address in server.serve_clients(10) {
        let mut client = RawClient::connect(&address);
        for stream in (1..4000).step_by(2) {
            let malformed = [&block("/version")[..], b"\x00\x0aconnection\x05close"].concat();
            client.send(&frame(HEADERS, END_HEADERS | END_STREAM, stream, &malformed));
            assert!(
                frames(&mut client).any(|frame| frame == (RST_STREAM, stream)),
                "{stream}"
            );
        }
    }
}

#[test]
fn honest_clients_behind_one_address_get_most_connections() {
    let any = || urls("http://localhost:0");
    let mut server = Server::bind_with(|config| config.listen_metrics_urls = any(), |_| ()).unwrap();
    let metrics = server.listeners.metrics[0].address();
    server.listeners.client_connections_max = 2000;
    let endpoints = server.endpoints(Port::Metrics);
    server
        .ports
        .as_ref()
        .unwrap()
        .serve_metrics(&mut server.listeners, &Router::http(endpoints));
    let [client, _] = server.serve_clients(120);
    for address in [client, metrics] {
        let mut idle = [0; 100].map(|_| TcpStream::connect(&address).unwrap());
        idle.iter_mut().for_each(get_livez);
    }
}

#[test]
fn http1_response_arrives_while_client_still_sends_body() {
    let (_server, ports) = every_port();
    // Larger than the buffers of both sockets, so the server has to read the body.
    let body = vec![b'x'; 7 << 20];
    for address in &ports {
        let mut stream = TcpStream::connect(address).unwrap();
        for _ in 0..2 {
            let length = body.len();
            write!(
                stream,
                "POST /nothing-here HTTP/1.1\r\nhost: h\r\ncontent-length: {length}\r\n\r\n"
            )
            .unwrap();
            stream.write_all(&body).unwrap();
            let head = read_head(&mut stream);
            assert!(head.starts_with("HTTP/1.1 404"), "{address}: {head}");
            let mut text = [0; 19];
            stream.read_exact(&mut text).unwrap();
            assert_eq!(&text, b"404 page not found\n");
        }
    }
}

#[test]
fn http2_stream_is_not_reset_while_client_still_sends_body() {
    let (_server, ports) = every_port();
    for address in &ports {
        let mut client = RawClient::connect(address);
        client.send(&request(1, 0, "/nothing-here"));
        assert!(frames(&mut client).any(|(kind, stream)| (kind, stream) == (DATA, 1)));
        client.send(&frame(DATA, 0, 1, &[b'x'; 16 << 10]));
        client.send(&frame(DATA, END_STREAM, 1, &[]));
        client.send(&request(3, END_STREAM, "/nothing-here"));
        let mut later = frames(&mut client).take_while(|frame| *frame != (DATA, 3));
        assert!(later.all(|(kind, _)| kind != RST_STREAM), "{address}");
    }
}

/// Types and stream IDs of the frames that arrive.
pub fn frames(client: &mut RawClient) -> impl Iterator<Item = (u8, u32)> {
    std::iter::from_fn(|| client.next()).map(|(kind, stream, _)| (kind, stream))
}

#[test]
fn http2_stream_above_the_limit_is_refused() {
    let (_server, [address, ..]) = every_port_with(|config| config.max_concurrent_streams = 2);
    let mut client = RawClient::connect(&address);
    // The limit applies after the client has acknowledged the server's settings.
    client.send(&frame(SETTINGS, 1, 0, &[]));
    for stream in [1, 3, 5] {
        client.send(&request(stream, 0, PUT));
    }
    let refusal = std::iter::from_fn(|| client.next()).find(|(kind, ..)| *kind == RST_STREAM);
    assert_eq!(
        refusal,
        Some((RST_STREAM, 5, REFUSED_STREAM.to_be_bytes().to_vec()))
    );
    assert!(logging::Limit::was_logged("streams of a connection"));
}

#[test]
fn address_limit_leaves_connections_for_others() {
    let mut server = Server::bind(|_| ()).unwrap();
    let [address, _] = server.serve_clients(4);
    let mut mine = [0; 3].map(|_| TcpStream::connect(&address).unwrap());
    mine.iter_mut().for_each(get_livez);
    assert_eq!(read_to_end(TcpStream::connect(&address).unwrap()), b"");
    // A second address of this machine.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP)).unwrap();
    let other: SocketAddr = "127.0.0.2:0".parse().unwrap();
    socket.bind(&other.into()).unwrap();
    let server_address: SocketAddr = address.parse().unwrap();
    socket.connect(&server_address.into()).unwrap();
    get_livez(&mut socket.into());
    mine.iter_mut().for_each(get_livez);
    assert!(logging::Limit::was_logged("connections from one address"));
}

#[test]
fn tls_handshake_times_out_on_every_port() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::bind_with(
        |config| {
            let any = || urls("https://localhost:0");
            config.listen_client_urls = urls("https://127.0.0.1:0");
            config.listen_client_http_urls = any();
            (config.listen_metrics_urls, config.listen_peer_urls) = (any(), any());
            config.data_dir = dir.path().to_owned();
            (config.client_tls.auto, config.peer_tls.auto) = (true, true);
            make_auto_tls_certificates(config).unwrap();
        },
        |limits| limits.handshake_timeout = Duration::from_millis(100),
    )
    .unwrap();
    let ports = serve(&mut server);
    for address in ports {
        // The client sends nothing, or only the first bytes of a TLS handshake.
        for beginning in [&b""[..], b"\x16\x03\x01\x02\x00\x01"] {
            let mut stream = TcpStream::connect(&address).unwrap();
            stream.write_all(beginning).unwrap();
            read_to_end(stream);
        }
    }
    assert!(logging::Limit::was_logged("TLS handshake"));
}
