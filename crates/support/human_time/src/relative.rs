//! Parses times relative to now: `now`, `10m`, `an hour ago`, `1 day 2 hours ago`.

use std::time::Duration;

use crate::DAY_SECS;

/// The names of each unit, and its length in seconds. Months and years are not supported, because their
/// lengths vary.
const UNITS: [(&[&str], f64); 6] = [
    (&["ms"], 0.001),
    (&["s", "sec", "secs", "second", "seconds"], 1.0),
    (&["m", "min", "mins", "minute", "minutes"], 60.0),
    (&["h", "hr", "hrs", "hour", "hours"], 3600.0),
    (&["d", "day", "days"], DAY_SECS as f64),
    (&["w", "week", "weeks"], 7.0 * DAY_SECS as f64),
];

/// Returns how long ago the time is, or `None` if `text` is not a relative time.
pub(crate) fn parse(text: &str) -> Option<Duration> {
    let text = text.trim().to_ascii_lowercase();
    if text == "now" {
        return Some(Duration::ZERO);
    }
    let text = text.strip_suffix("ago").or(text.strip_prefix('-')).unwrap_or(&text);
    let words = text.split_whitespace();
    let text: String = words
        .map(|word| if matches!(word, "a" | "an") { "1" } else { word })
        .fold(String::new(), |text, word| text + word + " ");
    let (mut rest, mut secs) = (text.as_str(), None);
    while !rest.is_empty() {
        let number: f64 = take(&mut rest, |it| it.is_ascii_digit() || it == '.').parse().ok()?;
        let unit = take(&mut rest, |it| it.is_ascii_alphabetic());
        let (_, length) = UNITS.iter().find(|(names, _)| names.contains(&unit))?;
        *secs.get_or_insert(0.0) += number * length;
    }
    Duration::try_from_secs_f64(secs?).ok()
}

/// Splits off and returns the leading characters that match `is_of_kind`, and skips any whitespace after
/// them.
fn take<'a>(text: &mut &'a str, is_of_kind: fn(char) -> bool) -> &'a str {
    let (taken, rest) = text.split_at(text.find(|it| !is_of_kind(it)).unwrap_or(text.len()));
    *text = rest.trim_start();
    taken
}
