//! Binds the sockets for the URLs of the configuration.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use connections::{BoundSocket, Security, SpareFiles, TlsAcceptor};
use logging::fields::json;
use monitoring::CertificateUsers;
use settings::{Config, Tls, Url};
use tracing::info;

use super::error::ListenError;
use super::open_files;
use super::secure::{log_tls_secret, security, tls_acceptor, warn_about_unused_tls_flags};

/// The bound sockets of all ports. Clones share the sockets, which close when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Listeners {
    pub peer: Vec<Listener>,
    /// Serve gRPC and HTTP, or only gRPC if there are `client_http` listeners.
    pub client: Vec<Listener>,
    pub client_http: Vec<Listener>,
    pub metrics: Vec<Listener>,
    /// Maximum number of connections from clients.
    pub client_connections_max: usize,
    /// This many of them have a file reserved. The others borrow one of `spare_files`.
    pub client_connections_reserved: usize,
    pub peer_connections_reserved: usize,
    pub spare_files: SpareFiles,
}

impl Listeners {
    pub(crate) fn bind(config: &Config) -> Result<Self, ListenError> {
        let files =
            if config.is_embedded { connections::file_limit() } else { connections::raise_file_limit() };
        let peer_connections_reserved = open_files::peer_connections_reserved(files);
        let client_connections_max = open_files::client_connections_max(files);
        let client_connections_reserved = open_files::client_connections_reserved(
            files,
            config.threads.runtimes,
            config.quota_backend_bytes,
        );
        if client_connections_max == 0 {
            return Err(ListenError::FileLimit(files));
        }
        check_http_urls_are_separate(config)?;
        info!("listen-peer-urls" = json(&config.listen_peer_urls), "configuring peer listeners");
        let peer = bind_peers(config)?;
        info!("listen-client-urls" = json(&config.listen_client_urls), "configuring client listeners");
        let tls = &config.client_tls;
        let clients = || config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
        clients().for_each(|url| warn_about_unused_tls_flags(url, tls, false));
        log_tls("starting with client TLS", tls);
        log_tls_secret(config);
        let client_acceptor = tls_acceptor(tls, clients(), tls::HTTP, false, ListenError::ClientTls)?;
        let client_acceptor = client_acceptor.as_ref();
        let metrics = config.listen_metrics_urls.iter();
        let metrics_acceptor = tls_acceptor(tls, metrics, tls::HTTP, true, ListenError::MetricsTls)?;
        let bind = |flag, urls: &[Url], acceptor| bind_all(urls, flag, config.socket_reuse_port, acceptor);
        let client = bind("--listen-client-urls", &config.listen_client_urls, client_acceptor)?;
        let client_http =
            bind("--listen-client-http-urls", &config.listen_client_http_urls, client_acceptor)?;
        let metrics = bind("--listen-metrics-urls", &config.listen_metrics_urls, metrics_acceptor.as_ref())?;
        Ok(Listeners {
            peer,
            client,
            client_http,
            metrics,
            client_connections_max,
            client_connections_reserved,
            peer_connections_reserved,
            spare_files: SpareFiles::default(),
        })
    }

    pub(crate) fn certificate_users(&self, peer_client: Option<tls::Client>) -> CertificateUsers {
        let server = |listener: &Listener| Some(listener.bound.security.tls.as_ref()?.server.clone());
        let peer_port = self.peer.iter().find_map(server);
        CertificateUsers {
            client_port: self.client.iter().chain(&self.client_http).chain(&self.metrics).find_map(server),
            peer_client: peer_client.filter(|_| peer_port.is_some()),
            peer_port,
        }
    }

    /// Makes the client ports refuse TCP connections until they are served. The ports stay bound.
    pub(crate) fn refuse_clients(&self) {
        for listener in self.client.iter().chain(&self.client_http) {
            // Skip URLs with port 0: refusing would lose the port that the system has chosen.
            if let Some(1..) = listener.url.port() {
                listener.bound.socket.refuse();
            }
        }
    }

    /// Returns the time since `unserved_since` if no connection has reached a peer port since, and zero
    /// otherwise. The ports must not have accepted a connection in that time.
    pub(crate) fn time_without_peer_calls(&self, unserved_since: Instant) -> Duration {
        let elapsed = unserved_since.elapsed();
        let was_called = self.peer.iter().any(|listener| listener.bound.socket.has_waiting_connection());
        if was_called { Duration::ZERO } else { elapsed }
    }

    /// Drops this handle's references to the sockets. Each socket closes when its last clone is dropped.
    pub(crate) fn close(&mut self) {
        for listeners in [&mut self.peer, &mut self.client, &mut self.client_http, &mut self.metrics] {
            listeners.clear();
        }
    }
}

/// Returns an error if an address is in both `--listen-client-urls` and `--listen-client-http-urls`.
fn check_http_urls_are_separate(config: &Config) -> Result<(), ListenError> {
    let mut http = config.listen_client_http_urls.iter();
    match http.find(|url| contains_address(&config.listen_client_urls, url)) {
        Some(both) => Err(ListenError::SameUrl(both.clone())),
        None => Ok(()),
    }
}

/// Checks everything that [`Listeners::bind`] needs except the ports. A certificate that the member will
/// create itself is not checked, because it does not exist yet.
pub(crate) fn check(config: &Config) -> Result<(), ListenError> {
    check_http_urls_are_separate(config)?;
    let makes_certificate = |tls: &Tls| tls.auto && tls.settings.identity.is_none();
    let (clients, members) = (&config.client_tls, &config.peer_tls);
    if !makes_certificate(members) {
        let urls = config.listen_peer_urls.iter();
        tls_acceptor(members, urls, tls::NO_ALPN, false, ListenError::PeerTls)?;
    }
    if !makes_certificate(clients) {
        let urls = config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
        tls_acceptor(clients, urls, tls::HTTP, false, ListenError::ClientTls)?;
        let metrics = config.listen_metrics_urls.iter();
        tls_acceptor(clients, metrics, tls::HTTP, true, ListenError::MetricsTls)?;
    }
    Ok(())
}

