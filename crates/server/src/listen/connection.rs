//! Accepts connections and serves them.

use std::convert::Infallible;
use std::future::{Future, pending};
use std::io;
use std::mem::take;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use http::header::UPGRADE;
use http::{Request, Response, Version};
use http2::{ConnectionError, ErrorCode};
use http2_limits::{AnySocket, ClientTimeouts, FrameLimits, HalfClose, LimitedSocket, TimedOut};
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use rustix::net::RecvFlags;
use tls::{RevocationWatch, TlsStream};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::address_limit::{AddressLimit, AddressPermit};
use super::client_load::{ClientLoad, ClientLoads, CountedSocket};
use super::detect::{ReadAgain, detect_http2};
use super::http2_connection::Http2Connection;
use super::network_body::NetworkBody;
use super::router::{GrpcService, ResponseBody, Router};
use super::runtimes::ConnectionRuntimes;
use super::secure::{Security, TlsAcceptor};
use super::{BoundSocket, Listener, Listeners, log_serving};
use crate::http::{HttpEndpoints, MemberStatus, Port};
use crate::json::Gateway;
use crate::rpc::Services;
use crate::rpc_metrics::{Metered, Telemetry};
use settings::Config;

/// Limits for connections.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Timeout for the first request. A client without requests can connect again when it has one.
    pub first_request_timeout: Duration,
    /// Timeout for a TLS handshake.
    pub handshake_timeout: Duration,
    /// Timeout for the head of a request. On HTTP/1 connections, it includes the time between requests.
    pub request_head_timeout: Duration,
    /// Time for requests to finish when the server stops.
    pub shutdown_timeout: Duration,
    /// Interval for checking whether the certificates of connected clients have been revoked.
    pub revocation_check_interval: Duration,
    /// Timeout for a client to send the rest of a request, or to read a response. It is longer for large
    /// responses.
    pub client_timeout: Duration,
    /// Maximum number of concurrent HTTP/2 streams per connection.
    pub streams_max: u32,
    /// Limits for HTTP/2 frames without content.
    pub frame_limits: FrameLimits,
    /// Settings for the pings that the server sends on HTTP/2 connections.
    pub keepalive: settings::Keepalive,
}

/// Concurrent HTTP/2 streams per connection if `--max-concurrent-streams` sets no limit. An idle stream needs
/// some kilobytes. Clients at the limit wait until a stream ends.
const STREAMS_MAX: u32 = 16_384;

/// The last part of the timeout for the first request, here a tenth, is left for closing the connection
/// gracefully.
const CLOSE_TIMEOUT_DIVISOR: u32 = 10;

/// Maximum size of a request's headers. The largest header is a token.
const HEADERS_BYTES_MAX: u32 = 64 << 10;

/// Streams of a connection that the client may reset before the server has handled them. A client may cancel
/// all its calls at once. Until then, each stream needs a little memory. [`FrameLimits`] limits the cost of
/// many resets (rapid reset, CVE-2023-44487).
const PENDING_RESETS_MAX: usize = STREAMS_MAX as usize;

/// Streams of a connection that the server may reset, because there are too many or they violate the
/// protocol.
const SERVER_RESETS_MAX: usize = 1024;

/// Flow-control windows for the data that a client sends on one stream and on one connection. They hold a few
/// of the largest requests, so that a single stream can use a fast network fully.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// Maximum number of connections to the metrics port. Only a few clients read metrics and health.
const METRICS_CONNECTIONS_MAX: usize = 64;

/// Maximum number of connections to the peer port. Each member has two streams, a few POST requests and a
/// probe. The limit allows twice that, for old connections that are not closed yet, in a cluster larger than
/// any useful one.
const PEER_CONNECTIONS_MAX: usize = 512;

/// Pause after the system has failed to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

impl Limits {
    pub fn new(config: &Config) -> Self {
        Limits {
            first_request_timeout: Duration::from_secs(10),
            handshake_timeout: Duration::from_secs(10),
            request_head_timeout: Duration::from_secs(5 * 60),
            shutdown_timeout: Duration::from_secs(1),
            revocation_check_interval: Duration::from_secs(20),
            client_timeout: Duration::from_secs(30),
            streams_max: match config.max_concurrent_streams {
                u32::MAX => STREAMS_MAX,
                streams => streams,
            },
            frame_limits: FrameLimits::usual(config.keepalive.ping_interval_min),
            keepalive: config.keepalive,
        }
    }

