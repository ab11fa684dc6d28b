//! Suggests commands when the user types an unknown command.

use clap::Command;

/// A command is suggested only if it is within this edit distance of the unknown word.
const DISTANCE_MAX: usize = 2;

/// Returns the commands under `group` that the user most likely meant by `word`. In order of preference:
/// commands named `word` one level further down, commands that begin with `word`, commands with the smallest
/// edit distance.
pub fn commands(group: &Command, word: &str) -> Vec<String> {
    let parents = group.get_subcommands().filter(|parent| parent.find_subcommand(word).is_some());
    let nested: Vec<_> = parents.map(|parent| format!("{} {word}", parent.get_name())).collect();
    if !nested.is_empty() {
        return nested;
    }
    let distance = |name: &str| {
        if name.starts_with(word) { 0 } else { strsim::damerau_levenshtein(name, word) }
    };
    let names = || group.get_subcommands().map(Command::get_name);
    let best = names().map(distance).min();
    let best = best.filter(|best| *best <= DISTANCE_MAX && *best < word.len());
    names().filter(|name| Some(distance(name)) == best).map(str::to_owned).collect()
}
