//! A network of relays between members, which can cut and delay connections.
//!
//! Each member advertises the port of its relay, which forwards connections to the port that the member
//! listens on. The relay finds out which member has opened a connection from `/proc`: it looks for the
//! process that has the other end. So each of the two directions between two members has a [`LinkState`],
//! whose state applies to everything that is sent, in any protocol:
//!
//! * *cut*: nothing is forwarded, but connections stay open and new ones are accepted. This is like packet
//!   loss, during which TCP keeps repeating. After the cut, everything arrives.
//! * *delayed*: everything arrives later.
//! * *lossy*: some chunks wait as long as TCP would need to repeat them, and hold up those behind them.
//! * *narrow*: each connection carries only so many bytes per second.
//! * *wrong MTU*: a large chunk blocks its connection as a cut does, while small ones pass.
//!
//! The relay of a stopped member does not listen, so connections to it are refused, as they would be without
//! a relay.
//!
//! Not every machine supports network namespaces (see [`super::namespaces`]). Relays need only
//! `/proc` and sock_diag(7).

use std::collections::HashMap;
use std::fs;
use std::future::Future;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The state of one direction between two members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    pub cut: bool,
    pub delay: Duration,
    /// One of this many chunks is lost at its first attempt.
    pub loses_one_in: Option<u32>,
    pub bytes_per_second: Option<u32>,
    pub chunk_bytes_max: Option<usize>,
}

impl LinkState {
    pub const CUT: Self = Self { cut: true, ..Self::HEALTHY };
    pub const HEALTHY: Self = Self {
        cut: false,
        delay: Duration::ZERO,
        loses_one_in: None,
        bytes_per_second: None,
        chunk_bytes_max: None,
    };

    /// The time for which the chunk with this `number` and `length` occupies its connection.
    fn sending_time(&self, number: u32, length: usize) -> Duration {
        let is_lost = self.loses_one_in.is_some_and(|count| number.is_multiple_of(count));
        let rate = self.bytes_per_second.map_or(f64::INFINITY, f64::from);
        Duration::from_secs_f64(length as f64 / rate) + if is_lost { RETRANSMISSION } else { Duration::ZERO }
    }

    fn passes(&self, length: usize) -> bool {
        !self.cut && self.chunk_bytes_max.is_none_or(|bytes_max| length <= bytes_max)
    }
}

/// The relays of a cluster. Members are identified by their numbers.
#[derive(Debug, Default)]
pub struct Relays {
    shared: Arc<Shared>,
}

/// The relay in front of one member. It runs on the runtime of the test, so a test that blocks its thread
/// also stops the traffic between its members.
#[derive(Debug)]
pub(crate) struct MemberRelay {
    shared: Arc<Shared>,
    number: usize,
    /// The task that accepts connections.
    task: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The process IDs of the members.
    processes: Mutex<HashMap<usize, u32>>,
    /// The open files of each member when they were last listed.
    open_files: Mutex<HashMap<usize, Vec<PathBuf>>>,
    links: Mutex<HashMap<(usize, usize), watch::Sender<LinkState>>>,
}

/// The highest number of chunks that wait on one direction of a connection. A delayed one needs some.
const CHUNKS_MAX: usize = 64;

/// The shortest time after which TCP repeats a packet on Linux.
const RETRANSMISSION: Duration = Duration::from_millis(200);

/// The largest chunk.
const CHUNK_BYTES_MAX: usize = 64 * 1024;

/// The time within which the process that has opened a new connection has to be found.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between attempts to listen. The aborted task of the member's last run may still have the port,
/// and another test may have it for a moment, to find out whether it is free.
const BIND_INTERVAL: Duration = Duration::from_millis(20);

impl Relays {
    /// Checks whether this machine shows which process has a connection.
    pub fn check_support() -> Result<(), String> {
        let find_own = || {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").ok()?;
            let target = listener.local_addr().ok()?;
            let stream = std::net::TcpStream::connect(target).ok()?;
            inode(stream.local_addr().ok()?.port(), target.port())
        };
        let unsupported = "no sock_diag here: connections between members can't be told apart";
        find_own().map(drop).ok_or_else(|| unsupported.into())
    }

    /// A relay for a member, which does not listen yet.
    pub(crate) fn for_member(&self, number: usize) -> MemberRelay {
        MemberRelay { shared: self.shared.clone(), number, task: None }
    }

