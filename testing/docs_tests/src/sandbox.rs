//! Runs a script in namespaces of its own for users, processes, mounts and network.
//!
//! Inside, the script is root, the loopback interface is the only network and all its ports are free,
//! `/etc/hosts` has the names that the test needs, and all processes end with the script. This needs
//! `unshare` and a kernel that lets users create namespaces.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use crate::page::{Block, Kind};
use crate::programs::Programs;

/// Names of members, and their addresses on the loopback.
const HOSTS: [(&str, &str); 10] = [
    ("etcd1", "127.0.0.11"),
    ("etcd2", "127.0.0.12"),
    ("etcd3", "127.0.0.13"),
    ("etcd4", "127.0.0.14"),
    ("etcd5", "127.0.0.15"),
    ("etcd-0.etcd-peers", "127.0.0.21"),
    ("etcd-1.etcd-peers", "127.0.0.22"),
    ("etcd-2.etcd-peers", "127.0.0.23"),
    ("etcd-3.etcd-peers", "127.0.0.24"),
    ("localhost", "127.0.0.1"),
];

/// Timeout for a script. The slowest takes a quarter of it on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(240);

const PRELUDE: &str = include_str!("prelude.sh");

/// The address a name has in a sandbox.
pub fn address(host: &str) -> Option<&'static str> {
    let found = HOSTS.iter().find(|(name, _)| *name == host);
    found.map(|(_, address)| *address)
}

/// Why there can be no sandbox on this machine, if so.
pub fn lacks() -> Option<String> {
    let tried = unshare(PATIENCE).args(["ip", "link", "set", "lo", "up"]).output();
    match tried {
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(format!("no namespaces here: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Some(format!("unshare: {error}")),
    }
}

fn unshare(patience: Duration) -> Command {
    let mut command = Command::new("timeout");
    command.args(["-s", "KILL", &patience.as_secs().to_string(), "unshare"]);
    command.args([
        "--user",
        "--map-root-user",
        "--net",
        "--mount",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
    ]);
    command
}

/// Runs what comes first and then the blocks of a page, and compares what they print.
pub fn run(programs: &Programs, prelude: &str, blocks: &[Block]) -> Result<(), String> {
    run_within(PATIENCE, programs, prelude, blocks)
}

/// Like [`run`], with another timeout.
pub fn run_within(
    patience: Duration,
    programs: &Programs,
    prelude: &str,
    blocks: &[Block],
) -> Result<(), String> {
    let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
    let here = folder.path();
    prepare(here, &script(prelude, blocks)).map_err(|error| error.to_string())?;
    let output = shell(patience, programs, here).output().map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(failure(here, &output, blocks));
    }
    for (number, block) in blocks.iter().enumerate() {
        if matches!(block.kind, Kind::Run | Kind::Retried | Kind::Fails) {
            let [output, errors] = printed(here, number);
            block.check(&output, &errors)?;
        }
    }
    Ok(())
}

fn prepare(here: &Path, script: &str) -> std::io::Result<()> {
    fs::create_dir(here.join("work"))?;
    let hosts: String = HOSTS.iter().map(|(name, address)| format!("{address} {name}\n")).collect();
    fs::write(here.join("hosts"), hosts)?;
    fs::write(here.join("script"), script)
}

fn shell(patience: Duration, programs: &Programs, here: &Path) -> Command {
    let mut command = unshare(patience);
    let path = std::env::var("PATH").unwrap_or_default();
    // Variables of the machine must not reach the servers.
    command
        .env_clear()
        .env("HERE", here)
        .env("HOME", here.join("work"))
        .env("PATH", format!("{}:{path}", programs.path().display()))
        .env("LC_ALL", "C.UTF-8")
        .arg("bash")
        .arg(here.join("script"));
    command
}

fn script(prelude: &str, blocks: &[Block]) -> String {
    let mut script = format!("{PRELUDE}\n{prelude}\n");
    for (number, block) in blocks.iter().enumerate() {
        let (commands, out) = (&block.commands, format!("\"$HERE/{number}\""));
        let redirect = format!("exec >{out} 2>{out}.errors");
        let _ = match block.kind {
            Kind::Run | Kind::Hidden => write!(script, "{redirect}\n{commands}\n"),
            // Bash ignores `set -e` in the condition of a loop, so the block runs in the background.
            Kind::Retried => write!(
                script,
                "while true; do\n{redirect}\n(\n{commands}\n) &\nif wait $!; then break; fi\nsleep 0.2\n\
                 done\n"
            ),
            Kind::Server => write!(
                script,
                "exec >{out} 2>&1\n{{\n{commands}wait\n}} &\nready {out} {} $!\n",
                block.servers()
            ),
            Kind::Fails => write!(script, "{redirect}\nif (\n{commands}\n); then exit 99; fi\n"),
            Kind::Elsewhere => Ok(()),
        };
    }
    script
}

/// The standard output and the standard error of a block.
fn printed(here: &Path, number: usize) -> [String; 2] {
    [number.to_string(), format!("{number}.errors")]
        .map(|name| String::from_utf8_lossy(&fs::read(here.join(name)).unwrap_or_default()).into_owned())
}

fn failure(here: &Path, output: &Output, blocks: &[Block]) -> String {
    let begun = (0..blocks.len()).rfind(|number| here.join(number.to_string()).exists());
    let status = output.status;
    let Some(number) = begun else {
        let text = [&*output.stdout, &*output.stderr].concat();
        return format!("{status} before the first block: {}", String::from_utf8_lossy(&text));
    };
    let (block, text) = (&blocks[number], printed(here, number).concat());
    let last: Vec<_> = text.lines().rev().take(30).collect();
    let last: Vec<_> = last.into_iter().rev().collect();
    format!("line {}: {status}\n{}\n{}", block.line, block.commands, last.join("\n"))
}
