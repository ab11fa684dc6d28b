//! Listeners and their connections.
//!
//! Sockets are bound early ([`Listeners::bind`]), so that a port in use is noticed before any data is
//! changed. Metrics and health are served from then on.
//! Clients are served once the member can handle their requests.
//!
//! ```text
//! accept loop ──socket──► one of the connection runtimes: single-threaded, one per core
//!                           connection: HTTP/1 or HTTP/2, detected by its first bytes
//!                             request: gRPC by its content type, or an endpoint of crate::http
//! ```
//!
//! A connection stays on its runtime. For small calls, this takes half the CPU time of a runtime that moves
//! tasks between cores.
//!
//! Everything that a client can occupy is limited: the number of connections, by the limit of open files and
//! per address (`address_limit`); the time until a connection is used, and for the head of a request; the time without
//! progress of a request (`request_body`) and of a response (crate `http2`); HTTP/2 frames without content
//! ([`http2::Budget`]); the size of headers. `docs/operating/security.md` lists all limits.

mod address_limit;
mod clean_path;
mod client_load;
mod connection;
mod detect;
mod drain_on_drop;
mod http2_connection;
mod limits;
mod network_body;
mod request_body;
mod router;
mod runtimes;
mod secure;
mod serve;

use std::io;
use std::net::{IpAddr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dialer::NameError;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use thiserror::Error;

#[cfg(test)]
pub(crate) use network_body::BodySender;
pub(crate) use network_body::NetworkBody;

use crate::http::Port;
use logging::fields::json;
use settings::{Config, Tls, Url};

pub use client_load::{ClientLoad, ClientLoads};
pub use connection::{ClientAddress, ConnectionGuard, Ports, TlsClient};
pub use drain_on_drop::DrainOnDrop;
pub use http2_limits::{FrameLimits, HalfClose};
pub use limits::Limits;
pub use router::{
    CallBody, GrpcRequestBody, GrpcService, PeerRoutes, ReceivedValue, ResponseBody, Router, is_gateway_path,
};
pub use runtimes::ConnectionRuntimes;
pub use secure::make_auto_tls_certificates;

use secure::{Security, TlsAcceptor, tls_acceptor, warn_about_unused_tls_flags};

/// Connections that may wait in the kernel until they are accepted. The kernel has another limit of its own.
const BACKLOG: i32 = 4096;

/// Time without data on a TCP connection after which the kernel probes whether the other side still exists.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// Data that waits in the kernel until a slow link or a slow client takes it. With the system's own limit of several
/// megabytes, the server would see no progress for minutes, and short responses would wait as long.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 512 << 10;

/// Open files that are reserved for data, other ports and everything else except clients.
const RESERVED_FILES: u64 = 150;

/// Why the server can't listen on its ports.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum ListenError {
    /// The beginning of the message is Go's, because scripts search for it.
    #[error("listen {address}: bind: {problem} ({flag}: {advice})")]
    Bind {
        address: String,
        problem: String,
        flag: &'static str,
        advice: String,
    },
    #[error("listen tcp: {error} ({flag})")]
    Lookup { error: NameError, flag: &'static str },
    #[error("TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS scheme")]
    ClientTls(Url),
    /// The metrics port uses the TLS settings of clients.
    #[error("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url {0}")]
    MetricsTls(Url),
    #[error(
        "TLS key/cert (--peer-cert-file, --peer-key-file) must be provided for peer url {0} with HTTPS scheme"
    )]
    PeerTls(Url),
    #[error(transparent)]
    TlsFiles(#[from] tls::TlsError),
    #[error(transparent)]
    SelfSigned(#[from] tls::SelfSignedError),
    #[error("cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {0}")]
    SameUrl(Url),
    #[error(
        "file descriptor limit of etcd process is too low; please set higher (it is {0}, and must be above {RESERVED_FILES})"
    )]
    FileLimit(u64),
}

/// The bound sockets of all ports. Clones share them, and a socket is closed with its last clone.
#[derive(Clone)]
pub struct Listeners {
    pub peer: Vec<Listener>,
    /// For gRPC and HTTP. If there are `client_http` listeners, for gRPC only.
    pub client: Vec<Listener>,
    pub client_http: Vec<Listener>,
    pub metrics: Vec<Listener>,
    /// Maximum number of connections from clients.
    pub client_connections_max: usize,
}

