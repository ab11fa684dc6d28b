//! Parses absolute times: dates and times of day. Each word is recognized on its own, so the order of the
//! words does not matter.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ToSpan};

use crate::{FORMS, Zone, named};

const MONTHS: &str = "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";

const ADD_OFFSET: &str = "add the offset, such as +08:00, or UTC";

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
    number(secs).filter(|_| is_number(fraction))
}

#[derive(Default)]
pub(crate) struct TimeParts<'a> {
    /// The day of the week, where 0 is Monday.
    weekday: Option<i8>,
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    days_ago: Option<i8>,
    time: Option<Time>,
    is_afternoon: Option<bool>,
    offset: Option<Offset>,
    /// The name of a time zone, such as `Europe/Berlin`.
    zone: Option<&'a str>,
    /// The abbreviation of a time zone, such as `CET`.
    abbreviation: Option<&'a str>,
}

impl<'a> TimeParts<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let text = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
        let mut parts = TimeParts::default();
        // Skip the monotonic clock reading (`m=+0.123`) that Go appends when it prints a time.
        for word in text.split_whitespace().filter(|word| !word.starts_with("m=")) {
            parts.add_word(word.trim_end_matches(','))?;
        }
        (parts.time.is_some() || parts.day.is_some() || parts.days_ago.is_some()).then_some(parts)
    }

    fn add_word(&mut self, word: &'a str) -> Option<()> {
        let lower = word.to_ascii_lowercase();
        if let Some((before, zone)) = word.strip_suffix(']').and_then(|it| it.split_once('[')) {
            set(&mut self.zone, zone)?;
            return if before.is_empty() { Some(()) } else { self.add_word(before) };
        }
        if word.starts_with(|it: char| it.is_ascii_digit()) {
            return self.add_digits(word);
        }
        if let Some(offset) = offset(&lower) {
            // Allow the same offset twice: Go prints the zone name after the offset, and that name may be the
            // offset again.
            return (*self.offset.get_or_insert(offset) == offset).then_some(());
        }
        if let Some(month) = position(MONTHS, &lower) {
            return set(&mut self.month, month + 1);
        }
        if let Some(weekday) = position(WEEKDAYS, &lower) {
            return set(&mut self.weekday, weekday);
        }
        match lower.as_str() {
            "am" | "pm" => set(&mut self.is_afternoon, lower == "pm"),
            "today" | "yesterday" => set(&mut self.days_ago, i8::from(lower == "yesterday")),
            // A klog line begins with the severity, month and day, as in `I1226`.
            _ if word.starts_with(['I', 'W', 'E', 'F']) && word.len() == 5 && is_number(&word[1..]) => {
                set(&mut self.month, number(&word[1..3])?)?;
                set(&mut self.day, number(&word[3..])?)
            }
            _ if word.starts_with(|it: char| it.is_ascii_uppercase()) && word.contains('/') => {
                set(&mut self.zone, word)
            }
            _ if matches!(word.len(), 3..=5) && word.bytes().all(|it| it.is_ascii_uppercase()) => {
                set(&mut self.abbreviation, word)
            }
            _ => None,
        }
    }

    fn add_digits(&mut self, word: &'a str) -> Option<()> {
        if is_number(word) {
            return match word.len() {
                1 | 2 => set(&mut self.day, number(word)?),
                4 => set(&mut self.year, number(word)?),
                _ => None,
            };
        }
        // Date and time are separated by `T`, or by a colon in web server logs (`26/Dec/2026:14:05:00`).
        let is_separator = |(at, it): &(usize, char)| match it {
            'T' | 't' => word[..*at].ends_with(|it: char| it.is_ascii_digit()),
            ':' => word[..*at].contains('/'),
            _ => false,
        };
        if let Some((at, _)) = word.char_indices().find(is_separator) {
            self.add_date(date(&word[..at])?)?;
            return self.add_time(&word[at + 1..]);
        }
        match date(word) {
            Some(date) => self.add_date(date),
            None if word.contains(':') || word.ends_with(['m', 'M']) => self.add_time(word),
            None => None,
        }
    }

    fn add_date(&mut self, date: Date) -> Option<()> {
        set(&mut self.year, date.year())?;
        set(&mut self.month, date.month())?;
        set(&mut self.day, date.day())
    }

    /// Adds a time of day, and any suffix attached to it, such as `pm` or an offset.
    fn add_time(&mut self, word: &'a str) -> Option<()> {
        let end = word.find(|it: char| !it.is_ascii_digit() && !":.,".contains(it));
        let (time, rest) = word.split_at(end.unwrap_or(word.len()));
        let zero = if time.find(':').unwrap_or(time.len()) == 1 { "0" } else { "" };
        set(&mut self.time, format!("{zero}{time}").parse().ok()?)?;
        if rest.is_empty() { Some(()) } else { self.add_word(rest) }
    }

    fn resolve(&self, now: i64, local: &Zone) -> Result<i64, String> {
        let unknown = |name| format!("this machine does not know the time zone {name:?}; {ADD_OFFSET}");
        let named = self.zone.map(named).transpose();
        let zone = match (self.offset, &named) {
            (Some(offset), _) => TimeZone::fixed(offset),
            (None, Ok(Some(zone))) => zone.clone(),
            (None, Ok(None)) => local.0.clone().map_err(unknown)?,
            (None, Err(name)) => return Err(unknown(name.clone())),
        };
        let now = Timestamp::from_second(now).map_err(|error| error.to_string())?;
        let civil = self.civil(zone.to_datetime(now))?;
        let time = self.in_zone(civil, &zone)?;
        if named.is_ok_and(|named| named.is_some_and(|named| named.to_datetime(time) != civil)) {
            return Err("the offset is not that of the time zone".into());
        }
        Ok(time.as_second())
    }

    fn civil(&self, now: DateTime) -> Result<DateTime, String> {
        let time = self.time_of_day()?;
        let has_passed = |date: &Date| date.to_datetime(time) <= now;
        let days_ago = |days: i8| now.date().checked_sub(days.days()).ok();
        let date = match (self.year, self.month, self.day, self.days_ago) {
            (Some(year), Some(month), Some(day), None) => Date::new(year, month, day).ok(),
            (None, Some(month), Some(day), None) => {
                let dates = [now.year(), now.year() - 1].map(|year| Date::new(year, month, day));
                dates.into_iter().flatten().find(has_passed)
            }
            (None, None, None, Some(_)) if self.time.is_none() => {
                return Err("add the time of day, as in 'yesterday 14:05', or write '24h ago'".into());
            }
            (None, None, None, Some(days)) => days_ago(days),
            (None, None, None, None) => [0, 1].into_iter().filter_map(days_ago).find(has_passed),
            _ => None,
        };
        let date = date.ok_or(FORMS)?;
        if self.weekday.is_some_and(|it| it != date.weekday().to_monday_zero_offset()) {
            return Err(format!("{date} is another day of the week"));
        }
        Ok(date.to_datetime(time))
    }

    fn time_of_day(&self) -> Result<Time, &'static str> {
        let time = self.time.unwrap_or_default();
        match self.is_afternoon {
            None => Ok(time),
            Some(is_afternoon) if (1..=12).contains(&time.hour()) => {
                let hour = time.hour() % 12 + 12 * i8::from(is_afternoon);
                time.with().hour(hour).build().map_err(|_| FORMS)
            }
            Some(_) => Err(FORMS),
        }
    }

    /// Converts a wall-clock time in `zone` to a timestamp. A zone abbreviation such as `CST` is accepted
    /// only if `zone` uses it at that time, because most abbreviations are shared by several zones.
    fn in_zone(&self, civil: DateTime, zone: &TimeZone) -> Result<Timestamp, String> {
        let offsets = match zone.to_ambiguous_timestamp(civil).offset() {
            AmbiguousOffset::Unambiguous { offset } => vec![offset],
            AmbiguousOffset::Fold { before, after } => vec![before, after],
            AmbiguousOffset::Gap { .. } => vec![],
        };
        let abbreviation = self.abbreviation.filter(|_| self.offset.is_none());
        let mut times: Vec<_> = offsets.iter().filter_map(|it| it.to_timestamp(civil).ok()).collect();
        times.retain(|time| abbreviation.is_none_or(|it| zone.to_offset_info(*time).abbreviation() == it));
        match (&times[..], abbreviation) {
            ([time], _) => Ok(*time),
            (_, Some(name)) => {
                Err(format!("{name} is not the local zone, and may stand for several; {ADD_OFFSET}"))
            }
            _ => Err(format!("the clocks were changed at that time; {ADD_OFFSET}")),
        }
    }
}

