//! The server as a process: its CPU time, sleeps and memory, read from /proc.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Clock ticks per second in /proc/PID/stat; fixed at 100 in Linux's interface to user space.
const TICKS_PER_SEC: u64 = 100;
/// State of a listening socket in /proc/net/tcp.
const LISTEN: &str = "0A";

/// A process on this machine.
#[derive(Clone, Copy)]
pub(crate) struct ServerProcess {
    pid: u32,
}

impl ServerProcess {
    pub(crate) fn new(pid: u32) -> Self {
        ServerProcess { pid }
    }

    /// The process `pid`, or the one that listens on the endpoint's port on this machine.
    pub(crate) fn find(pid: Option<u32>, endpoint: &str) -> Option<Self> {
        pid.or_else(|| listener(port(endpoint)?)).map(Self::new)
    }

    pub(crate) fn pid(self) -> u32 {
        self.pid
    }

    /// CPU time spent so far, in user and kernel mode, by all threads.
    pub(crate) fn cpu(self) -> Option<Duration> {
        cpu_of(Path::new(&format!("/proc/{}", self.pid)))
    }

    /// The ID of each thread, and its voluntary context switches so far.
    pub(crate) fn sleeps(self) -> Option<Vec<(u32, u64)>> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid)).ok()?;
        let of_thread = |thread: fs::DirEntry| {
            let status = fs::read_to_string(thread.path().join("status")).ok()?;
            let id = thread.file_name().to_str()?.parse().ok()?;
            Some((id, status_field(&status, "voluntary_ctxt_switches")?))
        };
        Some(threads.flatten().filter_map(of_thread).collect())
    }

    /// Resident memory in bytes: now, and at its highest.
    pub(crate) fn memory(self) -> Option<(u64, u64)> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        let kib = |name| status_field(&status, name);
        Some((kib("VmRSS")? * 1024, kib("VmHWM")? * 1024))
    }
}

/// The CPU time of some processes and of their threads at one time.
pub(crate) struct CpuReading<'a> {
    processes: &'a [ServerProcess],
    time: Instant,
    total: Duration,
    /// By the thread's directory in /proc.
    threads: BTreeMap<PathBuf, Duration>,
}

/// CPU time divided by elapsed time.
pub(crate) struct CpuUsage {
    pub cores: f64,
    pub busiest_thread: f64,
}

impl<'a> CpuReading<'a> {
    pub(crate) fn of(processes: &'a [ServerProcess]) -> Self {
        let tasks = |process: &ServerProcess| fs::read_dir(format!("/proc/{}/task", process.pid)).ok();
        let threads = processes.iter().filter_map(tasks).flatten().flatten();
        let with_cpu = |thread: fs::DirEntry| Some((thread.path(), cpu_of(&thread.path())?));
        CpuReading {
            processes,
            time: Instant::now(),
            total: cpu(processes).unwrap_or_default(),
            threads: threads.filter_map(with_cpu).collect(),
        }
    }

    /// The usage from this reading until now.
    pub(crate) fn usage_since(&self) -> CpuUsage {
        let now = Self::of(self.processes);
        let before = |thread| self.threads.get(thread).copied().unwrap_or_default();
        let threads = (now.threads.iter()).map(|(thread, cpu)| cpu.saturating_sub(before(thread)));
        let share = |cpu: Duration| cpu.div_duration_f64(now.time - self.time);
        CpuUsage {
            cores: share(now.total.saturating_sub(self.total)),
            busiest_thread: share(threads.max().unwrap_or_default()),
        }
    }
}

/// The total CPU time of some processes; `None` if there are none or one of them has ended.
pub(crate) fn cpu(processes: &[ServerProcess]) -> Option<Duration> {
    let each = processes.iter().map(|process| process.cpu());
    (!processes.is_empty()).then(|| each.sum())?
}

/// The total resident memory of some processes in bytes: now, and at its highest.
pub(crate) fn memory(processes: &[ServerProcess]) -> Option<(u64, u64)> {
    let each = processes.iter().map(|process| process.memory());
    let all: Vec<_> = each.collect::<Option<_>>()?;
    let sum = |(now, peak): (u64, u64), (n, p): &(u64, u64)| (now + n, peak + p);
    (!all.is_empty()).then(|| all.iter().fold((0, 0), sum))
}

/// The sum of a field of /proc/PID/status, such as `RssAnon`, over the processes that still run, in bytes.
pub(crate) fn memory_field(processes: &[ServerProcess], name: &str) -> u64 {
    let status = |process: &ServerProcess| fs::read_to_string(format!("/proc/{}/status", process.pid)).ok();
    let kib = |process| status_field(&status(process)?, name);
    processes.iter().filter_map(kib).sum::<u64>() * 1024
}

/// The CPU time of the process or thread with this directory in /proc.
fn cpu_of(directory: &Path) -> Option<Duration> {
    let stat = fs::read_to_string(directory.join("stat")).ok()?;
    // The command name in parentheses may contain spaces, so the fields are counted from its end.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(Duration::from_millis(ticks * 1000 / TICKS_PER_SEC))
}

/// A number in /proc/PID/status.
fn status_field(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    line.split_whitespace().next()?.parse().ok()
}

fn port(endpoint: &str) -> Option<u16> {
    endpoint.trim_end_matches('/').rsplit_once(':')?.1.parse().ok()
}

/// The process that listens on `port`: the one that has the socket open whose inode the TCP tables list for
/// this port.
fn listener(port: u16) -> Option<u32> {
    let tables: Vec<String> = ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .filter_map(|table| fs::read_to_string(table).ok())
        .collect();
    let inodes: Vec<String> = tables
        .iter()
        .flat_map(|table| table.lines().filter_map(|line| listening_inode(line, port)))
        .map(|inode| format!("socket:[{inode}]"))
        .collect();
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let open = fs::read_dir(process.path().join("fd")).ok()?;
        let owns = open.flatten().any(|fd| {
            fs::read_link(fd.path())
                .is_ok_and(|target| inodes.iter().any(|inode| target.as_os_str() == inode.as_str()))
        });
        owns.then_some(pid)
    })
}

fn listening_inode(line: &str, port: u16) -> Option<&str> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let local = fields.get(1)?.rsplit_once(':')?.1;
    let matches = *fields.get(3)? == LISTEN && u16::from_str_radix(local, 16).ok()? == port;
    matches.then(|| fields.get(9).copied()).flatten()
}
