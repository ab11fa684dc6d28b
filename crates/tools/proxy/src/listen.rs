//! The listening sockets of both proxies, which have the options of a member's, and their limit of files.

use std::io::{self, ErrorKind};
use std::net::TcpListener;

use connections::BoundSocket;

use crate::ProxyError;

/// Files that are not available for clients. They are for listeners, certificates, name lookups, and the
/// connections to members that belong to no client.
const RESERVED_FILES: u64 = 32;

/// Raises the process's limit of open files, as Go does for every program. Returns how many clients fit.
pub(crate) fn make_room_for_clients(files_per_client: u64) -> usize {
    let available = connections::raise_file_limit().saturating_sub(RESERVED_FILES);
    (available / files_per_client).max(1) as usize
}

/// Splits a listen address. As in Go, an empty host means all addresses.
pub(crate) fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = dialer::split_host_port(address)?;
    Some((if host.is_empty() { "0.0.0.0" } else { host }, port))
}

/// Listens at `host:port`.
pub(crate) async fn at_address(address: &str) -> Result<TcpListener, ProxyError> {
    let binding = async {
        let (host, port) = host_and_port(address).ok_or(ErrorKind::InvalidInput)?;
        let found = dialer::listen_address(&dialer::addresses(host, port).await?);
        connections::listen_tcp(found.ok_or(ErrorKind::AddrNotAvailable)?, false)
    };
    binding.await.map_err(failure_at(address))
}

/// Listens at the host and port of a URL. As in etcd, they are the socket's path if the scheme is `unix`.
pub(crate) async fn at_url(url: &str) -> Result<BoundSocket, ProxyError> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    if scheme == "unix" {
        return BoundSocket::bind_unix(rest).map_err(failure_at(url));
    }

    let address = rest.split_once('/').map_or(rest, |(address, _path)| address);
    at_address(address).await.map(BoundSocket::Tcp)
}

pub(crate) fn failure_at(address: &str) -> impl Fn(io::Error) -> ProxyError {
    move |error| ProxyError::Listen(address.to_owned(), error.to_string())
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt;
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn proxy_accepts_connections_with_tcp_keepalive() {
        let listener = tokio::net::TcpListener::from_std(at_address("127.0.0.1:0").await.unwrap()).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();

        assert_eq!(sockopt::socket_keepalive(&accepted), Ok(true));
        assert!(accepted.nodelay().unwrap());
    }

    #[test]
    fn proxy_without_a_host_listens_everywhere() {
        assert_eq!(host_and_port(":1"), Some(("0.0.0.0", 1)));
        assert_eq!(host_and_port("[::1]:1"), Some(("::1", 1)));
    }

    #[tokio::test]
    async fn proxy_metrics_url_may_have_a_path_or_name_a_unix_socket() {
        for url in ["127.0.0.1:0", "http://127.0.0.1:0/", "https://127.0.0.1:0/metrics"] {
            assert!(matches!(at_url(url).await, Ok(BoundSocket::Tcp(_))), "{url}");
        }

        let dir = tempfile::tempdir().unwrap();
        let url = format!("unix://{}/socket", dir.path().display());
        assert!(matches!(at_url(&url).await, Ok(BoundSocket::Unix(_))));
    }
}
