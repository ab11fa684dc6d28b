//! Errors, distinguished by what a caller can do about them.

use std::sync::Arc;

use thiserror::Error;
use tonic::{Code, Status};
use types::ErrorKind;

/// Why a call failed, or why a watcher, a lease or a session has ended.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    /// The server responded with an error.
    #[error("{message}")]
    Server {
        /// The status code of gRPC.
        code: Code,
        /// etcd's error text, such as `etcdserver: requested lease not found`.
        message: String,
    },
    /// No member could be reached, so nothing has been sent.
    #[error("{0}")]
    Unreachable(Unreachable),
    /// The connection broke before the response arrived, or a load balancer ended the call. It is unknown
    /// whether the call was carried out.
    #[error("connection to {endpoint} is lost: {cause}")]
    Lost {
        /// The member that received the request.
        endpoint: String,
        /// Why the connection broke.
        cause: String,
    },
    /// The timeout expired. If the call was waiting for a connection at that time, the field says why; see
    /// [`Error::is_unsent`].
    #[error("context deadline exceeded{}", .0.as_ref().map(|last| format!(" ({last})")).unwrap_or_default())]
    Deadline(Option<Unreachable>),
    /// The events that a watcher should have received next are compacted, so they are lost.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted {
        /// The first revision from which a new watcher can start.
        revision: i64,
    },
    /// The server has canceled a watcher.
    #[error("{reason}")]
    WatchCanceled {
        /// The server's reason.
        reason: String,
    },
    /// The lease that was kept alive has expired or was revoked.
    #[error("etcdserver: requested lease not found")]
    LeaseGone {
        /// The ID of the lease.
        lease: i64,
    },
    /// No renewal was confirmed during the lease's time to live, so the lease counts as expired.
    #[error("the server did not respond to any keep-alive of lease {lease:016x} within its TTL")]
    LeaseSilent {
        /// The ID of the lease.
        lease: i64,
    },
    /// Another session holds the lock.
    #[error("mutex: Locked by another session")]
    Locked,
    /// The session has ended, so any lock or leadership that it held or waited for is lost.
    #[error("mutex: session is expired")]
    SessionExpired,
    /// The session is no longer the leader, so it can't proclaim a value.
    #[error("election: not leader")]
    NotElected,
    /// The election has no leader.
    #[error("election: no leader")]
    NobodyElected,
    /// The request is larger than [`crate::Config::max_send_bytes`].
    #[error("trying to send message larger than max ({size} vs. {max})")]
    TooLarge {
        /// The size of the request in bytes.
        size: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The client's background task has ended, for example because the runtime is shutting down.
    #[error("the client is closed")]
    Closed,
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
}

/// A member that could not be reached.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{endpoint}: {cause}")]
pub struct Unreachable {
    /// The endpoint as it was configured.
    pub endpoint: String,
    /// Why the endpoint could not be reached.
    pub cause: Cause,
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Cause {
    /// No server listens at the endpoint.
    #[error("connection refused")]
    Refused,
    /// The host name could not be resolved.
    #[error("cannot resolve the name {name}: {reason}")]
    UnknownName {
        /// The name that was looked up.
        name: String,
        /// The error of the lookup.
        reason: String,
    },
    /// The client uses TLS, but the server does not.
    #[error("the server does not use TLS: use http:// instead of https://, or omit the certificates")]
    PlainServer,
    /// The server uses TLS, but the client does not.
    #[error("the server requires TLS: use https:// instead of http://")]
    TlsServer,
    /// The server's certificate was not signed by a trusted authority.
    #[error("the server's certificate is not trusted: {0}")]
    NotTrusted(String),
    /// The server's certificate has expired, or is not valid yet.
    #[error("the server's certificate is not valid now: {0}")]
    NotValidNow(String),
    /// The server's certificate is for another name.
    #[error("the server's certificate is for another name: {0}")]
    WrongName(String),
    /// The server requires a client certificate, and the client has none.
    #[error("the server requires a client certificate: {0}")]
    CertificateRequired(String),
    /// The server does not accept the client's certificate.
    #[error("the server does not accept the client certificate: {0}")]
    CertificateRefused(String),
    /// The TLS handshake failed for another reason.
    #[error("TLS handshake failed: {0}")]
    Handshake(String),
    /// The server does not speak HTTP/2, or is a web server without etcd's API.
    #[error("this is not a gRPC server: {0}")]
    NotGrpc(String),
    /// The connection was not established in time.
    #[error("connection timed out")]
    Timeout,
    /// An error of the operating system or of the HTTP proxy through which the server is reached, or a
    /// [silent server](Cause::is_silent_server).
    #[error("{0}")]
    Io(String),
}

/// The text of [`Cause::Io`] for a server that accepts the connection but does not complete the handshake.
pub(crate) const SILENT_SERVER: &str = "the port accepts connections, but the server does not respond";

/// The text of [`Cause::NotGrpc`] for a server whose first byte is not HTTP/2.
pub(crate) const OTHER_PROTOCOL: &str = "it uses another protocol";

/// The start of the text of [`Cause::Io`] for a failure of the HTTP proxy.
pub(crate) const PROXY_FAILURE: &str = "no connection through the proxy ";

/// The start of the text of [`Error::Config`] for an endpoint that can't be parsed.
pub(crate) const INVALID_ENDPOINT: &str = "invalid endpoint ";

impl Cause {
    /// Whether the HTTP proxy could not be reached, or could not connect to the server.
    pub fn is_proxy_failure(&self) -> bool {
        matches!(self, Cause::Io(why) if why.starts_with(PROXY_FAILURE))
    }

