//! Counts reads, writes and stored keys by prefix: see crate [`prefix_usage`].
//!
//! Each thread has its own counters, which [`PrefixCounts::collect`] empties. The census (the count of stored
//! keys) runs in the background and costs a fixed share of one core, however many keys there are.

use std::collections::BTreeMap;
use std::sync::Arc;

use metrics::Sharded;
use mvcc::{Cursor, Mvcc, ReadError};
use parking_lot::{Mutex, MutexGuard};
use prefix_usage::{
    Activity, Census, PREFIXES_MAX, PrefixUsage, Prefixes, Size, Usage, directory, top_levels,
};

use crate::pacer::Pacer;

/// The load and the size of each prefix.
pub struct PrefixCounts {
    threads: Sharded<Mutex<ThreadCounts>>,
    pub(crate) usage: Mutex<Usage>,
}

/// The counts of one thread since the last collection.
#[derive(Default)]
pub(crate) struct ThreadCounts {
    prefixes: Arc<Prefixes>,
    /// The activity by prefix number. It is empty if nothing was counted.
    activity: Vec<Activity>,
    /// Writes to prefixes that are not in `prefixes` yet.
    unlisted: BTreeMap<Vec<u8>, Activity>,
}

impl ThreadCounts {
    fn of_prefix(&mut self, number: usize) -> &mut Activity {
        if self.activity.is_empty() {
            self.activity.resize(self.prefixes.len(), Activity::default());
        }
        &mut self.activity[number]
    }

    /// Counts a write to `key` whose stored record is `bytes` long.
    pub(crate) fn add_write(&mut self, key: &[u8], bytes: u32) {
        let number = self.prefixes.find(key);
        let activity = match self.prefixes.unlisted(key, number) {
            Some(name) if self.unlisted.len() < PREFIXES_MAX => {
                self.unlisted.entry(name.to_vec()).or_default()
            }
            // There are too many new directories. Count this one under its first level, which is more useful
            // than the empty prefix.
            Some(name) if number == 0 && self.unlisted.len() < 2 * PREFIXES_MAX => {
                self.unlisted.entry(top_levels(name, 1).to_vec()).or_default()
            }
            _ => self.of_prefix(number),
        };
        activity.writes += 1;
        activity.written_bytes += u64::from(bytes);
    }
}

impl Default for PrefixCounts {
    fn default() -> Self {
        PrefixCounts { threads: Sharded::new(Mutex::default), usage: Mutex::default() }
    }
}

impl PrefixCounts {
    /// Counts a range request.
    pub fn count_read(&self, key: &[u8], range_end: &[u8]) {
        let mut counts = self.local();
        let number = prefix_of(&counts.prefixes, key, range_end);
        counts.of_prefix(number).reads += 1;
    }

    /// The counts of this thread.
    pub(crate) fn local(&self) -> MutexGuard<'_, ThreadCounts> {
        self.threads.local().lock()
    }

    /// Adds up what all threads have counted.
    pub fn collect(&self, now_ms: u64) {
        let mut usage = self.usage.lock();
        for thread in self.threads.iter() {
            let counted = std::mem::replace(
                &mut *thread.lock(),
                ThreadCounts { prefixes: usage.prefixes().clone(), ..ThreadCounts::default() },
            );
            usage.add_activity(now_ms, &counted.prefixes, &counted.activity);
            usage.add_unlisted(now_ms, &counted.unlisted);
        }
    }

    /// The figures of all prefixes, the largest ones first.
    pub fn report(&self, now_ms: u64) -> Vec<PrefixUsage> {
        self.usage.lock().report(now_ms)
    }

    /// Returns the usage of the prefixes that are exported as metrics.
    pub fn lasting(&self, now_ms: u64) -> Vec<PrefixUsage> {
        self.usage.lock().lasting(now_ms)
    }

    /// The prefix whose keys have grown most in the last hour.
    pub(crate) fn grew_most(&self, now_ms: u64) -> Option<PrefixUsage> {
        self.usage.lock().grew_most(now_ms)
    }

    /// Counts the keys and bytes of each prefix in the whole store.
    pub fn take_census(&self, mvcc: &Mvcc, pacer: &Pacer, now_ms: u64) -> Result<(), ReadError> {
        let (mut census, mut cursor) = (Census::default(), Cursor::default());
        while !cursor.is_done() {
            for group in mvcc.group_sizes(&mut cursor, directory)? {
                let (keys, bytes) = (group.keys, group.bytes);
                census.add(&group.group, Size { keys, bytes });
            }
            pacer.pause();
        }
        self.usage.lock().add_census(now_ms, census);
        Ok(())
    }
}

/// Returns the index in `prefixes` of the longest prefix that all keys in the range share.
pub(crate) fn prefix_of(prefixes: &Prefixes, key: &[u8], range_end: &[u8]) -> usize {
    match range_end {
        [] => prefixes.find(key),
        end => prefixes.find_range(key, end),
    }
}
