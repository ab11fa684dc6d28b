//! Finds the HTTP/2 frames in the bytes of a connection, and charges the idle ones to its [`Budget`].

use std::time::Duration;

use http2::frame::{HEAD_BYTES, Head, flag, goaway, kind, window_increment};
use http2::{Budget, ConnectionError, FrameLimits, PREFACE};

/// Counts the frames of a connection.
pub struct Traffic {
    protocol: Protocol,
    incoming: Frames,
    outgoing: Frames,
    budget: Budget,
    /// Highest stream ID that the client has used.
    latest: u32,
}

enum Protocol {
    /// Not known yet: so far, this number of bytes agrees with the preface of HTTP/2.
    Beginning(usize),
    Http2,
    Http1,
}

impl Traffic {
    pub fn new(frame_limits: FrameLimits) -> Self {
        Traffic {
            protocol: Protocol::Beginning(0),
            incoming: Frames::default(),
            outgoing: Frames::default(),
            budget: Budget::new(frame_limits),
            latest: 0,
        }
    }

    pub fn is_http1(&self) -> bool {
        matches!(self.protocol, Protocol::Http1)
    }

    /// `now` is the time since the connection began.
    pub fn received(&mut self, mut bytes: &[u8], now: Duration) -> Result<(), ConnectionError> {
        if let Protocol::Beginning(seen) = self.protocol {
            let (expected, taken) = (&PREFACE[seen..], bytes.len().min(PREFACE.len() - seen));
            self.protocol = match bytes[..taken] == expected[..taken] {
                false => Protocol::Http1,
                true if seen + taken < PREFACE.len() => Protocol::Beginning(seen + taken),
                true => Protocol::Http2,
            };
            bytes = &bytes[taken..];
        }
        if !matches!(self.protocol, Protocol::Http2) {
            return Ok(());
        }
        while let Some((head, payload)) = self.incoming.next(&mut bytes) {
            match head.kind {
                kind::HEADERS => self.latest = self.latest.max(head.stream),
                kind::DATA if head.length > 0 || head.has(flag::END_STREAM) => {}
                kind::PING if !head.has(flag::ACK) => self.budget.ping(now)?,
                kind::WINDOW_UPDATE => self.budget.window_update(window_increment(payload), now)?,
                _ => self.budget.spend(now)?,
            }
        }
        Ok(())
    }

    pub fn sent(&mut self, mut bytes: &[u8]) {
        if !matches!(self.protocol, Protocol::Http2) {
            return;
        }
        while let Some((head, _)) = self.outgoing.next(&mut bytes) {
            match head.kind {
                kind::HEADERS => self.budget.responded(0),
                kind::DATA => self.budget.responded(head.length),
                _ => {}
            }
        }
    }

    /// The GOAWAY frame that ends the connection. `None` for HTTP/1, or if another frame has been sent only in part.
    pub fn goaway_frame(&self, error: ConnectionError) -> Option<Vec<u8>> {
        let is_possible = matches!(self.protocol, Protocol::Http2) && self.outgoing.is_between();
        is_possible.then(|| goaway(self.latest, error.code, error.reason))
    }
}

/// The bytes of a payload that are read, which are all of a WINDOW_UPDATE.
const PAYLOAD_BYTES: usize = 4;

/// Finds the frames in bytes that arrive in pieces.
#[derive(Default)]
struct Frames {
    head: [u8; HEAD_BYTES],
    payload: [u8; PAYLOAD_BYTES],
    /// Bytes of the present frame that have arrived.
    seen: usize,
}

impl Frames {
    /// Takes bytes up to the end of a frame, and returns its head and the beginning of its payload.
    fn next(&mut self, bytes: &mut &[u8]) -> Option<(Head, [u8; PAYLOAD_BYTES])> {
        if self.seen < HEAD_BYTES {
            let taken = bytes.split_off(..bytes.len().min(HEAD_BYTES - self.seen))?;
            self.head[self.seen..][..taken.len()].copy_from_slice(taken);
            self.seen += taken.len();
        }
        let offset = self.seen.checked_sub(HEAD_BYTES)?;
        let head = Head::parse(&self.head);
        let taken = bytes.split_off(..bytes.len().min(head.length - offset))?;
        for (kept, byte) in self.payload.iter_mut().skip(offset).zip(taken) {
            *kept = *byte;
        }
        self.seen += taken.len();
        if self.seen < HEAD_BYTES + head.length {
            return None;
        }
        Some((head, std::mem::take(self).payload))
    }