/// Sets `part` to `value`. Returns `None` if `part` was already set.
fn set<T>(part: &mut Option<T>, value: T) -> Option<()> {
    part.replace(value).is_none().then_some(())
}

/// Parses a date. The form `01/02/2026` is not accepted, because countries differ in which number is the
/// month.
fn date(word: &str) -> Option<Date> {
    let separator = word.chars().find(|it| "-/.".contains(*it));
    let [year, month, day] = match (separator, &Vec::from_iter(word.split(separator.unwrap_or('-')))[..]) {
        (None, _) if word.len() == 8 && is_number(word) => [&word[..4], &word[4..6], &word[6..]],
        (_, &[year, month, day]) if year.len() == 4 => [year, month, day],
        (_, &[day, month, year]) if year.len() == 4 && (separator == Some('.') || !is_number(month)) => {
            [year, month, day]
        }
        _ => return None,
    };
    let month = number(month).or_else(|| Some(position(MONTHS, &month.to_ascii_lowercase())? + 1))?;
    Date::new(number(year)?, month, number(day)?).ok()
}

/// Parses `z`, `utc`, `+08`, `-05:00` or `gmt+0100`. `utc+8` is not accepted, because in the `TZ` variable it
/// means 8 hours behind UTC.
fn offset(word: &str) -> Option<Offset> {
    if matches!(word, "z" | "utc" | "gmt") {
        return Some(Offset::UTC);
    }
    let word = word.strip_prefix("utc").or(word.strip_prefix("gmt")).unwrap_or(word);
    let sign = if word.starts_with('-') { -1 } else { 1 };
    let digits = word.strip_prefix(['+', '-'])?.replace(':', "");
    let packed: i32 = number(&format!("{digits:0<6}")).filter(|_| matches!(digits.len(), 2 | 4 | 6))?;
    let [hours, minutes, secs] = [10_000, 100, 1].map(|unit| packed / unit % 100);
    Offset::from_seconds(sign * (3600 * hours + 60 * minutes + secs)).ok()
}

/// Returns the index of the first name in the space-separated `names` that begins with `word`. `word` needs
/// at least three letters.
fn position(names: &str, word: &str) -> Option<i8> {
    names.split(' ').position(|name| word.len() >= 3 && name.starts_with(word)).map(|it| it as i8)
}

fn is_number(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|it| it.is_ascii_digit())
}

fn number<T: std::str::FromStr>(word: &str) -> Option<T> {
    word.parse().ok().filter(|_| is_number(word))
}
