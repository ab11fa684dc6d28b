//! Parses and formats times: ISO 8601, times of day, Unix timestamps and ages such as `10m ago`. A
//! [`timeline`] maps revisions to times.
//!
//! A time without an offset is in this machine's time zone, or in the zone that `TZ` names. Ambiguous text is
//! refused, and so is a time in a zone whose rules this machine does not have.

mod absolute;
mod relative;
pub mod timeline;
mod unquoted;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

pub use unquoted::may_continue;

const FORMS: &str = "write 2026-12-26T14:05:00Z, '2026-12-26 14:05', 14:05 or '10m ago'";
const DAY_SECS: u64 = 24 * 3600;

/// Converts `time` to whole seconds since 1970.
pub fn secs(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64)
}

/// [`Zone::parse`] in the local zone.
pub fn parse(text: &str, now: SystemTime) -> Result<i64, String> {
    Zone::local().parse(text, secs(now))
}

/// [`Zone::format`] in the local zone.
pub fn format(secs: i64) -> String {
    Zone::local().format(secs)
}

/// Formats the time from `secs` to `now`, rounded down, such as `3 hours ago`.
pub fn age(secs: i64, now: i64) -> String {
    let age = now.saturating_sub(secs).max(0);
    let units = [(DAY_SECS as i64, "day"), (3600, "hour"), (60, "minute")];
    let (length, unit) = units.into_iter().find(|(length, _)| age >= 2 * length).unwrap_or((1, "second"));
    format!("{} {unit}{} ago", age / length, if age == 1 { "" } else { "s" })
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

/// The time zone for times that do not name their own. `Err` holds the name of a zone whose rules this
/// machine does not have.
#[derive(Clone, Debug)]
pub struct Zone(Result<TimeZone, String>);

impl Zone {
    pub fn local() -> Zone {
        Zone(TimeZone::try_system().or_else(|_| match std::env::var_os("TZ") {
            Some(name) => named(&name.to_string_lossy()),
            None => Ok(TimeZone::UTC),
        }))
    }

    /// Returns the fixed zone `secs` seconds east of UTC, or `None` if the offset is out of range.
    pub fn east_of_utc(secs: i32) -> Option<Zone> {
        Some(Zone(Ok(TimeZone::fixed(Offset::from_seconds(secs).ok()?))))
    }

    /// Parses a time into seconds since 1970. A time without a date means its most recent occurrence before
    /// `now`.
    pub fn parse(&self, text: &str, now: i64) -> Result<i64, String> {
        let secs = match relative::parse(text) {
            Some(ago) => Ok(now.saturating_sub_unsigned(ago.as_secs())),
            None => absolute::parse(text.trim(), now, self),
        };
        let secs = secs.and_then(|secs| (secs > 0).then_some(secs).ok_or("it is before 1970".to_owned()));
        secs.map_err(|why| format!("invalid time {text:?}: {why}"))
    }

    /// Formats `secs` with the zone's offset, in a form that [`parse`] accepts. Uses UTC if the zone is not
    /// known.
    pub fn format(&self, secs: i64) -> String {
        match Timestamp::from_second(secs) {
            Ok(time) => time
                .to_zoned_datetime(self.0.clone().unwrap_or(TimeZone::UTC))
                .strftime("%Y-%m-%dT%H:%M:%S%:z")
                .to_string(),
            Err(_) => format!("{secs} s after 1970"),
        }
    }
}

/// Looks up a time zone by name. UTC and its aliases work even without a time zone database.
fn named(name: &str) -> Result<TimeZone, String> {
    if ["UTC", "GMT", "Etc/UTC", "Etc/GMT"].contains(&name.trim_start_matches(':')) {
        return Ok(TimeZone::UTC);
    }
    TimeZone::get(name).map_err(|_| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Saturday, 2026-12-26T14:10:00+01:00.
    const NOW: i64 = 1_798_290_600;
    const DAY: i64 = DAY_SECS as i64;

    fn zone() -> Zone {
        Zone(Ok(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()))
    }

    #[test]
    fn time_is_parsed_as_people_type_it() {
        assert_eq!(zone().format(NOW), "2026-12-26T14:10:00+01:00");
        for (text, ago) in [
            ("2026-12-26 14:05", 300),
            ("2026-12-26", 51_000),
            ("14:05", 300),
            ("14:09:59", 1),
            ("9:10", 18_000),
            ("14:11", 86_340),
            ("13:05 UTC", 300),
            ("15:05+02:00", 300),
            ("now", 0),
            ("10m", 600),
            ("-10m", 600),
            ("100s", 100),
            ("10m ago", 600),
            ("10 minutes ago", 600),
            ("3 Seconds Ago", 3),
            ("1 hour 30 min ago", 5400),
            ("1.5h ago", 5400),
            ("1d1h ago", 90_000),
            ("1 week ago", 7 * DAY),
        ] {
            assert_eq!(zone().parse(text, NOW), Ok(NOW - ago), "{text}");
        }
    }

    #[test]
    fn time_is_parsed_as_programs_print_it() {
        for text in [
            "2026-12-26T14:05:00+01:00",
            "2026-12-26T13:05:00.9Z",
            "20261226T130500Z",
            "2026-12-26T21:05:00.123+0800",
            "2026-12-26T13:05:00[UTC]",
            "2026-12-26 13:05 UTC",
            "2026-12-26 08:05:00 -0500",
            "2026-12-26 14:05:00,123",
            "2026/12/26 14:05:00",
            "2026-12-26T13:05:00.123456Z",
            "1798290300",
            "@1798290300",
            "1798290300.25",
            "1798290300250",
        ] {
            assert_eq!(zone().parse(text, NOW), Ok(NOW - 300), "{text}");
        }
        let [summer, winter] =
            ["+02:00", "+01:00"].map(|offset| zone().parse(&format!("2026-10-25 02:30{offset}"), NOW));
        assert_eq!(winter.unwrap() - summer.unwrap(), 3600);
    }

    #[test]
    fn time_in_another_form_is_refused_with_the_forms_to_write() {
        for text in [
            "2:05 pm",
            "2pm",
            "12:10 AM",
            "yesterday 14:10",
            "26.12.2026 14:05",
            "an hour ago",
            "1.5d ago",
            "1,500s",
            "+10m",
            "20261226",
            "14:05 CET",
            "14:05 UTC+8",
            "14:05 Europe/Berlin",
            "14:05:00 ago",
            "2026-12-26 21:05:00.123456 +0800 CST m=+0.000012",
            "2026-12-26 16:05:00 +0300 +03",
            "Sat Dec 26 14:05:00 CET 2026",
            "Sat, 26 Dec 2026 13:05:00 +0000",
            "Dec 26 14:05:00",
            "I1226 14:05:00.123456",
            "[26/Dec/2026:13:05:00 +0000]",
        ] {
            assert_eq!(zone().parse(text, NOW), Err(format!("invalid time {text:?}: {FORMS}")));
        }
    }

    #[test]
    fn time_that_is_unclear_is_refused() {
        for text in [
            "",
            "14",
            "1405",
            "25:00",
            "13:00 pm",
            "ago",
            "yesterday",
            "1 month ago",
            "01/02/2026",
            "14:05 CST",
            "14:05 CEST",
            "14:05 15:05",
            "Fri Dec 26 14:05:00 2026",
            "2026-10-25 02:30",
            "2026-03-29 02:30",
            "2026-12-26T14:05:00[Europe/Berlinn]",
            "2026-12-26T14:05:00+01:00[UTC]",
            "2026-12-26 14:05 +0100 UTC",
            "99999d ago",
            "1e99h ago",
            "十二:05",
            "-",
        ] {
            assert!(zone().parse(text, NOW).is_err(), "{text}");
        }
    }

    #[test]
    fn time_in_an_unknown_zone_needs_its_offset() {
        let unknown = Zone(named("Asia/Taipeh"));
        assert!(unknown.parse("14:05", NOW).unwrap_err().contains("Asia/Taipeh"));
        for text in ["5m ago", "21:05+08:00", "21:05 +08:00", "13:05 UTC", "2026-12-26T13:05:00Z"] {
            assert_eq!(unknown.parse(text, NOW), Ok(NOW - 300), "{text}");
        }
    }

    #[test]
    fn age_is_parsed_as_it_is_printed() {
        for ago in [0, 1, 119, 120, 7200, 3 * DAY] {
            assert_eq!(zone().parse(&age(NOW - ago, NOW), NOW), Ok(NOW - ago));
        }
    }

    #[test]
    fn age_is_rounded_down_to_a_unit_that_it_has_twice() {
        let ages = [1, 119, 150, 7200, 3 * DAY].map(|ago| age(NOW - ago, NOW));
        let expected = ["1 second ago", "119 seconds ago", "2 minutes ago", "2 hours ago", "3 days ago"];
        assert_eq!(ages, expected);
    }
}
