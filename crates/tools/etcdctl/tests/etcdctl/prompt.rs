//! Tests of the password prompt at a terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::Child;

use rustix::termios::{LocalModes, tcgetattr};

use crate::terminal::{self, terminal};

const PROMPT: &str = "Password: ";
const INTERRUPT: u8 = 3;
const SIGINT: i32 = 2;

/// Starts etcdctl, and waits until it prompts for a password.
fn start_at_prompt(controller: &mut File, tty: &File) -> Child {
    // No server listens on this port.
    let child = terminal::etcdctl(tty, &["--user=root", "--endpoints=127.0.0.1:1", "get", "a"]);
    let mut shown = vec![0; PROMPT.len()];
    controller.read_exact(&mut shown).unwrap();
    assert_eq!(String::from_utf8(shown).unwrap(), PROMPT);
    while has_echo(tty) {
        std::thread::yield_now();
    }
    child
}

fn has_echo(terminal: &File) -> bool {
    tcgetattr(terminal).unwrap().local_modes.contains(LocalModes::ECHO)
}

#[test]
fn interrupted_password_prompt_restores_echo() {
    let (mut controller, tty) = terminal();
    let mut child = start_at_prompt(&mut controller, &tty);
    controller.write_all(b"half of i").unwrap();
    controller.write_all(&[INTERRUPT]).unwrap();
    assert_eq!(child.wait().unwrap().signal(), Some(SIGINT));
    assert!(has_echo(&tty));
}

#[test]
fn password_may_be_sent_before_the_prompt_and_without_a_controlling_terminal() {
    let (mut controller, tty) = terminal();
    controller.write_all(b"secret\n").unwrap();
    let mut command = std::process::Command::new("setsid");
    command.args(["--wait", env!("CARGO_BIN_EXE_etcdctl")]);
    command.args(["--user=root", "--endpoints=127.0.0.1:1", "get", "a"]);
    let output = command.stdin(tty).output().unwrap();
    // The password is read, and then the connection is refused.
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

#[test]
fn password_prompt_does_not_echo() {
    let (mut controller, tty) = terminal();
    let mut child = start_at_prompt(&mut controller, &tty);
    controller.write_all(b"secret\n").unwrap();
    // The password is read, and then the connection is refused.
    assert_eq!(child.wait().unwrap().code(), Some(2));
    assert!(has_echo(&tty));
    drop(tty);
    let mut shown = Vec::new();
    // Reading fails when the other side of the terminal is closed.
    let _ = controller.read_to_end(&mut shown);
    let shown = String::from_utf8(shown).unwrap();
    assert!(shown.contains("refused the connection") && !shown.contains("secret"), "{shown}");
}
