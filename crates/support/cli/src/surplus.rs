//! Arguments that a command does not need.
//!
//! In cobra, a command that takes no arguments ignores any arguments it receives. Scripts unknowingly rely on
//! this: they pass an empty `"$FLAGS"`, write `--cluster true`, or end their lines with a carriage return.

use std::ffi::OsString;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

const ID: &str = "surplus";

/// Makes commands that take no positional arguments accept and ignore such arguments. The commands in
/// `added`, which etcd's tool lacks, stay strict.
pub fn accept(command: Command, added: &[&str]) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(|below| {
            if added.contains(&below.get_name()) { below } else { accept(below, &[]) }
        });
    }
    if command.get_positionals().next().is_some() {
        return command;
    }
    let surplus = Arg::new(ID).action(ArgAction::Append).hide(true);
    command.arg(surplus.value_parser(value_parser!(OsString)))
}

/// Returns a warning for each non-blank argument that is ignored because of [`accept`].
pub fn warnings(mut matches: &ArgMatches) -> Vec<String> {
    while let Some((_, below)) = matches.subcommand() {
        matches = below;
    }
    let surplus = matches.try_get_many::<OsString>(ID).ok().flatten();
    surplus.into_iter().flatten().filter(|word| !is_blank(word)).map(warning).collect()
}

/// Returns the warning for an ignored argument. The argument is shown only if it is `true` or `false`,
/// because any other word may be part of a password.
pub fn warning(word: &OsString) -> String {
    match word.to_str().map(str::trim) {
        Some(word @ ("true" | "false")) => {
            format!("the argument {word} is ignored: a switch takes its value after =, as in --flag={word}")
        }
        _ => "an argument is ignored: this command takes only flags".to_owned(),
    }
}

pub fn is_blank(word: &OsString) -> bool {
    word.as_encoded_bytes().trim_ascii().is_empty()
}

/// Returns advice for a failed command whose last argument ends with a carriage return, which is invisible in
/// error messages.
pub fn line_end_advice(words: &[OsString]) -> Option<&'static str> {
    let has_return = words.last()?.as_encoded_bytes().ends_with(b"\r");
    has_return.then_some(
        "The command line ends with a carriage return. Convert the script's line endings from CRLF to LF.",
    )
}
