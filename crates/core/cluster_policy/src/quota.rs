//! Decides when to warn of a store that is filling up, and when alarm NOSPACE can be cleared.
//!
//! A member raises the alarm for the whole cluster when its store reaches its quota. The leader then observes
//! the stores of all members, and clears the alarm when every one has had [room](StoreSize::has_room) for
//! some time. A member whose size is unknown may be full, so the alarm stays.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSize {
    pub bytes: u64,
    /// `None` if the store has no limit.
    pub quota_bytes: Option<u64>,
    /// Whether the member's disk counts as full: see [`full_disk`](crate::full_disk).
    #[serde(default)]
    pub is_disk_full: bool,
}

impl StoreSize {
    /// Whether the store is at least a tenth below its quota. With less room, the alarm would soon be raised
    /// again.
    pub fn has_room(&self) -> bool {
        self.quota_bytes.is_none_or(|quota| self.bytes <= quota - quota / 10)
    }
}

/// If two observations are further apart than this, the timer starts again.
const OBSERVATION_GAP_MAX_MS: u64 = 30_000;

/// Measures for how long all members have had room.
#[derive(Debug, Default)]
pub struct RoomTimer {
    /// The times of the first and the latest observation since all members have had room without
    /// interruption.
    observed_ms: Option<(u64, u64)>,
}

impl RoomTimer {
    /// Adds an observation of all members' stores; `None` is an unknown size. Returns whether all of them
    /// have had room for `time_ms`, so that the alarm can be cleared.
    pub fn observe(
        &mut self,
        now_ms: u64,
        time_ms: u64,
        stores: impl IntoIterator<Item = Option<StoreSize>>,
    ) -> bool {
        let have_room = stores.into_iter().all(|store| store.is_some_and(|store| store.has_room()));
        if !have_room {
            self.observed_ms = None;
            return false;
        }

        let since = match self.observed_ms {
            Some((since, last)) if now_ms.saturating_sub(last) <= OBSERVATION_GAP_MAX_MS => since,
            _ => now_ms,
        };
        self.observed_ms = Some((since, now_ms));
        now_ms.saturating_sub(since) >= time_ms
    }
}

/// A member logs a warning when its store reaches each of these percentages of the quota.
const WARNING_PERCENTS: [u64; 2] = [80, 95];
/// A warning can be logged again only after the store has shrunk this many percentage points below the
/// warning's threshold.
const WARNING_RESET_PERCENT: u64 = 10;

/// Decides when a member warns of its growing store.
#[derive(Debug, Default)]
pub struct QuotaWarnings {
    /// The threshold of the last warning that still applies, in percent of the quota, or 0.
    warned_percent: u64,
}

impl QuotaWarnings {
    /// Adds an observation of this member's store. If the store has newly crossed a threshold, returns that
    /// percentage so that the caller can log a warning.
    pub fn observe(&mut self, store: StoreSize) -> Option<u64> {
        let quota = store.quota_bytes.filter(|quota| *quota > 0)?;
        let is_above =
            |percent: u64| u128::from(store.bytes) * 100 >= u128::from(quota) * u128::from(percent);
        let reached = WARNING_PERCENTS.into_iter().rfind(|percent| is_above(*percent)).unwrap_or(0);

        if reached > self.warned_percent {
            self.warned_percent = reached;
            return Some(reached);
        }
        if !is_above(self.warned_percent.saturating_sub(WARNING_RESET_PERCENT)) {
            self.warned_percent = reached;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(bytes: u64) -> StoreSize {
        StoreSize { bytes, quota_bytes: Some(1000), is_disk_full: false }
    }

    const MINUTE: u64 = 60_000;

    /// Returns the time at which the alarm is cleared, if ever. Each observation comes 10 s after the last.
    fn cleared_at(observations: &[&[Option<StoreSize>]]) -> Option<u64> {
        let mut timer = RoomTimer::default();
        let times = (0..).step_by(10_000);
        let mut observed = times.zip(observations);
        observed.find_map(|(now_ms, stores)| {
            timer.observe(now_ms, MINUTE, stores.iter().copied()).then_some(now_ms)
        })
    }

    #[test]
    fn nospace_is_cleared_when_all_members_had_room_for_a_minute() {
        let room: &[_] = &[Some(store(900)), Some(store(0))];
        assert_eq!(cleared_at(&[room; 6]), None);
        assert_eq!(cleared_at(&[room; 7]), Some(MINUTE));
    }

    #[test]
    fn nospace_stays_while_a_member_is_full_or_unknown() {
        let room: &[_] = &[Some(store(900)), Some(store(0))];
        let blocked: [&[_]; 2] = [&[Some(store(0)), Some(store(901))], &[Some(store(0)), None]];
        for blocked in blocked {
            assert_eq!(cleared_at(&[blocked; 20]), None);
            // The minute begins again after it.
            let mut observations = vec![room; 5];
            observations.push(blocked);
            observations.extend([room; 7]);
            assert_eq!(cleared_at(&observations), Some(120_000));
        }
    }

    #[test]
    fn nospace_timer_begins_again_after_a_gap() {
        let mut timer = RoomTimer::default();
        assert!(!timer.observe(0, MINUTE, [Some(store(0))]));
        assert!(!timer.observe(MINUTE, MINUTE, [Some(store(0))]));
        assert!(!timer.observe(MINUTE + 30_000, MINUTE, [Some(store(0))]));
        assert!(timer.observe(2 * MINUTE, MINUTE, [Some(store(0))]));
    }

    #[test]
    fn store_without_quota_always_has_room() {
        let unlimited = StoreSize { bytes: u64::MAX, quota_bytes: None, is_disk_full: false };
        assert!(unlimited.has_room());
        assert_eq!(QuotaWarnings::default().observe(unlimited), None);
    }

    #[test]
    fn quota_warnings_come_once_per_level() {
        let mut warnings = QuotaWarnings::default();
        let sizes = [0, 799, 800, 850, 780, 810, 949, 950, 999, 860, 960, 849, 955, 600, 990];
        let warned = sizes.map(|size| warnings.observe(store(size)).unwrap_or(0));
        assert_eq!(warned, [0, 0, 80, 0, 0, 0, 0, 95, 0, 0, 0, 0, 95, 0, 95]);
    }
}
