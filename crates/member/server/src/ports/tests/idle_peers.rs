//! Idle connections never keep a member out of the peer port.

use super::*;

const RESERVED: usize = 16;

/// Replaces a timeout whose expiry a test waits for.
const SHORT: Duration = Duration::from_millis(100);
const NEVER: Duration = Duration::from_hours(1);

/// Serves a peer port on which only the timeouts expire that `shorten` sets.
fn peer_port(shorten: fn(&mut Limits)) -> (Server, String) {
    let listen = |config: &mut Config| config.listen_peer_urls = urls("http://127.0.0.1:0");
    let limit = |limits: &mut Limits| {
        limits.first_request_timeout = NEVER;
        limits.request_head_timeout = NEVER;
        limits.peer_idle_timeout = NEVER;
        limits.single_use_timeout = NEVER;
        shorten(limits);
    };
    let mut server = Server::bind_with(listen, limit).unwrap();
    server.listeners.peer_connections_reserved = RESERVED;

    let address = server.listeners.peer[0].address();
    // The paths of the metrics port have a response that `get_livez` can read to its end.
    let router = Router::http(server.endpoints(Port::Metrics));
    server.ports.as_ref().unwrap().serve_peers(&mut server.listeners, &router);
    (server, address)
}

fn idle_connection(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    get_livez(&mut stream);
    stream
}

#[test]
fn crowded_peer_port_serves_one_request_per_further_connection() {
    let (_server, address) = peer_port(|_| ());
    let mut idle = [&*address; RESERVED / 2].map(idle_connection);

    let mut further = Vec::new();
    for _ in 0..=open_files::PEER_BURST_FACTOR * RESERVED {
        let mut stream = TcpStream::connect(&address).unwrap();
        let head = get(&mut stream, "/livez", "");
        assert!(head.contains("Connection: close"), "{head}");
        assert_eq!(read_to_end(&stream), b"ok\n");
        further.push(stream);
    }

    idle.iter_mut().for_each(get_livez);
}

#[test]
fn crowded_peer_port_closes_further_connections_without_a_request() {
    let (_server, address) = peer_port(|limits| limits.single_use_timeout = SHORT);
    let mut idle = [&*address; RESERVED / 2].map(idle_connection);

    assert_eq!(read_to_end(TcpStream::connect(&address).unwrap()), b"");
    idle.iter_mut().for_each(get_livez);
}

#[test]
fn crowded_peer_port_replaces_a_reusable_connection_that_has_ended() {
    let (_server, address) = peer_port(|_| ());
    let [ended, _idle @ ..] = [&*address; RESERVED / 2].map(idle_connection);
    let _unused = [&*address; RESERVED].map(|address| TcpStream::connect(address).unwrap());
    let is_next_reusable =
        || !get(&mut TcpStream::connect(&address).unwrap(), "/livez", "").contains("Connection: close");
    assert!(!is_next_reusable());

    ended.shutdown(std::net::Shutdown::Write).unwrap();
    read_to_end(ended);
    // The server returns the permit just after it has closed the socket.
    assert!((0..1000).any(|_| is_next_reusable()));
}

#[test]
fn peer_port_closes_idle_connections() {
    let (_server, address) = peer_port(|limits| limits.peer_idle_timeout = SHORT);
    assert_eq!(read_to_end(idle_connection(&address)), b"");
}
