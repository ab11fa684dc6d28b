//! Detects a time that the shell has split because it was not quoted. In `KEY --at 2026-12-26 14:05`, the
//! last word would otherwise be taken as the end of a key range.

use std::ffi::OsString;

use crate::failure::Failure;

/// An alternative interpretation of a command line, in which some positional arguments belong to a flag's
/// time.
#[derive(Debug, PartialEq)]
pub struct SplitTime {
    /// The positional arguments that may belong to the time, joined by spaces.
    rest: String,
    /// The flag's value, followed by `rest`.
    pub time: String,
    /// The arguments without `rest`.
    pub words: Vec<OsString>,
}

/// Fails if some of `words`, the positional arguments, may be the rest of an unquoted time. `times` has the
/// names and values of the time flags.
pub fn refuse(times: &[(&str, &Option<String>)], words: &[OsString], needs_key: bool) -> Result<(), Failure> {
    for (flag, time) in times {
        if let Some(split) = time.as_ref().and_then(|time| SplitTime::find(flag, time, words, needs_key)) {
            let cure = format!(
                "For the time, write --{flag}={:?}. For a range, put -- before the keys, after all flags.",
                split.time
            );
            return Err(split.failure(flag).advice(cure));
        }
    }
    Ok(())
}

impl SplitTime {
    /// Looks for arguments that may continue `time`, the value of `flag`. `words` are the positional
    /// arguments. If `needs_key` is set, one of them must remain as the key.
    pub fn find(flag: &str, time: &str, words: &[OsString], needs_key: bool) -> Option<SplitTime> {
        SplitTime::find_in(&Vec::from_iter(std::env::args_os()), flag, time, words, needs_key)
    }

    fn find_in(
        line: &[OsString],
        flag: &str,
        time: &str,
        words: &[OsString],
        needs_key: bool,
    ) -> Option<SplitTime> {
        let continues = |rest: &&[OsString]| human_time::may_continue(time, &joined(rest));

        // Prefer the longest continuation that directly follows the time.
        let following = words_after_flag(line, flag, time)?;
        let positional = following.iter().take_while(|word| words.contains(word)).count();
        let spare = positional.min(words.len().saturating_sub(needs_key.into()));
        let candidates = (1..=spare).rev().map(|count| &following[..count]);
        let rest = candidates.chain(numeric_range_end(line, words)).find(continues)?;

        let start = words.windows(rest.len()).rposition(|part| part == rest)?;
        Some(SplitTime {
            rest: joined(rest),
            time: format!("{time} {}", joined(rest)),
            words: [&words[..start], &words[start + rest.len()..]].concat(),
        })
    }

    pub fn failure(&self, flag: &str) -> Failure {
        Failure::arguments(format!(
            "{:?} may be a part of the time of --{flag}, but would select keys",
            self.rest
        ))
    }
}

/// The part of the command line after the last `--flag=value` or `--flag value`.
fn words_after_flag<'a>(line: &'a [OsString], flag: &str, value: &str) -> Option<&'a [OsString]> {
    let has_value = |&at: &usize| {
        let is_one_word = line[at] == *format!("--{flag}={value}");
        let is_second_word = line[at] == *value && line[at - 1] == *format!("--{flag}");
        is_one_word || is_second_word
    };
    let at = (1..line.len()).rfind(has_value)?;
    Some(&line[at + 1..])
}

/// The second of two positional arguments, if it may be a time of day that stands apart from its date.
fn numeric_range_end<'a>(line: &[OsString], words: &'a [OsString]) -> Option<&'a [OsString]> {
    let [_, end] = words else { return None };
    let is_numeric = end.to_string_lossy().starts_with(|it: char| it.is_ascii_digit());
    let is_marked_as_key = line.iter().any(|word| word == "--");
    (is_numeric && !is_marked_as_key).then_some(&words[1..])
}

fn joined(words: &[OsString]) -> String {
    words.join(" ".as_ref()).to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_without_quotes_is_not_taken_for_keys() {
        for (line, time, words, expected) in [
            ("k --at 2026-12-26 14:05 --yes", "2026-12-26", "k 14:05", Some("2026-12-26 14:05")),
            ("--at=2026-12-26 14:05 k", "2026-12-26", "14:05 k", Some("2026-12-26 14:05")),
            ("k 14:05 --at=2026-12-26", "2026-12-26", "k 14:05", Some("2026-12-26 14:05")),
            ("k --at 14:05 UTC", "14:05", "k UTC", Some("14:05 UTC")),
            ("--at 2:05 pm k", "2:05", "pm k", Some("2:05 pm")),
            ("a --at 14:05 /b", "14:05", "a /b", None),
            ("k --at 10m ago", "10m", "k ago", Some("10m ago")),
            ("--at 10 minutes ago k", "10", "minutes ago k", Some("10 minutes ago")),
            ("a b --at 14:05", "14:05", "a b", None),
            ("--at 14:05 a b", "14:05", "a b", None),
            ("--at 14:05 UTC", "14:05", "UTC", None),
            ("--at 2026-12-26 -- 1 14:05", "2026-12-26", "1 14:05", None),
        ] {
            let split = |text: &str| Vec::from_iter(text.split(' ').map(OsString::from));
            let found = SplitTime::find_in(&split(&format!("undo {line}")), "at", time, &split(words), true);
            let found = found.map(|it| (it.time, it.words));
            assert_eq!(found, expected.map(|time| (time.to_owned(), split("k"))), "{line}");
        }
    }
}
