//! Finds the members of a cluster through the DNS SRV records of a domain.
//!
//! ```text
//! _etcd-client-ssl._tcp.example.com.  SRV  0 0 2379 m1.example.com.     https://m1.example.com:2379
//! _etcd-client._tcp.example.com.      SRV  0 0 2379 m2.example.com.     http://m2.example.com:2379
//! ```
//!
//! Both services are looked up, and their members are combined; one of the services may be missing. With the
//! suffix `x`, the services are `etcd-client-ssl-x` and `etcd-client-x`. A domain without a trailing dot is
//! also looked up with this machine's DNS search list. DNS responses can be forged, so the caller has to
//! decide whether to trust the members.
//!
//! Source: etcd's `client/pkg/srv`. Members find each other by other records, which crate `discovery` looks
//! up.

pub use dialer::Dns;
use dialer::NameError;
use fastrand::Rng;
use thiserror::Error;

use crate::endpoint::{Address, Endpoint, written_endpoints};

/// A member that an SRV record names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// A host name without a trailing dot, or an IP address.
    pub host: String,
    /// The port for clients.
    pub port: u16,
    /// The SRV priority. Members with the lowest value are used first, and the others only if all of those
    /// are unavailable.
    pub priority: u16,
    /// The SRV weight: the member's relative chance of being chosen among those of the same priority.
    pub weight: u16,
    /// Whether the member uses TLS.
    pub is_secure: bool,
}

impl Target {
    /// Parses an endpoint in any accepted spelling. Returns `None` if it is invalid or a Unix socket.
    pub fn parse(endpoint: &str) -> Option<Self> {
        let endpoint = Endpoint::parse(written_endpoints([endpoint]).first()?, false)?;
        match endpoint.address {
            Address::Net { host, port } => {
                Some(Target { host, port, priority: 0, weight: 0, is_secure: endpoint.is_secure })
            }
            Address::Unix(_) => None,
        }
    }

    /// The address as `host:port`.
    pub fn address(&self) -> String {
        dialer::join_host_port(&self.host, self.port)
    }

    /// The URL, which can be used as an endpoint in a [`crate::Config`].
    pub fn url(&self) -> String {
        let scheme = if self.is_secure { "https" } else { "http" };
        format!("{scheme}://{}", self.address())
    }
}

/// The lookups of both SRV services, with and without TLS, have failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("dns lookup errors: {secure} and {plain}")]
pub struct SrvError {
    /// The error of the service with TLS.
    pub secure: String,
    /// The error of the service without TLS.
    pub plain: String,
}

/// Looks up the members of a domain: those with TLS first, and within each service by priority. `name` is the
/// suffix of the service names, or empty.
pub async fn members(dns: &Dns, domain: &str, name: &str) -> Result<Vec<Target>, SrvError> {
    let (secure, plain) = tokio::join!(
        service(dns, domain, "etcd-client-ssl", name),
        service(dns, domain, "etcd-client", name)
    );
    if let (Err(secure), Err(plain)) = (&secure, &plain) {
        let (secure, plain) = (secure.to_string(), plain.to_string());
        return Err(SrvError { secure, plain });
    }
    let secure = secure.into_iter().flatten().map(|target| Target { is_secure: true, ..target });
    Ok(secure.chain(plain.into_iter().flatten()).collect())
}

async fn service(dns: &Dns, domain: &str, service: &str, name: &str) -> Result<Vec<Target>, NameError> {
    let hyphen = if name.is_empty() { "" } else { "-" };
    let found = dns.services(&format!("_{service}{hyphen}{name}._tcp.{domain}")).await?;
    let mut targets: Vec<_> = found
        .into_iter()
        .map(|found| Target {
            host: found.host,
            port: found.port,
            priority: found.priority,
            weight: found.weight,
            is_secure: false,
        })
        .collect();
    shuffle_by_priority(&mut targets, &mut Rng::new());
    Ok(targets)
}

/// Sorts members by priority, and randomly within one priority, so that clients do not all begin with the
/// same member.
fn shuffle_by_priority(targets: &mut [Target], chance: &mut Rng) {
    targets.sort_by_cached_key(|target| (target.priority, chance.u32(..)));
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use testkit::dns::{DnsServer, Record, weighted};

    use super::*;

    const SSL: &str = "_etcd-client-ssl._tcp.example.com.";
    const PLAIN: &str = "_etcd-client._tcp.example.com.";

    /// Looks up members at a DNS server on loopback that has these records.
    async fn look_up(records: Vec<Record>, name: &str) -> Result<Vec<String>, String> {
        let loopback = (Ipv4Addr::LOCALHOST, 0).into();
        let server = DnsServer::start(loopback, records).await.unwrap();
        let found = members(&Dns::at(server.address), "example.com", name).await;
        let show = |target: &Target| format!("{} {} {}", target.url(), target.priority, target.weight);
        found.map(|found| found.iter().map(show).collect()).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn srv_lookup_combines_both_client_services() {
        let secure = vec![
            weighted(SSL, (2, 5), "m1.example.com.", 2379),
            weighted(SSL, (1, 0), "m2.example.com.", 2379),
        ];
        let plain = vec![weighted(PLAIN, (0, 0), "m3.example.com.", 4001)];
        let of_tls = ["https://m2.example.com:2379 1 0", "https://m1.example.com:2379 2 5"];
        assert_eq!(look_up(secure.clone(), "").await.unwrap(), of_tls);
        let of_none = ["http://m3.example.com:4001 0 0"];
        assert_eq!(look_up(plain.clone(), "").await.unwrap(), of_none);
        assert_eq!(look_up([plain, secure].concat(), "").await.unwrap(), [&of_tls[..], &of_none].concat());
    }

    #[tokio::test]
    async fn srv_lookup_fails_if_both_client_services_are_missing() {
        let error = look_up(vec![], "").await.unwrap_err();
        assert_eq!(
            error,
            "dns lookup errors: lookup _etcd-client-ssl._tcp.example.com: no such host and \
             lookup _etcd-client._tcp.example.com: no such host"
        );
    }

    #[tokio::test]
    async fn srv_lookup_adds_the_name_to_client_services() {
        let named = "_etcd-client-ssl-blue._tcp.example.com.";
        let records = vec![
            weighted(named, (0, 0), "blue.example.com.", 1),
            weighted(SSL, (0, 0), "green.example.com.", 1),
        ];
        let found = look_up(records.clone(), "blue").await.unwrap();
        assert_eq!(found, ["https://blue.example.com:1 0 0"]);
        assert_eq!(look_up(records, "").await.unwrap(), ["https://green.example.com:1 0 0"]);
    }

    #[test]
    fn srv_lookup_shuffles_members_of_one_priority() {
        let target =
            |port: u16| Target { host: "m".into(), port, priority: port / 10, weight: 0, is_secure: false };
        let mut chance = Rng::with_seed(7);
        let mut orders = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let mut targets = [20, 11, 10].map(target);
            shuffle_by_priority(&mut targets, &mut chance);
            orders.insert(targets.map(|target| target.port));
        }
        assert_eq!(Vec::from_iter(orders), [[10, 11, 20], [11, 10, 20]]);
    }

    #[test]
    fn srv_target_puts_ipv6_addresses_in_brackets() {
        let target = Target { host: "::1".into(), port: 1, priority: 0, weight: 0, is_secure: true };
        assert_eq!(target.url(), "https://[::1]:1");
    }
}
