//! Parses and enforces the `grpc-timeout` header.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::HeaderMap;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

/// The valid lengths of a `grpc-timeout` value: one to eight digits, plus the unit.
const TEXT_BYTES: std::ops::RangeInclusive<usize> = 2..=9;

/// The deadline of a call. Its timer is created when the call first has to wait.
pub(crate) struct Deadline {
    at: Instant,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Clone for Deadline {
    fn clone(&self) -> Self {
        Deadline { at: self.at, timer: None }
    }
}

impl Deadline {
    /// Reads the deadline from a request's `grpc-timeout` header. If the header is repeated, the last value
    /// wins.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Self>, String> {
        let mut timeout = None;
        for value in headers.get_all("grpc-timeout") {
            timeout = Some(parse(&String::from_utf8_lossy(value.as_bytes()))?);
        }
        // A deadline too far away for the clock to represent is treated as no deadline.
        let at = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        Ok(at.map(|at| Deadline { at, timer: None }))
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.at <= Instant::now()
    }

    /// Whether the deadline has passed. If not, the task will be woken at the deadline.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(self.at)));
        matches!(timer.as_mut().poll(context), Poll::Ready(()))
    }
}

/// Parses the value of a `grpc-timeout` header. Returns `None` if it is malformed.
pub fn parse_timeout(value: &[u8]) -> Option<Duration> {
    parse(std::str::from_utf8(value).ok()?).ok()
}

/// The status of a call whose deadline has passed.
pub fn exceeded() -> Status {
    let mut status = Status::deadline_exceeded("context deadline exceeded");
    // Set a source to mark this as a transport error. The server counts a status without a source as an
    // invalid request from the client.
    status.set_source(Arc::new(io::Error::from(io::ErrorKind::TimedOut)));
    status
}

/// Parses a timeout such as `250m`, which is 250 ms. The errors have grpc-go's messages.
fn parse(text: &str) -> Result<Duration, String> {
    if text.len() < *TEXT_BYTES.start() {
        return Err(format!("transport: timeout string is too short: {text:?}"));
    }
    if text.len() > *TEXT_BYTES.end() {
        return Err(format!("transport: timeout string is too long: {text:?}"));
    }
    let unit: fn(u64) -> Duration = match text.as_bytes().last() {
        Some(b'H') => |count| Duration::from_secs(count * 3600),
        Some(b'M') => |count| Duration::from_secs(count * 60),
        Some(b'S') => Duration::from_secs,
        Some(b'm') => Duration::from_millis,
        Some(b'u') => Duration::from_micros,
        Some(b'n') => Duration::from_nanos,
        _ => return Err(format!("transport: timeout unit is not recognized: {text:?}")),
    };
    let digits = &text[..text.len() - 1];
    match digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse()) {
        Some(Ok(count)) => Ok(unit(count)),
        _ => Err(format!("strconv.ParseUint: parsing {digits:?}: invalid syntax")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_has_up_to_eight_digits_and_a_unit() {
        for (text, time) in [
            ("250m", Duration::from_millis(250)),
            ("0S", Duration::ZERO),
            ("99999999H", Duration::from_secs(99_999_999 * 3600)),
            ("2M", Duration::from_secs(120)),
            ("7u", Duration::from_micros(7)),
            ("8n", Duration::from_nanos(8)),
        ] {
            assert_eq!(parse(text), Ok(time), "{text}");
        }
        for (text, problem) in [
            ("", "transport: timeout string is too short: \"\""),
            ("S", "transport: timeout string is too short: \"S\""),
            ("123456789S", "transport: timeout string is too long: \"123456789S\""),
            ("10", "transport: timeout unit is not recognized: \"10\""),
            ("1s", "transport: timeout unit is not recognized: \"1s\""),
            ("1\u{e4}", "transport: timeout unit is not recognized: \"1\u{e4}\""),
            ("-1S", "strconv.ParseUint: parsing \"-1\": invalid syntax"),
            ("+1S", "strconv.ParseUint: parsing \"+1\": invalid syntax"),
            ("1.5S", "strconv.ParseUint: parsing \"1.5\": invalid syntax"),
        ] {
            assert_eq!(parse(text), Err(problem.to_owned()), "{text}");
        }
    }
}
