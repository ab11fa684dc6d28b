//! Finds out which prefixes exceed their `--prefix-quota`. [`prefix_usage::quota`] explains the steps.
//!
//! A request counts a prefix with few keys itself. One with many keys is counted in the background, and its
//! last count applies meanwhile, so that no request waits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mvcc::{Change, Cursor, KvRef, Mvcc, ReadError};
use parking_lot::Mutex;
use prefix_usage::quota::{Bounds, Count, Counts, Quota, Rules, Survey};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use types::{KeyRange, Revision};

use crate::pacer::Pacer;
use crate::shared_status::SharedStatus;

/// A request counts for at most this many steps of [`Mvcc::group_sizes_in`], which is a few hundred keys.
const REQUEST_STEPS_MAX: usize = 2;
/// The count of a prefix pauses less often than other background work, because writes depend on its result.
const STEPS_PER_PAUSE: usize = 8;
/// At most this many prefixes wait for a count. Others ask again with their next new key.
const QUEUED_MAX: usize = 1024;

/// Outdated counts are renewed at this interval even if no request needs them, for the reports.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after counting is as long as the counting, within these limits.
const RECOUNT_PAUSE_MIN: Duration = Duration::from_millis(10);
const RECOUNT_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The pause after a survey is its duration times this factor, within the limits below.
const SURVEY_PAUSE_FACTOR: u32 = 100;
const SURVEY_PAUSE_MIN: Duration = Duration::from_secs(2);
const SURVEY_PAUSE_MAX: Duration = Duration::from_mins(5);

pub struct PrefixQuotas {
    rules: Rules,
    mvcc: Arc<Mvcc>,
    bounds: Bounds,
    counts: Mutex<Counts>,
    /// The prefixes that requests could not count themselves.
    queued: Mutex<BTreeSet<Vec<u8>>>,
    has_queued: Notify,
    unused_patterns: Mutex<BTreeSet<String>>,
}

impl PrefixQuotas {
    /// Returns `None` without rules.
    pub(crate) fn new(rules: &Rules, mvcc: &Arc<Mvcc>) -> Option<Arc<Self>> {
        if rules.is_empty() {
            return None;
        }
        Some(Arc::new(PrefixQuotas {
            rules: rules.clone(),
            mvcc: mvcc.clone(),
            bounds: Bounds::default(),
            counts: Mutex::default(),
            queued: Mutex::default(),
            has_queued: Notify::new(),
            unused_patterns: Mutex::default(),
        }))
    }

