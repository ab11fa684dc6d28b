//! A DNS server with the records of one test.
//!
//! It writes messages by itself. The tests of crate `dialer` therefore compare two implementations.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::UdpSocket;
use tokio::task::JoinHandle;

/// Tests send no longer queries.
const QUERY_BYTES_MAX: usize = 4096;

/// The length of a message's header, which is followed by the question.
const HEADER_BYTES: usize = 12;

/// The flags of a response from the server that owns the records, and the code for an unknown name.
const RESPONSE: u16 = 0x8400;
const NX_DOMAIN: u16 = 3;

/// The class and the time to live of all records: the Internet, and 60 seconds.
const CLASS_AND_TTL: [u8; 6] = [0, 1, 0, 0, 0, 60];

/// The server stops when it is dropped.
#[derive(Debug)]
pub struct DnsServer {
    /// The UDP address that it listens on.
    pub address: SocketAddr,
    task: JoinHandle<()>,
}

/// A record in the format of messages.
#[derive(Clone, Debug)]
pub struct Record {
    name: Vec<u8>,
    record_type: u16,
    data: Vec<u8>,
}

impl DnsServer {
    /// Starts a server that has only these records.
    pub async fn start(address: SocketAddr, records: Vec<Record>) -> io::Result<Self> {
        let socket = UdpSocket::bind(address).await?;
        let address = socket.local_addr()?;
        let serve = async move {
            let mut query = [0; QUERY_BYTES_MAX];
            while let Ok((length, client)) = socket.recv_from(&mut query).await {
                if let Some(response) = respond(&query[..length], &records) {
                    // A client repeats its query if it gets no response.
                    let _ = socket.send_to(&response, client).await;
                }
            }
        };
        Ok(Self { address, task: tokio::spawn(serve) })
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// An SRV record with weight 0.
pub fn service(name: &str, priority: u16, target: &str, port: u16) -> Record {
    weighted(name, (priority, 0), target, port)
}

/// An SRV record.
pub fn weighted(name: &str, (priority, weight): (u16, u16), target: &str, port: u16) -> Record {
    let numbers = [priority, weight, port].map(u16::to_be_bytes).concat();
    record(name, 33, [numbers, domain(target)].concat())
}

/// An A or AAAA record: the address of a host.
pub fn host(name: &str, address: IpAddr) -> Record {
    match address {
        IpAddr::V4(v4) => record(name, 1, v4.octets().into()),
        IpAddr::V6(v6) => record(name, 28, v6.octets().into()),
    }
}

/// A CNAME record: the host that a name is an alias of.
pub fn alias(name: &str, target: &str) -> Record {
    record(name, 5, domain(target))
}

/// A PTR record. `reversed` stands for an address, such as `1.2.0.192.in-addr.arpa.`
pub fn pointer(reversed: &str, name: &str) -> Record {
    record(reversed, 12, domain(name))
}

fn record(name: &str, record_type: u16, data: Vec<u8>) -> Record {
    Record { name: domain(name), record_type, data }
}

/// A name as messages have it. It ends with a dot, and thereby with an empty label.
fn domain(name: &str) -> Vec<u8> {
    let labels = name.split('.').map(str::as_bytes);
    labels.flat_map(|label| [&[label.len() as u8], label].concat()).collect()
}

fn respond(query: &[u8], records: &[Record]) -> Option<Vec<u8>> {
    let (name, record_type) = question(query)?.split_last_chunk::<4>()?;
    let named = records.iter().filter(|record| record.name.eq_ignore_ascii_case(name));
    let of_type = named.clone().filter(|record| record.record_type.to_be_bytes() == record_type[..2]);
    let code = if named.count() == 0 { NX_DOMAIN } else { 0 };
    response(query, RESPONSE | code, &of_type.cloned().collect::<Vec<_>>())
}

/// The name, the type and the class that a query asks for.
fn question(query: &[u8]) -> Option<&[u8]> {
    let question = query.get(HEADER_BYTES..)?;
    let name_end = question.iter().position(|byte| *byte == 0)?;
    question.get(..name_end + 5)
}

/// Writes a response with any flags and answers. Returns `None` if the query is malformed.
pub fn response(query: &[u8], flags: u16, answers: &[Record]) -> Option<Vec<u8>> {
    let mut response = query.get(..2)?.to_vec();
    response.extend([flags, 1, answers.len() as u16, 0, 0].map(u16::to_be_bytes).concat());
    response.extend(question(query)?);
    for record in answers {
        response.extend(&record.name);
        response.extend(record.record_type.to_be_bytes());
        response.extend(CLASS_AND_TTL);
        response.extend((record.data.len() as u16).to_be_bytes());
        response.extend(&record.data);
    }
    Some(response)
}
