use std::net::UdpSocket;

use testkit::dns::{DnsServer, Record, host, pointer, weighted};

use super::*;

async fn name_server(records: Vec<Record>) -> DnsServer {
    let loopback = (Ipv4Addr::LOCALHOST, 0).into();
    DnsServer::start(loopback, records).await.unwrap()
}

/// A machine with these files, but with other name servers.
fn machine(hosts: &str, resolv: &str, servers: &[SocketAddr]) -> Dns {
    Dns { servers: servers.into(), ..Dns::new(hosts.into(), resolv) }
}

async fn find(dns: &Dns, name: &str) -> Result<Vec<String>, String> {
    let found = dns.addresses(name, 1).await;
    found
        .map(|found| found.iter().map(|address| address.ip().to_string()).collect())
        .map_err(|error| error.to_string())
}

fn ip(last: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, last).into()
}

#[tokio::test]
async fn hosts_file_has_precedence_over_the_dns() {
    let server = name_server(vec![host("m1.", ip(9)), host("M2.", ip(9))]).await;
    let hosts =
        "# 127.0.0.8 m1\n127.0.0.1\tlocalhost m1 # m2\nfe80::1%lo m1\n  127.0.0.2 other M1.\nm1 127.0.0.3\n";
    let dns = machine(hosts, "", &[server.address]);
    assert_eq!(find(&dns, "m1").await.unwrap(), ["127.0.0.1", "127.0.0.2"]);
    assert_eq!(find(&dns, "M1.").await.unwrap(), ["127.0.0.1", "127.0.0.2"]);
    assert_eq!(find(&dns, "m2").await.unwrap(), ["127.0.0.9"]);
}

#[tokio::test]
async fn lookup_of_addresses_and_localhost_needs_no_file() {
    let dns = machine("", "", &[]);
    for address in ["127.0.0.7", "::1", "2001:db8::1"] {
        assert_eq!(find(&dns, address).await.unwrap(), [address]);
    }
    assert_eq!(find(&dns, "[::1]").await.unwrap(), ["::1"]);
    for name in ["localhost", "Localhost."] {
        let found = find(&dns, name).await.unwrap();
        assert!(found.contains(&"127.0.0.1".to_owned()), "{found:?}");
    }
}

#[tokio::test]
async fn lookup_finds_ipv4_and_ipv6() {
    let records = vec![
        host("m.example.", ip(1)),
        host("m.example.", ip(2)),
        host("m.example.", "::1".parse().unwrap()),
        host("six.example.", "::1".parse().unwrap()),
    ];
    let server = name_server(records).await;
    let dns = Dns::at(server.address);
    let mut found = find(&dns, "m.example").await.unwrap();
    found.sort();
    assert_eq!(found, ["127.0.0.1", "127.0.0.2", "::1"]);
    assert_eq!(find(&dns, "six.example").await.unwrap(), ["::1"]);
}

#[tokio::test]
async fn name_server_may_have_an_ipv6_address() {
    let loopback = (Ipv6Addr::LOCALHOST, 0);
    // Not every machine has IPv6.
    if UdpSocket::bind(loopback).is_ok() {
        let records = vec![host("m.example.", ip(1))];
        let server = DnsServer::start(loopback.into(), records).await.unwrap();
        let found = find(&Dns::at(server.address), "m.example").await;
        assert_eq!(found.unwrap(), ["127.0.0.1"]);
    }
}

#[tokio::test]
async fn search_list_is_tried_first_for_names_with_few_dots() {
    let records = vec![
        host("m.", ip(1)),
        host("m.b.example.", ip(2)),
        host("m.b.", ip(3)),
        host("m.b.a.example.", ip(4)),
        host("only.b.example.", ip(5)),
    ];
    let server = name_server(records).await;
    let with = |resolv| machine("", resolv, &[server.address]);
    for (resolv, name, address) in [
        ("search a.example b.example.", "m", "127.0.0.2"),
        ("search a.example b.example", "m.", "127.0.0.1"),
        ("search a.example b.example", "m.b", "127.0.0.3"),
        ("search a.example b.example\noptions ndots:2", "m.b", "127.0.0.4"),
        ("search a.example\ndomain b.example", "only", "127.0.0.5"),
        ("search .", "m", "127.0.0.1"),
        ("nonsense\nsearch\noptions ndots:x", "m", "127.0.0.1"),
    ] {
        let found = find(&with(resolv), name).await;
        assert_eq!(found.unwrap(), [address], "{resolv:?} {name}");
    }
    assert_eq!(find(&with("search a.example"), "only").await.unwrap_err(), "lookup only: no such host");
}

#[tokio::test]
async fn lookup_finds_no_host_for_invalid_names() {
    let server = name_server(vec![]).await;
    let dns = Dns::at(server.address);
    let long = "a".repeat(64);
    for name in ["gone.example", "", "a..b", "ü.example", "fe80::1%nowhere", &long] {
        let error = find(&dns, name).await.unwrap_err();
        assert_eq!(error, format!("lookup {name}: no such host"));
    }
}

#[tokio::test]
async fn lookup_accepts_underscores_and_ignores_case() {
    let server = name_server(vec![host("my_etcd_1.example.", ip(1))]).await;
    let dns = Dns::at(server.address);
    assert_eq!(find(&dns, "My_Etcd_1.Example").await.unwrap(), ["127.0.0.1"]);
}

