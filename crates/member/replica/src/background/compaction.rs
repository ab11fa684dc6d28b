//! Automatic compaction, which is the job of the leader.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use settings::AutoCompaction;
use tokio::time::sleep;
use types::ErrorKind;

use crate::replica::Replica;

/// With `--auto-compaction-mode=revision`, the leader compacts at this interval.
const REVISION_COMPACTION_INTERVAL: Duration = Duration::from_mins(5);
/// The maximum time between two periodic compactions, after the first one.
const PERIODIC_COMPACTION_MAX: Duration = Duration::from_hours(1);
/// The revision is sampled this many times between two compactions.
const SAMPLES_PER_COMPACTION: u32 = 10;

/// Runs the configured automatic compaction. Only the leader proposes compactions.
pub(crate) async fn compact(replica: Arc<Replica>) {
    match replica.config.auto_compaction {
        AutoCompaction::Off => {}
        AutoCompaction::Revision(keep) => compact_by_revision(replica, keep).await,
        AutoCompaction::Periodic(period) => compact_by_period(replica, period).await,
    }
}

async fn compact_by_revision(replica: Arc<Replica>, keep: u64) {
    loop {
        sleep(REVISION_COMPACTION_INTERVAL).await;
        let target = replica.mvcc.current() - i64::try_from(keep).unwrap_or(i64::MAX);
        if target > 0 {
            compact_to(&replica, target).await;
        }
    }
}

/// Samples the current revision regularly, and compacts to the revision that was current one `period` ago.
async fn compact_by_period(replica: Arc<Replica>, period: Duration) {
    let sample_interval = period.min(PERIODIC_COMPACTION_MAX) / SAMPLES_PER_COMPACTION;
    let mut samples = Samples::new(period, replica.mvcc.current());
    loop {
        sleep(sample_interval).await;
        if let Some(target) = samples.take(replica.mvcc.current()) {
            samples.compacted = compact_to(&replica, target).await;
        }
    }
}

/// The revisions that were sampled during the last period. Samples are a tenth of the period apart, but at
/// most six minutes.
struct Samples {
    revisions: VecDeque<i64>,
    samples_per_period: usize,
    since_compaction: u32,
    /// Whether the last compaction succeeded. If not, the next sample triggers another attempt.
    compacted: bool,
}

impl Samples {
    fn new(period: Duration, current: i64) -> Self {
        let sample_interval = period.min(PERIODIC_COMPACTION_MAX) / SAMPLES_PER_COMPACTION;
        let samples_per_period = (period.as_nanos() / sample_interval.as_nanos().max(1)) as usize;
        Samples {
            revisions: VecDeque::from([current]),
            samples_per_period,
            since_compaction: 0,
            compacted: false,
        }
    }

    /// Adds a sample. Returns the revision to compact to if a compaction is due: first after a whole period,
    /// then after every ten samples.
    fn take(&mut self, current: i64) -> Option<i64> {
        self.revisions.push_back(current);
        self.since_compaction += 1;
        if self.revisions.len() <= self.samples_per_period {
            return None;
        }
        self.revisions.drain(..self.revisions.len() - self.samples_per_period - 1);
        if self.compacted && self.since_compaction < SAMPLES_PER_COMPACTION {
            return None;
        }
        self.since_compaction = 0;
        self.revisions.front().copied()
    }
}

/// Proposes a compaction to `revision`, if this member leads and has not compacted that far. Returns `false`
/// only if the proposal fails.
async fn compact_to(replica: &Replica, revision: i64) -> bool {
    if !replica.status.raft().leads || revision <= replica.mvcc.compacted() {
        return true;
    }
    let request = CompactionRequest { revision, physical: false };
    match replica
        .proposals()
        .propose(InternalRaftRequest { compaction: Some(request), ..Default::default() })
        .await
    {
        Ok(_) | Err(ErrorKind::Compacted) => {
            tracing::info!("revision" = revision, "completed auto compaction");
            true
        }
        Err(error) => {
            tracing::warn!("revision" = revision, %error, "failed auto compaction; will try again");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which samples trigger a compaction, with the revision to compact to. The revision of a sample
    /// is its number.
    fn compactions(period: Duration, samples: i64, succeeds: impl Fn(i64) -> bool) -> Vec<(i64, i64)> {
        let mut taken = Samples::new(period, 0);
        let mut triggered = Vec::new();
        for sample in 1..=samples {
            if let Some(target) = taken.take(sample) {
                taken.compacted = succeeds(sample);
                triggered.push((sample, target));
            }
        }
        triggered
    }

    const MINUTES: Duration = Duration::from_secs(60);

    #[test]
    fn periodic_compaction_begins_after_one_period() {
        assert_eq!(compactions(10 * MINUTES, 30, |_| true), [(10, 0), (20, 10), (30, 20)]);
    }

    #[test]
    fn periodic_compaction_runs_hourly_for_long_periods() {
        // Three hours are thirty samples with six minutes between them.
        assert_eq!(compactions(180 * MINUTES, 50, |_| true), [(30, 0), (40, 10), (50, 20)]);
    }

    #[test]
    fn periodic_compaction_is_retried_at_the_next_sample() {
        assert_eq!(compactions(10 * MINUTES, 21, |sample| sample >= 12), [(10, 0), (11, 1), (12, 2)]);
    }
}
