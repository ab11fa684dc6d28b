//! A connection's budget for "idle" frames, which carry no request content.
//!
//! Pings, settings, priorities, window updates, resets, empty data frames and requests that the server has to
//! reset cost their sender nothing, but make the receiver work or respond. Each is therefore charged to a
//! budget. The budget refills with time and with each response frame, so a client that makes requests may
//! ping and cancel calls freely. Window updates that only acknowledge data the server has sent are free,
//! however small they are. A flood ends the connection (CVE-2019-9512 and similar ones; rapid reset,
//! CVE-2023-44487).

use std::time::Duration;

use crate::frame::{ConnectionError, ErrorCode};

/// The rate limit for idle frames: those without request content, such as pings and resets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameLimits {
    /// The capacity of the budget, in frames. It must be large, because a client that cancels thousands of
    /// calls sends one frame for each.
    pub burst: u32,
    /// Frames that are added to the budget every second.
    pub per_sec: u32,
    /// Minimum time between two pings, if there is a limit: `--grpc-keepalive-min-time`.
    pub ping_interval_min: Option<Duration>,
}

impl FrameLimits {
    /// Default limits, which normal clients do not reach. As in etcd, the time between pings is checked only
    /// if `ping_interval_min` is set.
    pub fn usual(ping_interval_min: Option<Duration>) -> Self {
        FrameLimits { burst: 20_000, per_sec: 1_000, ping_interval_min }
    }
}

/// The number of pings that may violate `ping_interval_min` since the last response frame, as in etcd.
const EARLY_PINGS_MAX: u32 = 2;

/// The number of frames that each response frame adds to the budget. The client may react to a response frame
/// with two window updates and a ping.
const FRAMES_PER_RESPONSE: u32 = 3;

/// Each response byte is charged to two flow-control windows: its stream's and the connection's.
const WINDOWS: u64 = 2;

/// Counts the idle frames, such as pings and resets, that a client may still send. In the methods, `now` is
/// the time since an arbitrary fixed instant.
#[derive(Debug)]
pub(crate) struct Budget {
    limits: FrameLimits,
    left: u32,
    refilled: Duration,
    /// Bytes that responses have consumed from the client's windows, and that no window update has returned
    /// yet.
    unreturned: u64,
    last_ping: Option<Duration>,
    early_pings: u32,
}

impl Budget {
    pub(crate) fn new(limits: FrameLimits) -> Self {
        Budget {
            limits,
            left: limits.burst,
            refilled: Duration::ZERO,
            unreturned: 0,
            last_ping: None,
            early_pings: 0,
        }
    }

    pub(crate) fn spend(&mut self, now: Duration) -> Result<(), ConnectionError> {
        self.spend_many(1, now)
    }

    pub(crate) fn spend_many(&mut self, frames: u32, now: Duration) -> Result<(), ConnectionError> {
        if self.left < frames {
            let passed = now.saturating_sub(self.refilled).as_secs_f64();
            self.refilled = now;
            self.earn((passed * f64::from(self.limits.per_sec)) as u32);
        }
        self.left = self
            .left
            .checked_sub(frames)
            .ok_or(ConnectionError::new(ErrorCode::EnhanceYourCalm, "too_many_idle_frames"))?;
        Ok(())
    }

    fn earn(&mut self, frames: u32) {
        self.left = self.left.saturating_add(frames).min(self.limits.burst);
    }

    pub(crate) fn window_update(&mut self, increment: u32, now: Duration) -> Result<(), ConnectionError> {
        match self.unreturned.checked_sub(increment.into()) {
            Some(rest) if increment > 0 => {
                self.unreturned = rest;
                Ok(())
            }
            _ => self.spend(now),
        }
    }

    pub(crate) fn ping(&mut self, now: Duration) -> Result<(), ConnectionError> {
        self.spend(now)?;
        let Some(interval) = self.limits.ping_interval_min else {
            return Ok(());
        };
        let is_early = self.last_ping.is_some_and(|last| now < last + interval);
        self.last_ping = Some(now);
        self.early_pings += u32::from(is_early);
        if self.early_pings > EARLY_PINGS_MAX {
            // grpc-go clients recognize this text, and then ping less often.
            Err(ConnectionError::new(ErrorCode::EnhanceYourCalm, "too_many_pings"))
        } else {
            Ok(())
        }
    }

    /// Records that a response frame with `data_bytes` of data was sent. Also resets the count of early
    /// pings, because clients may ping after each frame to measure the round trip.
    pub(crate) fn responded(&mut self, data_bytes: usize) {
        self.unreturned += WINDOWS * data_bytes as u64;
        self.earn(FRAMES_PER_RESPONSE);
        (self.last_ping, self.early_pings) = (None, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: FrameLimits =
        FrameLimits { burst: 10, per_sec: 5, ping_interval_min: Some(Duration::from_secs(5)) };

    #[test]
    fn frame_limits_refill_with_time_and_responses() {
        let mut budget = Budget::new(LIMITS);
        let now = Duration::from_secs(1);
        (0..10).for_each(|_| budget.spend(Duration::ZERO).unwrap());
        assert!(budget.spend(Duration::ZERO).is_err());
        (0..5).for_each(|_| budget.spend(now).unwrap());
        assert!(budget.spend(now).is_err());
        budget.responded(0);
        (0..3).for_each(|_| budget.spend(now).unwrap());
        assert!(budget.spend(now).is_err());
    }

    #[test]
    fn window_updates_are_free_while_they_return_what_was_sent() {
        let mut budget = Budget::new(LIMITS);
        budget.responded(1000);
        let mut update = |increment| budget.window_update(increment, Duration::ZERO);
        (0..2000 + LIMITS.burst).for_each(|_| update(1).unwrap());
        assert!(update(1).is_err());
    }

    #[test]
    fn ping_limits_end_a_connection_that_only_pings() {
        let mut budget = Budget::new(LIMITS);
        let at = |secs| Duration::from_secs(secs);
        for secs in [0, 5, 10, 11, 12] {
            budget.ping(at(secs)).unwrap();
        }
        assert_eq!(budget.ping(at(13)).unwrap_err().reason, "too_many_pings");
        budget.responded(0);
        budget.ping(at(14)).unwrap();
    }
}
