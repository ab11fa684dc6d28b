//! The properties of a connection's client.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use crate::client_load::ClientLoad;

/// Length of the IPv6 prefix that counts as one address. A client can usually choose the remaining bits
/// freely.
const IPV6_NETWORK_BITS: u32 = 64;

/// The client of a connection.
#[derive(Default)]
pub struct Client {
    pub address: Option<ClientAddress>,
    /// `None` if the load of this connection is not counted.
    pub load: Option<Arc<ClientLoad>>,

    pub tls: Option<TlsClient>,
    /// Whether the connection may be as idle before its first request as after one, as that of a client with a valid
    /// certificate may.
    pub may_stay_unused: bool,
}

/// The client's address, as an extension of its requests. Connections by Unix sockets have none.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// The client of a TLS connection, as an extension of its requests. Requests without TLS do not have it.
#[derive(Clone, Debug)]
pub struct TlsClient {
    /// The common name of the client's certificate. `None` without a certificate or a name.
    pub common_name: Option<Arc<str>>,
    /// Whether the handshake has selected HTTP/2.
    pub selected_http2: bool,
}

/// The address without the part that a client can choose. All limits per address count by this.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let mask = u128::MAX << (u128::BITS - IPV6_NETWORK_BITS);
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & mask))
        }
        v4 => v4,
    }
}
