//! Times as people type and read them. A time without an offset is in the zone of this machine, or in that of `TZ`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, civil};

const FORMS: &str = "write 2026-12-26T14:05:00Z, '2026-12-26 14:05', 14:05 or '10m ago'";
const DAY_SECS: u64 = 24 * 3600;

/// Whole seconds since 1970.
pub fn secs(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs() as i64)
}

/// Returns seconds since 1970. A time of day is the last one that has passed.
pub fn parse(text: &str, now: SystemTime) -> Result<i64, String> {
    parse_in(text.trim(), secs(now), &TimeZone::system())
        .map_err(|why| format!("invalid time {text:?}: {why}"))
}

/// The local time with its offset, in a form that [`parse`] accepts.
pub fn format(secs: i64) -> String {
    format_in(secs, &TimeZone::system())
}

/// Parses a duration in Go's syntax, which may begin with days: `7d`, `1d12h`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let Some((days, rest)) = text.split_once('d') else {
        return types::go::parse_duration(text);
    };
    let days: u32 = days.parse().map_err(|_| format!("invalid duration {text:?}"))?;
    let rest = types::go::parse_duration(if rest.is_empty() { "0" } else { rest })?;
    Ok(Duration::from_secs(u64::from(days) * DAY_SECS) + rest)
}

fn format_in(secs: i64, zone: &TimeZone) -> String {
    match Timestamp::from_second(secs) {
        Ok(time) => time
            .to_zoned(zone.clone())
            .strftime("%Y-%m-%dT%H:%M:%S%:z")
            .to_string(),
        Err(_) => format!("{secs} s after 1970"),
    }
}

fn parse_in(text: &str, now: i64, zone: &TimeZone) -> Result<i64, String> {
    let secs = if let Some(ago) = text.strip_suffix("ago") {
        let ago = parse_ago(ago).ok_or(FORMS)?;
        now.saturating_sub_unsigned(ago.as_secs())
    } else if let Ok(time) = with_bare_offset(text).parse::<Timestamp>() {
        time.as_second()
    } else if text.contains('-') {
        local(text.parse().map_err(|_| FORMS)?, zone)?
    } else {
        last_passed(time_of_day(text).ok_or(FORMS)?, now, zone)?
    };
    (secs > 0).then_some(secs).ok_or("it is before 1970".to_owned())
}

/// Accepts `10m` as well as `10 minutes` and `2 days`.
fn parse_ago(text: &str) -> Option<Duration> {
    let mut text = text.replace(' ', "");
    for (word, unit) in [
        ("second", "s"),
        ("sec", "s"),
        ("minute", "m"),
        ("min", "m"),
        ("hour", "h"),
        ("day", "d"),
    ] {
        text = text.replace(&format!("{word}s"), unit).replace(word, unit);
    }
    parse_duration(&text).ok()
}

/// Joins a zone that follows a space to the time, as in the output of `date`.
fn with_bare_offset(text: &str) -> String {
    text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-")
}

/// A number alone is more likely a revision than an hour.
fn time_of_day(text: &str) -> Option<civil::Time> {
    let is_plain = text.contains(':') && text.chars().all(|it| it.is_ascii_digit() || it == ':');
    let zero = if text.find(':') == Some(1) { "0" } else { "" };
    format!("{zero}{text}").parse().ok().filter(|_| is_plain)
}

fn last_passed(time: civil::Time, now: i64, zone: &TimeZone) -> Result<i64, String> {
    let now = zone.to_datetime(Timestamp::from_second(now).map_err(|error| error.to_string())?);
    let day = match time <= now.time() {
        true => now.date(),
        false => now.date().yesterday().map_err(|error| error.to_string())?,
    };
    local(day.to_datetime(time), zone)
}

fn local(time: civil::DateTime, zone: &TimeZone) -> Result<i64, String> {
    let time = zone.to_ambiguous_timestamp(time);
    match time.offset() {
        AmbiguousOffset::Unambiguous { .. } => time
            .compatible()
            .map(Timestamp::as_second)
            .map_err(|error| error.to_string()),
        _ => Err("the clocks were changed at that time; add the offset, such as +01:00".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-26T14:10:00+01:00.
    const NOW: i64 = 1_798_290_600;

    fn zone() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    #[test]
    fn time_is_parsed_as_people_type_it() {
        assert_eq!(format_in(NOW, &zone()), "2026-12-26T14:10:00+01:00");
        for (text, ago) in [
            ("2026-12-26T14:05:00+01:00", 300),
            ("2026-12-26T13:05:00.9Z", 300),
            ("2026-12-26 13:05 UTC", 300),
            ("2026-12-26 08:05:00 -0500", 300),
            ("2026-12-26 14:05", 300),
            ("2026-12-26", 51_000),
            ("14:05", 300),
            ("14:09:59", 1),
            ("9:10", 18_000),
            ("14:11", 86_340),
            ("10m ago", 600),
            ("10 minutes ago", 600),
            ("1d1h ago", 90_000),
        ] {
            assert_eq!(parse_in(text, NOW, &zone()), Ok(NOW - ago), "{text}");
        }
    }

    #[test]
    fn time_that_is_unclear_is_refused() {
        for text in [
            "",
            "14",
            "1405",
            "25:00",
            "14:05+02:00",
            "10m",
            "ago",
            "2026-10-25 02:30",
            "2026-03-29 02:30",
            "99999d ago",
        ] {
            assert!(parse_in(text, NOW, &zone()).is_err(), "{text}");
        }
    }
}
