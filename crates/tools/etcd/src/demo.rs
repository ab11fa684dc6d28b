//! `etcd demo`: a cluster in one terminal, to see what happens when members fail.
//!
//! The members are processes of this same binary, with ports on this machine and files in a temporary
//! directory. Keys kill, stop, restart or partition a member, slow down its disk, delete its data, or fill the store, and a
//! table shows how the cluster reacts. Without a terminal, the demo reads the same commands as lines, and prints changes
//! as lines.
//!
//! * [`plan`] chooses names, ports and files before anything runs, and creates certificates if TLS is wanted.
//! * [`relays`] relays the connections between members, so that one can be cut off from the others.
//! * [`cluster`] owns the processes.
//! * [`slow_disk`] delays the syncs of a member.
//! * [`writer`] writes, so that a slow disk and a full store have an effect.
//! * [`screen`] draws the table, or prints lines.
//!
//! When the demo ends, also by a signal, it kills the members and removes the directory. If the demo itself
//! is killed, the kernel kills the members, and the next demo removes the directory.

mod cluster;
mod plan;
mod relays;
mod screen;
pub mod slow_disk;
mod writer;

use std::env;
use std::io::{BufRead, Write, stderr, stdin, stdout};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{Receiver, Sender, UnboundedReceiver, channel};
use tokio::time::{MissedTickBehavior, interval};

use crate::stop_signal;
use cluster::Cluster;
use plan::{MEMBERS_MAX, Plan};
use screen::Screen;
use terminal::{CTRL_C, CTRL_D, ESC, Key};
use writer::Writer;

/// Interval at which processes and roles are polled. An election takes a second, so this is often enough to
/// see it.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Length of the command queue. While it is full, no more input is read.
const COMMANDS_MAX: usize = 16;

/// The text for `etcd demo --help`.
const USAGE: &str = "\
Usage:

  etcd demo [--members N] [--tls]
    Start a cluster of N members (3 if not said) in this terminal, until q or Ctrl-C.
    With --tls, clients and members speak TLS with certificates made for it.
";

/// An action on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Kills the process, as a power failure does.
    Kill,
    /// Stops the process gracefully, as a service manager does.
    Stop,
    /// Starts the member again. If it runs, it is stopped first.
    Restart,
    /// Cuts the member off from the others, or connects it again.
    Partition,
    /// Slows the member's disk down, or makes it as fast as before.
    Delay,
    /// Kills the process, deletes its data, and starts it again, as with a new disk.
    Wipe,
}

impl Verb {
    /// Parses the name or its first letter.
    fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "k" | "kill" => Verb::Kill,
            "s" | "stop" => Verb::Stop,
            "r" | "restart" => Verb::Restart,
            "p" | "partition" => Verb::Partition,
            "d" | "delay" => Verb::Delay,
            "w" | "wipe" => Verb::Wipe,
            _ => return None,
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            Verb::Kill => "kill",
            Verb::Stop => "stop",
            Verb::Restart => "restart",
            Verb::Partition => "partition",
            Verb::Delay => "delay",
            Verb::Wipe => "wipe",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// The number of the member counts from 1.
    Member(Verb, usize),
    /// Fills the store, and makes room again.
    Fill,
    Quit,
}

impl Command {
    /// Parses `k 2`, `kill 2` and the like.
    fn parse(line: &str, members: usize) -> Result<Self, String> {
        let mut words = line.split_whitespace();
        let word = words.next().unwrap_or_default();
        match word {
            "f" | "fill" => return Ok(Command::Fill),
            "q" | "quit" => return Ok(Command::Quit),
            _ => {}
        }
        let verb = Verb::parse(word).ok_or(
            "commands are kill, stop, restart, partition, delay, wipe with a member's number, fill, and quit",
        )?;
        match words.next().map(str::parse) {
            Some(Ok(number)) if (1..=members).contains(&number) => Ok(Command::Member(verb, number)),
            _ => Err(format!("{} needs a member from 1 to {members}", verb.name())),
        }
    }
}

/// Input from the user.
#[derive(Debug, PartialEq, Eq)]
pub enum Input {
    Command(Command),
    /// A verb that still needs the number of a member. `None` if Esc has cancelled it.
    PendingVerb(Option<Verb>),
    /// Invalid input, with the message to show.
    Invalid(String),
}

impl Input {
    fn line(line: &str, members: usize) -> Self {
        Command::parse(line, members).map_or_else(Input::Invalid, Input::Command)
    }