#[tokio::test]
async fn lookup_tries_the_next_name_server_after_a_failure() {
    let server = name_server(vec![host("m.example.", ip(1))]).await;
    let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let closed = {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket.local_addr().unwrap()
    };
    let silent = silent.local_addr().unwrap();
    let dns = Dns {
        head_start: Duration::from_millis(10),
        ..machine("", "options timeout:1 attempts:1", &[closed, silent, server.address])
    };
    assert_eq!(find(&dns, "m.example").await.unwrap(), ["127.0.0.1"]);
    assert_eq!(find(&dns, "gone.example").await.unwrap_err(), "lookup gone.example: no such host");
}

#[tokio::test]
async fn name_server_that_has_been_silent_is_queried_last() {
    let server = name_server(vec![host("m.example.", ip(1))]).await;
    let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    silent.set_nonblocking(true).unwrap();
    let dns = Dns {
        head_start: Duration::from_secs(1),
        ..machine("", "options attempts:1", &[silent.local_addr().unwrap(), server.address])
    };
    for expected in [2, 0] {
        assert_eq!(find(&dns, "m.example").await.unwrap(), ["127.0.0.1"]);
        let queries = std::iter::from_fn(|| silent.recv(&mut [0; 512]).ok());
        assert_eq!(queries.count(), expected);
    }
}

#[tokio::test]
async fn dns_has_precedence_if_nsswitch_says_so() {
    let [one, two] = ["192.0.2.1", "192.0.2.2"].map(|ip| ip.parse::<IpAddr>().unwrap());
    let server =
        name_server(vec![host("m1.", ip(9)), pointer("1.2.0.192.in-addr.arpa.", "dns.example.")]).await;
    let dns = Dns { is_before_hosts: true, ..machine("192.0.2.1 m1\n192.0.2.2 m2", "", &[server.address]) };
    assert_eq!(find(&dns, "m1").await.unwrap(), ["127.0.0.9"]);
    assert_eq!(find(&dns, "m2").await.unwrap(), ["192.0.2.2"]);
    assert_eq!(dns.names(one).await.unwrap(), ["dns.example"]);
    assert_eq!(dns.names(two).await.unwrap(), ["m2"]);
}

#[tokio::test]
async fn lookup_ends_without_a_response() {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let dns = Dns { timeout: Duration::from_millis(10), ..Dns::at(socket.local_addr().unwrap()) };
    assert_eq!(
        find(&dns, "m.example").await.unwrap_err(),
        "lookup m.example: no name server responded in time"
    );
}

#[tokio::test]
async fn reverse_lookup_prefers_the_hosts_file() {
    let [one, two, six] = ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
    let reversed_six = "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa.";
    let records = vec![
        pointer("1.2.0.192.in-addr.arpa.", "dns-1.example."),
        pointer("2.2.0.192.in-addr.arpa.", "dns-2.example."),
        pointer(reversed_six, "dns-6.example."),
    ];
    let server = name_server(records).await;
    let dns = machine("192.0.2.1 a b.example.\n192.0.2.1 c", "", &[server.address]);
    assert_eq!(dns.names(one).await.unwrap(), ["a", "b.example", "c"]);
    assert_eq!(dns.names(two).await.unwrap(), ["dns-2.example"]);
    assert_eq!(dns.names(six).await.unwrap(), ["dns-6.example"]);
    let unknown = dns.names(ip(200)).await;
    assert!(unknown.is_ok_and(|names| names == ["localhost"]));
    assert_eq!(dns.names("192.0.2.3".parse().unwrap()).await.unwrap_err().problem, Problem::NoSuchHost);
}

#[tokio::test]
async fn service_lookup_returns_the_srv_records() {
    let name = "_etcd-client._tcp.example.com.";
    let server = name_server(vec![weighted(name, (1, 2), "m1.example.com.", 2379)]).await;
    let dns = machine("", "search example.com", &[server.address]);
    let expected = Service { priority: 1, host: "m1.example.com".into(), port: 2379, weight: 2 };
    for name in ["_etcd-client._tcp.example.com", "_etcd-client._tcp"] {
        assert_eq!(dns.services(name).await.as_deref(), Ok(std::slice::from_ref(&expected)));
    }
}

#[test]
fn resolv_conf_has_defaults_and_limits() {
    let servers = |resolv: &str| -> Vec<_> {
        Dns::new(String::new(), resolv).servers.iter().map(ToString::to_string).collect()
    };
    assert_eq!(servers(""), ["127.0.0.1:53", "[::1]:53"]);
    let greedy = Dns::new(String::new(), "options attempts:4000000000 timeout:4000000000 ndots:4000000000");
    assert_eq!((greedy.attempts, greedy.timeout), (5, Duration::from_secs(30)));
    assert_eq!(servers("search example.com"), ["127.0.0.1:53", "[::1]:53"]);
    let four = "nameserver 10.0.0.1\nnameserver fe80::1%lo # link\nnameserver x\nnameserver 10.0.0.2\n\
                nameserver 10.0.0.3";
    assert_eq!(servers(four), ["10.0.0.1:53", "[fe80::1%1]:53", "10.0.0.2:53"]);
}

#[tokio::test]
async fn lookup_reports_a_closed_port_at_once() {
    let closed = {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket.local_addr().unwrap()
    };
    // Without the error, this lookup would wait for a day.
    let dns = Dns { timeout: Duration::from_secs(86_400), attempts: 1, ..Dns::at(closed) };
    let error = find(&dns, "m.example").await.unwrap_err();
    let expected = format!("lookup m.example: name server {closed}: it cannot be reached");
    assert_eq!(error, expected);
}