    /// Changes the direction from one member to another.
    pub fn set(&self, from: usize, to: usize, link: LinkState) {
        self.shared.link(from, to, |sender| sender.send_replace(link));
    }

    /// Removes all cuts and delays.
    pub fn heal(&self) {
        for link in lock(&self.shared.links).values() {
            link.send_replace(LinkState::default());
        }
    }
}

impl MemberRelay {
    /// Starts to forward connections from `port` to the member, which runs as process `pid` and listens on
    /// `listen_port`.
    pub(crate) fn open(&mut self, pid: u32, port: u16, listen_port: u16) {
        self.close();
        lock(&self.shared.processes).insert(self.number, pid);
        self.task = Some(tokio::spawn(relay(self.shared.clone(), port, self.number, listen_port)));
    }

    /// Stops the relay of a member whose process has ended, so that its address refuses connections. Existing
    /// connections have ended with the process.
    pub(crate) fn close(&self) {
        lock(&self.shared.processes).remove(&self.number);
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Shared {
    fn link<T>(&self, from: usize, to: usize, with: impl FnOnce(&watch::Sender<LinkState>) -> T) -> T {
        with(lock(&self.links).entry((from, to)).or_default())
    }

    /// The member whose process has opened the connection from port `source` to port `target`.
    ///
    /// Listing a process's files is slow, and blocks all relays. If each waiting connection did that, they
    /// would time out on a busy machine, and their repetitions would keep the relays behind for good.
    fn opener(&self, source: u16, target: u16) -> Option<usize> {
        // A socket that its process has closed has inode 0.
        let inode = inode(source, target).filter(|inode| *inode != 0)?;
        let socket = PathBuf::from(format!("socket:[{inode}]"));

        let mut listed = lock(&self.open_files);
        if let Some((number, _)) = listed.iter().find(|(_, files)| files.contains(&socket)) {
            return Some(*number);
        }

        let processes = lock(&self.processes).clone();
        for (number, pid) in processes {
            listed.insert(number, open_files(pid));
            if listed[&number].contains(&socket) {
                return Some(number);
            }
        }
        None
    }
}

// A panic in another test must not cause a second one here. The maps are consistent at any time.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The inode of the socket at the `source` end of a connection on loopback, by sock_diag(7). `/proc/net/tcp`
/// has it too, but takes so long to read on a busy machine that connections time out, and their repetitions
/// keep the relay behind.
fn inode(source: u16, target: u16) -> Option<u32> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const REQUEST_BYTES: u32 = 72;
    /// The place of `idiag_inode` in the response.
    const INODE_AT: usize = 84;
    let loopback = [127, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],       // sequence number and sender
        &[2, 6, 0, 0], // IPv4 and TCP
        &[0xff; 4],    // any state
        &source.to_be_bytes(),
        &target.to_be_bytes(),
        &loopback,
        &loopback,
        &[0; 4],    // any interface
        &[0xff; 8], // no cookie
    ];
    let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::SOCK_DIAG));
    let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol).ok()?;
    rustix::io::write(&socket, &request.concat()).ok()?;
    let mut response = [0; 512];
    rustix::io::read(&socket, &mut response).ok()?;
    let is_found = response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    is_found.then_some(u32::from_ne_bytes(*response[INODE_AT..].first_chunk()?))
}

fn open_files(pid: u32) -> Vec<PathBuf> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    files.flatten().filter_map(|file| fs::read_link(file.path()).ok()).collect()
}

/// Accepts connections to a member until the task is aborted. Accepted connections have tasks of their own.
async fn relay(shared: Arc<Shared>, port: u16, number: usize, listen_port: u16) {
    let listener = loop {
        match TcpListener::bind(("127.0.0.1", port)).await {
            Ok(listener) => break listener,
            Err(_) => sleep(BIND_INTERVAL).await,
        }
    };
    while let Ok((stream, source)) = listener.accept().await {
        let shared = shared.clone();
        tokio::spawn(async move {
            let known = async {
                loop {
                    match shared.opener(source.port(), port) {
                        Some(opener) => return opener,
                        None => sleep(LOOKUP_TIMEOUT / 50).await,
                    }
                }
            };
            // A connection from another process is closed.
            if let Ok(opener) = timeout(LOOKUP_TIMEOUT, known).await {
                forward_connection(&shared, stream, opener, number, listen_port).await;
            }
        });
    }
}