    /// Whether the next byte begins a frame.
    fn is_between(&self) -> bool {
        self.seen == 0
    }
}

#[cfg(test)]
mod tests {
    use http2::ErrorCode;

    use super::*;

    const FRAME_LIMITS: FrameLimits = FrameLimits {
        burst: 10,
        per_sec: 1,
        ping_interval_min: None,
    };
    const NOW: Duration = Duration::ZERO;
    const CALM: ConnectionError = ConnectionError::new(ErrorCode::EnhanceYourCalm, "too_many_idle_frames");

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        [&Head::bytes(payload.len(), kind, flags, stream), payload].concat()
    }

    fn begun(frame_limits: FrameLimits) -> Traffic {
        let mut traffic = Traffic::new(frame_limits);
        traffic.received(PREFACE, NOW).unwrap();
        traffic
    }

    #[test]
    fn idle_frames_are_counted_across_reads() {
        let mut bytes = PREFACE.to_vec();
        for stream in (1..20).step_by(2) {
            bytes.extend(frame(kind::HEADERS, 4, stream, &[0; 50]));
            bytes.extend(frame(kind::DATA, 0, stream, &[0; 20]));
            bytes.extend(frame(kind::DATA, flag::END_STREAM, stream, &[]));
            bytes.extend(frame(kind::PING, 0, 0, &[0; 8]));
        }
        for step in 1..bytes.len() {
            let mut traffic = Traffic::new(FRAME_LIMITS);
            for piece in bytes.chunks(step) {
                assert_eq!(traffic.received(piece, NOW), Ok(()), "in pieces of {step}");
            }
            assert_eq!(traffic.latest, 19);
            assert_eq!(
                traffic.received(&frame(kind::SETTINGS, 0, 0, &[]), NOW),
                Err(CALM)
            );
        }
    }

    #[test]
    fn window_updates_return_what_was_sent() {
        let update = |stream| frame(kind::WINDOW_UPDATE, 0, stream, &1000_u32.to_be_bytes());
        for step in 1..30 {
            let mut traffic = begun(FRAME_LIMITS);
            traffic.sent(&frame(kind::DATA, 0, 1, &[0; 100_000]));
            for piece in [update(0), update(1)].concat().repeat(100).chunks(step) {
                assert_eq!(traffic.received(piece, NOW), Ok(()), "in pieces of {step}");
            }
            assert_eq!(traffic.received(&update(0).repeat(11), NOW), Err(CALM));
        }
    }

    #[test]
    fn early_pings_are_allowed_twice_per_response() {
        let mut traffic = begun(FrameLimits::usual(Some(Duration::from_secs(5))));
        let (ping, pong) = (
            frame(kind::PING, 0, 0, &[0; 8]),
            frame(kind::PING, flag::ACK, 0, &[0; 8]),
        );
        assert_eq!(traffic.received(&[ping.repeat(3), pong].concat(), NOW), Ok(()));
        traffic.sent(&frame(kind::DATA, 0, 1, &[0; 3]));
        assert_eq!(traffic.received(&ping.repeat(3), NOW), Ok(()));
        assert_eq!(traffic.received(&ping, NOW).unwrap_err().reason, "too_many_pings");
    }

    #[test]
    fn goaway_is_sent_only_between_frames() {
        let error = ConnectionError::new(ErrorCode::EnhanceYourCalm, "why");
        let mut traffic = begun(FRAME_LIMITS);
        traffic.received(&frame(kind::HEADERS, 4, 7, &[]), NOW).unwrap();
        traffic.sent(&frame(kind::DATA, 0, 1, &[0; 3])[..10]);
        assert_eq!(traffic.goaway_frame(error), None);
        traffic.sent(&[0, 0]);
        let expected = frame(kind::GOAWAY, 0, 0, b"\0\0\0\x07\0\0\0\x0bwhy");
        assert_eq!(traffic.goaway_frame(error), Some(expected));
    }

    #[test]
    fn http1_connections_have_no_frame_limits() {
        let mut traffic = Traffic::new(FRAME_LIMITS);
        traffic.received(b"PRI", NOW).unwrap();
        traffic
            .received(&b"VATE / HTTP/1.1\r\n".repeat(100), NOW)
            .unwrap();
        assert!(traffic.is_http1());
        assert_eq!(traffic.goaway_frame(CALM), None);
    }
}
