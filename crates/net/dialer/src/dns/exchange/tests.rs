//! Lookups at name servers that respond as a test wants.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use testkit::dns::{Record, alias, host, response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

use crate::{Dns, Problem};

/// The flags of a response from a server that resolves names for others.
const RESPONSE: u16 = 0x8180;
const TRUNCATED: u16 = 0x0200;

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// How a query arrived.
#[derive(Clone, Copy)]
enum Client {
    Udp(SocketAddr),
    Tcp,
}

/// Starts a name server that sends the messages which `respond` returns for a query.
async fn name_server<R>(respond: R) -> SocketAddr
where
    R: Fn(Client, &[u8]) -> Vec<Vec<u8>> + Send + Sync + 'static,
{
    let (udp, tcp) = loop {
        let udp = UdpSocket::bind((HERE, 0)).await.unwrap();
        // Another process may have the same port for TCP.
        if let Ok(tcp) = TcpListener::bind(udp.local_addr().unwrap()).await {
            break (udp, tcp);
        }
    };
    let address = udp.local_addr().unwrap();
    tokio::spawn(async move {
        let mut query = [0; 512];
        loop {
            tokio::select! {
                received = udp.recv_from(&mut query) => {
                    let (length, client) = received.unwrap();
                    for message in respond(Client::Udp(client), &query[..length]) {
                        udp.send_to(&message, client).await.unwrap();
                    }
                }
                accepted = tcp.accept() => {
                    let (mut stream, _) = accepted.unwrap();
                    let length = stream.read_u16().await.unwrap();
                    let query = &mut query[..length.into()];
                    stream.read_exact(query).await.unwrap();
                    for message in respond(Client::Tcp, query) {
                        stream.write_u16(message.len() as u16).await.unwrap();
                        stream.write_all(&message).await.unwrap();
                    }
                }
            }
        }
    });
    address
}

/// Starts a name server that has the same response for each query.
async fn server_with(flags: u16, answers: Vec<Record>) -> SocketAddr {
    name_server(move |_, query| vec![response(query, flags, &answers).unwrap()]).await
}

async fn find(dns: &Dns) -> Result<Vec<IpAddr>, Problem> {
    let found = dns.addresses("m.example", 1).await;
    found.map(|found| found.iter().map(SocketAddr::ip).collect()).map_err(|error| error.problem)
}

fn problem(server: SocketAddr, problem: &str) -> Result<Vec<IpAddr>, Problem> {
    let problem = problem.to_owned();
    Err(Problem::Server { server, problem })
}

fn ip(last: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, last).into()
}

#[tokio::test]
async fn truncated_response_is_requested_by_tcp() {
    // They need 30,000 bytes.
    let all: Vec<_> = (0..1000).map(|_| host("m.example.", HERE)).collect();
    for cut in [0, 3] {
        let all = all.clone();
        let server = name_server(move |client, query| {
            let respond = |answers| response(query, RESPONSE | TRUNCATED, answers).unwrap();
            vec![match client {
                Client::Udp(_) => {
                    let mut message = respond(&all[..10]);
                    message.truncate(message.len() - cut);
                    message
                }
                // There is no other protocol, so this response is used although it is marked as truncated.
                Client::Tcp => respond(&all),
            }]
        });
        assert_eq!(find(&Dns::at(server.await)).await, Ok(vec![HERE; 1000]));
    }
}

#[tokio::test]
async fn truncated_response_without_tcp_is_an_error() {
    let server = name_server(|client, query| match client {
        Client::Udp(_) => vec![response(query, RESPONSE | TRUNCATED, &[]).unwrap()],
        Client::Tcp => vec![],
    });
    let server = server.await;
    assert_eq!(find(&Dns::at(server)).await, problem(server, "it cannot be reached"));
}

