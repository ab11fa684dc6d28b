//! Accepts connections, and does their TLS handshakes.

use std::future::{Future, pending};
use std::io;
use std::mem::take;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use dialer::Dns;
use rustix::net::RecvFlags;
use tls::{ClientCertificate, RevocationWatch, TlsStream};
use tokio::io::{AsyncRead, AsyncWrite, Interest};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use super::address_limit::{AddressLimit, AddressPermit};
use super::client_load::{ClientLoad, ClientLoads};
use super::limits::{self, Limits};
use super::router::{GrpcService, Router};
use super::runtimes::ConnectionRuntimes;
use super::secure::{Security, TlsAcceptor};
use super::serve::serve_connection;
use super::{BACKLOG, BoundSocket, Listener, Listeners, log_serving};
use crate::http::{HttpEndpoints, MemberStatus, Port};
use crate::json::Gateway;
use crate::rpc::Services;
use crate::rpc_metrics::{Metered, Telemetry};
use settings::Config;

/// Connections to the metrics port: a sixteenth of the limit of open files, within these bounds. Few clients read
/// metrics and health, but each browser with the console has several connections.
const METRICS_CONNECTIONS: RangeInclusive<usize> = 64..=1024;
const FILES_PER_METRICS_CONNECTION: usize = 16;

/// Maximum number of connections to the peer port. Each member has two streams, a few POST requests and a
/// probe. The limit allows twice that, for old connections that are not closed yet, in a cluster larger than
/// any useful one.
const PEER_CONNECTIONS_MAX: usize = 512;

/// Pause after the system has failed to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves the ports of this member.
pub struct Ports {
    runtimes: Arc<ConnectionRuntimes>,
    limits: Arc<Limits>,
    /// Becomes true when the server stops. Each connection holds a receiver until it ends.
    stopping: watch::Sender<bool>,
    client_loads: ClientLoads,
}

impl Ports {
    /// Connections will run on `runtimes`. No port is served yet.
    pub fn new(runtimes: Arc<ConnectionRuntimes>, limits: Limits) -> Self {
        Ports {
            runtimes,
            limits: Arc::new(limits),
            stopping: watch::channel(false).0,
            client_loads: ClientLoads::default(),
        }
    }

    /// Counts the load of each client connection there.
    pub fn with_client_loads(self, client_loads: ClientLoads) -> Self {
        Ports { client_loads, ..self }
    }

    /// Serves metrics and health. This needs no leader.
    pub fn serve_metrics<M: MemberStatus>(&self, listeners: &mut Listeners, router: &Router<Services, M>) {
        let connections_max = (listeners.client_connections_max / FILES_PER_METRICS_CONNECTION)
            .clamp(*METRICS_CONNECTIONS.start(), *METRICS_CONNECTIONS.end());
        self.serve_all(
            Port::Metrics,
            take(&mut listeners.metrics),
            router,
            connections_max,
        );
    }

    pub fn serve_peers<M: MemberStatus>(&self, listeners: &mut Listeners, router: &Router<Services, M>) {
        self.serve_all(
            Port::Peer,
            take(&mut listeners.peer),
            router,
            PEER_CONNECTIONS_MAX,
        );
    }

    fn serve_all<M: MemberStatus>(
        &self,
        port: Port,
        listeners: Vec<Listener>,
        router: &Router<Services, M>,
        connections_max: usize,
    ) {
        let connection_limit = ConnectionLimit::new(connections_max);
        for listener in listeners {
            self.serve(port, listener, router.clone(), connection_limit.clone());
        }
    }

