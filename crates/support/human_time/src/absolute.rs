//! Parses absolute times: a date, a time of day or both in ISO 8601, and Unix timestamps.

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::{Pieces, TimeZoneAnnotationKind};
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ToSpan};

use crate::{FORMS, Zone, named};

const ADD_OFFSET: &str = "write the time of day with its offset, as in 14:05+08:00 or '14:05 UTC'";

/// Parses an absolute time into seconds since 1970.
pub(crate) fn parse(text: &str, now: i64, zone: &Zone) -> Result<i64, String> {
    match unix_time(text) {
        Some(secs) => Ok(secs),
        None => TimeParts::parse(text).ok_or(FORMS)?.resolve(now, zone),
    }
}

/// Parses a Unix timestamp: `@SECONDS`, or 10, 13, 16 or 19 digits for seconds, milliseconds, microseconds or
/// nanoseconds. A shorter number is rejected, because it is more likely a revision.
fn unix_time(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let secs = match whole.strip_prefix('@') {
        Some(secs) => secs,
        None if is_number(whole) && matches!(whole.len(), 10 | 13 | 16 | 19) => &whole[..10],
        None => return None,
    };
    secs.parse().ok().filter(|_| is_number(secs) && is_number(fraction))
}

pub(crate) struct TimeParts {
    pub(crate) date: Option<Date>,
    pub(crate) time: Option<Time>,
    offset: Option<Offset>,
    /// The time zone in brackets, as in `[Europe/Berlin]`.
    zone: Option<Zone>,
}

impl TimeParts {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // The library would take a revision of eight digits for a date.
        if is_number(text) {
            return None;
        }

        // People put a space before the offset, and Go's logger puts slashes into the date.
        let text = text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
        let text = if text.find('/') == Some(4) { text.replacen('/', "-", 2) } else { text };

        // The library reads an offset only after a date, so a time of day gets a placeholder.
        let placeholder = match text.find(':') {
            Some(1) => "1970-01-01T0",
            Some(2) => "1970-01-01T",
            _ => "",
        };
        let text = format!("{placeholder}{text}");
        let pieces = Pieces::parse(&text).ok()?;

        let zone = match pieces.time_zone_annotation().map(|zone| zone.kind()) {
            None => None,
            Some(TimeZoneAnnotationKind::Named(name)) => Some(Zone(named(name.as_str()))),
            Some(_) => return None,
        };
        let date = placeholder.is_empty().then(|| pieces.date());
        Some(TimeParts { date, time: pieces.time(), offset: pieces.to_numeric_offset(), zone })
    }

    fn resolve(&self, now: i64, local: &Zone) -> Result<i64, String> {
        let unknown = |name| format!("this machine does not know the time zone {name:?}; {ADD_OFFSET}");
        let zone = match self.offset {
            Some(offset) => TimeZone::fixed(offset),
            None => self.zone.as_ref().unwrap_or(local).0.clone().map_err(unknown)?,
        };
        let now = Timestamp::from_second(now).map_err(|error| error.to_string())?;
        let civil = self.civil(zone.to_datetime(now)).ok_or(FORMS)?;

        let time = zone.to_ambiguous_timestamp(civil);
        if time.is_ambiguous() {
            return Err(format!("the clocks were changed at that time; {ADD_OFFSET}"));
        }
        let time = time.unambiguous().map_err(|_| FORMS)?;
        if matches!(&self.zone, Some(Zone(Ok(named))) if named.to_datetime(time) != civil) {
            return Err("the offset is not that of the time zone; remove one of them".into());
        }
        Ok(time.as_second())
    }

    /// The date and time on the wall clock. A time of day without a date means its most recent occurrence.
    fn civil(&self, now: DateTime) -> Option<DateTime> {
        let civil = self.date.unwrap_or(now.date()).to_datetime(self.time.unwrap_or_default());
        if self.date.is_none() && civil > now { civil.checked_sub(1.day()).ok() } else { Some(civil) }
    }
}

pub(crate) fn is_number(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|it| it.is_ascii_digit())
}
