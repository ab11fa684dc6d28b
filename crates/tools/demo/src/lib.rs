//! `etcd demo`: a cluster in one terminal, to see what happens when members fail.
//!
//! The members are processes of the binary that runs the demo, with ports on this machine and files in a
//! temporary directory. Key presses kill, stop, restart or partition a member, slow down its disk, delete its
//! data, or fill the store, and a table shows how the cluster reacts. Without a terminal, the demo reads the
//! same commands as lines, and prints changes as lines.
//!
//! * `plan` chooses names, ports and files before anything runs, and creates certificates if TLS is wanted.
//! * `relays` relays the connections between members, so that one can be cut off from the others.
//! * `cluster` owns the processes.
//! * `slow_disk` delays the syncs of a member.
//! * `writer` generates writes, so that a slow disk and a full store have a visible effect.
//! * `erase` deletes all keys, and restores them from the archive.
//! * `input` turns keys and lines into commands.
//! * `screen` draws the table, or prints lines.
//!
//! When the demo ends, even on a signal, it kills the members and removes the directory. If the demo itself
//! is killed, the kernel kills the members, and the next demo removes the directory.

mod cluster;
mod erase;
mod input;
mod plan;
mod relays;
mod screen;
mod slow_disk;
mod writer;

use std::env;
use std::io::{Write, stderr, stdout};
use std::process::ExitCode;
use std::time::Duration;

#[cfg(target_os = "linux")]
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::Receiver;
use tokio::time::{MissedTickBehavior, interval};

use cluster::Cluster;
pub use cluster::MEMBER_COMMAND;
use input::{Command, Input, read_input};
use plan::{DemoPlan, MEMBERS_MAX};
use screen::Screen;
use writer::Writer;

/// Interval at which processes and roles are polled. An election takes a second, so this is often enough to
/// see it.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The text for `etcd demo --help`.
const USAGE: &str = "\
Usage:

  etcd demo [--members N] [--tls]
    Start a cluster of N members (default 3) in this terminal, until q or Ctrl-C.
    With --tls, clients and members use TLS with generated certificates.
";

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

/// Prepares a process that was started with [`MEMBER_COMMAND`]. On Linux, the kernel then kills the process
/// when the demo ends.
pub fn become_member() {
    #[cfg(target_os = "linux")]
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    slow_disk::obey();
}

/// Parses the number of members and whether to use TLS. `None` if help is requested.
fn parse_args(args: &[String]) -> Result<Option<(usize, bool)>, String> {
    let (mut members, mut tls) = ("3", false);
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let (name, value) = match arg.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (arg.as_str(), None),
        };
        match (name.trim_start_matches('-'), value) {
            ("help" | "h", None) => return Ok(None),
            ("tls", None | Some("true")) => tls = true,
            ("members", Some(value)) => members = value,
            ("members", None) => members = args.next().ok_or("--members needs a number")?.as_str(),
            _ => return Err(format!("unknown argument {arg}")),
        }
    }
    match members.parse() {
        Ok(count) if (1..=MEMBERS_MAX).contains(&count) => Ok(Some((count, tls))),
        _ => Err(format!("--members is a number from 1 to {MEMBERS_MAX}, not {members}")),
    }
}

fn run_demo(members: usize, tls: bool) -> Result<(), String> {
    // Use a single-threaded runtime. The kernel kills a member when the thread that started it ends, so this
    // thread must start them all.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| error.to_string())?;
    let result = runtime.block_on(async {
        let leftovers = plan::remove_leftovers(&env::temp_dir());
        let plan = DemoPlan::new(members, tls).map_err(|error| error.to_string())?;
        let mut screen = Screen::new(&plan, cli::terminal::is_interactive());
        for directory in leftovers {
            let directory = directory.display();
            screen.add_news(&format!("removed {directory} of a demo that was killed"));
        }
        let (writer, news) = Writer::new(&plan);
        let mut cluster = Cluster::new(plan);
        control(&mut cluster, &mut screen, writer, news).await
    });
    // Don't wait for the shutdown: the input thread may be blocked in a read that never returns.
    runtime.shutdown_background();
    if result.is_ok() {
        let _ = writeln!(stdout(), "etcd demo has ended; its members were stopped and its files deleted");
    }
    result
}

async fn control(
    cluster: &mut Cluster,
    screen: &mut Screen,
    mut writer: Writer,
    mut news: Receiver<String>,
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
            Some(input) = inputs.recv() => {
                screen.set_pending_verb(None);
                match input {
                    Input::Command(Command::Quit) => return Ok(()),
                    Input::Command(Command::Member(verb, number)) => {
                        screen.add_news(&format!("> {} {number}", verb.name()));
                        cluster.carry_out(verb, number)?;
                        writer.write_constantly(cluster.members().iter().any(|it| it.has_slow_disk));
                    }
                    Input::Command(Command::Fill) => {
                        screen.add_news("> fill");
                        if cluster.members().iter().any(|member| member.has_leader()) {
                            writer.fill();
                        } else {
                            screen.add_news("the store can't be filled without a leader");
                        }
                    }
                    Input::Command(Command::Erase) => {
                        screen.add_news("> erase");
                        writer.erase();
                    }
                    Input::PendingVerb(pending_verb) => screen.set_pending_verb(pending_verb),
                    Input::Invalid(problem) => screen.add_news(&problem),
                }
            }
        }
        screen.show(cluster);
    }
    Ok(())
}

/// Waits for a signal that ends the demo. SIGHUP counts only with a terminal: without one, the demo may be
/// meant to outlive the session.
async fn stop_requested(is_terminal: bool) {
    let handlers = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
    let (Ok(mut terminate), Ok(mut interrupt)) = handlers else {
        return std::future::pending().await;
    };
    // Keep handling signals until the process exits, so that a second signal does not keep the demo from
    // removing its files.
    std::mem::forget(cli::signals::handle());
    let hangup = async {
        match signal(SignalKind::hangup()) {
            Ok(mut hangup) if is_terminal => hangup.recv().await,
            _ => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        _ = hangup => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demo_flags_are_written_like_server_flags() {
        let parse_args =
            |args: &[&str]| parse_args(&args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>());
        assert_eq!(parse_args(&[]), Ok(Some((3, false))));
        assert_eq!(parse_args(&["--members", "5", "--tls"]), Ok(Some((5, true))));
        assert_eq!(parse_args(&["-members=1", "--tls=true"]), Ok(Some((1, true))));
        assert_eq!(parse_args(&["--help"]), Ok(None));
        for wrong in [&["--members"][..], &["--members=0"], &["--members=10"], &["--load"], &["3"]] {
            assert!(parse_args(wrong).is_err(), "{wrong:?}");
        }
    }
}
