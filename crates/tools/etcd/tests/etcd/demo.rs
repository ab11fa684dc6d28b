//! Runs `etcd demo` as a user does: with lines on standard input, and once with keys at a terminal.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// Longest wait for a line of output. An election takes a second, but more on a busy machine.
const LINE_TIMEOUT: Duration = Duration::from_secs(120);

/// The role descriptions in the demo's output, as in "etcd1 leads".
const ROLES: [&str; 6] = ["starts", "does not respond", "leads", "follows", "has no leader", "is down"];

struct Demo {
    child: Child,
    input: ChildStdin,
    lines: Receiver<String>,
    directory: PathBuf,
    /// The last of [`ROLES`] that was read for each member's number. On a busy machine, the leader can change
    /// without a command, so a test can't rely on the order of these lines.
    roles: BTreeMap<u8, &'static str>,
}

impl Demo {
    fn start(args: &[&str]) -> Self {
        Self::start_in(&std::env::temp_dir(), args)
    }

    fn start_in(directory: &Path, args: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_etcd"));
        command.arg("demo").args(args);
        Self::of(command.env("TMPDIR", directory))
    }

    /// Runs the demo at a terminal, which the command `script` provides.
    fn at_a_terminal(directory: &Path, args: &str) -> Self {
        let typed = format!("{} demo {args}", env!("CARGO_BIN_EXE_etcd"));
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--flush", "--command", &typed, "/dev/null"]);
        Self::of(command.env("TMPDIR", directory).env("TERM", "xterm"))
    }

    fn of(command: &mut Command) -> Self {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the program is there");
        #[allow(clippy::disallowed_methods, reason = "the demo must never wait for its reader")]
        let (sender, lines) = channel();
        let output = child.stdout.take().expect("it is piped");
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let _ = sender.send(line);
            }
        });
        let input = child.stdin.take().expect("it is piped");
        let first = lines.recv_timeout(LINE_TIMEOUT).expect("it says where it is");
        let directory = first.trim_end().rsplit(' ').next().expect("a folder").into();
        Self { child, input, lines, directory, roles: BTreeMap::new() }
    }

    fn read_line(&mut self) -> String {
        let line = self.lines.recv_timeout(LINE_TIMEOUT).expect("it goes on talking");
        println!("{line:?}");
        self.roles.extend(parse_role(&line));
        line
    }

    fn wait_for_line(&mut self, wanted: impl Fn(&str) -> bool) -> String {
        loop {
            let line = self.read_line();
            if wanted(&line) {
                return line;
            }
        }
    }

    fn wait_for_role(&mut self, member: u8, role: &str) {
        while self.roles.get(&member) != Some(&role) {
            self.read_line();
        }
    }

    /// Waits until a member other than `former` leads, and returns its number.
    fn wait_for_leader(&mut self, former: Option<u8>) -> u8 {
        loop {
            let leader =
                self.roles.iter().find(|&(&member, &role)| role == "leads" && Some(member) != former);
            if let Some((&member, _)) = leader {
                return member;
            }
            self.read_line();
        }
    }

    fn command(&mut self, command: &str) {
        writeln!(self.input, "{command}").expect("it listens");
    }

    fn keys(&mut self, keys: &str) {
        self.input.write_all(keys.as_bytes()).expect("it listens");
        self.input.flush().expect("it listens");
    }

    fn ended(mut self) -> ExitStatus {
        let status = self.child.wait().expect("it ends");
        assert!(!self.directory.exists(), "{} is left over", self.directory.display());
        status
    }
}

fn parse_role(line: &str) -> Option<(u8, &'static str)> {
    let (number, text) = line.strip_prefix("etcd")?.split_once(' ')?;
    Some((number.parse().ok()?, ROLES.into_iter().find(|role| *role == text)?))
}

impl Drop for Demo {
    /// A demo that outlived its failed test would keep its members running, and slow down the other tests.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
    }
}

