//! Connections between members: each member's peer port has a relay, which can cut the member off.
//!
//! A connection is relayed while neither the member that opened it nor its target is cut off. TLS hides the
//! sender, so the relay queries the kernel: it finds the inode of the socket in `/proc/net/tcp`, then the
//! process that has this socket open. A connection whose sender can't be identified is relayed only while no
//! member is cut off.
//!
//! While a member's process is gone, its relay refuses connections, as the port of a dead process does. The
//! other members thus learn at once that the member is down, and elect a new leader without waiting for a
//! timeout.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OnceCell, watch};
use tokio::time::{sleep, timeout};

use crate::plan::PlannedMember;

/// How long the relay keeps a connection open if the target member is not listening. That is enough for the
/// relay to learn whether the process has ended, and for a starting process to begin listening.
const HOLD_MAX: Duration = Duration::from_millis(250);

/// The pause before retrying to bind a peer port that another process took while the member was down.
const PORT_RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The state from which the relays decide which connections to forward.
#[derive(Debug)]
struct State {
    /// Members that are cut off.
    cut: BTreeSet<usize>,
    /// Process ID of each member, if it runs.
    processes: Vec<Option<u32>>,
}

impl State {
    fn depends_on_sender(&self, to: usize) -> bool {
        !self.cut.is_empty() && !self.cut.contains(&to)
    }

    fn passes(&self, from: Option<usize>, to: usize) -> bool {
        match from {
            Some(from) => !self.cut.contains(&from) && !self.cut.contains(&to),
            None => self.cut.is_empty(),
        }
    }
}

/// A TCP proxy in front of one member's peer port.
#[derive(Clone, Copy, Debug)]
struct Relay {
    /// The index of the member that the relay forwards to.
    to: usize,
    /// Port of the relay, to which the other members connect.
    peer: u16,
    /// Port on which the member itself listens.
    member_port: u16,
}

/// A connection that a relay has accepted.
#[derive(Debug)]
struct Connection {
    relay: Relay,
    source_port: u16,
    /// The member that opened it. The search is slow on a machine with many sockets, so it is made only when
    /// a partition needs it.
    sender: OnceCell<Option<usize>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Relays {
    state: Arc<watch::Sender<State>>,
}

impl Relays {
    /// Starts a relay for each member on the matching listener. A relay accepts connections only while its
    /// member has a process.
    pub(crate) fn open(planned_members: &[PlannedMember], listeners: Vec<std::net::TcpListener>) -> Self {
        let relays = Self {
            state: Arc::new(watch::Sender::new(State {
                cut: BTreeSet::new(),
                processes: vec![None; planned_members.len()],
            })),
        };
        for ((to, planned), listener) in planned_members.iter().enumerate().zip(listeners) {
            let relay = Relay { to, peer: planned.peer, member_port: planned.member_port };
            tasks::spawn(relays.clone().relay(relay, listener));
        }
        relays
    }

    /// Records that a member has a new process, or none.
    pub(crate) fn set_process(&self, member: usize, process: Option<u32>) {
        self.state.send_modify(|state| state.processes[member] = process);
    }

    /// Cuts a member off, or connects it again. Returns whether it is cut off now.
    pub(crate) fn toggle(&self, member: usize) -> bool {
        let mut is_cut = false;
        self.state.send_modify(|state| is_cut = !state.cut.remove(&member) && state.cut.insert(member));
        is_cut
    }

    async fn until(&self, condition: impl Fn(&State) -> bool) {
        // Waiting fails only if the sender is dropped, which can't happen while `self` holds it.
        let _ = self.state.subscribe().wait_for(condition).await;
    }

