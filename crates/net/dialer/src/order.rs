//! Sorts the addresses of a host: RFC 6724, section 6, as far as Go follows it.
//!
//! Addresses that this machine has no route to come last. The others are compared by whether the source and
//! the destination have the same scope and the same kind of network, and then by the precedence of each kind:
//! IPv6 before IPv4, but IPv4 before private IPv6 networks. Addresses of equal rank keep the order of the DNS
//! response, because name servers use that order to spread load. Unlike Go, this module omits rule 9, which
//! sorts IPv6 addresses by their longest common prefix.

use std::cmp::Reverse;
use std::net::IpAddr;

/// Sorts `addresses`, the best first. `source` returns the local address from which a destination is reached,
/// or `None` if there is no route.
pub(crate) fn sort(addresses: &mut [IpAddr], source: impl Fn(IpAddr) -> Option<IpAddr>) {
    if addresses.len() > 1 {
        addresses.sort_by_cached_key(|&to| {
            let from = source(to);
            (from.is_none(), from.map(|from| rank(to, from)))
        });
    }
}

/// Returns the sort key of an address, by rules 2, 5, 6 and 8 of RFC 6724, section 6. The lowest is the best.
fn rank(to: IpAddr, from: IpAddr) -> (bool, bool, Reverse<u8>, Scope) {
    let ((precedence, label), (_, own)) = (policy(to), policy(from));
    let scope = scope(to);
    (scope != self::scope(from), label != own, Reverse(precedence), scope)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Link,
    Site,
    Global,
}

fn scope(address: IpAddr) -> Scope {
    match address {
        address if address.is_loopback() => Scope::Link,
        IpAddr::V4(v4) if v4.is_link_local() => Scope::Link,
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Scope::Link,
        IpAddr::V6(v6) if v6.segments()[0] & 0xffc0 == 0xfec0 => Scope::Site,
        _ => Scope::Global,
    }
}

/// Returns the precedence and the label of an address, from the policy table in RFC 6724, section 2.1.
fn policy(address: IpAddr) -> (u8, u8) {
    let IpAddr::V6(v6) = address else {
        return (35, 4);
    };
    match v6.segments() {
        [0, 0, 0, 0, 0, 0, 0, 1] => (50, 0),
        [0, 0, 0, 0, 0, 0xffff, ..] => (35, 4),
        [0, 0, 0, 0, 0, 0, ..] => (1, 3),
        [0x2001, 0, ..] => (5, 5),
        [0x2002, ..] => (30, 2),
        [0x3ffe, ..] => (1, 12),
        [first, ..] if first & 0xfe00 == 0xfc00 => (3, 13),
        [first, ..] if first & 0xffc0 == 0xfec0 => (1, 11),
        _ => (40, 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sorts pairs of a destination and its source, which is `-` if there is no route. Returns the
    /// destinations.
    fn sorted(pairs: &[(&str, &str)]) -> Vec<String> {
        let ip = |text: &str| text.parse::<IpAddr>().ok();
        let mut addresses: Vec<_> = pairs.iter().filter_map(|(to, _)| ip(to)).collect();
        sort(&mut addresses, |to| {
            let pair = pairs.iter().find(|(other, _)| ip(other) == Some(to));
            pair.and_then(|(_, from)| ip(from))
        });
        addresses.iter().map(IpAddr::to_string).collect()
    }

    /// The examples of RFC 6724, section 10.2, that are about these rules.
    #[test]
    fn order_matches_the_examples_of_rfc_6724() {
        for [first, second] in [
            [("2001:db8:1::1", "2001:db8:1::2"), ("198.51.100.121", "169.254.13.78")],
            [("198.51.100.121", "198.51.100.117"), ("2001:db8:1::1", "fe80::1")],
            [("2001:db8:1::1", "2001:db8:1::2"), ("10.1.2.3", "10.1.2.4")],
            [("2002:c633:6401::1", "2002:c633:6401::2"), ("2001:db8:1::1", "2002:c633:6401::2")],
            [("fe80::1", "fe80::2"), ("2001:db8:1::1", "2001:db8:1::2")],
            [("2001:db8:1::1", "2001:db8:1::2"), ("2002:c633:6401::1", "2002:c633:6401::2")],
        ] {
            let expected = [first.0, second.0];
            assert_eq!(sorted(&[first, second]), expected);
            assert_eq!(sorted(&[second, first]), expected);
        }
    }

    #[test]
    fn order_puts_addresses_without_a_route_last() {
        assert_eq!(
            sorted(&[("2001:db8::1", "-"), ("10.0.0.1", "10.0.0.2"), ("::1", "-")]),
            ["10.0.0.1", "2001:db8::1", "::1"]
        );
        assert_eq!(sorted(&[("::1", "::1"), ("127.0.0.1", "127.0.0.1")]), ["::1", "127.0.0.1"]);
    }

    #[test]
    fn order_puts_private_ipv6_after_ipv4_and_is_stable() {
        assert_eq!(
            sorted(&[("fd00::1", "fd00::2"), ("10.0.0.9", "10.0.0.1"), ("10.0.0.3", "10.0.0.1")]),
            ["10.0.0.9", "10.0.0.3", "fd00::1"]
        );
    }
}