#[test]
fn demo_elects_a_new_leader_after_kill_and_partition() {
    let mut demo = Demo::start(&["--members", "3"]);
    assert!(demo.directory.is_dir());
    demo.wait_for_line(|line| line.trim().starts_with("export ETCDCTL_ENDPOINTS=http://"));
    demo.wait_for_line(|line| line.trim().starts_with("etcdctl console"));
    demo.wait_for_line(|line| line == "all members are ready");

    let killed = demo.wait_for_leader(None);
    demo.command(&format!("kill {killed}"));
    demo.wait_for_role(killed, "is down");
    demo.wait_for_leader(Some(killed));
    demo.command(&format!("restart {killed}"));
    demo.wait_for_line(|line| line == "all members are ready");

    let cut = demo.wait_for_leader(None);
    demo.command(&format!("partition {cut}"));
    demo.wait_for_line(|line| line == format!("etcd{cut} is cut off from the others"));
    demo.wait_for_role(cut, "has no leader");
    demo.wait_for_leader(Some(cut));
    demo.command(&format!("partition {cut}"));
    demo.wait_for_role(cut, "follows");

    demo.command("jump 1");
    demo.wait_for_line(|line| line.starts_with("commands are kill"));
    demo.command("quit");
    assert!(demo.ended().success());
}

#[test]
fn demo_cluster_replaces_a_member_whose_data_is_deleted() {
    let mut demo = Demo::start(&[]);
    demo.wait_for_line(|line| line == "all members are ready");
    demo.command("wipe 2");
    demo.wait_for_line(|line| line.starts_with("the data of etcd2 is deleted"));
    demo.wait_for_line(|line| line == "etcd2 follows");
    demo.wait_for_line(|line| line == "all members are ready");
    demo.command("quit");
    assert!(demo.ended().success());
}

#[test]
fn demo_reports_a_lost_quorum_and_refuses_to_fill_without_a_leader() {
    let mut demo = Demo::start(&[]);
    demo.wait_for_line(|line| line == "all members are ready");
    for member in [1, 3] {
        demo.command(&format!("kill {member}"));
        demo.wait_for_line(|line| line == format!("etcd{member} is down"));
    }
    demo.command("wipe 2");
    demo.wait_for_line(|line| line.starts_with("the data of etcd2 is deleted, and the quorum is lost"));
    demo.command("fill");
    demo.wait_for_line(|line| line == "the store can't be filled without a leader");
    demo.command("quit");
    assert!(demo.ended().success());
}

#[test]
fn demo_leader_with_a_hanging_disk_hands_over() {
    let mut demo = Demo::start(&["--tls"]);
    demo.wait_for_line(|line| line == "all members are ready");
    let first = demo.wait_for_leader(None);
    demo.command(&format!("delay {first}"));
    demo.wait_for_line(|line| line.starts_with(&format!("each sync of etcd{first}'s disk takes")));
    demo.wait_for_leader(Some(first));
    demo.command(&format!("delay {first}"));
    demo.wait_for_line(|line| line == format!("the disk of etcd{first} is as fast as before"));
    demo.command("quit");
    assert!(demo.ended().success());
}

#[test]
fn demo_gets_erased_keys_back_from_the_archive() {
    let mut demo = Demo::start(&[]);
    demo.wait_for_line(|line| line == "all members are ready");
    demo.command("erase");
    demo.wait_for_line(|line| line.starts_with("the demo has deleted all 3 keys"));
    demo.wait_for_line(|line| line == "3 keys are back from the archive");
    demo.command("quit");
    assert!(demo.ended().success());
}

#[test]
fn demo_store_accepts_writes_again_after_it_was_full() {
    let mut demo = Demo::start(&[]);
    demo.wait_for_line(|line| line == "all members are ready");
    demo.command("fill");
    for news in ["the store is full", "the demo has deleted", "the cluster has cleared the alarm"] {
        demo.wait_for_line(|line| line.starts_with(news));
    }
    demo.command("quit");
    assert!(demo.ended().success());
}