    async fn relay(self, relay: Relay, first: std::net::TcpListener) {
        let mut listener = first.set_nonblocking(true).and_then(|()| TcpListener::from_std(first));
        self.until(|state| state.processes[relay.to].is_some()).await;
        loop {
            match &listener {
                Ok(listener) => tokio::select! {
                    () = self.accept(listener, relay) => {}
                    () = self.until(|state| state.processes[relay.to].is_none()) => {}
                },
                Err(_) => sleep(PORT_RETRY_PAUSE).await,
            }
            drop(listener);
            self.until(|state| state.processes[relay.to].is_some()).await;
            listener = TcpListener::bind((Ipv4Addr::LOCALHOST, relay.peer)).await;
        }
    }

    async fn accept(&self, listener: &TcpListener, relay: Relay) {
        while let Ok((stream, from)) = listener.accept().await {
            tasks::spawn(self.clone().pass(stream, from, relay));
        }
    }

    async fn pass(self, mut outside: TcpStream, from: SocketAddr, relay: Relay) {
        let Relay { to, member_port, .. } = relay;
        let connection = Connection { relay, source_port: from.port(), sender: OnceCell::new() };
        if !self.may_pass(&connection).await {
            // Hold the blocked connection briefly. Otherwise the sender would redial at once, and each
            // attempt costs a search for the sender.
            let _ = timeout(HOLD_MAX, self.until(|state| state.cut.is_empty())).await;
            return;
        }
        let Ok(mut inside) = TcpStream::connect((Ipv4Addr::LOCALHOST, member_port)).await else {
            let _ = timeout(HOLD_MAX, self.until(|state| state.processes[to].is_none())).await;
            return;
        };
        tokio::select! {
            _ = copy_bidirectional(&mut outside, &mut inside) => {}
            () = self.until_blocked(&connection) => {}
        }
    }

    async fn until_blocked(&self, connection: &Connection) {
        let mut changes = self.state.subscribe();
        while self.may_pass(connection).await && changes.changed().await.is_ok() {}
    }

    async fn may_pass(&self, connection: &Connection) -> bool {
        let to = connection.relay.to;
        let sender = if self.state.borrow().depends_on_sender(to) {
            *connection.sender.get_or_init(|| self.find_sender(connection)).await
        } else {
            None
        };
        self.state.borrow().passes(sender, to)
    }

    /// Searches on another thread. A member that is cut off keeps dialing, and searches on this thread would
    /// hold up the other members' connections, the screen and the keyboard.
    async fn find_sender(&self, connection: &Connection) -> Option<usize> {
        let processes = self.state.borrow().processes.clone();
        let (from, to) = (connection.source_port, connection.relay.peer);
        tasks::run_blocking(move || sender_of(&processes, from, to)).await.ok()?
    }
}

/// Returns the index of the process that opened the connection from port `from` to port `to`.
fn sender_of(processes: &[Option<u32>], from: u16, to: u16) -> Option<usize> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let socket = format!("socket:[{}]", inode(&table, from, to)?);
    processes.iter().position(|process| process.is_some_and(|process| has_open(process, &socket)))
}

/// Finds the inode of the socket with local port `own` and remote port `other` in `/proc/net/tcp`. The local
/// port alone is not enough: connections to different ports may share it, and closed ones stay in the table
/// for a minute.
fn inode(table: &str, own: u16, other: u16) -> Option<&str> {
    let (own, other) = (format!("{own:04X}"), format!("{other:04X}"));
    // The ports follow the second and third colon. Splitting thousands of lines into all their fields would
    // be slow in an unoptimized build.
    table.lines().find_map(|line| {
        let mut parts = line.split(':');
        let has_ports = parts.nth(2)?.starts_with(&own) && parts.next()?.starts_with(&other);
        has_ports.then(|| line.split_whitespace().nth(9))?
    })
}