    /// Serves clients: gRPC and HTTP on the same ports, or each on separate ports.
    pub fn serve_clients<G: GrpcService, M: MemberStatus>(
        &self,
        listeners: &mut Listeners,
        services: G,
        endpoints: HttpEndpoints<M>,
        telemetry: Telemetry,
        config: &Config,
    ) {
        let connection_limit =
            ConnectionLimit::new(listeners.client_connections_max.min(Semaphore::MAX_PERMITS));
        let endpoints_beside_grpc = listeners.client_http.is_empty().then(|| endpoints.clone());
        let gateway = config
            .grpc_gateway
            .then(|| Gateway::new(Metered::new(services.clone(), telemetry.clone()), config));
        for listener in take(&mut listeners.client) {
            let router = Router::grpc(services.clone(), endpoints_beside_grpc.clone(), telemetry.clone());
            let router = router.with_gateway(gateway.clone());
            self.serve(Port::Client, listener, router, connection_limit.clone());
        }
        for listener in take(&mut listeners.client_http) {
            let router = Router::gateway(gateway.clone(), endpoints.clone());
            self.serve(Port::Client, listener, router, connection_limit.clone());
        }
    }

    fn serve<G: GrpcService, M: MemberStatus>(
        &self,
        port: Port,
        listener: Listener,
        router: Router<G, M>,
        connection_limit: ConnectionLimit,
    ) {
        log_serving(port, router.traffic(), &listener);
        let acceptor = Acceptor {
            runtimes: Arc::clone(&self.runtimes),
            limits: Arc::clone(&self.limits),
            stopping: self.stopping.subscribe(),
            port,
            security: listener.security.clone(),
            router,
            connection_limit,
            client_loads: self.client_loads.clone(),
        };
        self.runtimes.spawn(acceptor.run(listener));
    }

    /// Stops accepting connections, waits until requests have finished, and closes the remaining connections
    /// after a timeout.
    pub async fn stop(self) {
        self.stopping.send_replace(true);
        if timeout(self.limits.shutdown_timeout, self.stopping.closed())
            .await
            .is_err()
        {
            tracing::debug!("some client connections were not closed in time");
        }
    }
}

struct Acceptor<G, M> {
    runtimes: Arc<ConnectionRuntimes>,
    limits: Arc<Limits>,
    stopping: watch::Receiver<bool>,
    port: Port,
    security: Security,
    router: Router<G, M>,
    connection_limit: ConnectionLimit,
    client_loads: ClientLoads,
}

/// Limits the connections of a port.
#[derive(Clone)]
struct ConnectionLimit {
    /// Each connection holds a permit. A new connection is accepted only when one is free.
    permits: Arc<Semaphore>,
    address_limit: AddressLimit,
}

impl ConnectionLimit {
    fn new(max: usize) -> Self {
        ConnectionLimit {
            permits: Arc::new(Semaphore::new(max)),
            address_limit: AddressLimit::new(max),
        }
    }
}

/// The permits of a connection. The permit for the address is declared first, so it is released first: the
/// next connection that gets the other permit may come from the same address.
struct ConnectionPermits {
    /// `None` for Unix sockets, which have no addresses.
    _address_permit: Option<AddressPermit>,
    _permit: OwnedSemaphorePermit,
}

impl<G: GrpcService, M: MemberStatus> Acceptor<G, M> {
    async fn run(mut self, listener: Listener) {
        let url = listener.url().clone();
        let tls = self.security.tls.as_ref().map(|tls| tls.server.clone());
        let interval = self.limits.revocation_check_interval;
        let watching_revocations = async {
            if let Some(tls) = tls {
                tls.watch_revocations(interval).await;
            }
            pending().await
        };
        let accepting = async {
            match &*listener.socket {
                BoundSocket::Tcp(socket) => {
                    // It may have refused connections while the member waited.
                    socket2::SockRef::from(socket).listen(BACKLOG)?;
                    self.accept_tcp(socket.try_clone()?).await
                }
                BoundSocket::Unix(socket) => self.accept_unix(socket.listener.try_clone()?).await,
            }
        };
        let ended = tokio::select! {
            ended = accepting => ended,
            never = watching_revocations => never,
        };
        if let Err(error) = ended {
            tracing::error!(url = url.as_str(), error = %error, "stopped listening");
        }
    }

    async fn accept_tcp(&mut self, listener: std::net::TcpListener) -> io::Result<()> {
        let listener = TcpListener::from_std(listener)?;
        while let Some(((stream, from), permit)) = self.accept_next(|| listener.accept()).await {
            // The connection is closed when `stream` is dropped.
            let Some(address_permit) = self.connection_limit.address_limit.acquire(from.ip()) else {
                continue;
            };
            let permits = ConnectionPermits {
                _permit: permit,
                _address_permit: Some(address_permit),
            };
            self.spawn_connection(permits, stream.into_std(), Some(from), TcpStream::from_std);
        }
        Ok(())
    }

