//! The latest results of one measurement.

use std::collections::VecDeque;

/// Older samples are dropped. No measurement needs more to cover the time for which it is read.
pub(super) const SAMPLES_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
struct Sample {
    ended_ms: u64,
    took_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Samples(VecDeque<Sample>);

impl Samples {
    pub(super) fn push(&mut self, now_ms: u64, took_ms: u64) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Sample { ended_ms: now_ms, took_ms });
    }

    /// The samples of the last `window_ms`.
    pub(super) fn within(&self, now_ms: u64, window_ms: u64) -> impl Iterator<Item = u64> {
        let is_recent = move |sample: &&Sample| now_ms - sample.ended_ms < window_ms;
        self.0.iter().rev().take_while(is_recent).map(|sample| sample.took_ms)
    }

    /// The samples of the `window_ms` before the latest one, however long ago that was taken.
    pub(super) fn latest(&self, window_ms: u64) -> impl Iterator<Item = u64> {
        self.within(self.0.back().map_or(0, |sample| sample.ended_ms), window_ms)
    }
}

/// Returns 0 if there are no values.
pub(super) fn mean(values: impl Iterator<Item = u64>) -> u64 {
    let (count, sum) = values.fold((0, 0), |(count, sum), value| (count + 1, sum + value));
    u64::checked_div(sum, count).unwrap_or(0)
}

/// Returns 0 if there are no values.
pub(super) fn median(values: impl Iterator<Item = u64>) -> u64 {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(0)
}
