//! The commands `completion`, `man`, `options` and `version`, which need no server.

use std::fs;
use std::path::Path;

use clap::builder::{PossibleValuesParser, Resettable};
use clap::{Command, CommandFactory};
use cli::help::Detail;
use types::VERSION;

use super::context::{one_argument, print};
use crate::arguments::{Arguments, OnlyGlobal, Shell};
use crate::failure::Failure;
use crate::parse;

/// The values that some flags take, for shell completion. clap does not check them: the command itself
/// refuses other values, with etcd's message and exit status.
const VALUES: [(&str, &[&str]); 6] = [
    ("write-out", &["simple", "fields", "json", "table", "protobuf", "yaml"]),
    ("consistency", &["l", "s"]),
    ("order", &["ASCEND", "DESCEND"]),
    ("sort-by", &["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]),
    ("load", &["s", "m", "l", "xl"]),
    ("sort", &["rate", "size", "latency", "name"]),
];

pub fn completion(shell: Shell) -> Result<(), Failure> {
    print(script(shell))
}

fn script(shell: Shell) -> Vec<u8> {
    let kind = match shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
        Shell::Powershell => clap_complete::Shell::PowerShell,
    };
    let script = cli::completion::script(kind, with_values(parse::command()), "etcdctl");
    super::completion::with_names(shell, &String::from_utf8_lossy(&script)).into_bytes()
}

/// The values that `flag` accepts, or an empty slice if it has no fixed set of values.
pub fn values(flag: &str) -> &'static [&'static str] {
    VALUES.iter().find(|(known, _)| *known == flag).map_or(&[], |(_, values)| values)
}

fn with_values(command: Command) -> Command {
    let command = command.mut_args(|arg| match values(arg.get_long().unwrap_or_default()) {
        [] => arg,
        values => arg
            .default_value(Resettable::Reset)
            .value_parser(PossibleValuesParser::new(values.iter().copied())),
    });
    command.mut_subcommands(with_values)
}

/// Writes a manual page for each command.
pub fn manual(arguments: &Arguments) -> Result<(), Failure> {
    let directory = Path::new(one_argument(&arguments.words, "man requires a directory as its argument")?);
    let write = |name: &str, page: &[u8]| disk::write_in_place(&directory.join(name), page);
    let written =
        fs::create_dir_all(directory).and_then(|()| cli::man_pages::render(parse::command(), &write));
    written.map_err(|error| Failure::error(format!("cannot write to {}: {error}", directory.display())))
}

pub fn options() -> Result<(), Failure> {
    let mut command = cli::with_go_flags(OnlyGlobal::command());
    command.build();
    print(cli::help::render(&command, Detail::Full, &[]))
}

pub fn version() -> Result<(), Failure> {
    let keelson = env!("CARGO_PKG_VERSION");
    print(format!("etcdctl version: {VERSION}\nAPI version: 3.7\nKeelson version: {keelson}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The completions that bash offers for these words.
    fn offered(words: &str) -> String {
        let calls = format!(
            "COMP_WORDS=({words}); COMP_CWORD=$(( ${{#COMP_WORDS[@]}} - 1 ))\n\
             _etcdctl etcdctl \"${{COMP_WORDS[COMP_CWORD]}}\" \"${{COMP_WORDS[COMP_CWORD-1]}}\"\n\
             complete -p etcdctl > /dev/null && echo \"${{COMPREPLY[@]}}\"\n"
        );
        let script = [script(Shell::Bash), calls.into_bytes()].concat();
        let directory = tempfile::tempdir().expect("there is room for a file");
        let file = directory.path().join("script");
        fs::write(&file, script).expect("there is room for a file");
        let output = std::process::Command::new("bash").arg(&file).output();
        let output = output.expect("the machine has bash");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    #[test]
    fn bash_completion_offers_commands_flags_and_values() {
        for (words, expected) in [
            ("etcdctl le", "lease"),
            ("etcdctl lease ti", "timetolive"),
            ("etcdctl get --prefi", "--prefix"),
            ("etcdctl endpoint status --cl", "--cluster"),
            ("etcdctl get --write-out ''", "simple fields json table protobuf yaml"),
            ("etcdctl get -w j", "json"),
            ("etcdctl get k --order A", "ASCEND"),
            ("etcdctl check perf --load x", "xl"),
            ("etcdctl --hex get --prefix --rev", "--rev"),
        ] {
            assert_eq!(offered(words), expected, "{words}");
        }
        for words in ["etcdctl ''", "etcdctl get --"] {
            let offered = offered(words);
            assert!(offered.contains("--endpoints"), "{words}: {offered}");
        }
    }

    #[test]
    fn completion_scripts_of_all_shells_have_our_commands() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish, Shell::Powershell] {
            let script = String::from_utf8(script(shell)).expect("a script is text");
            for word in ["keep-alive", "history", "print-value-only", "DESCEND"] {
                assert!(script.contains(word), "{shell:?}: {word}");
            }
        }
    }
}
