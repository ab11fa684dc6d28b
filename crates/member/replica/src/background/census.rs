//! Counts the keys and watchers of each prefix for [`PrefixCounts`](crate::prefix_counts::PrefixCounts).

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::pacer::Pacer;
use crate::replica::Replica;

/// The shortest time between two censuses (counts of all keys by prefix).
const CENSUS_PAUSE_MIN: Duration = Duration::from_secs(5);

/// The pause after a census is at least the census's duration times this factor, so counting uses at most
/// 1/200 of a core.
const CENSUS_PAUSE_FACTOR: u32 = 200;

/// Even a store without changes is counted this often, because the reported growth is that of the last hour.
const CENSUS_PAUSE_MAX: Duration = Duration::from_mins(5);

/// Counts the keys and watchers of each prefix from time to time. Returns only if a census panics, or if
/// the runtime shuts down.
pub(crate) async fn count_prefixes(replica: Arc<Replica>) {
    let (mut counted, mut counted_at) = (None, Instant::now());
    loop {
        let revision = replica.mvcc.current();
        let mut pause = CENSUS_PAUSE_MIN;
        if counted != Some(revision) || counted_at.elapsed() >= CENSUS_PAUSE_MAX {
            counted_at = Instant::now();
            let (running, pacer) = (replica.clone(), Pacer::new(&replica.status));
            let census = move || running.prefix_counts.take_census(&running.mvcc, &pacer, running.now_ms());
            match tasks::run_blocking(census).await {
                Ok(Ok(())) => counted = Some(revision),
                // The next census tries again. If the files are damaged, the next read of a damaged value
                // reports the error.
                Ok(Err(error)) => tracing::debug!(%error, "could not count the keys by prefix"),
                Err(_) => return,
            }
            pause = pause.max(counted_at.elapsed() * CENSUS_PAUSE_FACTOR);
        }
        let prefixes = replica.prefix_counts.usage.lock().prefixes().clone();
        if let Some(watchers) = replica.watches.count_by_prefix(prefixes.clone()).await {
            replica.prefix_counts.usage.lock().set_watchers(&prefixes, &watchers);
        }
        tokio::time::sleep(pause).await;
    }
}