    async fn accept_unix(&mut self, listener: std::os::unix::net::UnixListener) -> io::Result<()> {
        let listener = UnixListener::from_std(listener)?;
        while let Some(((stream, _), permit)) = self.accept_next(|| listener.accept()).await {
            let permits = ConnectionPermits {
                _permit: permit,
                _address_permit: None,
            };
            self.spawn_connection(permits, stream.into_std(), None, UnixStream::from_std);
        }
        Ok(())
    }

    /// Accepts the next connection as soon as the limit allows. Returns `None` when the server stops.
    async fn accept_next<T, F>(&mut self, accept: impl Fn() -> F) -> Option<(T, OwnedSemaphorePermit)>
    where
        F: Future<Output = io::Result<T>>,
    {
        loop {
            if self.connection_limit.permits.available_permits() == 0 {
                limits::CONNECTIONS.reached(None);
            }
            let accepted = async {
                let permit = Arc::clone(&self.connection_limit.permits)
                    .acquire_owned()
                    .await
                    .ok()?;
                Some((accept().await, permit))
            };
            let (result, permit) = tokio::select! {
                accepted = accepted => accepted?,
                _ = self.stopping.changed() => return None,
            };
            match result {
                Ok(connection) => return Some((connection, permit)),
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(error = %error, "failed to accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Serves a connection on the next runtime in turn. The socket is registered there, because it belongs to
    /// the runtime that opens it.
    fn spawn_connection<T, S>(
        &self,
        permits: ConnectionPermits,
        accepted: io::Result<T>,
        from: Option<SocketAddr>,
        open: fn(T) -> io::Result<S>,
    ) where
        T: Send + 'static,
        S: Peek,
    {
        let limits = Arc::clone(&self.limits);
        let (router, stopping) = (self.router.clone(), self.stopping.clone());
        let (port, security) = (self.port, self.security.clone());
        let client_loads = (port == Port::Client).then(|| self.client_loads.clone());
        let connection = async move {
            let mut guard = ConnectionGuard {
                _permits: Arc::new(permits),
                stopping,
                revocations: None,
            };
            let socket = match accepted.and_then(open) {
                Ok(socket) => socket,
                Err(error) => return tracing::warn!(error = %error, "failed to register a connection"),
            };
            let address = from.map(|from| ClientAddress(from.ip()));
            let local_address = socket.local_address();
            let client = |tls: Option<TlsClient>| Client {
                address,
                load: client_loads
                    .as_ref()
                    .map(|loads| loads.open(address, tls.as_ref())),
                local_address,
                tls,
                ..Client::default()
            };
            let Some(tls) = security.tls else {
                return serve_connection(Box::new(socket), client(None), router, &limits, guard).await;
            };
            // The handshake and the lookup are boxed, so that an open connection does not keep their memory.
            match Box::pin(negotiate(&tls, security.plain, socket, &limits)).await {
                Ok(Ok(HttpSocket::Plain(socket))) => {
                    serve_connection(Box::new(socket), client(None), router, &limits, guard).await;
                }
                Ok(Ok(HttpSocket::Tls(socket, certificate))) => {
                    // This has a timeout of its own, which names the DNS as the cause.
                    if let Some(remote) = from.filter(|_| tls.checks_address)
                        && let Err(error) =
                            Box::pin(tls::check_address(&certificate, remote.ip(), Dns::system)).await
                    {
                        return log_rejection(port, from, &io::Error::other(error));
                    }
                    guard.revocations = Some(tls.server.revocation_watch(&socket));
                    let tls = TlsClient {
                        common_name: certificate.common_name().map(Arc::from),
                        selected_http2: socket.get_ref().1.alpn_protocol() == Some(b"h2"),
                    };
                    let client = Client {
                        has_certificate: certificate.certificate.is_some(),
                        ..client(Some(tls))
                    };
                    serve_connection(socket, client, router, &limits, guard).await;
                }
                Ok(Err(error)) => log_rejection(port, from, &error),
                Err(_) => limits::HANDSHAKE.reached(from.map(|from| from.ip())),
            }
        };
        match port {
            // Raft writes short messages to their streams itself.
            Port::Peer => self.runtimes.spawn(tasks::eager(Box::pin(connection))),
            _ => self.runtimes.spawn_connection(connection),
        }
    }
}

/// The client's address, as an extension of its requests. Connections by Unix sockets have none.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// The client of a connection.
#[derive(Default)]
pub(super) struct Client {
    pub address: Option<ClientAddress>,
    /// `None` for connections of other ports.
    pub load: Option<Arc<ClientLoad>>,
    /// The address to which the client has connected. `None` for Unix sockets.
    pub local_address: Option<SocketAddr>,
    pub tls: Option<TlsClient>,
    /// Whether it has presented a certificate, which has passed all checks.
    pub has_certificate: bool,
}

/// Held by everything that uses a connection, including a websocket after the upgrade. It keeps the permits,
/// lets the server wait for the connection when it stops, and knows when the client's certificate is revoked.
#[derive(Clone)]
pub struct ConnectionGuard {
    _permits: Arc<ConnectionPermits>,
    stopping: watch::Receiver<bool>,
    revocations: Option<RevocationWatch>,
}

/// Why a connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    ServerStops,
    /// The client's certificate has been revoked.
    Revoked,
}

impl ConnectionGuard {
    /// Waits until the connection must be closed.
    pub async fn must_close(&mut self) -> CloseReason {
        let revoked = async {
            match &mut self.revocations {
                Some(revocations) => revocations.revoked().await,
                None => pending().await,
            }
        };
        tokio::select! {
            // This returns an error if the server no longer exists, which also means that it has stopped.
            _ = self.stopping.changed() => CloseReason::ServerStops,
            () = revoked => CloseReason::Revoked,
        }
    }
}

/// The client of a TLS connection, as an extension of its requests. Requests without TLS do not have it.
#[derive(Clone, Debug)]
pub struct TlsClient {
    /// The common name of the client's certificate. `None` without a certificate or a name.
    pub common_name: Option<Arc<str>>,
    /// Whether the handshake has selected HTTP/2.
    pub selected_http2: bool,
}

/// A connection that is ready for HTTP.
enum HttpSocket<S> {
    Plain(S),
    Tls(Box<TlsStream<S>>, ClientCertificate),
}

/// Does the TLS handshake, unless the port `allows_plain` connections and the client begins without one.
async fn negotiate<S: Peek>(
    tls: &TlsAcceptor,
    allows_plain: bool,
    socket: S,
    limits: &Limits,
) -> Result<io::Result<HttpSocket<S>>, Elapsed> {
    let handshake = async {
        if allows_plain && !begins_tls(&socket).await? {
            return Ok(HttpSocket::Plain(socket));
        }
        let (stream, certificate) = tls.server.accept(socket).await?;
        Ok(HttpSocket::Tls(Box::new(stream), certificate))
    };
    timeout(limits.handshake_timeout, handshake).await
}

/// Whether the connection begins with a TLS handshake. No HTTP request begins with the same byte.
async fn begins_tls(socket: &impl Peek) -> io::Result<bool> {
    const HANDSHAKE: u8 = 22;
    Ok(socket.peek_byte().await? == Some(HANDSHAKE))
}

/// A socket whose first byte can be read without removing it.
trait Peek: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static {
    /// Returns the first byte, or `None` if the client has closed the connection.
    fn peek_byte(&self) -> impl Future<Output = io::Result<Option<u8>>> + Send;

    /// The address of the server's side. `None` for Unix sockets.
    fn local_address(&self) -> Option<SocketAddr>;
}

impl Peek for TcpStream {
    async fn peek_byte(&self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        Ok((self.peek(&mut byte).await? == 1).then_some(byte[0]))
    }

    fn local_address(&self) -> Option<SocketAddr> {
        self.local_addr().ok()
    }
}

impl Peek for UnixStream {
    async fn peek_byte(&self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        let look = || Ok(rustix::net::recv(self, &mut byte[..], RecvFlags::PEEK)?.0);
        let count = self.async_io(Interest::READABLE, look).await?;
        Ok((count == 1).then_some(byte[0]))
    }

    fn local_address(&self) -> Option<SocketAddr> {
        None
    }
}

/// Logs a failed handshake with etcd's message, because scripts search for it. If the client has just
/// disconnected, as port scanners and load balancers do, the log level is debug.
fn log_rejection(port: Port, from: Option<SocketAddr>, error: &io::Error) {
    let from = from.map_or_else(|| "@".to_owned(), |from| from.to_string());
    let text = tls::describe(error);
    match (error.kind(), port) {
        (io::ErrorKind::UnexpectedEof, Port::Peer) => {
            tracing::debug!(
                "remote-addr" = from,
                error = text,
                "rejected connection on peer endpoint"
            );
        }
        (io::ErrorKind::UnexpectedEof, _) => {
            tracing::debug!(
                "remote-addr" = from,
                error = text,
                "rejected connection on client endpoint"
            );
        }
        (_, Port::Peer) => {
            tracing::warn!(
                "remote-addr" = from,
                error = text,
                "rejected connection on peer endpoint"
            );
        }
        (_, _) => tracing::warn!(
            "remote-addr" = from,
            error = text,
            "rejected connection on client endpoint"
        ),
    }
}

#[cfg(test)]
impl ConnectionGuard {
    /// For a connection that no port has accepted.
    pub(super) fn new(stopping: watch::Receiver<bool>) -> Self {
        let permits = ConnectionPermits {
            _address_permit: None,
            _permit: Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap(),
        };
        ConnectionGuard {
            _permits: Arc::new(permits),
            stopping,
            revocations: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use testkit::certificates::{self, Authority, Template};
    use tls::{Identity, Settings, Trust};
    use tokio::io::DuplexStream;

    use super::*;
    use crate::listen::tests::simulated::{MODEM, slow};

    impl Peek for DuplexStream {
        async fn peek_byte(&self) -> io::Result<Option<u8>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn local_address(&self) -> Option<SocketAddr> {
            None
        }
    }

    /// The certificates of both sides name 500 hosts, and TCP has to repeat the first packet twice.
    #[tokio::test(start_paused = true)]
    async fn honest_client_completes_a_large_tls_handshake_over_a_slow_and_lossy_link() {
        const RETRANSMISSIONS: Duration = Duration::from_secs(1 + 2);
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        let hosts: Vec<_> = (0..500).map(|n| format!("node-{n}.cluster.example")).collect();
        let template = Template {
            hosts: hosts.clone(),
            ..Template::new("node", 1)
        };
        let authority = Authority::new("ca").unwrap();
        certificates::write(&path("ca"), authority.pem()).unwrap();
        authority
            .sign(&template)
            .unwrap()
            .write(dir.path(), "node")
            .unwrap();
        let identity = Identity {
            cert: path("node.pem"),
            key: path("node.key"),
        };
        let settings = Settings {
            identity: Some(identity.clone()),
            trust: Trust::Authorities(path("ca")),
            requires_certificate: true,
            ..Settings::default()
        };
        let client = tls::Client::new(&settings, tls::HTTP).unwrap();
        let acceptor = TlsAcceptor {
            server: tls::Server::new(&settings, &identity, tls::HTTP).unwrap(),
            checks_address: false,
        };
        let limits = Limits::new(&Config::default());
        for (delay, is_served) in [(RETRANSMISSIONS, true), (limits.handshake_timeout, false)] {
            let (near, far) = tokio::io::duplex(64 << 10);
            let connect = async {
                sleep(delay).await;
                client.connect(&hosts[0], slow(near, MODEM)).await
            };
            let (accepted, _connected) = tokio::join!(negotiate(&acceptor, false, far, &limits), connect);
            let has_certificate = accepted.ok().map(|accepted| {
                matches!(accepted.unwrap(), HttpSocket::Tls(_, client) if client.certificate.is_some())
            });
            assert_eq!(has_certificate, is_served.then_some(true), "after {delay:?}");
        }
    }
}