impl Listeners {
    /// Binds the sockets for all URLs of the configuration.
    pub fn bind(config: &Config) -> Result<Self, ListenError> {
        let files = raise_file_limit();
        let client_connections_max = files.saturating_sub(RESERVED_FILES) as usize;
        if client_connections_max == 0 {
            return Err(ListenError::FileLimit(files));
        }
        check_http_urls_are_separate(config)?;
        tracing::info!(
            "listen-peer-urls" = json(&config.listen_peer),
            "configuring peer listeners"
        );
        let peer = bind_peers(config)?;
        tracing::info!(
            "listen-client-urls" = json(&config.listen_client),
            "configuring client listeners"
        );
        let tls = &config.client_tls;
        let clients = || config.listen_client.iter().chain(&config.listen_client_http);
        clients().for_each(|url| warn_about_unused_tls_flags(url, tls, false));
        log_tls("starting with client TLS", tls);
        let client_acceptor = tls_acceptor(tls, clients(), tls::HTTP, false, ListenError::ClientTls)?;
        let client_acceptor = client_acceptor.as_ref();
        let metrics = config.listen_metrics.iter();
        let metrics_acceptor = tls_acceptor(tls, metrics, tls::HTTP, true, ListenError::MetricsTls)?;
        let bind = |flag, urls: &[Url], acceptor| bind_all(urls, flag, config.reuse_port, acceptor);
        let client = bind("--listen-client-urls", &config.listen_client, client_acceptor)?;
        let client_http = bind(
            "--listen-client-http-urls",
            &config.listen_client_http,
            client_acceptor,
        )?;
        let metrics = bind(
            "--listen-metrics-urls",
            &config.listen_metrics,
            metrics_acceptor.as_ref(),
        )?;
        Ok(Listeners {
            peer,
            client,
            client_http,
            metrics,
            client_connections_max,
        })
    }

    /// Has TCP connections to the client ports refused until they are served. The ports stay bound.
    pub fn refuse_clients(&self) {
        for listener in self.client.iter().chain(&self.client_http) {
            // Only Linux can do that, and it would lose a port that the system has chosen. Otherwise clients wait.
            if let (BoundSocket::Tcp(socket), Some(1..)) = (&*listener.socket, listener.url.port()) {
                let _ = SockRef::from(socket).shutdown(Shutdown::Read);
            }
        }
    }

    /// Drops this handle's share of all sockets.
    pub fn close(&mut self) {
        for listeners in [
            &mut self.peer,
            &mut self.client,
            &mut self.client_http,
            &mut self.metrics,
        ] {
            listeners.clear();
        }
    }
}

/// Returns an error if an address is both for all clients and for HTTP clients only.
fn check_http_urls_are_separate(config: &Config) -> Result<(), ListenError> {
    let mut http = config.listen_client_http.iter();
    match http.find(|url| contains_address(&config.listen_client, url)) {
        Some(both) => Err(ListenError::SameUrl(both.clone())),
        None => Ok(()),
    }
}

/// Checks everything that [`Listeners::bind`] needs except the ports. A certificate that the member will
/// create itself is not checked, because it does not exist yet.
pub fn check(config: &Config) -> Result<(), ListenError> {
    check_http_urls_are_separate(config)?;
    let makes_certificate = |tls: &Tls| tls.auto && tls.settings.identity.is_none();
    let (clients, members) = (&config.client_tls, &config.peer_tls);
    if !makes_certificate(members) {
        let urls = config.listen_peer.iter();
        tls_acceptor(members, urls, tls::NO_ALPN, false, ListenError::PeerTls)?;
    }
    if !makes_certificate(clients) {
        let urls = config.listen_client.iter().chain(&config.listen_client_http);
        tls_acceptor(clients, urls, tls::HTTP, false, ListenError::ClientTls)?;
        let metrics = config.listen_metrics.iter();
        tls_acceptor(clients, metrics, tls::HTTP, true, ListenError::MetricsTls)?;
    }
    Ok(())
}

