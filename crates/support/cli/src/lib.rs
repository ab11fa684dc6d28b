//! Reads command lines by the rules of etcd's Go tools, on top of clap.
//!
//! Those tools are built with cobra and pflag, and scripts rely on rules that clap does not have:
//!
//! * the flags of a command may precede it, as in `etcdctl endpoint --cluster health`;
//! * a command may be abbreviated as long as it is unambiguous;
//! * a switch may be given as `--flag=false`, the value of a flag may begin with a dash, and the last of
//!   several flags wins ([`with_go_flags`]).
//!
//! [`parse`] applies all these rules. [`surplus`] handles arguments that a command does not need.
//! [`help`] renders help texts, and [`completion`] generates shell completion scripts. [`signals`] lets
//! SIGINT and SIGTERM end a program as they end a Go program. [`output`], [`progress`] and [`terminal`]
//! format the tools' output.

pub mod activity;
pub mod completion;
pub mod encoder;
pub mod events;
pub mod examples;
pub mod help;
pub mod man_pages;
pub mod output;
pub mod pipe;
pub mod progress;
pub mod signals;
pub mod sink;
pub mod suggestion;
pub mod surplus;
pub mod terminal;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};
use types::go;

/// Parses a command line into a `T`. `added` lists the commands that Keelson adds to etcd's tool.
pub fn parse<T: CommandFactory + FromArgMatches>(
    added: &[&str],
    words: impl IntoIterator<Item = OsString>,
) -> Result<T, clap::Error> {
    T::from_arg_matches(&matches(with_go_flags(T::command()), added, words)?)
}

/// Parses a command line with a command tree from [`with_go_flags`].
///
/// If the tree has `arg_required_else_help` set, a command group without a subcommand prints its help, even
/// if flags were given.
pub fn matches(
    mut tree: Command,
    added: &[&str],
    words: impl IntoIterator<Item = OsString>,
) -> Result<ArgMatches, clap::Error> {
    matches_in(&mut tree, added, words)
}

/// Like [`matches()`], for a tree that parses many lines. Building it takes much longer than parsing a line.
pub fn matches_in(
    tree: &mut Command,
    added: &[&str],
    words: impl IntoIterator<Item = OsString>,
) -> Result<ArgMatches, clap::Error> {
    let mut words = commands_first(tree, added, words);
    match tree.try_get_matches_from_mut(&words) {
        Err(error)
            if error.kind() == ErrorKind::MissingSubcommand && tree.is_arg_required_else_help_set() =>
        {
            words.push("-h".into());
            tree.try_get_matches_from_mut(words)
        }
        matches => matches,
    }
}

/// Returns the full names of the command and subcommands in a command line, even if that is not valid.
pub fn command_path(tree: &Command, added: &[&str], words: Vec<OsString>) -> Vec<String> {
    let mut command = tree;
    let mut path = Vec::new();
    for word in commands_first(tree, added, words).iter().skip(1) {
        let Some(subcommand) = command.find_subcommand(word) else { break };
        path.push(subcommand.get_name().to_owned());
        command = subcommand;
    }
    path
}

/// Makes the flags of a command tree follow the rules of pflag.
pub fn with_go_flags(command: Command) -> Command {
    command
        .args_override_self(true)
        .infer_subcommands(true)
        .mut_args(|arg| match arg.get_action() {
            ArgAction::SetTrue => switch(arg),
            ArgAction::Set | ArgAction::Append if !arg.is_positional() && !is_switch(&arg) => {
                arg.allow_hyphen_values(true)
            }
            _ => arg,
        })
        .mut_subcommands(with_go_flags)
}

/// Makes `arg` a Go-style boolean flag: `--flag` means true, and `--flag=false` is accepted too.
fn switch(arg: Arg) -> Arg {
    let arg = if arg.get_default_values().is_empty() {
        arg.default_value("false").hide_default_value(true)
    } else {
        arg
    };
    arg.action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .value_name("BOOL")
        .hide_possible_values(true)
        .default_missing_value("true")
        .value_parser(boolean)
}

fn is_switch(arg: &Arg) -> bool {
    arg.is_require_equals_set() || !arg.get_action().takes_values()
}