    /// Interprets a key. `pending_verb` is the verb that was typed before, if it still needs a member.
    fn key(key: char, pending_verb: Option<Verb>, members: usize) -> Option<Self> {
        match key {
            ESC => return Some(Input::PendingVerb(None)),
            CTRL_C | CTRL_D => return Some(Input::Command(Command::Quit)),
            _ if key.is_control() => return None,
            _ => {}
        }
        let typed = key.to_ascii_lowercase();
        Some(match (Verb::parse(&typed.to_string()), pending_verb) {
            (Some(verb), _) => Input::PendingVerb(Some(verb)),
            (None, _) if matches!(typed, 'f' | 'q') => Input::line(&typed.to_string(), members),
            (None, Some(pending_verb)) => Input::line(&format!("{} {typed}", pending_verb.name()), members),
            (None, None) if typed.is_ascii_digit() => {
                Input::Invalid(format!("{typed} needs a letter before it: k, s, r, p, d or w"))
            }
            (None, None) => Input::Invalid(format!("unknown key {typed}")),
        })
    }
}

/// Runs `etcd demo`.
pub fn run(args: &[String]) -> ExitCode {
    let result = match parse_args(args) {
        Ok(Some((members, tls))) => run_demo(members, tls),
        Ok(None) => {
            let _ = stdout().write_all(USAGE.as_bytes());
            return ExitCode::SUCCESS;
        }
        Err(problem) => {
            let _ = write!(stderr(), "{problem}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            let _ = writeln!(stderr(), "etcd demo: {problem}");
            ExitCode::FAILURE
        }
    }
}

/// Parses the number of members and whether to use TLS. `None` if help is requested.
fn parse_args(args: &[String]) -> Result<Option<(usize, bool)>, String> {
    let (mut members, mut tls) = ("3".to_owned(), false);
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let (name, value) = match arg.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (arg.as_str(), None),
        };
        match (name.trim_start_matches('-'), value) {
            ("help" | "h", None) => return Ok(None),
            ("tls", None) => tls = true,
            ("tls", Some(value)) if value == "true" => tls = true,
            ("members", Some(value)) => members = value,
            ("members", None) => members = args.next().ok_or("--members needs a number")?.clone(),
            _ => return Err(format!("unknown argument {arg}")),
        }
    }
    match members.parse() {
        Ok(count) if (1..=MEMBERS_MAX).contains(&count) => Ok(Some((count, tls))),
        _ => Err(format!(
            "--members is a number from 1 to {MEMBERS_MAX}, not {members}"
        )),
    }
}

fn run_demo(members: usize, tls: bool) -> Result<(), String> {
    // The kernel kills the members when the thread that started them ends, so all are started by this one.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| error.to_string())?;
    let result = runtime.block_on(async {
        let leftovers = plan::remove_leftovers(&env::temp_dir());
        let plan = Plan::new(members, tls).map_err(|error| error.to_string())?;
        let mut screen = Screen::new(&plan, terminal::is_interactive());
        for directory in leftovers {
            let directory = directory.display();
            screen.add_news(&format!("removed {directory} of a demo that was killed"));
        }
        let (writer, news) = Writer::new(&plan);
        let mut cluster = Cluster::new(plan);
        control(&mut cluster, &mut screen, writer, news).await
    });
    // The input thread may be blocked in a read that never returns.
    runtime.shutdown_background();
    if result.is_ok() {
        let _ = writeln!(
            stdout(),
            "etcd demo has ended; its members were stopped and its files deleted"
        );
    }
    result
}

async fn control(
    cluster: &mut Cluster,
    screen: &mut Screen,
    mut writer: Writer,
    mut news: UnboundedReceiver<String>,
) -> Result<(), String> {
    let mut inputs = read_input(screen.is_terminal(), cluster.members().len());
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut ended = signal(SignalKind::child()).map_err(|error| error.to_string())?;
    let mut resized = signal(SignalKind::window_change()).map_err(|error| error.to_string())?;
    let stop = stop_requested(screen.is_terminal());
    tokio::pin!(stop);
    while !screen.is_closed() {
        tokio::select! {
            () = &mut stop => return Ok(()),
            _ = ended.recv() => cluster.reap()?,
            _ = resized.recv(), if screen.is_terminal() => screen.redraw(),
            _ = ticks.tick() => cluster.poll_members().await?,
            Some(news) = news.recv() => screen.add_news(&news),
            Some(input) = inputs.recv() => match input {
                Input::Command(Command::Quit) => return Ok(()),
                Input::Command(Command::Member(verb, number)) => {
                    screen.add_news(&format!("> {} {number}", verb.name()));
                    screen.set_pending_verb(None);
                    cluster.carry_out(verb, number)?;
                    writer.write_constantly(cluster.members().iter().any(|member| member.has_slow_disk));
                }
                Input::Command(Command::Fill) => {
                    screen.add_news("> fill");
                    screen.set_pending_verb(None);
                    writer.fill();
                }
                Input::PendingVerb(pending_verb) => screen.set_pending_verb(pending_verb),
                Input::Invalid(problem) => {
                    screen.set_pending_verb(None);
                    screen.add_news(&problem);
                }
            },
        }
        screen.show(cluster);
    }
    Ok(())
}

