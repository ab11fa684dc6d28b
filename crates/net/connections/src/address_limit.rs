//! Limits the connections from one address, so that a single client can't use up a port's connection limit.
//! An IPv6 /64 network counts as one address, because a client can usually use any address in it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use logging::Limit;
use parking_lot::Mutex;

use crate::client::network;

/// One eighth of a port's connections is kept for other addresses. A single address may use all the rest,
/// because it may be a load balancer with all clients behind it.
const RESERVED_FRACTION: usize = 8;

static CONNECTIONS: Limit = Limit::new(
    "connections from one address",
    "have the client close unused connections; for a load balancer, raise the limit of open files \
     (LimitNOFILE)",
);

/// Counts the connections of each address at one port.
#[derive(Clone)]
pub(crate) struct AddressLimit {
    max: usize,
    connections: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

impl AddressLimit {
    /// `port_max` is the maximum number of connections of the port.
    pub(crate) fn new(port_max: usize) -> Self {
        AddressLimit {
            max: (port_max - port_max.div_ceil(RESERVED_FRACTION)).max(1),
            connections: Arc::default(),
        }
    }

    /// Returns a permit for another connection from `address`, or `None` if that address has reached its
    /// limit.
    pub(crate) fn acquire(&self, address: IpAddr) -> Option<AddressPermit> {
        let address = network(address);
        let mut connections = self.connections.lock();
        let known = connections.entry(address).or_default();
        if *known >= self.max {
            CONNECTIONS.reached(Some(address));
            return None;
        }
        *known += 1;
        Some(AddressPermit { limit: self.clone(), address })
    }
}

/// Counts as one connection from `address` until it is dropped.
pub(crate) struct AddressPermit {
    limit: AddressLimit,
    address: IpAddr,
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut connections = self.limit.connections.lock();
        if let Some(known) = connections.get_mut(&self.address) {
            *known -= 1;
            if *known == 0 {
                connections.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_limit_leaves_an_eighth_of_the_port_limit() {
        let [one, other] = [[127, 0, 0, 1], [127, 0, 0, 2]].map(IpAddr::from);
        let limit = AddressLimit::new(16);
        let permits = [one; 14].map(|address| limit.acquire(address).unwrap());
        assert!(limit.acquire(one).is_none());
        assert!(limit.acquire(other).is_some());
        drop(permits);
        assert!(limit.connections.lock().is_empty(), "addresses without connections are removed");
        assert!(limit.acquire(one).is_some());
    }

    #[test]
    fn address_limit_counts_an_ipv6_network_as_one_address() {
        let acquire = |limit: &AddressLimit, address: &str| limit.acquire(address.parse().unwrap());
        let limit = AddressLimit::new(2);
        let permit = acquire(&limit, "2001:db8:0:1::1");
        assert!(permit.is_some());
        assert!(acquire(&limit, "2001:db8:0:1:ffff::2").is_none());
        assert!(acquire(&limit, "2001:db8:0:2::1").is_some());
        drop(permit);
        assert!(acquire(&limit, "2001:db8:0:1:ffff::2").is_some());
    }
}
