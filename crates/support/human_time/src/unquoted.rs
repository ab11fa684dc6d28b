//! Recognizes the rest of a time that the shell has split because it was not quoted.
//!
//! This covers forms that [`crate::parse`] refuses. Otherwise `--at 2:05 pm` would select a time in the
//! night, and a key named `pm`.

use jiff::fmt::strtime;

use crate::absolute::{TimeParts, is_number};
use crate::relative;

/// Whether the words in `rest` may have been meant as a part of `time`.
pub fn may_continue(time: &str, rest: &str) -> bool {
    let whole = format!("{time} {rest}");
    if relative::parse(&whole).is_some() || TimeParts::parse(&whole).is_some() {
        return true;
    }
    let Some(parts) = TimeParts::parse(time) else {
        return false;
    };
    let is_complete = parts.date.is_some() && parts.time.is_some();
    let mut words = rest.split(' ').map(|word| word.trim_end_matches(','));
    words.all(|word| is_zone(word) || is_calendar_word(word) || !is_complete && is_date_or_time(word))
}

/// Whether `word` looks like `CET`, `GMT+0100`, `+0100` or `Europe/Berlin`.
fn is_zone(word: &str) -> bool {
    let name = word.trim_end_matches(|it: char| it.is_ascii_digit() || "+-:".contains(it));
    let is_offset = word[name.len()..].starts_with(['+', '-']);
    let is_utc = ["z", "utc", "gmt"].contains(&name.to_ascii_lowercase().as_str());
    let is_abbreviation = matches!(word.len(), 3..=5) && word.bytes().all(|it| it.is_ascii_uppercase());
    let is_place = word.starts_with(|it: char| it.is_ascii_uppercase()) && word.contains('/');
    is_abbreviation || is_place || is_utc && name == word || is_offset && (is_utc || name.is_empty())
}

/// Whether `word` names a day, a month or a half of the day.
fn is_calendar_word(word: &str) -> bool {
    let is_name = ["%a", "%A", "%b", "%B", "%p"].iter().any(|format| strtime::parse(format, word).is_ok());
    is_name || ["today", "yesterday"].contains(&word.to_ascii_lowercase().as_str())
}

/// Whether `word` looks like `26`, `2026`, `26.12.2026`, `14:05` or `2pm`.
fn is_date_or_time(word: &str) -> bool {
    if is_number(word) {
        return matches!(word.len(), 1 | 2 | 4);
    }
    let suffix = word.trim_start_matches(|it: char| it.is_ascii_digit() || ":.-/+".contains(it));
    let is_suffix = suffix.is_empty() || is_calendar_word(suffix) || is_zone(suffix);
    word.starts_with(|it: char| it.is_ascii_digit()) && is_suffix
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rest_of_a_time_is_told_from_keys() {
        for rest in ["pm", "UTC", "utc", "CET", "+0100", "Europe/Berlin", "yesterday", "26 Dec", "26.12.2026"]
        {
            assert!(may_continue("2:05", rest), "{rest}");
        }
        for (time, rest) in [("2026-12-26", "14:05 CET"), ("2026-12-26", "2pm"), ("10", "minutes ago")] {
            assert!(may_continue(time, rest), "{time} {rest}");
        }
        for rest in ["a", "z1", "/b", "app/", "100", "1a", "pm k"] {
            assert!(!may_continue("14:05", rest), "{rest}");
        }
        assert!(!may_continue("2026-12-26T14:05:00Z", "20") && !may_continue("10m", "UTC"));
    }
}