/// Parses a boolean in Go's syntax.
fn boolean(text: &str) -> Result<bool, String> {
    go::parse_bool(text).ok_or_else(|| format!("{text:?} is neither true nor false"))
}

/// Moves the command and its subcommands to the front of the command line, where clap looks for them, and
/// expands abbreviated command names.
///
/// As in cobra, the command is the first word that is neither a flag nor a flag's value, and the flags before
/// the command may belong to it. An unknown flag without `=` takes the next word as its value. If no command
/// is found that way, unknown flags are treated as switches, so that `etcdctl --prefix get a` works too.
///
/// An abbreviation selects one of Keelson's own commands, listed in `added`, only if it matches no other
/// command.
fn commands_first(
    tree: &Command,
    added: &[&str],
    words: impl IntoIterator<Item = OsString>,
) -> Vec<OsString> {
    let mut words: Vec<_> = words.into_iter().collect();
    let mut first = usize::from(!tree.is_no_binary_name_set());
    let mut path = vec![tree];
    while let Some(rest) = words.get_mut(first..) {
        let Some((at, command)) = Search::as_cobra(&path, added)
            .next(rest)
            .or_else(|| Search::for_switches(&path, added).next(rest))
        else {
            break;
        };
        rest[..=at].rotate_right(1);
        rest[0] = command.get_name().into();
        path.push(command);
        first += 1;
    }
    words
}

/// Searches the arguments for a subcommand of the last command in `path`.
struct Search<'a, 'b> {
    path: &'b [&'a Command],
    added: &'b [&'b str],
    /// Whether an unknown flag takes the next word as its value. When false, commands must also be spelled
    /// out in full.
    unknown_takes_value: bool,
}

