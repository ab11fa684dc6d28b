//! The two proxies of etcd: one for connections and one for gRPC calls.
//!
//! [`gateway`] forwards TCP connections to the members and doesn't read their content. [`grpc_proxy`] handles
//! calls itself, which saves work in the cluster: many watchers of the same keys share one watcher in the
//! cluster, serializable reads are served from a cache, and thousands of connections become a few.
//!
//! A proxy does not start if one of its endpoints is the proxy itself.

mod accept;
mod endpoints;
pub mod gateway;
pub mod grpc_proxy;
mod listen;

use std::net::SocketAddr;
use std::path::PathBuf;

use thiserror::Error;

pub use client;
pub use endpoints::Discovery;

/// Why a proxy does not start.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProxyError {
    /// An endpoint is neither `host:port` nor a URL.
    #[error("error parsing endpoint {0:?}")]
    Endpoint(String),
    /// No endpoint is configured or discovered.
    #[error("no endpoints found")]
    NoEndpoints,
    /// The SRV records can't be looked up.
    #[error(transparent)]
    Discovery(#[from] client::srv::SrvError),
    /// A host name can't be resolved.
    #[error("failed to resolve {0}: {1}")]
    Unresolved(String, String),
    /// An endpoint is the proxy itself, so everything that is forwarded there would come back.
    #[error("SRV or endpoint ({target}->{address}) should not resolve to the gateway listen addr ({listen})")]
    Loop { target: String, address: SocketAddr, listen: String },
    #[error("cannot listen on {0}: {1}")]
    Listen(String, String),
    /// The TLS configuration can't be used.
    #[error("{0}")]
    Tls(String),
    /// The client for the cluster can't be created.
    #[error("{0}")]
    Client(String),
    /// The proxy's client certificate has a common name, so the cluster could treat all callers as the user
    /// of that name.
    #[error(
        "cert has non empty Common Name ({name}): {file}\n  The cluster may treat all callers of the proxy \
         as that user. Use a certificate without a CN for --cert."
    )]
    NamedCertificate { name: String, file: PathBuf },
    #[error("{0}")]
    Invalid(String),
}