    /// If `key` does not exist and its prefix is full, returns that prefix and its count.
    pub fn refusal<'k>(&self, key: &'k [u8]) -> Option<(&'k [u8], Count)> {
        let quota = self.rules.find(key)?;
        if self.bounds.bytes_max(quota.prefix) <= quota.bytes {
            return None;
        }
        let is_new = matches!(self.mvcc.view().get(key), Ok(None));
        if !is_new {
            return None;
        }

        let count = self.latest_count(quota)?;
        count.is_full().then_some((quota.prefix, count))
    }

    /// See [`Counts::fullest`].
    pub fn fullest(&self, max: usize) -> Vec<(Vec<u8>, Count)> {
        self.counts.lock().fullest(max)
    }

    /// The rules that applied to no key in the last survey. Empty if the store had never been written to.
    pub fn unused_patterns(&self) -> BTreeSet<String> {
        self.unused_patterns.lock().clone()
    }

    /// Call this after the changes have become visible, and before their requests get their results.
    pub(crate) fn add_changes(&self, changes: &[Change]) {
        for change in changes {
            if let Ok(kv) = KvRef::parse(&change.kv)
                && let Some(quota) = self.rules.find(kv.key())
            {
                self.bounds.add_change(quota.prefix, change.kv.len() as u64);
            }
        }
    }

    pub(crate) fn store_replaced(&self) {
        self.bounds.add_unknown_changes();
    }

    /// Returns the best count that is available without waiting.
    fn latest_count(&self, quota: Quota<'_>) -> Option<Count> {
        let last = self.counts.lock().get(quota.prefix);
        let still_holds = last.is_some_and(|count| count.still_holds(self.bounds.written(quota.prefix)));
        if still_holds || self.queued.lock().contains(quota.prefix) {
            return last;
        }

        if let Some(count) = self.count(quota, REQUEST_STEPS_MAX, || {}) {
            return Some(count);
        }

        let mut queued = self.queued.lock();
        if queued.len() < QUEUED_MAX {
            queued.insert(quota.prefix.to_vec());
            self.has_queued.notify_one();
        }
        last
    }

    /// Counts one prefix, and remembers the result. Returns `None` if that takes more than `steps_max`, or
    /// if a compaction interferes.
    fn count(&self, quota: Quota<'_>, steps_max: usize, pause: impl Fn()) -> Option<Count> {
        // Read the counter before the revision, so that no change is missed by both.
        let written = self.bounds.written(quota.prefix);
        let revision = self.mvcc.current();

        let range = keys_below(quota.prefix);
        let mut count = Count { bytes: 0, quota_bytes: quota.bytes, written };
        let mut cursor = Cursor::default();
        for step in 1..=steps_max {
            // Keys with a more specific rule count only toward that one.
            let groups = self.mvcc.group_sizes_in(&range, revision, &mut cursor, &|key| {
                self.rules.find(key).map(|it| it.prefix).filter(|prefix| prefix.len() == quota.prefix.len())
            });
            count.bytes += groups.ok()?.iter().map(|group| group.bytes).sum::<u64>();
            if cursor.is_done() {
                self.counts.lock().insert(quota.prefix.to_vec(), count);
                return Some(count);
            }
            if step % STEPS_PER_PAUSE == 0 {
                pause();
            }
        }
        None
    }

    /// Returns the queued prefixes, and those that may have crossed their quota in either direction.
    fn outdated_prefixes(&self) -> BTreeSet<Vec<u8>> {
        let mut prefixes = self.queued.lock().clone();
        for (prefix, count) in self.counts.lock().iter() {
            if !count.still_holds(self.bounds.written(prefix)) {
                prefixes.insert(prefix.to_vec());
            }
        }
        prefixes
    }

    fn recount(&self, prefixes: &BTreeSet<Vec<u8>>, pacer: &Pacer) {
        for prefix in prefixes {
            if let Some(quota) = self.rules.find(prefix) {
                self.count(quota, usize::MAX, || pacer.pause());
            }
            self.queued.lock().remove(prefix);
            pacer.pause();
        }
    }

    /// Counts all prefixes. Returns the revision at which it has done so.
    fn survey(&self, pacer: &Pacer) -> Result<i64, ReadError> {
        let mut survey = Survey::begin(&self.bounds);
        let revision = self.mvcc.current();

        let mut unused = BTreeSet::from_iter(self.rules.patterns());
        let mut cursor = Cursor::default();
        while !cursor.is_done() {
            let groups = self.mvcc.group_sizes_in(&KeyRange::All, revision, &mut cursor, &|key| {
                self.rules.find(key).map(|quota| quota.prefix)
            })?;
            for group in groups {
                if let Some(quota) = self.rules.find(&group.group) {
                    survey.add(quota, group.bytes);
                }
                if !unused.is_empty()
                    && let Some(pattern) = self.rules.pattern_of(&group.group)
                {
                    unused.remove(pattern);
                }
            }
            pacer.pause();
        }

        survey.finish(&mut self.counts.lock());
        if revision > Revision::FIRST {
            *self.unused_patterns.lock() = unused.into_iter().map(str::to_owned).collect();
        }
        Ok(revision)
    }
}

/// Spawns two tasks, so that a survey of a large store does not delay the counts that requests need.
pub(crate) fn spawn_tasks(quotas: &Arc<PrefixQuotas>, status: &Arc<SharedStatus>) {
    tasks::spawn(recount_when_outdated(quotas.clone(), status.clone()));
    tasks::spawn(survey_periodically(quotas.clone(), status.clone()));
}

async fn recount_when_outdated(quotas: Arc<PrefixQuotas>, status: Arc<SharedStatus>) {
    loop {
        let _ = timeout(RECOUNT_INTERVAL, quotas.has_queued.notified()).await;
        let prefixes = quotas.outdated_prefixes();
        if prefixes.is_empty() {
            continue;
        }

        let began = Instant::now();
        let quotas = quotas.clone();
        let pacer = Pacer::new(&status);
        if tasks::run_blocking(move || quotas.recount(&prefixes, &pacer)).await.is_err() {
            return;
        }
        sleep(began.elapsed().clamp(RECOUNT_PAUSE_MIN, RECOUNT_PAUSE_MAX)).await;
    }
}

async fn survey_periodically(quotas: Arc<PrefixQuotas>, status: Arc<SharedStatus>) {
    let mut surveyed = None;
    loop {
        let began = Instant::now();
        if surveyed != Some(quotas.mvcc.current()) {
            let quotas = quotas.clone();
            let pacer = Pacer::new(&status);
            let Ok(revision) = tasks::run_blocking(move || quotas.survey(&pacer)).await else { return };
            // If a compaction has interfered, the next survey tries again.
            surveyed = revision.ok();
        }
        sleep((began.elapsed() * SURVEY_PAUSE_FACTOR).clamp(SURVEY_PAUSE_MIN, SURVEY_PAUSE_MAX)).await;
    }
}

fn keys_below(prefix: &[u8]) -> KeyRange {
    let mut end = prefix.to_vec();
    // A prefix ends like its rule, which is UTF-8. So the last byte is never 0xff.
    *end.last_mut().expect("a rule is not empty") += 1;
    KeyRange::Span(prefix.to_vec().into(), end.into())
}