    pub(super) fn http2_settings(&self) -> http2::Settings {
        http2::Settings {
            streams_max: self.streams_max,
            resets_max: SERVER_RESETS_MAX as u32,
            stream_window: STREAM_WINDOW,
            connection_window: CONNECTION_WINDOW,
            header_bytes_max: HEADERS_BYTES_MAX as usize,
            frame_limits: http2::FrameLimits {
                burst: self.frame_limits.burst,
                per_sec: self.frame_limits.per_sec,
                ping_interval_min: self.keepalive.ping_interval_min,
            },
        }
    }

    fn http_builder(&self) -> Builder<TokioExecutor> {
        // The timeout for the response to a ping, if none is configured.
        const FOREVER: Duration = Duration::from_secs(365 * 24 * 3600);
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .http1()
            .timer(TokioTimer::new())
            // A client may close its side after its last request and still read the response.
            .half_close(true)
            // As Go writes them. Scripts search for `Content-Type` in the output of curl.
            .title_case_headers(true)
            .header_read_timeout(self.request_head_timeout);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(self.streams_max)
            .max_header_list_size(HEADERS_BYTES_MAX)
            .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
            .max_local_error_reset_streams(SERVER_RESETS_MAX)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .keep_alive_interval(self.keepalive.interval)
            .keep_alive_timeout(self.keepalive.timeout.unwrap_or(FOREVER));
        builder
    }
}

/// Serves the ports of this member.
pub struct Ports {
    runtimes: Arc<ConnectionRuntimes>,
    limits: Arc<Limits>,
    http_builder: Arc<Builder<TokioExecutor>>,
    /// Becomes true when the server stops. Each connection holds a receiver until it ends.
    stopping: watch::Sender<bool>,
    client_loads: ClientLoads,
}

