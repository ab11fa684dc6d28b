//! Errors in setting up the listeners at startup.

use dialer::NameError;
use settings::Url;
use thiserror::Error;

/// Number of file descriptors that every member reserves: for its raft log, a small store, its listeners and
/// the connections that it opens itself.
pub(crate) const RESERVED_FILES: u64 = 150;

/// Follows etcd's text for a missing certificate. It also fits if a leftover flag keeps the port from using
/// the secret.
const SECRET_CURE: &str =
    "or set KEELSON_TLS_SECRET or --tls-secret-file, and remove this port's certificate flags";

#[derive(Debug, Error)]
pub enum ListenError {
    /// The message begins like etcd's, because scripts search for that text.
    #[error("listen {address}: bind: {problem} ({flag}: {advice})")]
    Bind { address: String, kind: std::io::ErrorKind, problem: String, flag: &'static str, advice: String },
    #[error("listen tcp: {error} ({flag})")]
    Lookup { error: NameError, flag: &'static str },
    #[error(
        "TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS scheme; \
         {SECRET_CURE}, such as --client-cert-auth and --trusted-ca-file"
    )]
    ClientTls(Url),
    /// The metrics port uses the TLS settings of clients.
    #[error(
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url {0}; \
         {SECRET_CURE}, such as --client-cert-auth and --trusted-ca-file"
    )]
    MetricsTls(Url),
    #[error(
        "TLS key/cert (--peer-cert-file, --peer-key-file) must be provided for peer url {0} with HTTPS \
         scheme; {SECRET_CURE}, such as --peer-trusted-ca-file"
    )]
    PeerTls(Url),
    #[error(transparent)]
    TlsFiles(#[from] tls::TlsError),
    #[error(transparent)]
    SelfSigned(#[from] tls::SelfSignedError),
    #[error("cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {0}")]
    SameUrl(Url),
    #[error(
        "file descriptor limit of etcd process is too low; please set higher (it is {0}, and must be above \
         {RESERVED_FILES})"
    )]
    FileLimit(u64),
}
