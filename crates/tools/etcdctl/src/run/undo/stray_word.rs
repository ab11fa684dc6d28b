//! Detects positional arguments that were probably meant as part of a flag. In `KEY prefix`, the last word
//! would otherwise be taken as the end of a key range.

use std::ffi::OsString;

use clap::Args;
use undo::Allow;

use crate::arguments::Undo;

/// Whether one of the positional arguments in `words` looks like part of a flag. `has_time` is true if `--at`
/// is set.
pub fn is_among(words: &[OsString], has_time: bool) -> bool {
    is_in(&Vec::from_iter(std::env::args_os()), words, has_time)
}

fn is_in(line: &[OsString], words: &[OsString], has_time: bool) -> bool {
    // A second argument that is not next to the key may be an unrecognized part of the time, as in
    // `--at 14:05 Berlin`.
    let are_apart = words.len() == 2 && !line.windows(2).any(|pair| pair == words);
    (has_time && are_apart) || words.iter().any(|word| is_part_of_flag(&word.to_string_lossy()))
}

/// Whether a word is a value of `--allow`, or a flag whose hyphens are missing or were replaced by a
/// typographic dash.
fn is_part_of_flag(word: &str) -> bool {
    let name = word.split(['=', ',']).next().unwrap_or_default();
    let command = Undo::augment_args(clap::Command::new("undo"));
    let is_flag = command.get_arguments().any(|flag| flag.get_long() == Some(name));
    let has_dash = word.starts_with(|it: char| matches!(it, '\u{2010}'..='\u{2015}' | '\u{2212}'));
    is_flag || has_dash || Allow::parse(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_tells_parts_of_flags_from_keys() {
        let split = |text: &str| Vec::from_iter(text.split(' ').map(OsString::from));
        for (line, words, is_stray) in [
            ("apple mango --rev=3", "apple mango", false),
            ("apple --rev=3 mango", "apple mango", false),
            ("--at 14:05 apple mango", "apple mango", false),
            ("/app --at 14:05 Berlin", "/app Berlin", true),
            ("config prefix", "config prefix", true),
            ("/app/* match", "/app/* match", true),
            ("app --rev=3 yes", "app yes", true),
            ("app rev=3", "app rev=3", true),
            ("app \u{2014}prefix", "app \u{2014}prefix", true),
            ("--allow held changed users", "changed users", true),
        ] {
            assert_eq!(is_in(&split(line), &split(words), line.contains("--at")), is_stray, "{line}");
        }
    }
}
