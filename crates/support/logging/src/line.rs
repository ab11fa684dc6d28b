//! Formats log lines. See [`fields`](crate::fields) for the values that a field can have.

use std::fmt::{self, Write as _};
use std::sync::LazyLock;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tracing::Event;
use tracing::field::{Field, Visit};

use crate::fields::JSON_MARK;

/// The time zone of the log's timestamps. It is loaded when a log is created, because the process may later
/// lose access to the time zone files.
pub(crate) static ZONE: LazyLock<TimeZone> = LazyLock::new(TimeZone::system);

/// Formats the `caller` field from the last two path components other than `src`, and the line number:
/// `ports/serve.rs:139`.
pub(crate) fn source_location(file: &str, line: u32) -> String {
    let mut parts: Vec<_> = file.split('/').filter(|part| *part != "src").collect();
    let last = parts.split_off(parts.len().saturating_sub(2));
    format!("{}:{line}", last.join("/"))
}

#[derive(Default)]
pub struct Line {
    /// The value of the event's `level` field, which overrides the event's `tracing` level.
    pub level: Option<String>,
    message: String,
    logger: Option<String>,
    caller: String,
    /// The other fields as JSON: `"key":value`, separated by commas.
    members: String,
}

impl Line {
    pub fn of(event: &Event<'_>) -> Self {
        let metadata = event.metadata();
        let mut line = Line {
            caller: source_location(metadata.file().unwrap_or(""), metadata.line().unwrap_or(0)),
            ..Line::default()
        };
        event.record(&mut line);
        line
    }

    /// Formats the line as JSON. `now` is the time since 1970.
    pub fn json(&self, level: &str, now: Duration) -> String {
        let mut line = format!("{{\"level\":\"{level}\",\"ts\":\"{}\"", timestamp_in(&ZONE, now));
        if let Some(logger) = &self.logger {
            let _ = write!(line, ",\"logger\":{}", quoted(logger));
        }
        let _ = write!(line, ",\"caller\":{},\"msg\":{}", quoted(&self.caller), quoted(&self.message));
        if !self.members.is_empty() {
            let _ = write!(line, ",{}", self.members);
        }
        line.push_str("}\n");
        line
    }

    /// Formats the line for people, in columns. `now` is the time since 1970.
    pub fn console(&self, level: &str, now: Duration) -> String {
        let mut line = format!("{}\t{level}\t", timestamp_in(&ZONE, now));
        if let Some(logger) = &self.logger {
            let _ = write!(line, "{logger}\t");
        }
        let _ = write!(line, "{}\t{}", self.caller, self.message.replace('\n', "\\n"));
        if !self.members.is_empty() {
            let _ = write!(line, "\t{{{}}}", spaced(&self.members));
        }
        line.push('\n');
        line
    }

    /// Adds a field. The value must be JSON.
    pub fn add(&mut self, name: &str, value: impl fmt::Display) {
        let comma = if self.members.is_empty() { "" } else { "," };
        let _ = write!(self.members, "{comma}{}:{value}", quoted(name));
    }

    fn add_text(&mut self, name: &str, text: &str) {
        match (name, text.strip_prefix(JSON_MARK)) {
            ("message", _) => self.message = text.to_owned(),
            ("level", _) => self.level = Some(text.to_owned()),
            ("logger", _) => self.logger = Some(text.to_owned()),
            ("caller", _) => self.caller = text.to_owned(),
            ("fields", Some(object)) => self.add_members(object),
            (_, Some(json)) => self.add(name, json),
            (_, None) => self.add(name, quoted(text)),
        }
    }

    /// Adds the members of a JSON object as fields of the line.
    fn add_members(&mut self, object: &str) {
        let members = object.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        let comma = if self.members.is_empty() { "" } else { "," };
        match members {
            Some("") => {}
            Some(members) => self.members += &format!("{comma}{members}"),
            None => self.add("fields", object),
        }
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add_text(field.name(), &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_text(field.name(), value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field.name(), value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field.name(), value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field.name(), value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        if value.is_finite() {
            self.add(field.name(), value)
        } else {
            self.add_text(field.name(), &value.to_string())
        }
    }
}

/// Adds a space after each comma and colon, as zap does on the console.
fn spaced(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    let (mut in_string, mut escaped) = (false, false);
    for character in json.chars() {
        text.push(character);
        match character {
            '"' if !escaped => in_string = !in_string,
            ',' | ':' if !in_string => text.push(' '),
            _ => {}
        }
        escaped = character == '\\' && !escaped;
    }
    text
}

fn quoted(text: &str) -> String {
    harmless_json(&text)
}

/// Encodes `value` as JSON, and additionally escapes characters that JSON allows in strings but that
/// terminals interpret or some readers treat as line breaks.
pub fn harmless_json(value: &impl serde::Serialize) -> String {
    let json = serde_json::to_string(value).unwrap_or_default();
    let is_special =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if !json.contains(is_special) {
        return json;
    }
    json.chars()
        .map(|c| if is_special(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() })
        .collect()
}

/// Formats a time since 1970 in UTC.
pub fn timestamp(since_epoch: Duration) -> String {
    timestamp_in(&TimeZone::UTC, since_epoch)
}

/// Formats a time since 1970 as in etcd's log: the local time, followed by `Z` or an offset such as `+0800`.
fn timestamp_in(zone: &TimeZone, since_epoch: Duration) -> String {
    let time = Timestamp::UNIX_EPOCH.checked_add(since_epoch).unwrap_or(Timestamp::MAX);
    if zone.to_offset(time).seconds() == 0 {
        return format!("{time:.6}");
    }
    time.to_zoned_datetime(zone.clone()).strftime("%Y-%m-%dT%H:%M:%S%.6f%z").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_escapes_characters_that_terminals_obey() {
        assert_eq!(quoted("é\x1b\u{9b}\u{202e}"), r#""é\u001b\u009b\u202e""#);
    }

    #[test]
    fn log_timestamp_has_microseconds() {
        for (seconds, micros, text) in [
            (0, 0, "1970-01-01T00:00:00.000000Z"),
            (951_782_399, 7, "2000-02-28T23:59:59.000007Z"),
            (951_782_400, 0, "2000-02-29T00:00:00.000000Z"),
            (1_795_340_174, 893_646, "2026-11-22T09:36:14.893646Z"),
            (4_107_542_400, 0, "2100-03-01T00:00:00.000000Z"),
        ] {
            assert_eq!(timestamp(Duration::new(seconds, micros * 1000)), text);
        }
    }
}
