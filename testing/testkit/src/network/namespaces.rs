//! A network of the kernel between members: each has a network namespace, and a router connects them.
//!
//! ```text
//! m1  10.0.1.2 ── eth0 ═ v1 ── 10.0.1.1 ┐
//! m2 10.0.2.2 ── eth0 ═ v2 ── 10.0.2.1 ┤ router: the test itself, with its clients
//! m3  10.0.3.2 ── eth0 ═ v3 ── 10.0.3.1 ┘
//! ```
//!
//! * To *cut* one direction between two members, a rule of the router drops its packets silently. This also
//!   drops the acknowledgements of TCP for the other direction, which therefore stops as well after a while.
//!   A broken route has this effect on real clusters; the relays of [`super::relays`] don't.
//! * To *unplug* a member, its link is set down at the router. Then clients don't reach it either.
//!
//! Namespaces have no names. Each exists as long as a process holds it. That process ends when its standard
//! input is closed, which happens when the test ends in any way. The network of the machine itself is not
//! changed.
//!
//! This needs root, and the programs `ip`, `nsenter`, `unshare` and `setpriv`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::process::{Child, Command, Stdio};
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::network::relays::LinkState;
use crate::ports::Host;

/// The network of a cluster. Members are identified by their numbers.
#[derive(Debug)]
pub struct Namespaces {
    router: Namespace,
    members: Vec<Namespace>,
    cut: BTreeSet<(usize, usize)>,
    unplugged: BTreeSet<usize>,
}

impl Namespaces {
    /// Creates a network and runs `work` on a thread in the router's namespace. Only this thread, and those
    /// that it starts, can connect to members.
    pub fn run<T: Send>(work: impl FnOnce(Self) -> Result<T, String> + Send) -> Result<T, String> {
        let on_router = || {
            let router = Namespace::new()?;
            router.enter()?;
            run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
            fs::write("/proc/sys/net/ipv4/ip_forward", "1").map_err(|e| format!("no forwarding: {e}"))?;
            work(Self { router, members: Vec::new(), cut: BTreeSet::new(), unplugged: BTreeSet::new() })
        };
        let worked = thread::scope(|scope| scope.spawn(on_router).join());
        worked.map_err(|_| "it panicked".to_owned())?
    }

    /// Checks whether this machine supports all of this. The error says what is missing.
    pub fn check_support() -> Result<(), String> {
        let tried = Self::run(|mut namespaces| {
            let host = namespaces.host(1)?;
            run(&mut host.command("true".as_ref()))?;
            namespaces.set(0, 1, LinkState::CUT)?;
            namespaces.unplug(0)?;
            namespaces.heal().map(drop)
        });
        tried.map_err(|error| format!("no network namespaces here, they take root and iproute2: {error}"))
    }

    /// Returns the host of a member, and creates it if necessary.
    pub fn host(&mut self, number: usize) -> Result<Host, String> {
        while self.members.len() <= number {
            let member = Namespace::new()?;
            self.connect(self.members.len(), &member)?;
            self.members.push(member);
        }
        Ok(Host { address: address(number, MEMBER)?, namespace: Some(self.members[number].pid()) })
    }

    /// Connects a member with the router.
    fn connect(&self, number: usize, member: &Namespace) -> Result<(), String> {
        let (port, pid) = (port(number), member.pid().to_string());
        let [near, far] = [ROUTER, MEMBER].map(|end| address(number, end));
        let (near, far) = (near?, far?);
        self.router.ip(&format!("link add {port} type veth peer name eth0 netns {pid}"))?;
        self.router.ip(&format!("address add {near}/24 dev {port}"))?;
        self.router.ip(&format!("link set {port} up"))?;
        member.ip("link set lo up")?;
        member.ip(&format!("address add {far}/24 dev eth0"))?;
        member.ip("link set eth0 up")?;
        member.ip(&format!("route add default via {near}"))
    }

    /// Cuts or restores the direction from one member to another.
    pub fn set(&mut self, from: usize, to: usize, link: LinkState) -> Result<(), String> {
        if link != LinkState::CUT && link != LinkState::HEALTHY {
            return Err("links between namespaces can only be cut".into());
        }
        let changes = if link.cut { self.cut.insert((from, to)) } else { self.cut.remove(&(from, to)) };
        if changes { self.rule(if link.cut { "add" } else { "delete" }, from, to) } else { Ok(()) }
    }

    fn rule(&self, verb: &str, from: usize, to: usize) -> Result<(), String> {
        let [from, to] = [from, to].map(|number| address(number, MEMBER));
        self.router.ip(&format!("rule {verb} from {} to {} blackhole", from?, to?))
    }

    /// Sets the link of a member down.
    pub fn unplug(&mut self, number: usize) -> Result<(), String> {
        self.unplugged.insert(number);
        self.router.ip(&format!("link set {} down", port(number)))
    }

    /// Removes all faults. Returns the members that were unplugged.
    pub fn heal(&mut self) -> Result<Vec<usize>, String> {
        for (from, to) in std::mem::take(&mut self.cut) {
            self.rule("delete", from, to)?;
        }
        let unplugged = std::mem::take(&mut self.unplugged);
        for number in &unplugged {
            self.router.ip(&format!("link set {} up", port(*number)))?;
        }
        Ok(unplugged.into_iter().collect())
    }
}

/// The last byte of the address at each end of a link.
const ROUTER: u8 = 1;
const MEMBER: u8 = 2;

fn address(number: usize, end: u8) -> Result<Ipv4Addr, String> {
    let net = u8::try_from(number + 1).map_err(|_| "no address is left for one more member")?;
    Ok(Ipv4Addr::new(10, 0, net, end))
}

/// The name of the link to a member in the router's namespace.
fn port(number: usize) -> String {
    format!("v{}", number + 1)
}

/// A network namespace, and the process that holds it.
#[derive(Debug)]
struct Namespace {
    holder: Child,
}

impl Namespace {
    fn new() -> Result<Self, String> {
        let mut holder = Command::new("unshare")
            .args(["--net", "sh", "-c", "echo here; exec cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|e| format!("unshare: {e}"))?;
        let (stdout, stderr) = (holder.stdout.take(), holder.stderr.take());
        let namespace = Self { holder };
        let mut word = String::new();
        // If reading fails, the word is not complete, which is checked next.
        let _ = stdout.map(|stdout| BufReader::new(stdout).read_line(&mut word));
        if word != "here\n" {
            let _ = stderr.map(|stderr| BufReader::new(stderr).read_line(&mut word));
            return Err(word.trim().to_owned());
        }
        Ok(namespace)
    }

    fn pid(&self) -> u32 {
        self.holder.id()
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.pid())
    }

    /// Moves the current thread into the namespace.
    fn enter(&self) -> Result<(), String> {
        let namespace = File::open(self.path()).map_err(|e| format!("{}: {e}", self.path()))?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|e| e.to_string())
    }

    /// Runs `ip` in the namespace.
    fn ip(&self, words: &str) -> Result<(), String> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path()));
        run(command.arg("ip").args(words.split(' ')))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // Both calls fail only if the process has already ended.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|e| format!("{}: {e}", command.get_program().display()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}
