//! Suggests commands for a word that is not one.

use clap::Command;

/// The most typing errors in a word for which a command is still suggested.
const DISTANCE_MAX: usize = 2;

/// The commands below `group` that `word` most likely means. These are subcommands of that name one level
/// further down, or else the commands that begin with it, or else those with the smallest edit distance.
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
