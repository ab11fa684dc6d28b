//! Detects a light write load, under which background work uses the disk in small steps.
//!
//! A sync of the raft log waits for the background step in progress, so small steps lower its latency. Under a heavy load,
//! background work needs large steps to keep up. On an idle member, large steps delay no request.

use std::time::{Duration, Instant};

/// Below this many bytes a second in the raft log, the load is light. Rewriting and index checkpoints each write at most
/// as much as clients do, so they keep up with it in small steps.
const LIGHT_BYTES_PER_SECOND: f64 = 2e6;
/// Shortest time over which the load is measured.
const WINDOW: Duration = Duration::from_millis(250);

pub struct WriteLoad {
    window_start: Instant,
    /// Bytes that had been written to the raft log at the start of the window.
    logged_bytes: u64,
    is_light: bool,
}

impl WriteLoad {
    pub fn new(now: Instant) -> Self {
        WriteLoad {
            window_start: now,
            logged_bytes: 0,
            is_light: false,
        }
    }

    /// `logged_bytes`: all that this process has written to the raft log.
    pub fn measure(&mut self, now: Instant, logged_bytes: u64) {
        let window = now - self.window_start;
        if window >= WINDOW {
            let bytes = logged_bytes - self.logged_bytes;
            *self = WriteLoad {
                window_start: now,
                logged_bytes,
                is_light: bytes > 0 && (bytes as f64) < LIGHT_BYTES_PER_SECOND * window.as_secs_f64(),
            };
        }
    }

    /// Whether clients wrote something in the last window, but not much.
    pub fn is_light(&self) -> bool {
        self.is_light
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_load_is_light_between_idle_and_heavy() {
        let start = Instant::now();
        let mut load = WriteLoad::new(start);
        let mut after = |ms, logged_bytes| {
            load.measure(start + Duration::from_millis(ms), logged_bytes);
            load.is_light()
        };
        assert!(!after(250, 0), "idle");
        assert!(after(500, 100_000));
        assert!(after(600, 1_000_000), "the window has not ended");
        assert!(!after(750, 1_000_000), "heavy");
        assert!(after(30_750, 31_000_000), "a longer window allows more bytes");
        assert!(!after(31_000, 31_000_000), "idle again");
    }
}