fn bind_peers(config: &Config) -> Result<Vec<Listener>, ListenError> {
    let (tls, urls) = (&config.peer_tls, &config.listen_peer);
    log_tls("starting with peer TLS", tls);
    urls.iter()
        .for_each(|url| warn_about_unused_tls_flags(url, tls, true));
    let checks = tls.checks_address;
    let acceptor = tls_acceptor(tls, urls.iter(), tls::NO_ALPN, checks, ListenError::PeerTls)?;
    bind_all(urls, "--listen-peer-urls", config.reuse_port, acceptor.as_ref())
}

/// Binds each address once. If a URL with TLS and one without have the same address, the listener accepts
/// both.
fn bind_all(
    urls: &[Url],
    flag: &'static str,
    reuse_port: bool,
    acceptor: Option<&TlsAcceptor>,
) -> Result<Vec<Listener>, ListenError> {
    let mut listeners: Vec<Listener> = Vec::new();
    for url in urls {
        let security = Security::of(url, acceptor);
        match listeners.iter_mut().find(|bound| is_same_port(&bound.url, url)) {
            Some(bound) => bound.security = bound.security.clone().and(security),
            None => {
                let bound = Listener::bind(url, flag, reuse_port, security);
                listeners.push(bound.map_err(|error| explain_own_listener(error, &listeners, url))?);
            }
        }
    }
    Ok(listeners)
}

/// If this server has bound the port itself, names the URL that did. This happens because `0.0.0.0` and
/// `[::]` include all other addresses.
fn explain_own_listener(error: ListenError, listeners: &[Listener], url: &Url) -> ListenError {
    let has_port = |bound: &&Listener| url.port().is_some() && bound.url.port() == url.port();
    match (error, listeners.iter().find(has_port)) {
        (
            ListenError::Bind {
                address,
                problem,
                flag,
                ..
            },
            Some(own),
        ) if problem == IN_USE => ListenError::Bind {
            address,
            problem,
            flag,
            advice: format!(
                "this server already listens there for {}; remove one of the two URLs",
                own.url
            ),
        },
        (error, _) => error,
    }
}

/// Whether the URLs have the same address and port. Port 0 is never the same, because the system chooses a
/// free port each time.
fn is_same_port(one: &Url, other: &Url) -> bool {
    one.address() == other.address() && one.port() != Some(0)
}

fn contains_address(urls: &[Url], url: &Url) -> bool {
    urls.iter().any(|other| is_same_port(other, url) || other == url)
}

fn log_tls(message: &str, tls: &Tls) {
    if tls.settings.identity.is_some() {
        let suites = tls.settings.protocols.suites.iter();
        let suites: Vec<_> = suites.map(|suite| suite.name()).collect();
        tracing::info!("tls-info" = %tls.settings, "cipher-suites" = json(&suites), "{message}");
    }
}

/// Raises the limit of open files as far as the system allows, and returns it.
fn raise_file_limit() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    let limit = if raised.is_ok() { maximum } else { current };
    limit.unwrap_or(u64::MAX)
}

#[derive(Clone)]
pub struct Listener {
    url: Url,
    socket: Arc<BoundSocket>,
    security: Security,
}

enum BoundSocket {
    Tcp(std::net::TcpListener),
    Unix(UnixSocket),
}

/// A Unix socket. Its file is removed when this is dropped.
struct UnixSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // If this fails, the next server removes the file.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Listener {
    /// Binds a URL from `flag`.
    fn bind(
        url: &Url,
        flag: &'static str,
        reuse_port: bool,
        security: Security,
    ) -> Result<Self, ListenError> {
        let (network, bound) = match url.port() {
            None => ("unix", bind_unix(url.address())),
            Some(port) => {
                let found = dialer::blocking::addresses(url.host(), port);
                let found = found.map_err(|error| ListenError::Lookup { error, flag })?;
                let address = dialer::listen_address(&found).ok_or(io::ErrorKind::AddrNotAvailable.into());
                ("tcp", address.and_then(|address| bind_tcp(address, reuse_port)))
            }
        };
        let socket = bound.map_err(|error| ListenError::Bind {
            address: format!("{network} {}", url.address()),
            problem: go_text(&error),
            flag,
            advice: advice(&error, url),
        })?;
        Ok(Listener {
            url: url.clone(),
            socket: Arc::new(socket),
            security,
        })
    }

    pub fn url(&self) -> &Url {
        &self.url
    }

    /// The address of the socket. It differs from the URL if that has port 0 or a host name.
    pub fn address(&self) -> String {
        match &*self.socket {
            BoundSocket::Tcp(listener) => listener
                .local_addr()
                .map_or_else(|_| self.url.address().into(), |a| a.to_string()),
            BoundSocket::Unix(socket) => socket.path.display().to_string(),
        }
    }
}

