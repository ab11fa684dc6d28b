//! Tests of `etcdctl top` at a terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::process::Command;

use keelson::embed::Member;
use rustix::process::{Pid, Signal, kill_process};
use rustix::termios::{Winsize, tcgetattr, tcsetwinsize};

use crate::terminal::{self, terminal};

/// Switches back from the second screen of the terminal.
const CLOSED: &str = "\x1b[?1049l";

const CTRL_C: u8 = 3;

/// A way to end the program.
#[derive(Clone, Copy, Debug)]
enum End {
    Key(u8),
    Signal(Signal),
}

/// Reads what is shown until it contains a text.
fn read_until(controller: &mut File, text: &str) -> String {
    let (mut shown, mut part) = (Vec::new(), [0; 4096]);
    while !String::from_utf8_lossy(&shown).contains(text) {
        let length = controller.read(&mut part).unwrap();
        shown.extend_from_slice(&part[..length]);
    }
    String::from_utf8_lossy(&shown).into_owned()
}

fn resize(controller: &File, (columns, rows): (u16, u16)) {
    let size = Winsize { ws_col: columns, ws_row: rows, ws_xpixel: 0, ws_ypixel: 0 };
    tcsetwinsize(controller, size).unwrap();
}

#[test]
fn top_restores_the_terminal_on_every_way_out() {
    let member = Member::start().unwrap();
    let endpoint = format!("--endpoints={}", member.endpoint());
    let ways = [
        End::Key(b'q'),
        End::Key(CTRL_C),
        End::Signal(Signal::INT),
        End::Signal(Signal::TERM),
        End::Signal(Signal::HUP),
        End::Signal(Signal::QUIT),
    ];
    for end in ways {
        let (mut controller, tty) = terminal();
        resize(&controller, (80, 24));
        let before = format!("{:?}", tcgetattr(&tty).unwrap());
        let mut child = terminal::etcdctl(&tty, &[&endpoint, "top"]);
        read_until(&mut controller, "REQUESTS");
        assert_ne!(format!("{:?}", tcgetattr(&tty).unwrap()), before);
        match end {
            End::Key(key) => controller.write_all(&[key]).unwrap(),
            End::Signal(signal) => kill_process(Pid::from_child(&child), signal).unwrap(),
        }
        let shown = read_until(&mut controller, CLOSED);
        assert!(shown.contains("\x1b[?25h"), "the cursor is visible again");
        assert!(child.wait().unwrap().success(), "{end:?}");
        assert_eq!(format!("{:?}", tcgetattr(&tty).unwrap()), before, "{end:?}");
    }
}

#[test]
fn top_shows_keelsons_version() {
    let member = Member::start().unwrap();
    let endpoint = format!("--endpoints={}", member.endpoint());
    let top = |format| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_etcdctl"));
        let output = command.args([&endpoint, "top", "--once", "-w", format]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let (table, version) = (top("simple"), env!("CARGO_PKG_VERSION"));
    let last_column = table.lines().skip(1).filter_map(|line| line.split_whitespace().last());
    assert_eq!(last_column.take(2).collect::<Vec<_>>(), ["KEELSON", version], "{table}");
    let json: serde_json::Value = serde_json::from_str(&top("json")).unwrap();
    assert_eq!(json["members"][0]["keelson_version"], version);
}

#[test]
fn top_follows_the_size_of_the_window() {
    let member = Member::start().unwrap();
    let endpoint = format!("--endpoints={}", member.endpoint());
    let (mut controller, tty) = terminal();
    resize(&controller, (80, 24));
    let mut child = terminal::etcdctl(&tty, &[&endpoint, "top"]);
    read_until(&mut controller, "REQUESTS");
    // Only wide windows have this column.
    resize(&controller, (120, 24));
    read_until(&mut controller, "LEASES");
    controller.write_all(b"q").unwrap();
    assert!(child.wait().unwrap().success());
}

#[test]
fn top_takes_a_filter_from_the_keyboard() {
    let member = Member::start().unwrap();
    let endpoint = format!("--endpoints={}", member.endpoint());
    for key in ["/queue/1", "/web/1"] {
        assert!(crate::servers::output(&endpoint, &["put", key, "1"]).status.success());
    }
    let (mut controller, tty) = terminal();
    resize(&controller, (100, 24));
    let mut child = terminal::etcdctl(&tty, &[&endpoint, "top", "--interval=250ms"]);
    read_until(&mut controller, "/web/");
    controller.write_all(b"/qux\x7fe\r").unwrap();
    read_until(&mut controller, "filter: que");
    controller.write_all(b"q").unwrap();
    assert!(child.wait().unwrap().success());
    let printed = crate::servers::output(&endpoint, &["top", "--once", "--filter=que"]).stdout;
    let printed = String::from_utf8(printed).unwrap();
    assert!(printed.contains("/queue/") && !printed.contains("/web/"), "{printed}");
}