#[test]
fn demo_ended_by_a_signal_removes_members_and_files() {
    let mut demo = Demo::start(&["--members=1", "--tls"]);
    demo.wait_for_line(|line| line.trim().starts_with("export ETCDCTL_CACERT="));
    demo.wait_for_line(|line| line == "all members are ready");
    kill_process(Pid::from_child(&demo.child), Signal::TERM).expect("it runs");
    assert!(demo.ended().success());
}

/// Whether the command line of any process contains this directory.
fn is_in_use(directory: &Path) -> bool {
    let directory = directory.display().to_string();
    let processes = std::fs::read_dir("/proc").expect("a machine with /proc");
    let commands = processes.flatten().map(|process| process.path().join("cmdline"));
    let mut commands = commands.filter_map(|command| std::fs::read(command).ok());
    commands.any(|command| String::from_utf8_lossy(&command).contains(&directory))
}

#[test]
fn demo_removes_the_files_of_a_killed_demo() {
    let parent = tempfile::tempdir().expect("a folder");
    let mut killed = Demo::start_in(parent.path(), &["--members", "1"]);
    let place = killed.wait_for_line(|line| line.trim().starts_with("etcd1  http://"));
    killed.wait_for_line(|line| line == "all members are ready");
    let address = place.rsplit("//").next().expect("an address");
    let mut member = TcpStream::connect(address).expect("the member listens");
    assert!(is_in_use(&killed.directory));
    killed.child.kill().expect("it runs");
    killed.child.wait().expect("it ends");
    // This returns when the member's process ends, or at the latest when the server closes the idle
    // connection.
    let _ = member.read_to_end(&mut Vec::new());
    assert!(!is_in_use(&killed.directory), "the member lives");
    assert!(killed.directory.is_dir());

    let mut next = Demo::start_in(parent.path(), &["--members", "1"]);
    let removed = format!("removed {} of a demo that was killed", killed.directory.display());
    next.wait_for_line(|line| line == removed);
    assert!(!killed.directory.exists());
    next.command("quit");
    assert!(next.ended().success());
}

#[test]
fn demo_names_the_signal_that_ended_a_member_and_saves_its_log() {
    let parent = tempfile::tempdir().expect("a folder");
    let mut demo = Demo::start_in(parent.path(), &["--members", "1"]);
    demo.wait_for_line(|line| line == "all members are ready");
    let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", demo.child.id()));
    let member = children.expect("a machine with /proc").trim().parse().expect("one member");
    kill_process(Pid::from_raw(member).expect("a process"), Signal::KILL).expect("it runs");

    demo.wait_for_line(|line| line == "etcd1 exited unexpectedly (signal: 9 (SIGKILL))");
    let saved = demo.wait_for_line(|line| line.starts_with("its log was saved as "));
    demo.command("quit");
    assert!(demo.ended().success());
    let log = std::fs::read_to_string(saved.trim_start_matches("its log was saved as ")).expect("it remains");
    assert!(log.contains("starting an etcd server"), "{log}");
}

#[test]
fn demo_at_a_terminal_is_controlled_by_keys() {
    let parent = tempfile::tempdir().expect("a folder");
    let mut demo = Demo::at_a_terminal(parent.path(), "--members 1");
    demo.wait_for_line(|line| line.contains("all members are ready"));
    demo.keys("x");
    demo.wait_for_line(|line| line.contains("unknown key x"));
    demo.keys("k");
    demo.wait_for_line(|line| line.contains("kill which member? 1, Esc for none"));
    demo.keys("1");
    demo.wait_for_line(|line| line.contains("only 0 of 1 members are connected"));
    demo.keys("s1");
    demo.wait_for_line(|line| line.contains("etcd1 is already down; use restart 1 to start it"));
    demo.keys("r1");
    let is_row = |line: &str| line.contains("etcd1") && line.contains("http://127.0.0.1:");
    demo.wait_for_line(|line| is_row(line) && line.contains("leader"));
    demo.keys("\u{3}");
    demo.wait_for_line(|line| line.contains("its members were stopped"));
    assert!(demo.ended().success());
}