#[tokio::test]
async fn response_needs_the_id_and_the_question_of_the_query() {
    let server = name_server(|_, query| {
        let forged = response(query, RESPONSE, &[host("m.example.", ip(66))]).unwrap();
        let changed = |at: usize, bits: u8| {
            let mut message = forged.clone();
            message[at] ^= bits;
            message
        };
        let [id, is_response, questions, name] = [(1, 1), (2, 0x80), (5, 3), (13, 1)];
        let others = [id, is_response, questions, name].map(|(at, bits)| changed(at, bits));
        let short = forged[..20].to_vec();
        let right = response(query, RESPONSE, &[host("m.example.", HERE)]).unwrap();
        [&others[..], &[vec![], short, right]].concat()
    });
    assert_eq!(find(&Dns::at(server.await)).await, Ok(vec![HERE]));
}

#[tokio::test]
async fn response_must_come_from_the_queried_server() {
    let other = std::net::UdpSocket::bind((ip(2), 0)).unwrap();
    let server = name_server(move |client, query| {
        let respond = |address| response(query, RESPONSE, &[host("m.example.", address)]).unwrap();
        if let Client::Udp(client) = client {
            other.send_to(&respond(ip(66)), client).unwrap();
        }
        vec![respond(HERE)]
    });
    assert_eq!(find(&Dns::at(server.await)).await, Ok(vec![HERE]));
}

#[tokio::test]
async fn aliases_lead_to_the_addresses_in_the_same_response() {
    let chain =
        vec![alias("m.example.", "a.example."), alias("a.example.", "b.example."), host("b.example.", HERE)];
    let server = server_with(RESPONSE, chain).await;
    assert_eq!(find(&Dns::at(server)).await, Ok(vec![HERE]));
    let circle = vec![alias("m.example.", "a.example."), alias("a.example.", "m.example.")];
    let server = server_with(RESPONSE, circle).await;
    assert_eq!(find(&Dns::at(server)).await, Err(Problem::NoSuchHost));
}

#[tokio::test]
async fn response_code_decides_whether_the_next_server_is_queried() {
    let next = server_with(RESPONSE, vec![host("m.example.", HERE)]).await;
    for (code, text) in [
        (0, None),
        (1, Some("DNS error: error response: Form Error")),
        (2, Some("DNS error: error response: Server Failure")),
        (3, None),
        (4, Some("DNS error: error response: Not Implemented")),
        (5, Some("DNS error: error response: Query Refused")),
        (9, Some("DNS error: error response: response code 9")),
    ] {
        let server = server_with(RESPONSE | code, vec![]).await;
        let both = Dns { servers: vec![server, next], ..Dns::at(server) };
        let (alone, with_next) = match text {
            Some(text) => (problem(server, text), Ok(vec![HERE])),
            // The name is known to have no address.
            None => (Err(Problem::NoSuchHost), Err(Problem::NoSuchHost)),
        };
        assert_eq!(find(&Dns::at(server)).await, alone, "{code}");
        assert_eq!(find(&both).await, with_next, "{code}");
    }
}

#[tokio::test]
async fn server_that_does_not_recurse_is_skipped() {
    let referring = server_with(0x8100, vec![]).await;
    assert_eq!(find(&Dns::at(referring)).await, problem(referring, "lame referral"));
    let both = Dns {
        servers: vec![referring, server_with(RESPONSE, vec![host("m.example.", HERE)]).await],
        ..Dns::at(referring)
    };
    assert_eq!(find(&both).await, Ok(vec![HERE]));
}

#[tokio::test]
async fn slow_first_server_is_believed_rather_than_a_later_one_without_the_name() {
    // The private server responds only after the public one has, and after the query was sent again.
    let seen = Mutex::new(BTreeSet::new());
    let private = name_server(move |_, query| {
        if seen.lock().unwrap().insert(query[2..].to_vec()) {
            vec![]
        } else {
            vec![response(query, RESPONSE, &[host("m.example.", HERE)]).unwrap()]
        }
    });
    let private = private.await;
    let dns = Dns {
        servers: vec![private, server_with(RESPONSE | 3, vec![]).await],
        head_start: Duration::from_millis(1),
        ..Dns::at(private)
    };
    assert_eq!(find(&dns).await, Ok(vec![HERE]));
}

