//! Runs etcdctl at a pseudoterminal.

use std::fs::{File, OpenOptions};
use std::process::{Child, Command};

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

/// Opens a pseudoterminal. Returns the side of the test, and then the side of the processes.
pub(crate) fn terminal() -> (File, File) {
    let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&controller).unwrap();
    unlockpt(&controller).unwrap();
    let name = ptsname(&controller, vec![]).unwrap().into_string().unwrap();
    let tty = OpenOptions::new().read(true).write(true).open(name).unwrap();
    (controller.into(), tty)
}

/// Starts etcdctl with the terminal as its controlling terminal and its standard streams.
pub(crate) fn etcdctl(tty: &File, words: &[&str]) -> Child {
    let stdio = || tty.try_clone().unwrap();
    // If a script runs the tests in the background, they ignore SIGINT, and etcdctl would inherit that.
    let mut command = Command::new("env");
    let command =
        command.args(["--default-signal", "setsid", "--ctty"]).arg(env!("CARGO_BIN_EXE_etcdctl")).args(words);
    command.stdin(stdio()).stdout(stdio()).stderr(stdio()).spawn().unwrap()
}
