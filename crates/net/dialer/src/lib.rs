//! Name lookups and TCP connections, for all code that connects to or listens on a host name.
//!
//! The C library's resolver is not used, because it loads the modules listed in `nsswitch.conf`, which a
//! static binary can't do. etcd is built without cgo and uses Go's own resolver, and this crate works the
//! same way: [`Dns`] reads `/etc/hosts` and `/etc/resolv.conf`, and queries the name servers that are listed
//! there. `/etc/nsswitch.conf` decides whether the hosts file or the DNS comes first.
//!
//! The files are read for every lookup, which takes some microseconds. Changes therefore apply to the next
//! connection, and there is no cache to invalidate.
//!
//! The addresses of a host are sorted as in RFC 6724 (module `order`), with unroutable ones last. Connections
//! are attempted in this order, but alternate between IPv4 and IPv6, and each attempt has a head start on the
//! next (Happy Eyeballs, RFC 8305). An address or a family whose packets are dropped therefore costs a
//! fraction of a second, and not the whole timeout.
//!
//! Deliberately missing: the other sources that `nsswitch.conf` may name (mDNS, LDAP, names of containers),
//! since etcd lacks them too; a cache; and the options `rotate`, `trust-ad` and `no-reload` of `resolv.conf`,
//! which change no result.

pub mod blocking;
mod dial;
mod dns;
mod order;

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};

use thiserror::Error;

pub use dial::{connect, connect_any, connect_from};
pub use dns::{Dns, Service};

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("lookup {name}: {problem}")]
pub struct NameError {
    pub name: String,
    pub problem: Problem,
}

/// Why a name could not be resolved.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Problem {
    /// Neither `/etc/hosts` nor the DNS has the name.
    #[error("no such host")]
    NoSuchHost,
    #[error("no name server responded in time")]
    NoResponse,
    /// The first error that a name server returned.
    #[error("name server {server}: {problem}")]
    Server { server: SocketAddr, problem: String },
    /// The lookup could not be started on this machine.
    #[error("{0}")]
    System(String),
}

impl From<NameError> for io::Error {
    fn from(error: NameError) -> Self {
        let kind = match error.problem {
            Problem::NoSuchHost => ErrorKind::NotFound,
            Problem::NoResponse => ErrorKind::TimedOut,
            Problem::Server { .. } | Problem::System(_) => ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

/// Resolves `host`, which is a name, or an address with or without brackets. The addresses are in the order
/// in which to try them, and there is at least one.
pub async fn addresses(host: &str, port: u16) -> Result<Vec<SocketAddr>, NameError> {
    match parse_address(host, port) {
        Some(address) => Ok(vec![address]),
        None => Dns::system().addresses(host, port).await,
    }
}

/// Chooses the address to listen on: the first IPv4 address, as in Go, or else the first address.
pub fn listen_address(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    addresses.iter().find(|address| address.is_ipv4()).or(addresses.first()).copied()
}

/// Splits `host:port`, and removes the brackets around an address.
pub fn split_host_port(authority: &str) -> Option<(&str, u16)> {
    let (host, port) = authority.rsplit_once(':')?;
    let port = port.parse().ok()?;
    match host.strip_prefix('[') {
        Some(host) => Some((host.strip_suffix(']')?, port)),
        None => (!host.contains(':')).then_some((host, port)),
    }
}

/// Parses a host that is a literal IP address, with optional brackets and zone. Returns `None` for a name.
fn parse_address(host: &str, port: u16) -> Option<SocketAddr> {
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    match host.split_once('%') {
        Some((ip, zone)) => Some(SocketAddrV6::new(ip.parse().ok()?, port, 0, interface_index(zone)?).into()),
        None => Some(SocketAddr::new(host.parse().ok()?, port)),
    }
}

/// Converts an IPv6 zone (the interface number or name after `%`) to an interface index, which link-local
/// addresses need.
fn interface_index(zone: &str) -> Option<u32> {
    let number = zone.parse().ok();
    // rustix can look up an interface by name only on Linux.
    #[cfg(target_os = "linux")]
    let number = number.or_else(|| {
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).ok()?;
        rustix::net::netdevice::name_to_index(socket, zone).ok()
    });
    number
}

/// The local address from which packets to `to` would be sent, or `None` if there is no route. Nothing is
/// sent.
fn source_address(to: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((any_address(to), 0)).ok()?;
    // Any port will do: connecting a UDP socket only selects a route.
    socket.connect((to, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the wildcard address (`0.0.0.0` or `::`) of the same family as `to`.
fn any_address(to: IpAddr) -> IpAddr {
    match to {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Writes `host:port`, with an IPv6 address in brackets.
pub fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_address_may_have_brackets_and_a_zone() {
        for (host, address) in [
            ("127.0.0.1", "127.0.0.1:1"),
            ("::1", "[::1]:1"),
            ("[::1]", "[::1]:1"),
            ("fe80::1%7", "[fe80::1%7]:1"),
            ("[fe80::1%lo]", "[fe80::1%1]:1"),
        ] {
            assert_eq!(parse_address(host, 1), Some(address.parse().unwrap()), "{host}");
        }
        for host in ["localhost", "", "127.1", "[127.0.0.1", "127.0.0.1%lo", "fe80::1%", "fe80::1%none"] {
            assert_eq!(parse_address(host, 1), None, "{host}");
        }
    }

    #[test]
    fn split_separates_host_and_port() {
        assert_eq!(split_host_port("m.example:1"), Some(("m.example", 1)));
        assert_eq!(split_host_port("[::1]:1"), Some(("::1", 1)));
        assert_eq!(split_host_port(":1"), Some(("", 1)));
        for wrong in ["m", "::1", "m:", "m:65536", "[::1:1", "", "http://m:1"] {
            assert_eq!(split_host_port(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn listen_address_is_ipv4_if_there_is_a_choice() {
        let [v4, v6] = ["127.0.0.1:1", "[::1]:1"].map(|address| address.parse().unwrap());
        assert_eq!(listen_address(&[v6, v4]), Some(v4));
        assert_eq!(listen_address(&[v6]), Some(v6));
        assert_eq!(listen_address(&[]), None);
    }

    #[tokio::test]
    async fn blocking_lookup_works_on_a_thread_of_a_runtime() {
        let found = blocking::addresses("localhost", 1).unwrap();
        assert!(found.contains(&([127, 0, 0, 1], 1).into()), "{found:?}");
        let error = blocking::addresses("nobody.invalid.", 1).unwrap_err();
        assert_eq!(error.problem, Problem::NoSuchHost);
    }
}