fn bind_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<BoundSocket> {
    if !address.ip().is_unspecified() {
        return listen(address, reuse_port);
    }
    // All addresses of the machine, IPv4 and IPv6. If this fails, the machine may have no IPv6.
    let all = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), address.port());
    match listen(all, reuse_port) {
        Err(error) if address.is_ipv4() && error.kind() != io::ErrorKind::AddrInUse => {
            listen(address, reuse_port)
        }
        bound => bound,
    }
}

fn listen(address: SocketAddr, reuse_port: bool) -> io::Result<BoundSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    // Allows a restarted server to bind its port while old connections are still in TIME_WAIT. Go always sets
    // this.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(reuse_port)?;
    // Accepted sockets inherit these options.
    socket.set_tcp_nodelay(true)?;
    // Some sandboxes lack this option.
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(TCP_KEEPALIVE)
            .with_interval(TCP_KEEPALIVE),
    )?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(BoundSocket::Tcp(socket.into()))
}

fn bind_unix(path: &str) -> io::Result<BoundSocket> {
    let path = PathBuf::from(path);
    match std::fs::metadata(&path) {
        // A socket that refuses connections was left behind by a server that was killed.
        Ok(found) if found.file_type().is_socket() => match UnixStream::connect(&path) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => std::fs::remove_file(&path)?,
            Err(error) => return Err(error),
            Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
        },
        // For other files, and if the metadata can't be read, `bind` returns the error.
        _ => {}
    }
    let listener = UnixListener::bind(&path)?;
    listener.set_nonblocking(true)?;
    Ok(BoundSocket::Unix(UnixSocket { listener, path }))
}

const IN_USE: &str = "address already in use";

/// The system's error message as Go prints it: in lower case and without the error number.
fn go_text(error: &io::Error) -> String {
    let text = match error.kind() {
        io::ErrorKind::AddrInUse => IN_USE.to_owned(),
        _ => error.to_string(),
    };
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut chars = text.chars();
    let first = chars.next().map(|first| first.to_ascii_lowercase());
    first.into_iter().chain(chars).collect()
}

/// The cure for the error, for the operator.
fn advice(error: &io::Error, url: &Url) -> String {
    match (error.kind(), url.port()) {
        (io::ErrorKind::AddrInUse, Some(port)) => format!(
            "another process listens on port {port}; `ss -tlnp 'sport = :{port}'` shows which; stop it or choose another port"
        ),
        (io::ErrorKind::AddrInUse, None) => {
            "another process uses this socket; stop it or choose another path".into()
        }
        (io::ErrorKind::AddrNotAvailable, _) => {
            format!(
                "this machine does not have the address {}; use one of its addresses, or 0.0.0.0 for all",
                url.host()
            )
        }
        (io::ErrorKind::PermissionDenied, Some(_)) => {
            "ports below 1024 require a privilege; choose a higher port".into()
        }
        _ => "choose another address".into(),
    }
}

/// Logs which address serves what.
fn log_serving(port: Port, traffic: &str, listener: &Listener) {
    let address = listener.address();
    match port {
        Port::Client => {
            if listener.security.plain {
                let address = address.as_str();
                tracing::info!(
                    traffic,
                    address,
                    "serving client traffic insecurely; this is strongly discouraged!"
                );
            }
            if listener.security.tls.is_some() {
                tracing::info!(traffic, address, "serving client traffic securely");
            }
        }
        Port::Metrics => tracing::info!(address = listener.url.as_str(), "serving metrics"),
        Port::Peer => tracing::info!(address, "serving peer traffic"),
    }
}

#[cfg(test)]
mod tests;