/// Waits for a signal that ends the demo. SIGHUP counts only with a terminal: without one, the demo may be
/// meant to outlive the session.
async fn stop_requested(is_terminal: bool) {
    let hangup = async {
        match signal(SignalKind::hangup()) {
            Ok(mut hangup) if is_terminal => hangup.recv().await,
            _ => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = stop_signal() => {}
        _ = hangup => {}
    }
}

/// Reads keys from a terminal, else lines until the input ends.
fn read_input(is_terminal: bool, members: usize) -> Receiver<Input> {
    let (sender, receiver) = channel(COMMANDS_MAX);
    thread::spawn(move || match is_terminal {
        true => read_keys(&sender, members),
        false => read_lines(&sender, members),
    });
    receiver
}

fn read_lines(sender: &Sender<Input>, members: usize) {
    for line in stdin().lock().lines().map_while(Result::ok) {
        if sender.blocking_send(Input::line(&line, members)).is_err() {
            return;
        }
    }
}

fn read_keys(sender: &Sender<Input>, members: usize) {
    let mut pending_verb = None;
    while let Some(key) = terminal::read_key() {
        let Key::Char(key) = key else {
            continue;
        };
        let Some(input) = Input::key(key, pending_verb, members) else {
            continue;
        };
        pending_verb = match input {
            Input::PendingVerb(verb) => verb,
            Input::Command(_) | Input::Invalid(_) => None,
        };
        if sender.blocking_send(input).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demo_command_is_a_verb_and_a_member() {
        assert_eq!(Command::parse("k 2", 3), Ok(Command::Member(Verb::Kill, 2)));
        assert_eq!(
            Command::parse(" partition  3 ", 3),
            Ok(Command::Member(Verb::Partition, 3))
        );
        assert_eq!(Command::parse("d 1", 3), Ok(Command::Member(Verb::Delay, 1)));
        assert_eq!(Command::parse("fill", 3), Ok(Command::Fill));
        assert_eq!(Command::parse("q", 3), Ok(Command::Quit));
        for wrong in ["", "k", "k 0", "k 4", "k x", "jump 1"] {
            assert!(Command::parse(wrong, 3).is_err(), "{wrong}");
        }
    }

    /// The input that these keys produce.
    fn typed(keys: &str) -> Vec<Input> {
        let mut pending_verb = None;
        let mut inputs = Vec::new();
        for key in keys.chars() {
            if let Some(input) = Input::key(key, pending_verb, 3) {
                pending_verb = match input {
                    Input::PendingVerb(verb) => verb,
                    _ => None,
                };
                inputs.push(input);
            }
        }
        inputs
    }

    #[test]
    fn demo_rejects_unknown_keys_and_forgets_the_verb() {
        let (pending_verb, whole) = (
            |verb| Input::PendingVerb(Some(verb)),
            |verb, number| Input::Command(Command::Member(verb, number)),
        );
        assert_eq!(
            typed("k2S3"),
            [
                pending_verb(Verb::Kill),
                whole(Verb::Kill, 2),
                pending_verb(Verb::Stop),
                whole(Verb::Stop, 3)
            ]
        );
        assert_eq!(
            typed("kp1"),
            [
                pending_verb(Verb::Kill),
                pending_verb(Verb::Partition),
                whole(Verb::Partition, 1)
            ]
        );
        for wrong in ["1", "x", "k4", "k0", "kx", "r ", "k22"] {
            assert!(
                matches!(typed(wrong).last(), Some(Input::Invalid(problem)) if !problem.is_empty()),
                "{wrong}"
            );
        }
        assert_eq!(
            typed("k\x1b\r\x03"),
            [
                pending_verb(Verb::Kill),
                Input::PendingVerb(None),
                Input::Command(Command::Quit)
            ]
        );
    }

    #[test]
    fn demo_flags_are_written_like_server_flags() {
        let parse_args =
            |args: &[&str]| parse_args(&args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>());
        assert_eq!(parse_args(&[]), Ok(Some((3, false))));
        assert_eq!(parse_args(&["--members", "5", "--tls"]), Ok(Some((5, true))));
        assert_eq!(parse_args(&["-members=1", "--tls=true"]), Ok(Some((1, true))));
        assert_eq!(parse_args(&["--help"]), Ok(None));
        for wrong in [
            &["--members"][..],
            &["--members=0"],
            &["--members=10"],
            &["--load"],
            &["3"],
        ] {
            assert!(parse_args(wrong).is_err(), "{wrong:?}");
        }
    }
}