#[tokio::test]
async fn option_use_vc_sends_all_queries_by_tcp() {
    let server = name_server(|client, query| {
        let address = if matches!(client, Client::Tcp) { HERE } else { ip(66) };
        vec![response(query, RESPONSE, &[host("m.example.", address)]).unwrap()]
    });
    let servers = vec![server.await];
    for (options, expected) in
        [("use-vc", HERE), ("edns0 tcp single-request", HERE), ("edns0 # use-vc", ip(66))]
    {
        let dns = Dns { servers: servers.clone(), ..Dns::new(String::new(), &format!("options {options}")) };
        assert_eq!(find(&dns).await, Ok(vec![expected]), "{options}");
    }
}

#[tokio::test]
async fn malformed_response_is_an_error_of_the_server() {
    // A pointer to itself instead of the name of the answer, which is at byte 27.
    let looping = |query: &[u8]| {
        let mut message = response(query, RESPONSE, &[host("m.example.", HERE)]).unwrap();
        message.splice(27..38, [0xc0, 27]);
        message
    };
    let cut = |query: &[u8]| {
        let mut message = response(query, RESPONSE, &[host("m.example.", HERE)]).unwrap();
        message.pop();
        message
    };
    for malformed in [looping as fn(&[u8]) -> Vec<u8>, cut] {
        let server = name_server(move |_, query| vec![malformed(query)]).await;
        assert_eq!(find(&Dns::at(server)).await, problem(server, "the response is malformed"));
    }
    // By TCP, nothing else can follow.
    let server = name_server(|client, query| {
        vec![match client {
            Client::Udp(_) => response(query, RESPONSE | TRUNCATED, &[]).unwrap(),
            Client::Tcp => vec![0; 12],
        }]
    });
    let server = server.await;
    assert_eq!(find(&Dns::at(server)).await, problem(server, "the response is malformed"));
}

/// A lookup that waits for one response before it sends the other query would find one address.
#[tokio::test]
async fn ipv4_and_ipv6_are_queried_at_the_same_time() {
    let server = UdpSocket::bind((HERE, 0)).await.unwrap();
    let dns = Dns { attempts: 1, ..Dns::at(server.local_addr().unwrap()) };
    tokio::spawn(async move {
        let (mut first, mut second) = ([0; 512], [0; 512]);
        let (first_length, first_client) = server.recv_from(&mut first).await.unwrap();
        let (second_length, second_client) = server.recv_from(&mut second).await.unwrap();
        for (query, client) in
            [(&first[..first_length], first_client), (&second[..second_length], second_client)]
        {
            let both = [host("m.example.", HERE), host("m.example.", "::1".parse().unwrap())];
            let message = response(query, RESPONSE, &both).unwrap();
            server.send_to(&message, client).await.unwrap();
        }
    });
    let found = find(&dns).await.unwrap();
    assert_eq!(BTreeSet::from_iter(found), [HERE, "::1".parse().unwrap()].into());
}

#[tokio::test]
async fn query_has_a_random_id_and_port() {
    let seen = Arc::new(Mutex::new(vec![]));
    let log = seen.clone();
    let server = name_server(move |client, query| {
        if let Client::Udp(client) = client {
            let id = u16::from_be_bytes([query[0], query[1]]);
            log.lock().unwrap().push((id, client.port()));
        }
        vec![response(query, RESPONSE, &[]).unwrap()]
    });
    let dns = Dns::at(server.await);
    for _ in 0..20 {
        assert_eq!(find(&dns).await, Err(Problem::NoSuchHost));
    }
    let (ids, ports): (Vec<_>, BTreeSet<_>) = seen.lock().unwrap().iter().copied().unzip();
    // A counter would have few different steps.
    let steps: BTreeSet<_> = ids.windows(2).map(|ids| ids[1].wrapping_sub(ids[0])).collect();
    assert!(steps.len() > 30 && ports.len() > 30, "{ids:?} {ports:?}");
}

#[tokio::test]
async fn special_names_are_not_queried() {
    let server = server_with(RESPONSE, vec![host("m.example.", ip(66))]).await;
    let dns = Dns::at(server);
    for name in ["m.invalid", "M.Onion."] {
        let error = dns.addresses(name, 1).await.unwrap_err();
        assert_eq!(error.problem, Problem::NoSuchHost, "{name}");
    }
    let found = dns.addresses("m.localhost", 1).await.unwrap();
    assert!(found.contains(&(HERE, 1).into()), "{found:?}");
}