    /// Whether the port has accepted the connection, but the handshake was not completed in time. This
    /// happens while a server is starting, or when it hangs.
    pub fn is_silent_server(&self) -> bool {
        matches!(self, Cause::Io(why) if why == SILENT_SERVER)
    }

    /// Whether the failure may end without a change to the configuration of the client or the server.
    fn may_pass(&self) -> bool {
        match self {
            Cause::Refused | Cause::UnknownName { .. } | Cause::Timeout | Cause::Io(_) => true,
            // A forwarded port closes connections while its server is down.
            Cause::NotGrpc(why) => why != OTHER_PROTOCOL,
            Cause::PlainServer
            | Cause::TlsServer
            | Cause::NotTrusted(_)
            | Cause::NotValidNow(_)
            | Cause::WrongName(_)
            | Cause::CertificateRequired(_)
            | Cause::CertificateRefused(_)
            | Cause::Handshake(_) => false,
        }
    }
}

/// The transport's error for a failed connection. It reaches the retry logic wrapped in tonic's errors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Error)]
#[error("connection to {endpoint} is lost: {cause}")]
pub struct Lost {
    pub endpoint: String,
    pub cause: String,
    /// Whether the server has certainly not started the call, so that any call can be retried.
    pub is_unprocessed: bool,
    /// Whether the response came from a web server that is not etcd.
    pub is_not_etcd: bool,
    /// Whether the client's runtime has shut down, so that there will be no other connection.
    pub is_closed: bool,
}

/// Why one attempt of a call failed.
#[derive(Debug)]
pub enum Failure {
    /// The server responded with an error.
    Status(Status),
    /// The connection broke.
    Lost(Lost),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        match lost(&status) {
            Some(lost) => Failure::Lost(lost),
            None => Failure::Status(status),
        }
    }
}

/// Searches the sources of a tonic status for the transport's `Lost` error.
fn lost(status: &Status) -> Option<Lost> {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if let Some(lost) = error.downcast_ref::<Lost>() {
            return Some(lost.clone());
        }
        if let Some(lost) = error.downcast_ref::<Arc<Lost>>() {
            return Some(Lost::clone(lost));
        }
        source = error.source();
    }
    None
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Lost(Lost { is_closed: true, .. }) => Error::Closed,
            Failure::Lost(Lost { endpoint, cause, is_not_etcd: true, is_unprocessed, .. }) => {
                match (is_unprocessed, Cause::NotGrpc(cause)) {
                    (true, cause) => Error::Unreachable(Unreachable { endpoint, cause }),
                    (false, cause) => Error::Lost { endpoint, cause: cause.to_string() },
                }
            }
            Failure::Lost(Lost { endpoint, cause, .. }) => Error::Lost { endpoint, cause },
            Failure::Status(status) => Error::Server {
                code: status.code(),
                message: too_large(status.message()).unwrap_or_else(|| status.message().to_owned()),
            },
        }
    }
}

/// Rewrites tonic's message for a response above the client's size limit into the wording of Go clients.
fn too_large(message: &str) -> Option<String> {
    let sizes = message.strip_prefix("Error, decoded message length too large: found ")?;
    let (size, max) = sizes.split_once(" bytes, the limit is: ")?;
    let max = max.strip_suffix(" bytes")?;
    Some(format!("grpc: received message larger than max ({size} vs. {max})"))
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Failure::from(status).into()
    }
}

impl Error {
    /// Whether an endpoint in the configuration can't be parsed.
    pub fn is_invalid_endpoint(&self) -> bool {
        matches!(self, Error::Config(why) if why.starts_with(INVALID_ENDPOINT))
    }

