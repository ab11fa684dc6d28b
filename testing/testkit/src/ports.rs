//! Free ports for servers, and the hosts that they run on.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use rustix::fs::{FlockOperation, flock};
use tokio::net::TcpSocket;

/// The name of a cluster's only member.
pub const MEMBER_NAME: &str = "m1";

/// The host that a server runs on: this machine, or a network namespace of it.
#[derive(Clone, Copy, Debug)]
pub struct Host {
    pub address: Ipv4Addr,
    /// The ID of a process in the network namespace. `None` is the namespace of this process.
    pub namespace: Option<u32>,
}

impl Host {
    pub const LOCALHOST: Self = Self { address: Ipv4Addr::LOCALHOST, namespace: None };

    /// A command that runs on the host. In another namespace, it is killed when the test ends.
    pub fn command(&self, binary: &Path) -> Command {
        let Some(process) = self.namespace else {
            return Command::new(binary);
        };
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "nsenter"])
            .arg(format!("--net=/proc/{process}/ns/net"))
            .arg(binary);
        command
    }
}

/// The ports that a server listens on.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub host: Host,
    /// gRPC and HTTP for clients.
    pub client: u16,
    /// Raft.
    pub peer: u16,
    /// Metrics and health.
    pub metrics: u16,
}

impl Ports {
    /// Three free ports on loopback.
    pub fn free() -> Self {
        Self { host: Host::LOCALHOST, client: Self::next(), peer: Self::next(), metrics: Self::next() }
    }

    /// etcd's default ports, for a host with one server.
    pub fn standard(host: Host) -> Self {
        Self { host, client: 2379, peer: 2380, metrics: 2381 }
    }

    /// One free port on loopback. No other test gets the same one, even while nothing listens on it.
    pub fn next() -> u16 {
        static TAKEN: Mutex<Vec<Block>> = Mutex::new(Vec::new());
        let mut blocks = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let port = blocks.last_mut().and_then(|block| block.ports.next());
            match port {
                Some(port) if try_bind(port).is_ok() => return port,
                Some(_) => {}
                None => blocks.push(Block::take()),
            }
        }
    }

    /// The address of one of these ports.
    pub fn at(&self, port: u16) -> SocketAddr {
        (self.host.address, port).into()
    }

    pub fn peer_url(&self) -> String {
        format!("http://{}", self.at(self.peer))
    }

    /// The flag `--initial-cluster` of a cluster's only member.
    pub fn initial_cluster(&self) -> String {
        format!("{MEMBER_NAME}={}", self.peer_url())
    }

    /// Replaces the addresses in `text` by names that end with `suffix`.
    pub fn masked(&self, text: &str, suffix: &str) -> String {
        let names = [(self.client, "CLIENT"), (self.peer, "PEER"), (self.metrics, "METRICS")];
        names.into_iter().fold(text.to_owned(), |text, (port, name)| {
            text.replace(&self.at(port).to_string(), &format!("{name}{suffix}"))
        })
    }
}

/// The socket does not listen. A process that another test is starting may have a copy of it for a while, and
/// the server could then not bind the port.
fn try_bind(port: u16) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())
}

/// The first port for tests. All are below the range that the kernel uses for outgoing connections (32768 and
/// up on Linux), so no connection takes one before a server listens on it.
const FIRST_PORT: u32 = 20_000;
const BLOCKS: u32 = 30;
const BLOCK_PORTS: u32 = 400;

/// Ports that belong to this process. To check whether a port is free would not be enough: another test
/// process could take it before the server listens on it, or while the server restarts.
struct Block {
    ports: Range<u16>,
    /// The file is locked until the process ends.
    _lock: Option<File>,
}

impl Block {
    /// Takes a block that no process has. If there is none, it shares one with another process.
    fn take() -> Self {
        let start = std::process::id() % BLOCKS;
        let mut blocks = (0..BLOCKS).map(|turn| (start + turn) % BLOCKS);
        let ports = |block: u32| {
            let first = (FIRST_PORT + block * BLOCK_PORTS) as u16;
            first..first + BLOCK_PORTS as u16
        };
        let locked = |block| {
            let ports = ports(block);
            let path = std::env::temp_dir().join(format!("keelson-test-ports-{}", ports.start));
            // The file may belong to another user. Reading it is enough for the lock.
            let file = File::open(&path).or_else(|_| File::create(&path)).ok()?;
            flock(&file, FlockOperation::NonBlockingLockExclusive).ok()?;
            Some(Self { ports, _lock: Some(file) })
        };
        blocks.find_map(locked).unwrap_or_else(|| Self { ports: ports(start), _lock: None })
    }
}