impl Ports {
    /// Connections will run on `runtimes`. No port is served yet.
    pub fn new(runtimes: Arc<ConnectionRuntimes>, limits: Limits) -> Self {
        let http_builder = Arc::new(limits.http_builder());
        Ports {
            runtimes,
            limits: Arc::new(limits),
            http_builder,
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
        self.serve_all(
            Port::Metrics,
            take(&mut listeners.metrics),
            router,
            METRICS_CONNECTIONS_MAX,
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
            http_builder: Arc::clone(&self.http_builder),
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
    http_builder: Arc<Builder<TokioExecutor>>,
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
            match listener.socket {
                BoundSocket::Tcp(listener) => self.accept_tcp(listener).await,
                // The socket's file is removed at the end of this arm.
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
                tracing::debug!("remote-addr" = %from, "rejected a connection: too many from this address");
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
        let (limits, http_builder) = (Arc::clone(&self.limits), Arc::clone(&self.http_builder));
        let (router, stopping) = (self.router.clone(), self.stopping.clone());
        let (port, security) = (self.port, self.security.clone());
        let client_loads = (port == Port::Client).then(|| self.client_loads.clone());
        self.runtimes.spawn_connection(async move {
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
            let client = |tls| Client {
                address,
                load: client_loads.as_ref().map(|loads| loads.open(address)),
                local_address,
                tls,
            };
            let Some(tls) = security.tls else {
                let socket = Box::new(socket);
                return serve_connection(socket, client(None), router, &http_builder, &limits, guard).await;
            };
            let negotiate = async {
                match security.plain && !begins_tls(&socket).await? {
                    true => Ok(HttpSocket::Plain(socket)),
                    false => accept_tls(&tls, socket, from).await,
                }
            };
            match timeout(limits.handshake_timeout, negotiate).await {
                Ok(Ok(HttpSocket::Plain(socket))) => {
                    let socket = Box::new(socket);
                    serve_connection(socket, client(None), router, &http_builder, &limits, guard).await;
                }
                Ok(Ok(HttpSocket::Tls(socket, tls_client))) => {
                    guard.revocations = Some(tls.server.revocation_watch(&socket));
                    serve_connection(
                        socket,
                        client(Some(tls_client)),
                        router,
                        &http_builder,
                        &limits,
                        guard,
                    )
                    .await;
                }
                Ok(Err(error)) => log_rejection(port, from, &error),
                Err(_) => tracing::debug!("a TLS handshake took too long"),
            }
        });
    }
}

/// The client's address, as an extension of its requests. Connections by Unix sockets have none.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// The client of a connection.
pub(super) struct Client {
    pub address: Option<ClientAddress>,
    /// `None` for connections of other ports.
    pub load: Option<Arc<ClientLoad>>,
    /// The address to which the client has connected. `None` for Unix sockets.
    pub local_address: Option<SocketAddr>,
    pub tls: Option<TlsClient>,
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
    Tls(Box<TlsStream<S>>, TlsClient),
}

async fn accept_tls<S: Peek>(
    tls: &TlsAcceptor,
    socket: S,
    from: Option<SocketAddr>,
) -> io::Result<HttpSocket<S>> {
    let (stream, certificate) = tls.server.accept(socket).await?;
    if let (true, Some(from)) = (tls.checks_address, from) {
        let checked = tls::check_address(&certificate, from.ip(), dialer::Dns::system).await;
        checked.map_err(|error| io::Error::new(io::ErrorKind::PermissionDenied, error))?;
    }
    let client = TlsClient {
        common_name: certificate.common_name().map(Arc::from),
        selected_http2: stream.get_ref().1.alpn_protocol() == Some(b"h2"),
    };
    Ok(HttpSocket::Tls(Box::new(stream), client))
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

fn log_revoked(address: Option<ClientAddress>) {
    let from = address.map_or_else(|| "@".to_owned(), |address| address.0.to_string());
    tracing::info!(
        "remote-addr" = from,
        "closed a connection: its certificate is revoked"
    );
}

/// Serves one connection until it ends.
async fn serve_connection<G: GrpcService, M: MemberStatus>(
    socket: AnySocket,
    client: Client,
    router: Router<G, M>,
    http_builder: &Builder<TokioExecutor>,
    limits: &Limits,
    mut guard: ConnectionGuard,
) {
    let deadline = Instant::now() + limits.first_request_timeout;
    let mut socket = CountedSocket {
        socket,
        load: client.load.clone(),
    };
    let client_timeouts = ClientTimeouts::new(limits.client_timeout);
    let router = router.for_connection(&client_timeouts, client.local_address);
    let mut read = Vec::new();
    if router.grpc_services().is_some() {
        let detected = tokio::select! {
            detected = timeout_at(deadline, detect_http2(&mut socket)) => detected,
            _ = guard.must_close() => return,
        };
        // Otherwise, the client has sent too little, or has disconnected.
        let Ok(Ok((is_http2, first_bytes))) = detected else {
            return;
        };
        read = first_bytes;
        if is_http2 {
            let (address, has_request) = (client.address, Arc::default());
            let (timeouts, requested) = (client_timeouts.clone(), Arc::clone(&has_request));
            let connection = Http2Connection::new(socket, read, limits, router, client, timeouts, requested);
            return serve_http2(
                connection,
                address,
                &has_request,
                client_timeouts,
                limits,
                guard,
                deadline,
            )
            .await;
        }
        if client.tls.as_ref().is_some_and(|tls| tls.selected_http2) {
            // An invalid preface. The client closes its side too, so there is nothing to do about an error.
            let _closed = socket.shutdown().await;
            return;
        }
    }
    let service = ConnectionService {
        respond: Box::new(move |request| Box::pin(router.respond(request))),
        client,
        has_request: Arc::default(),
        guard,
        half_close: HalfClose::default(),
    };
    let socket = ReadAgain::new(read, socket);
    let served = serve_http(socket, service, client_timeouts, http_builder, limits, deadline);
    // Boxed, because it is many times as large as an idle HTTP/2 connection.
    Box::pin(served).await;
}

/// Returns at the deadline for the first request, if there was none.
async fn no_request(has_request: &AtomicBool, deadline: Instant) {
    sleep_until(deadline).await;
    if has_request.load(Relaxed) {
        pending::<()>().await;
    }
}

/// Serves one HTTP/2 connection with gRPC until it ends. The first request has to arrive before the deadline.
async fn serve_http2<G: GrpcService, M: MemberStatus>(
    mut connection: Http2Connection<CountedSocket<AnySocket>, G, M>,
    address: Option<ClientAddress>,
    has_request: &AtomicBool,
    client_timeouts: ClientTimeouts,
    limits: &Limits,
    mut guard: ConnectionGuard,
    deadline: Instant,
) {
    let close_timeout = limits.first_request_timeout / CLOSE_TIMEOUT_DIVISOR;
    let remaining_time = tokio::select! {
        () = connection.serve() => return,
        reason = guard.must_close() => match reason {
            CloseReason::ServerStops => limits.shutdown_timeout,
            // The connection is closed at once, because responses in progress may contain data that the
            // client may not read any more.
            CloseReason::Revoked => return log_revoked(address),
        },
        () = no_request(has_request, deadline - close_timeout) => close_timeout,
        () = client_timeouts.expired() => {
            let error = ConnectionError::new(ErrorCode::EnhanceYourCalm, "client_timeout");
            let _ = timeout(close_timeout, connection.close(error)).await;
            return;
        }
    };
    let _ = timeout(remaining_time, connection.shut_down()).await;
}

/// Serves one connection with hyper until it ends. The first request has to arrive before the deadline.
async fn serve_http(
    socket: ReadAgain<CountedSocket<AnySocket>>,
    service: ConnectionService,
    client_timeouts: ClientTimeouts,
    http_builder: &Builder<TokioExecutor>,
    limits: &Limits,
    deadline: Instant,
) {
    let address = service.client.address;
    let (has_request, mut guard) = (Arc::clone(&service.has_request), service.guard.clone());
    let timed_out = TimedOut::default();
    let socket = LimitedSocket::new(
        socket,
        limits.frame_limits,
        client_timeouts.clone(),
        Arc::clone(&timed_out),
        service.half_close.clone(),
    );
    let connection = http_builder.serve_connection_with_upgrades(TokioIo::new(socket), service);
    let mut connection = pin!(connection);
    let close_timeout = limits.first_request_timeout / CLOSE_TIMEOUT_DIVISOR;
    let remaining_time = tokio::select! {
        // Connections may end in any way. The client notices errors itself.
        _ = connection.as_mut() => return,
        reason = guard.must_close() => match reason {
            CloseReason::ServerStops => limits.shutdown_timeout,
            // The connection is closed at once, because responses in progress may contain data that the
            // client may not read any more.
            CloseReason::Revoked => return log_revoked(address),
        },
        () = no_request(&has_request, deadline - close_timeout) => close_timeout,
        () = client_timeouts.expired() => {
            timed_out.store(true, Relaxed);
            // When the connection is polled next, it sends the reason and ends with an error.
            let _ = timeout(close_timeout, connection).await;
            return;
        }
    };
    connection.as_mut().graceful_shutdown();
    let _ = timeout(remaining_time, connection).await;
}

type AnyResponse = Pin<Box<dyn Future<Output = Result<Response<ResponseBody>, Infallible>> + Send>>;

/// Handles the requests of one connection. Records that there was one, and adds what is known about the
/// client to each.
struct ConnectionService {
    /// Behind a pointer, so that hyper is compiled for one service.
    respond: Box<dyn Fn(Request<NetworkBody>) -> AnyResponse + Send>,
    client: Client,
    has_request: Arc<AtomicBool>,
    guard: ConnectionGuard,
    half_close: HalfClose,
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = AnyResponse;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        self.has_request.store(true, Relaxed);
        let is_http1 = request.version() != Version::HTTP_2;
        let extensions = request.extensions_mut();
        if is_http1 {
            extensions.insert(self.half_close.clone());
        }
        if let Some(address) = self.client.address {
            extensions.insert(address);
        }
        if let Some(tls) = &self.client.tls {
            extensions.insert(tls.clone());
        }
        if let Some(load) = &self.client.load {
            load.count_request();
            extensions.insert(load.clone());
        }
        if request.headers().contains_key(UPGRADE) {
            request.extensions_mut().insert(self.guard.clone());
        }
        (self.respond)(request.map(NetworkBody::Hyper))
    }
}
