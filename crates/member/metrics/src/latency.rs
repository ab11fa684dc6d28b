//! Fine-grained latency histograms, for percentiles over any period. Buckets start at one microsecond, and
//! each is about 20% wider than the previous one.
//!
//! etcd's histograms are too coarse for percentiles: their buckets begin at 0.1 ms or later, and many
//! requests take less.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use super::kinds::Sharded;

const BUCKETS_PER_DOUBLING: u32 = 4;
/// The number of buckets. The last one begins at about a minute.
const BUCKETS: usize = 26 * BUCKETS_PER_DOUBLING as usize;

type Buckets = [AtomicU32; BUCKETS];

/// A histogram of durations. Each thread's buckets are allocated when that thread first records a duration.
pub struct Latencies(Sharded<OnceLock<Box<Buckets>>>);

impl Default for Latencies {
    fn default() -> Self {
        Latencies(Sharded::new(OnceLock::new))
    }
}

impl Latencies {
    pub fn observe(&self, took: Duration) {
        let new = || Box::new(std::array::from_fn(|_| AtomicU32::new(0)));
        self.0.local().get_or_init(new)[bucket(took)].fetch_add(1, Relaxed);
    }

    /// The counts so far. They wrap around, so only differences between two readings are meaningful.
    pub fn counts(&self) -> LatencyCounts {
        let mut counts = LatencyCounts::default();
        for shard in self.0.iter().filter_map(OnceLock::get) {
            for (sum, count) in counts.0.iter_mut().zip(shard.iter()) {
                *sum = sum.wrapping_add(count.load(Relaxed));
            }
        }
        counts
    }
}

/// Number of observed durations by bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatencyCounts([u32; BUCKETS]);

impl Default for LatencyCounts {
    fn default() -> Self {
        LatencyCounts([0; BUCKETS])
    }
}

impl LatencyCounts {
    /// Returns the counts that were added since the reading `earlier`.
    pub fn since(&self, earlier: &LatencyCounts) -> LatencyCounts {
        LatencyCounts(std::array::from_fn(|at| self.0[at].wrapping_sub(earlier.0[at])))
    }

    /// Adds the counts of `other`, for example to combine several methods.
    pub fn add(&mut self, other: &LatencyCounts) {
        for (sum, count) in self.0.iter_mut().zip(other.0) {
            *sum = sum.wrapping_add(count);
        }
    }

    pub fn total(&self) -> u64 {
        self.0.iter().map(|count| u64::from(*count)).sum()
    }

    /// The quantile `part` (such as 0.99) in seconds, taken as the middle of its bucket. `None` if nothing
    /// was counted.
    pub fn quantile_secs(&self, part: f64) -> Option<f64> {
        let rank = ((self.total() as f64 * part).ceil() as u64).max(1);
        let mut seen = 0;
        let bucket = self.0.iter().position(|count| {
            seen += u64::from(*count);
            seen >= rank
        })?;
        Some((start_us(bucket) + start_us(bucket + 1)) / 2.0 / 1e6)
    }
}

/// The bucket index of a duration, computed from the position of its highest set bit and the two bits below
/// that.
fn bucket(took: Duration) -> usize {
    // Count in quarters of a microsecond, so that even one microsecond has two bits below its highest bit.
    let quarters = (took.as_nanos() / 250).clamp(4, u64::MAX.into()) as u64;
    let doubling = quarters.ilog2();
    let part = (quarters >> (doubling - 2)) as u32 - BUCKETS_PER_DOUBLING;
    (((doubling - 2) * BUCKETS_PER_DOUBLING + part) as usize).min(BUCKETS - 1)
}

/// The shortest duration in a bucket, in microseconds.
fn start_us(bucket: usize) -> f64 {
    let (doubling, part) = (bucket as u32 / BUCKETS_PER_DOUBLING, bucket as u32 % BUCKETS_PER_DOUBLING);
    f64::from(1 << doubling) * (1.0 + f64::from(part) / f64::from(BUCKETS_PER_DOUBLING))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_buckets_contain_their_durations() {
        let mut last = 0;
        for us in (1..2000).chain([1 << 20, 40 << 20]) {
            let bucket = bucket(Duration::from_micros(us));
            assert!(bucket >= last, "{us}");
            assert!(start_us(bucket) <= us as f64 && (us as f64) < start_us(bucket + 1), "{us}");
            last = bucket;
        }
        assert_eq!(bucket(Duration::ZERO), 0);
        assert_eq!(bucket(Duration::MAX), BUCKETS - 1);
    }

    #[test]
    fn latency_quantiles_are_those_of_the_period() {
        let latencies = Latencies::default();
        assert_eq!(latencies.counts().quantile_secs(0.5), None);
        latencies.observe(Duration::from_secs(5));
        let before = latencies.counts();
        for ms in 1..=100 {
            latencies.observe(Duration::from_millis(ms));
        }
        let counts = latencies.counts().since(&before);
        for (part, expected) in [(0.5, 0.050), (0.99, 0.099), (1.0, 0.100)] {
            let found = counts.quantile_secs(part).unwrap();
            assert!((found / expected - 1.0).abs() < 0.15, "{part}: {found}");
        }
    }
}