impl<'a, 'b> Search<'a, 'b> {
    fn as_cobra(path: &'b [&'a Command], added: &'b [&'b str]) -> Self {
        Self { path, added, unknown_takes_value: true }
    }

    fn for_switches(path: &'b [&'a Command], added: &'b [&'b str]) -> Self {
        Self { unknown_takes_value: false, ..Self::as_cobra(path, added) }
    }

    /// Returns the index and definition of the first subcommand in `words`.
    fn next(&self, words: &[OsString]) -> Option<(usize, &'a Command)> {
        let mut at = 0;
        loop {
            match words.get(at)?.to_str()? {
                "--" => return None,
                "" => at += 1,
                flag if flag.starts_with('-') => at += 1 + usize::from(self.takes_next(flag)),
                word => return Some((at, self.command(word)?)),
            }
        }
    }

    fn takes_next(&self, flag: &str) -> bool {
        let short = flag.chars().nth(1).filter(|_| flag.chars().count() == 2);
        let is_it = |arg: &&Arg| match flag.strip_prefix("--") {
            Some(name) => arg.get_long() == Some(name),
            None => short.is_some() && arg.get_short() == short,
        };
        let is_alone = !flag.contains('=') && (flag.starts_with("--") || short.is_some());
        let known = self.known_flags().find(is_it);
        is_alone
            && !matches!(flag, "--help" | "-h")
            && known.map_or(self.unknown_takes_value, |arg| !is_switch(arg))
    }

    /// The flags of the last command in `path`, and the global flags of its parents.
    fn known_flags(&self) -> impl Iterator<Item = &'a Arg> {
        let (last, parents) = self.path.split_last().expect("a path begins with the tree");
        let inherited = parents.iter().flat_map(|parent| parent.get_arguments());
        last.get_arguments().chain(inherited.filter(|arg| arg.is_global_set()))
    }

    fn command(&self, word: &str) -> Option<&'a Command> {
        let commands = || self.path.last().into_iter().flat_map(|last| last.get_subcommands());
        let exact = self.path.last().copied().and_then(|last| last.find_subcommand(word));
        if exact.is_some() || !self.unknown_takes_value {
            return exact;
        }
        let abbreviated = commands().filter(|command| command.get_name().starts_with(word));
        let (added, etcds): (Vec<_>, Vec<_>) =
            abbreviated.partition(|command| self.added.contains(&command.get_name()));
        match (&etcds[..], &added[..]) {
            ([only], _) | ([], [only]) => Some(only),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A small etcdctl: `get` with a switch and a flag with a value, and `endpoint` with a global switch.
    fn tree() -> Command {
        let flag = |name| Arg::new(name).long(name);
        let switch = |name| flag(name).action(ArgAction::SetTrue);
        let endpoint = Command::new("endpoint")
            .subcommand_required(true)
            .arg(switch("cluster").global(true))
            .subcommands([Command::new("health"), Command::new("hashkv").arg(flag("rev"))]);
        let get = Command::new("get").args([switch("prefix"), flag("rev"), Arg::new("words").num_args(0..)]);
        let tree = Command::new("etcdctl")
            .arg(flag("write-out").short('w').global(true))
            .arg(switch("hex").global(true))
            .subcommands([endpoint, get, Command::new("txn"), Command::new("tree")]);
        with_go_flags(tree.subcommand_required(true).arg_required_else_help(true))
    }

    fn ordered(line: &str) -> String {
        let words = line.split(' ').map(OsString::from);
        let words = commands_first(&tree(), &["tree"], words);
        words.join(" ".as_ref()).into_string().expect("text")
    }

    #[test]
    fn flags_may_precede_their_command() {
        for (line, expected) in [
            ("etcdctl endpoint --cluster health", "etcdctl endpoint health --cluster"),
            ("etcdctl --cluster=true endpoint health", "etcdctl endpoint health --cluster=true"),
            ("etcdctl endpoint --rev 3 hashkv", "etcdctl endpoint hashkv --rev 3"),
            ("etcdctl --rev 3 -w json --hex get a", "etcdctl get --rev 3 -w json --hex a"),
            ("etcdctl -wjson get get", "etcdctl get -wjson get"),
            ("etcdctl --write-out get get a", "etcdctl get --write-out get a"),
            ("etcdctl get -- endpoint", "etcdctl get -- endpoint"),
            ("etcdctl -- get", "etcdctl -- get"),
            ("etcdctl --help get", "etcdctl get --help"),
            // In the lines from here on, cobra finds no command.
            ("etcdctl --prefix get a", "etcdctl get --prefix a"),
            ("etcdctl --cluster endpoint health", "etcdctl endpoint health --cluster"),
            ("etcdctl --write-out get a", "etcdctl --write-out get a"),
            ("etcdctl gte a", "etcdctl gte a"),
            ("etcdctl", "etcdctl"),
        ] {
            assert_eq!(ordered(line), expected, "{line}");
        }
    }

    #[test]
    fn abbreviations_prefer_etcds_commands_to_added_ones() {
        for (line, expected) in [
            ("etcdctl g a", "etcdctl get a"),
            ("etcdctl end hea", "etcdctl endpoint health"),
            ("etcdctl end h", "etcdctl endpoint h"),
            ("etcdctl t", "etcdctl txn"),
            ("etcdctl tr", "etcdctl tree"),
        ] {
            assert_eq!(ordered(line), expected, "{line}");
        }
    }

    #[test]
    fn command_group_with_flags_alone_shows_help() {
        for line in ["etcdctl", "etcdctl endpoint", "etcdctl --hex endpoint --cluster", "etcdctl --hex"] {
            let error = matches(tree(), &[], line.split(' ').map(OsString::from)).expect_err("help");
            assert!(
                !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            );
        }
    }

    #[test]
    fn flag_values_may_begin_with_dash_and_switches_be_off() {
        let words = "etcdctl get --rev -1 --prefix --prefix=F --rev --hex -w=-x";
        let matches = matches(tree(), &[], words.split(' ').map(OsString::from)).expect("a command line");
        let (name, get) = matches.subcommand().expect("a command");
        assert_eq!(name, "get");
        assert_eq!(get.get_one::<String>("rev").map(String::as_str), Some("--hex"));
        assert_eq!(get.get_one::<bool>("prefix"), Some(&false));
        assert_eq!(matches.get_one::<String>("write-out").map(String::as_str), Some("-x"));
    }
}
