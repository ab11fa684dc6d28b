//! Tests that the commands of the pages mean the same in zsh, the default shell of macOS, as in bash.
//!
//! Other tests run them in bash with the real programs. Here, both shells run each page without any program,
//! and must make the same calls. That also covers the commands that need other machines.

use std::fs::{self, File};
use std::process::Command;

use docs_tests::needs;
use docs_tests::page::Kind;
use libtest_mimic::{Failed, Trial};
use regex::Regex;

use crate::docs::{page_blocks, pages, shown};

const BASH: [&str; 2] = ["bash", "-s"];
/// It is interactive as for a reader, so `#` begins no comment, and `!` refers to the history.
const ZSH: [&str; 6] = ["zsh", "--no-rcs", "--interactive", "--no-zle", "--no-monitor", "-s"];

/// Hides all programs, and writes each call as a line of the file `calls`.
const RECORDER: &str = r#"
record() { local words="$(printf '[%s]' "$@")"; printf '%s\n' "$words" >>"$HOME/calls"; }
command_not_found_handle() { record "$@"; }
command_not_found_handler() { record "$@"; }
kill() { record kill "$@"; }
PATH=$HOME/no-programs
"#;

pub(crate) fn trials() -> [Trial; 2] {
    [
        needs::trial("zsh_runs_the_commands_of_every_page_as_bash_does", needs::program("zsh"), every_page),
        needs::trial("zsh_differs_from_bash_in_the_known_ways", needs::program("zsh"), known_differences),
    ]
}

fn every_page() -> Result<(), Failed> {
    let mut differences = Vec::new();
    for page in pages()? {
        let visible = page_blocks(&page)?.into_iter().filter(|block| block.kind != Kind::Hidden);
        let commands: String = visible.map(|block| block.commands).collect();
        if commands.is_empty() {
            continue;
        }

        let mut in_zsh = calls(&ZSH, &commands)?;
        for call in calls(&BASH, &commands)? {
            match in_zsh.iter().position(|other| *other == call) {
                Some(position) => drop(in_zsh.remove(position)),
                None => differences.push(format!("{}: only bash calls {call}", shown(&page))),
            }
        }
        differences.extend(in_zsh.iter().map(|call| format!("{}: only zsh calls {call}", shown(&page))));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

fn known_differences() -> Result<(), Failed> {
    let portable = r#"flags=(-a -b); etcdutl "${flags[@]}" *.db <backup"#;
    assert_eq!(calls(&ZSH, portable)?, ["[etcdutl][-a][-b][x.db]"]);

    for commands in [
        "flags='-a -b'; etcdutl $flags",
        "etcd demo # three members",
        "curl http://etcd1/readyz?verbose",
        "helm --set list[0]=a",
        "image=keelson; docker pull $image:latest",
    ] {
        assert_ne!(calls(&ZSH, commands)?, calls(&BASH, commands)?, "{commands}");
    }
    Ok(())
}

/// The calls that a shell makes for the commands. Those of a pipeline can be in any order.
fn calls(shell: &[&str], commands: &str) -> Result<Vec<String>, Failed> {
    let directory = tempfile::tempdir()?;
    let home = directory.path().canonicalize()?;
    // With an absolute path, the shell could run a real program, or write a real file.
    let commands = Regex::new(r#"(?-u)(^|[\s=<>"'(])/"#)?.replace_all(commands, "$1./");

    // A reader has the files that a command reads, or names with a star.
    for found in Regex::new(r"(?-u)< ?([\w./-]+)|\s([\w./-]*\*[\w.*-]*)")?.captures_iter(&commands) {
        let (_, [name]) = found.extract();
        let file = home.join(name.replace('*', "x"));
        fs::create_dir_all(file.with_file_name(""))?;
        File::create(file)?;
    }

    fs::write(home.join("commands"), format!("{RECORDER}{commands}\nwait\n"))?;
    File::create(home.join("calls"))?;
    Command::new(shell[0])
        .args(&shell[1..])
        .current_dir(&home)
        .env("HOME", &home)
        .stdin(File::open(home.join("commands"))?)
        .output()?;

    let calls = fs::read_to_string(home.join("calls"))?.replace(&*home.to_string_lossy(), "~");
    Ok(calls.lines().map(str::to_owned).collect())
}
