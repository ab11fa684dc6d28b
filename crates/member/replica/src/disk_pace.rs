//! Decides how fast background work uses the disk.
//!
//! A sync of the raft log waits for the background step in progress, so small steps lower its latency. Under
//! a heavy load, background work needs large steps to keep up. On an idle member, large steps delay no
//! request. When space is short, freeing it is more important than latency.

use std::time::{Duration, Instant};

/// The load is light if the raft log gets fewer bytes per second than this. Rewriting and index checkpoints
/// each write at most as much as clients do, so small steps keep up with such a load.
const LIGHT_BYTES_PER_SECOND: f64 = 2e6;
/// The load is measured over at least this time.
const WINDOW: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskPace {
    /// The write load is light, so small steps keep up and delay clients least.
    Slow,
    Normal,
    /// The store is near its quota, or the disk is nearly full.
    Urgent,
}

impl DiskPace {
    /// Returns the number of bytes that one step writes and syncs, or reads. The raft log may have to wait
    /// for a whole step, which takes 2 ms for 256 KiB at 125 MB/s.
    pub(crate) fn step_bytes(self) -> u64 {
        match self {
            DiskPace::Slow => 64 << 10,
            DiskPace::Normal | DiskPace::Urgent => 256 << 10,
        }
    }

    /// Returns the pause between two steps of rewriting. It limits background writes to about 5 or 20 MB/s,
    /// unless they are urgent.
    fn step_pause(self) -> Duration {
        match self {
            DiskPace::Slow | DiskPace::Normal => Duration::from_micros(12_500),
            DiskPace::Urgent => Duration::from_micros(250),
        }
    }
}

impl From<DiskPace> for store::Pace {
    fn from(pace: DiskPace) -> Self {
        store::Pace {
            step_bytes: pace.step_bytes(),
            step_pause: pace.step_pause(),
            is_urgent: pace == DiskPace::Urgent,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskUsage {
    /// Total bytes that this process has written to the raft log.
    pub logged_bytes: u64,
    pub store_bytes: u64,
    pub is_disk_nearly_full: bool,
}

/// Chooses the `DiskPace` from the disk usage in the last measurement window.
pub(crate) struct DiskMonitor {
    quota_bytes: Option<u64>,
    window_start: Instant,
    /// The usage at the start of the window.
    usage: DiskUsage,
    is_load_light: bool,
}

impl DiskMonitor {
    pub(crate) fn new(now: Instant, quota_bytes: Option<u64>, usage: DiskUsage) -> Self {
        DiskMonitor { quota_bytes, window_start: now, usage, is_load_light: false }
    }

    /// Takes a new measurement with `measure`, if the current window has ended.
    pub(crate) fn update(&mut self, now: Instant, measure: impl FnOnce() -> DiskUsage) {
        let window = now - self.window_start;
        if window >= WINDOW {
            let usage = measure();
            let bytes = usage.logged_bytes - self.usage.logged_bytes;
            self.is_load_light = bytes > 0 && (bytes as f64) < LIGHT_BYTES_PER_SECOND * window.as_secs_f64();
            (self.window_start, self.usage) = (now, usage);
        }
    }

    pub(crate) fn is_disk_nearly_full(&self) -> bool {
        self.usage.is_disk_nearly_full
    }

    pub(crate) fn pace(&self) -> DiskPace {
        let is_near = |quota| self.usage.store_bytes > quota / 4 * 3;
        if self.is_disk_nearly_full() || self.quota_bytes.is_some_and(is_near) {
            DiskPace::Urgent
        } else if self.is_load_light {
            DiskPace::Slow
        } else {
            DiskPace::Normal
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DiskPace::{Normal, Slow, Urgent};
    use super::*;

    #[test]
    fn disk_pace_is_slow_between_idle_and_heavy_load() {
        let start = Instant::now();
        let mut monitor = DiskMonitor::new(start, None, DiskUsage::default());
        let mut after = |ms, logged_bytes| {
            let usage = DiskUsage { logged_bytes, ..DiskUsage::default() };
            monitor.update(start + Duration::from_millis(ms), || usage);
            monitor.pace()
        };
        assert_eq!(after(250, 0), Normal, "idle");
        assert_eq!(after(500, 100_000), Slow);
        assert_eq!(after(600, 1_000_000), Slow, "the window has not ended");
        assert_eq!(after(750, 1_000_000), Normal, "heavy");
        assert_eq!(after(30_750, 31_000_000), Slow, "a longer window allows more bytes");
        assert_eq!(after(31_000, 31_000_000), Normal, "idle again");
    }

    #[test]
    fn disk_pace_is_urgent_near_the_quota_or_on_a_full_disk() {
        let under_light_load = |quota_bytes, store_bytes, is_disk_nearly_full| {
            let start = Instant::now();
            let mut monitor = DiskMonitor::new(start, quota_bytes, DiskUsage::default());
            monitor.update(start + WINDOW, || DiskUsage {
                logged_bytes: 1,
                store_bytes,
                is_disk_nearly_full,
            });
            monitor.pace()
        };
        assert_eq!(under_light_load(Some(400), 300, false), Slow);
        assert_eq!(under_light_load(Some(400), 301, false), Urgent);
        assert_eq!(under_light_load(None, u64::MAX, false), Slow);
        assert_eq!(under_light_load(None, 0, true), Urgent);
    }
}