fn has_open(process: u32, socket: &str) -> bool {
    let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    files.filter_map(|file| fs::read_link(file.path()).ok()).any(|target| target.as_os_str() == socket)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use tokio::io::AsyncReadExt;

    use super::*;

    /// Starts a relay for one member, which listens on this port and has this test's process. Returns the
    /// relay's port, too.
    fn open(member_port: u16) -> (Relays, u16) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = listener.local_addr().unwrap().port();
        let planned = PlannedMember { name: "etcd1".into(), client: 0, metrics: 0, peer, member_port };
        let relays = Relays::open(&[planned], vec![listener]);
        relays.set_process(0, Some(std::process::id()));
        (relays, peer)
    }

    async fn end_of(stream: &mut TcpStream) -> Result<u8, ErrorKind> {
        stream.read_u8().await.map_err(|error| error.kind())
    }

    #[tokio::test]
    async fn relay_closes_connections_of_a_partitioned_member() {
        let member = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (relays, port) = open(member.local_addr().unwrap().port());
        let outside = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let from = outside.local_addr().unwrap().port();
        assert_eq!(sender_of(&relays.state.borrow().processes, from, port), Some(0));
        let (mut inside, _) = member.accept().await.unwrap();
        assert!(relays.toggle(0));
        assert_eq!(end_of(&mut inside).await, Err(ErrorKind::UnexpectedEof));
        assert!(!relays.toggle(0));
    }

    #[tokio::test]
    async fn relay_refuses_connections_while_its_member_is_down() {
        // This port is bound, but nothing listens on it.
        let nobody = tokio::net::TcpSocket::new_v4().unwrap();
        nobody.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (relays, port) = open(nobody.local_addr().unwrap().port());
        let mut outside = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        relays.set_process(0, None);
        assert!(end_of(&mut outside).await.is_err());
        let again = TcpStream::connect(("127.0.0.1", port)).await;
        assert_eq!(again.map(|_| ()).map_err(|error| error.kind()), Err(ErrorKind::ConnectionRefused));
    }

    #[tokio::test]
    async fn relay_searches_for_the_sender_only_if_the_partition_depends_on_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().port();
        let outside = TcpStream::connect(("127.0.0.1", peer)).await.unwrap();
        let source_port = outside.local_addr().unwrap().port();

        // This process is member 1, and connects to member 0.
        let cases =
            [(None, true, false), (Some(0), false, false), (Some(1), false, true), (Some(2), true, true)];
        for (cut, passes, searches) in cases {
            let processes = vec![None, Some(std::process::id()), None];
            let state = State { cut: cut.into_iter().collect(), processes };
            let relays = Relays { state: Arc::new(watch::Sender::new(state)) };
            let relay = Relay { to: 0, peer, member_port: 0 };
            let connection = Connection { relay, source_port, sender: OnceCell::new() };
            assert_eq!(relays.may_pass(&connection).await, passes, "{cut:?}");
            assert_eq!(connection.sender.initialized(), searches, "{cut:?}");
        }
    }

    #[test]
    fn relay_blocks_unidentified_senders_during_a_partition() {
        let state = |cut: &[usize]| State { cut: cut.iter().copied().collect(), processes: vec![None; 3] };
        assert!(state(&[]).passes(None, 0) && state(&[]).passes(Some(1), 0));
        assert!(!state(&[2]).passes(None, 0) && state(&[2]).passes(Some(1), 0));
        assert!(!state(&[1]).passes(Some(1), 0) && !state(&[0]).passes(Some(1), 0));
    }

    #[test]
    fn socket_inode_is_found_by_both_ports() {
        // As the kernel writes it: a closed connection to another remote port had the same local port.
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  \
                     timeout inode
  51: 0100007F:88C8 0100007F:7E7C 06 00000000:00000000 03:0000007F 00000000     0        0 0 3 \
                     00000000f9f7a69f
 931: 0100007F:88C8 0100007F:094C 01 00000000:00000000 00:00000000 00000000     0        0 5516749 1 \
                     00000000a0791c96
 972: 0100007F:094C 0100007F:88C8 01 00000000:00000000 00:00000000 00000000     0        0 5516760 2 \
                     000000004618ace8
";
        assert_eq!(inode(table, 35016, 2380), Some("5516749"));
        assert_eq!(inode(table, 2380, 35016), Some("5516760"));
        assert_eq!(inode(table, 35016, 9999), None);
    }
}