fn bind_peers(config: &Config) -> Result<Vec<Listener>, ListenError> {
    let (tls, urls) = (&config.peer_tls, &config.listen_peer_urls);
    log_tls("starting with peer TLS", tls);
    for url in urls {
        warn_about_unused_tls_flags(url, tls, true);
    }
    let checks = tls.checks_address;
    let acceptor = tls_acceptor(tls, urls.iter(), tls::NO_ALPN, checks, ListenError::PeerTls)?;
    bind_all(urls, "--listen-peer-urls", config.socket_reuse_port, acceptor.as_ref())
}

/// Binds each address once. If a URL with TLS and one without have the same address, the listener accepts
/// both.
pub(crate) fn bind_all(
    urls: &[Url],
    flag: &'static str,
    reuse_port: bool,
    acceptor: Option<&TlsAcceptor>,
) -> Result<Vec<Listener>, ListenError> {
    let mut listeners: Vec<Listener> = Vec::new();
    for url in urls {
        let security = security(url, acceptor);
        match listeners.iter_mut().find(|bound| is_same_port(&bound.url, url)) {
            Some(Listener { bound, .. }) => bound.security = bound.security.clone().and(security),
            None => {
                let bound = Listener::bind(url, flag, reuse_port, security);
                listeners.push(bound.map_err(|error| explain_own_listener(error, &listeners, url))?);
            }
        }
    }
    Ok(listeners)
}

/// If a bind failed because this server already listens on the port, makes the error name the conflicting
/// URL. Different URLs can conflict, because `0.0.0.0` and `[::]` include all other addresses.
fn explain_own_listener(error: ListenError, listeners: &[Listener], url: &Url) -> ListenError {
    let has_port = |bound: &&Listener| url.port().is_some() && bound.url.port() == url.port();
    match (error, listeners.iter().find(has_port)) {
        (ListenError::Bind { address, kind: kind @ ErrorKind::AddrInUse, problem, flag, .. }, Some(own)) => {
            ListenError::Bind {
                address,
                kind,
                problem,
                flag,
                advice: format!(
                    "this server already listens there for {}; remove one of the two URLs",
                    own.url
                ),
            }
        }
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
        let suites: Vec<_> = tls.settings.protocols.suites.iter().map(|suite| suite.name()).collect();
        info!("tls-info" = %tls.settings, "cipher-suites" = json(&suites), "{message}");
    }
}

#[derive(Clone)]
pub(crate) struct Listener {
    url: Url,
    pub(crate) bound: connections::Listener,
}

impl Listener {
    /// Binds `url`. `flag` is the flag that configured it, for error messages.
    fn bind(
        url: &Url,
        flag: &'static str,
        reuse_port: bool,
        security: Security,
    ) -> Result<Self, ListenError> {
        let (network, bound) = match url.port() {
            None => ("unix", BoundSocket::bind_unix(url.address())),
            Some(port) => {
                let found = dialer::blocking::addresses(url.host(), port)
                    .map_err(|error| ListenError::Lookup { error, flag })?;
                let address = dialer::listen_address(&found).ok_or(ErrorKind::AddrNotAvailable.into());
                ("tcp", address.and_then(|address| BoundSocket::bind_tcp(address, reuse_port)))
            }
        };
        let socket = bound.map_err(|error| ListenError::Bind {
            address: format!("{network} {}", url.address()),
            kind: error.kind(),
            problem: go_text(&error),
            flag,
            advice: advice(&error, url),
        })?;
        Ok(Listener { url: url.clone(), bound: connections::Listener { socket: Arc::new(socket), security } })
    }

    pub(crate) fn url(&self) -> &Url {
        &self.url
    }

    /// The URL of a TCP listener without TLS, with the port that the system has chosen.
    pub(crate) fn bound_http_url(&self) -> Url {
        Url::parse(&format!("http://{}", self.address())).unwrap_or_else(|_| self.url.clone())
    }

    /// The bound address of the socket. It differs from the URL's address if the URL has port 0 or a host
    /// name.
    pub(crate) fn address(&self) -> String {
        self.bound.socket.address().unwrap_or_else(|_| self.url.address().into())
    }
}

/// The system's error message as Go prints it: in lower case and without the error number.
fn go_text(error: &io::Error) -> String {
    let text = match error.kind() {
        ErrorKind::AddrInUse => "address already in use".to_owned(),
        _ => error.to_string(),
    };
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut chars = text.chars();
    chars.next().map(|first| first.to_ascii_lowercase()).into_iter().chain(chars).collect()
}

/// Returns advice for the operator on how to fix a bind error.
fn advice(error: &io::Error, url: &Url) -> String {
    match (error.kind(), url.port()) {
        (ErrorKind::AddrInUse, Some(port)) => format!(
            "another process listens on port {port}; `ss -tlnp 'sport = :{port}'` shows which; stop it or \
             choose another port"
        ),
        (ErrorKind::AddrInUse, None) => {
            "another process uses this socket; stop it or choose another path".into()
        }
        (ErrorKind::AddrNotAvailable, _) => {
            format!(
                "this machine does not have the address {}; use one of its addresses, or 0.0.0.0 for all",
                url.host()
            )
        }
        (ErrorKind::PermissionDenied, Some(_)) => {
            "ports below 1024 require a privilege; choose a higher port".into()
        }
        _ => "choose another address".into(),
    }
}