/// Forwards both directions of a connection until one of them ends.
async fn forward_connection(
    shared: &Shared,
    near: TcpStream,
    opener: usize,
    number: usize,
    listen_port: u16,
) {
    let Ok(far) = TcpStream::connect(("127.0.0.1", listen_port)).await else {
        return;
    };
    // Small messages must not be delayed. Servers set this option as well. It fails only on closed sockets.
    let _ = near.set_nodelay(true).and_then(|()| far.set_nodelay(true));
    let (near_in, near_out) = near.into_split();
    let (far_in, far_out) = far.into_split();
    let there = shared.link(opener, number, watch::Sender::subscribe);
    let back = shared.link(number, opener, watch::Sender::subscribe);
    tokio::select! {
        () = forward(near_in, far_out, there) => {}
        () = forward(far_in, near_out, back) => {}
    }
}

/// Forwards one direction of a connection. Its end is delayed or held back like data.
async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut link: watch::Receiver<LinkState>) {
    let (chunks, mut waiting) = mpsc::channel::<(Instant, Bytes)>(CHUNKS_MAX);
    let state = link.clone();
    let take = async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(CHUNK_BYTES_MAX);
            // A reset ends the connection as well.
            let length = from.read_buf(&mut buffer).await.unwrap_or(0);
            let due = Instant::now() + state.borrow().delay;
            if chunks.send((due, buffer.split().freeze())).await.is_err() || length == 0 {
                return;
            }
        }
    };
    let give = async {
        let mut number: u32 = 0;
        while let Some((due, chunk)) = waiting.recv().await {
            number = number.wrapping_add(1);
            let sending_time = link.borrow().sending_time(number, chunk.len());
            sleep_until(if sending_time.is_zero() { due } else { due.max(Instant::now()) + sending_time })
                .await;
            let is_open = link.wait_for(|link| link.passes(chunk.len())).await.is_ok();
            if !is_open || chunk.is_empty() || to.write_all(&chunk).await.is_err() {
                return;
            }
        }
    };
    run_until_second_ends(take, give).await;
}

/// Runs two futures until the second one ends.
async fn run_until_second_ends(first: impl Future<Output = ()>, second: impl Future<Output = ()>) {
    tokio::pin!(second);
    tokio::select! {
        () = first => second.await,
        () = &mut second => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An echo server with a relay, and a connection to it. This process is member 0, the echo server is
    /// member 1.
    async fn echo() -> (Relays, MemberRelay, TcpStream) {
        let echo = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listen_port = echo.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = echo.accept().await {
                tokio::spawn(async move {
                    let (mut read, mut write) = stream.split();
                    tokio::io::copy(&mut read, &mut write).await
                });
            }
        });
        let relays = Relays::default();
        lock(&relays.shared.processes).insert(0, std::process::id());
        let mut relay = relays.for_member(1);
        let port = crate::ports::Ports::next();
        relay.open(0, port, listen_port);
        let connect = async || TcpStream::connect(("127.0.0.1", port)).await.map_err(crate::text);
        let stream = crate::eventually("the relay listens", connect).await.unwrap();
        (relays, relay, stream)
    }

    async fn echoes(stream: &mut TcpStream, word: &[u8]) -> bool {
        stream.write_all(word).await.unwrap();
        let mut response = vec![0; word.len()];
        let response = timeout(Duration::from_millis(300), stream.read_exact(&mut response));
        response.await.is_ok_and(|read| read.is_ok())
    }

    #[tokio::test]
    async fn cut_link_delivers_data_after_it_is_restored() {
        let (relays, _relay, mut stream) = echo().await;
        assert!(echoes(&mut stream, b"before").await);
        for (from, to) in [(0, 1), (1, 0)] {
            relays.set(from, to, LinkState::CUT);
            assert!(!echoes(&mut stream, b"during").await, "{from} to {to}");
            relays.heal();
            let mut late = [0; 6];
            stream.read_exact(&mut late).await.unwrap();
            assert_eq!(&late, b"during");
        }
    }

    #[tokio::test]
    async fn relay_of_a_stopped_member_refuses_connections() {
        let (_relays, relay, stream) = echo().await;
        let address = stream.peer_addr().unwrap();
        relay.close();
        // The listener is closed after its task was dropped.
        while TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }
    }
}