    /// etcd's error text, if the error is a response of the server.
    pub fn server_message(&self) -> Option<&str> {
        match self {
            Error::Server { message, .. } => Some(message),
            _ => None,
        }
    }

    /// The kind of the server's error, if it is one of etcd's. A compaction or a missing lease has the same
    /// kind whether it fails a call or ends a stream.
    pub fn kind(&self) -> Option<ErrorKind> {
        match self {
            Error::Compacted { .. } => Some(ErrorKind::Compacted),
            Error::LeaseGone { .. } => Some(ErrorKind::LeaseNotFound),
            _ => self.server_message().and_then(ErrorKind::from_text),
        }
    }

    /// Whether a request or a response was above gRPC's size limit, in the client or in the server.
    pub fn is_message_too_large(&self) -> bool {
        match self {
            Error::TooLarge { .. } => true,
            Error::Server { message, .. } => message.contains("larger than max"),
            _ => false,
        }
    }

    /// Whether the call may succeed later or at another member, because no member was reached or the cluster
    /// has no leader at the moment. A wrong TLS setting, such as an untrusted certificate, is not transient.
    ///
    /// It is false for `Deadline(None)`, because the call may be too slow for its timeout. If a member hangs,
    /// a retry can succeed nevertheless.
    ///
    /// Before you repeat a write, see [`Error::may_have_taken_effect`].
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Server { code, .. } => matches!(code, Code::Unavailable | Code::Internal),
            Error::Lost { .. } => true,
            Error::Unreachable(why) | Error::Deadline(Some(why)) => why.cause.may_pass(),
            _ => false,
        }
    }

    /// Whether the outcome of a put, a deletion or a transaction is unknown: it may have been carried out, or
    /// still be. Otherwise it has had no effect, and can be sent again.
    pub fn may_have_taken_effect(&self) -> bool {
        use ErrorKind::{ContextCanceled, ContextDeadlineExceeded, NoSpace};

        let Error::Server { code, .. } = self else {
            return matches!(self, Error::Lost { .. } | Error::Deadline(None));
        };
        match (self.kind(), code) {
            // Members that run etcd return these also for writes that they carry out.
            (Some(ContextCanceled | ContextDeadlineExceeded | NoSpace), _) => true,
            (Some(kind), _) => ErrorKind::UNKNOWN_OUTCOME.contains(&kind),
            // The write has succeeded if the client rejected its response as too large.
            (None, Code::OutOfRange) => self.is_message_too_large(),
            (None, code) => matches!(
                code,
                Code::Unavailable | Code::Internal | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled
            ),
        }
    }

    /// Whether the call failed because no member could be reached. A put, a deletion or a transaction has
    /// then had no effect, and can be sent again. Of a call that the client repeats by itself, such as a read
    /// or the revocation of a lease, an earlier attempt may have arrived.
    pub fn is_unsent(&self) -> bool {
        matches!(self, Error::Unreachable(_) | Error::Deadline(Some(_)))
    }

    /// Whether the call was rejected, as opposed to being interrupted by a fault or a timeout.
    pub(crate) fn is_refusal(&self) -> bool {
        match self {
            Error::Deadline(_) | Error::Unreachable(_) => false,
            // etcd reports some timeouts with the code `Unknown`.
            Error::Server { code: Code::DeadlineExceeded | Code::Cancelled | Code::Unknown, .. } => false,
            _ => !self.is_transient(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_may_have_taken_effect_unless_it_was_refused_or_unsent() {
        let server = |code, message: &str| Error::Server { code, message: message.into() };
        let refused = Unreachable { endpoint: "a:1".into(), cause: Cause::Refused };
        for (error, may_have) in [
            (Error::Deadline(None), true),
            (Error::Lost { endpoint: "a:1".into(), cause: "reset".into() }, true),
            (server(Code::Unavailable, "etcdserver: request timed out"), true),
            (server(Code::Unavailable, "etcdserver: server stopped"), true),
            (server(Code::Unavailable, "upstream connect error"), true),
            (server(Code::Unknown, "context deadline exceeded"), true),
            (server(Code::OutOfRange, "grpc: received message larger than max (9 vs. 8)"), true),
            (server(Code::ResourceExhausted, "grpc: received message larger than max (9 vs. 8)"), false),
            (server(Code::Unavailable, "etcdserver: no leader"), false),
            (server(Code::Unknown, "etcdserver: too many requests"), false),
            (server(Code::PermissionDenied, "etcdserver: permission denied"), false),
            (Error::Deadline(Some(refused)), false),
            (Error::TooLarge { size: 9, max: 8 }, false),
        ] {
            assert_eq!(error.may_have_taken_effect(), may_have, "{error:?}");
        }
    }
}
