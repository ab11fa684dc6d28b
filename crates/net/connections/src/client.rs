//! The properties of a connection's client.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use http::Extensions;

use crate::client_load::ClientLoad;

/// Length of the IPv6 prefix that counts as one address. A client can usually choose the remaining bits
/// freely.
const IPV6_NETWORK_BITS: u32 = 64;

#[derive(Default)]
pub struct Client {
    pub address: Option<ClientAddress>,
    /// `None` if the load of this connection is not counted.
    pub load: Option<Arc<ClientLoad>>,

    pub tls: Option<TlsClient>,
    /// Whether the connection is exempt from `Limits::first_request_timeout`. True for clients with a valid
    /// certificate.
    pub may_stay_unused: bool,
}

impl Client {
    /// Adds the client's address, TLS details and load counters to the extensions of a request.
    pub(crate) fn add_to(&self, extensions: &mut Extensions) {
        if let Some(address) = self.address {
            extensions.insert(address);
        }
        if let Some(tls) = &self.tls {
            extensions.insert(tls.clone());
        }
        if let Some(load) = &self.load {
            extensions.insert(load.clone());
        }
    }
}

/// A request extension with the client's IP address. It is absent on Unix sockets.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// A request extension that describes the client of a TLS connection. It is absent without TLS.
#[derive(Clone, Debug)]
pub struct TlsClient {
    /// The common name of the client's certificate. `None` without a certificate or a name.
    pub common_name: Option<Arc<str>>,
    /// Whether the handshake has selected HTTP/2.
    pub selected_http2: bool,
}

/// Returns the key under which per-address limits count `address`: an IPv4 address unchanged, or the /64
/// network of an IPv6 address, since a client can choose the remaining bits.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let mask = u128::MAX << (u128::BITS - IPV6_NETWORK_BITS);
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & mask))
        }
        v4 => v4,
    }
}
