//! Measures a member's own disk latency, and the pauses of its process.

use consensus::Append;

use super::HandoverConfig;
use super::samples::{Samples, median};

/// At most this many appends are timed in a period.
pub(super) const TIMED_APPENDS_PER_PERIOD: u64 = 16;

pub(super) struct LocalTimes {
    period_ms: u64,
    tick_ms: u64,
    appends: Samples,
    /// The number of the append that is being timed, and when it began.
    timed_append: Option<(u64, u64)>,
    next_timing_ms: u64,
    /// When the oldest unfinished append began. A disk can hang in any append, not only in a timed one.
    waiting_since_ms: Option<u64>,
    last_tick_ms: Option<u64>,
    /// By how much each late tick was late.
    pauses: Samples,
    starved_ms: u64,
}

impl LocalTimes {
    pub(super) fn new(config: HandoverConfig, tick_ms: u64) -> Self {
        LocalTimes {
            period_ms: config.period_ms,
            tick_ms,
            appends: Samples::default(),
            timed_append: None,
            next_timing_ms: 0,
            waiting_since_ms: None,
            last_tick_ms: None,
            pauses: Samples::default(),
            starved_ms: 0,
        }
    }

    pub(super) fn appending(&mut self, now_ms: u64, append: &Append) {
        self.waiting_since_ms.get_or_insert(now_ms);
        if !append.entries.is_empty() && self.timed_append.is_none() && now_ms >= self.next_timing_ms {
            self.next_timing_ms = now_ms + self.period_ms / TIMED_APPENDS_PER_PERIOD;
            self.timed_append = Some((append.number, now_ms));
        }
    }

    pub(super) fn persisted(&mut self, now_ms: u64, number: u64, next_since_ms: Option<u64>) {
        self.waiting_since_ms = next_since_ms;
        if let Some((_, began_ms)) = self.timed_append.take_if(|(timed, _)| *timed <= number) {
            self.appends.push(now_ms, now_ms - began_ms);
        }
    }

    /// Returns by how much this tick is late.
    pub(super) fn tick(&mut self, now_ms: u64) -> u64 {
        let due_ms = self.last_tick_ms.replace(now_ms).map_or(now_ms, |last_ms| last_ms + self.tick_ms);
        if now_ms > due_ms {
            self.pauses.push(now_ms, (now_ms - due_ms).min(self.period_ms));
        }

        // A message arrives during a pause with a probability that is proportional to the pause's length, and
        // then waits for half of the pause on average.
        let pauses = self.pauses.within(now_ms, self.period_ms);
        self.starved_ms = pauses.map(|pause_ms| pause_ms * pause_ms / 2).sum::<u64>() / self.period_ms;
        now_ms.saturating_sub(due_ms)
    }

    /// The time that an append takes. On an idle member, this is the time of its last appends.
    pub(super) fn disk_ms(&self, now_ms: u64) -> u64 {
        let waiting_ms = self.waiting_since_ms.map_or(0, |since_ms| now_ms - since_ms);
        median(self.appends.latest(self.period_ms)).max(waiting_ms)
    }

    /// The time of the fastest among the latest appends.
    pub(super) fn best_disk_ms(&self) -> u64 {
        self.appends.latest(2 * self.period_ms).min().unwrap_or(0)
    }

    /// Whether [`disk_ms`](Self::disk_ms) is based on an append of the last period.
    pub(super) fn has_written(&self, now_ms: u64) -> bool {
        self.waiting_since_ms.is_some() || self.appends.within(now_ms, self.period_ms).next().is_some()
    }

    /// The mean time for which a message had to wait until this process ran, during the last period.
    pub(super) fn starved_ms(&self) -> u64 {
        self.starved_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starvation_is_the_mean_wait_of_a_message_during_the_last_period() {
        let mut times = LocalTimes::new(HandoverConfig::new(1000), 100);
        assert_eq!([0, 100, 600].map(|now_ms| times.tick(now_ms)), [0, 0, 400]);
        // Two of five messages arrive during the pause, and wait for 200 ms on average.
        assert_eq!(times.starved_ms(), 80);

        for now_ms in (700..=1600).step_by(100) {
            times.tick(now_ms);
        }
        assert_eq!(times.starved_ms(), 0);
    }
}
