//! Parses times relative to now: `now`, `10m`, `1 day 2 hours ago`.

use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

/// Returns how long ago the time is, or `None` if `text` is not a relative time. Months and years are not
/// supported, because their lengths vary.
pub(crate) fn parse(text: &str) -> Option<Duration> {
    let text = text.trim().to_ascii_lowercase();
    if text == "now" {
        return Some(Duration::ZERO);
    }
    // The library would take `14:05:00` for a duration, and `1,500s` for 1.5 seconds. `+10m` is not an age.
    if text.contains([':', ',', '+']) {
        return None;
    }
    let span = SpanParser::new().parse_span(text).ok()?;
    Some(span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.unsigned_abs())
}
