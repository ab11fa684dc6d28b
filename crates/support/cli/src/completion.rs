//! Completion scripts for shells: those of clap, adapted to cobra's rules.

use clap::builder::Resettable;
use clap::{Arg, ArgAction, Command};
use clap_complete::Shell;

pub fn script(shell: Shell, command: Command, name: &str) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut with_plain_switches(command), name, &mut script);
    match shell {
        Shell::Zsh => with_flags_after_words(script),
        _ => script,
    }
}

/// Turns switches into those of clap. A switch that may be followed by `=false` has a value for clap, and its
/// scripts would expect one after each switch.
fn with_plain_switches(command: Command) -> Command {
    let switch = |arg: Arg| {
        if arg.is_require_equals_set() {
            arg.action(ArgAction::SetTrue)
                .num_args(0)
                .require_equals(false)
                .hide_possible_values(false)
                .hide_default_value(false)
                .default_value(Resettable::Reset)
                .default_missing_value(Resettable::Reset)
        } else {
            arg
        }
    };
    command.mut_args(switch).mut_subcommands(with_plain_switches)
}

/// Lets flags follow positional arguments, which `*::` in the scripts for zsh excludes.
fn with_flags_after_words(script: Vec<u8>) -> Vec<u8> {
    let script = String::from_utf8(script).expect("a script is text");
    script.replace("'*::", "'*:").into_bytes()
}
