//! Usage statistics of the last hour, by prefix.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::AddAssign;
use std::sync::Arc;

use crate::census::{Census, Size};
use crate::prefixes::{LEVELS, PREFIXES_MAX, Prefixes, level};

/// The period over which growth is measured.
const HOUR_MS: u64 = 3_600_000;
/// Minimum time between two censuses (counts of all keys by directory) that are kept for computing growth.
const KEPT_EVERY_MS: u64 = HOUR_MS / 12;
/// Maximum number of directories in a census that is kept for computing growth.
const KEPT_DIRECTORIES_MAX: usize = 512;
/// Minimum period of observation before growth is reported. A shorter period says little about an hour.
const GROWTH_KNOWN_MS: u64 = HOUR_MS / 60;
/// Rates are averaged over about this period.
const RATE_MS: u64 = 30_000;

/// Reads and writes of the keys with one prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Range requests that this member served.
    pub reads: u64,
    /// Puts and deletions of keys.
    pub writes: u64,
    /// Bytes of the written records.
    pub written_bytes: u64,
}

impl AddAssign for Activity {
    fn add_assign(&mut self, other: Activity) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.written_bytes += other.written_bytes;
    }
}

/// The statistics of one prefix.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PrefixUsage {
    pub prefix: Vec<u8>,
    pub size: Size,
    /// All activity since the prefix was first reported.
    pub total: Activity,
    pub reads_per_sec: f64,
    pub writes_per_sec: f64,
    pub written_bytes_per_sec: f64,
    pub watchers: u64,
    /// Change in size over the last hour, or since the first census if that is more recent. `None` in the
    /// first minute.
    pub growth: Option<Growth>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    pub bytes: i64,
    pub period_ms: u64,
}

/// The cumulative activity of each prefix at one point in time.
struct Totals {
    at_ms: u64,
    by_prefix: Vec<Activity>,
}

/// The usage of a store by prefix. The caller periodically adds a census (a count of all keys by directory)
/// and the recent reads and writes.
#[derive(Default)]
pub struct Usage {
    prefixes: Arc<Prefixes>,
    sizes: Vec<Size>,
    watchers: Vec<u64>,
    /// Earlier censuses with their times, oldest first. They go back about an hour.
    censuses: VecDeque<(u64, Census)>,
    /// Samples of the cumulative activity, oldest first. They cover about the last `RATE_MS`.
    totals: VecDeque<Totals>,
    /// The first [`PREFIXES_MAX`] prefixes that were ever selected. These qualify for metrics at once, see
    /// `lasting`.
    first_prefixes: BTreeSet<Vec<u8>>,
}

impl Prefixes {
    /// The size of each prefix in a census.
    pub fn sizes(&self, census: &Census) -> Vec<Size> {
        let mut sizes = vec![Size::default(); self.len()];
        for (path, size) in census.directories() {
            sizes[self.find(path)] += size;
        }
        sizes
    }
}

impl Usage {
    /// The prefixes under which the caller must count reads, writes and watchers.
    pub fn prefixes(&self) -> &Arc<Prefixes> {
        &self.prefixes
    }

    /// Adds a new count of all keys, and selects the reported prefixes again.
    pub fn add_census(&mut self, now_ms: u64, mut census: Census) {
        self.select(Prefixes::select(&census, &self.recently_written()));
        self.sizes = self.prefixes.sizes(&census);
        let newest = self.censuses.back().map(|(at_ms, _)| *at_ms);
        if newest.is_none_or(|at_ms| at_ms + KEPT_EVERY_MS <= now_ms) {
            census.shrink(KEPT_DIRECTORIES_MAX);
            self.censuses.push_back((now_ms, census));
        }
        // Drop the oldest census only when the next one is an hour old, so that a full hour stays covered.
        while self.censuses.get(1).is_some_and(|(at_ms, _)| at_ms + HOUR_MS <= now_ms) {
            self.censuses.pop_front();
        }
    }

    /// Returns the prefixes of the first `LEVELS` levels that were written to in about the last `RATE_MS`,
    /// the most written first.
    fn recently_written(&self) -> Vec<&[u8]> {
        let (Some(before), Some(now)) = (self.totals.front(), self.totals.back()) else {
            return Vec::new();
        };
        let activity = before.by_prefix.iter().zip(&now.by_prefix);
        let writes = activity.map(|(before, now)| now.writes - before.writes);
        most_written(self.prefixes.names().zip(writes).filter(|(name, _)| level(name) <= LEVELS))
    }

    /// Switches to new prefixes, and moves the existing counts over to them.
    fn select(&mut self, prefixes: Prefixes) {
        if prefixes == *self.prefixes {
            return;
        }
        for name in prefixes.names() {
            if self.first_prefixes.len() < PREFIXES_MAX {
                self.first_prefixes.insert(name.to_vec());
            }
        }
        let old = std::mem::replace(&mut self.prefixes, Arc::new(prefixes));
        for totals in &mut self.totals {
            totals.by_prefix = self.prefixes.reassign(&old, &totals.by_prefix);
        }
        self.sizes = self.prefixes.reassign(&old, &self.sizes);
        self.watchers = self.prefixes.reassign(&old, &self.watchers);
    }

    /// Starts to report the prefixes in `writes`, which were [unlisted](Prefixes::unlisted) when they were
    /// written to, and counts their writes.
    pub fn add_unlisted(&mut self, now_ms: u64, writes: &BTreeMap<Vec<u8>, Activity>) {
        if writes.is_empty() {
            return;
        }
        let counts = writes.iter().map(|(name, written)| (&name[..], written.writes));
        self.select(self.prefixes.with(most_written(counts)));
        let prefixes = self.prefixes.clone();
        let mut activity = vec![Activity::default(); prefixes.len()];
        for (name, written) in writes {
            activity[prefixes.find(name)] += *written;
        }
        self.add_activity(now_ms, &prefixes, &activity);
    }

    /// Adds the activity since the last call. `activity` is indexed by `prefixes`, which may be an outdated
    /// selection.
    pub fn add_activity(&mut self, now_ms: u64, prefixes: &Prefixes, activity: &[Activity]) {
        let mut by_prefix = self.prefixes.reassign(prefixes, activity);
        if let Some(last) = self.totals.back() {
            by_prefix.iter_mut().zip(&last.by_prefix).for_each(|(sum, last)| *sum += *last);
        }
        match self.totals.back_mut() {
            Some(last) if last.at_ms == now_ms => last.by_prefix = by_prefix,
            _ => self.totals.push_back(Totals { at_ms: now_ms, by_prefix }),
        }
        while self.totals.get(1).is_some_and(|totals| totals.at_ms + RATE_MS <= now_ms) {
            self.totals.pop_front();
        }
    }

    /// Sets the number of watchers per prefix. `watchers` is indexed by `prefixes`, which may be an outdated
    /// selection.
    pub fn set_watchers(&mut self, prefixes: &Prefixes, watchers: &[u64]) {
        self.watchers = self.prefixes.reassign(prefixes, watchers);
    }

    /// Returns the statistics of all prefixes that have keys, activity or watchers, largest first.
    pub fn report(&self, now_ms: u64) -> Vec<PrefixUsage> {
        let mut usages: Vec<_> = self.prefixes.names().map(PrefixUsage::new).collect();
        usages.iter_mut().zip(&self.sizes).for_each(|(usage, size)| usage.size = *size);
        usages.iter_mut().zip(&self.watchers).for_each(|(usage, watchers)| usage.watchers = *watchers);
        if let (Some(before), Some(now)) = (self.totals.front(), self.totals.back()) {
            let secs = ((now.at_ms - before.at_ms) as f64 / 1e3).max(1e-3);
            let activity = before.by_prefix.iter().zip(&now.by_prefix);
            for (usage, (before, now)) in usages.iter_mut().zip(activity) {
                usage.total = *now;
                usage.reads_per_sec = (now.reads - before.reads) as f64 / secs;
                usage.writes_per_sec = (now.writes - before.writes) as f64 / secs;
                usage.written_bytes_per_sec = (now.written_bytes - before.written_bytes) as f64 / secs;
            }
        }
        if let Some((at_ms, census)) = self.censuses.front()
            && at_ms + GROWTH_KNOWN_MS <= now_ms
        {
            let period_ms = now_ms - at_ms;
            for (usage, before) in usages.iter_mut().zip(self.prefixes.sizes(census)) {
                usage.growth =
                    Some(Growth { bytes: usage.size.bytes as i64 - before.bytes as i64, period_ms });
            }
        }
        usages.retain(|usage| {
            usage.size != Size::default() || usage.total != Activity::default() || usage.watchers > 0
        });
        usages.sort_by_key(|usage| std::cmp::Reverse(usage.size.bytes));
        usages
    }

    /// Returns the part of the report that is exported as metrics: the prefixes in `first_prefixes`, and
    /// others that already had keys five minutes ago. Short-lived prefixes are left out, or each lock that is
    /// named by an ID would leave a time series in the monitoring system.
    pub fn lasting(&self, now_ms: u64) -> Vec<PrefixUsage> {
        let earlier = self.censuses.iter().rfind(|(at_ms, _)| at_ms + KEPT_EVERY_MS <= now_ms);
        let sizes = earlier.map(|(_, census)| self.prefixes.sizes(census));
        let is_lasting = |PrefixUsage { prefix, .. }: &PrefixUsage| {
            self.first_prefixes.contains(prefix)
                || sizes.as_ref().is_some_and(|it| it[self.prefixes.find(prefix)].keys > 0)
        };
        self.report(now_ms).into_iter().filter(is_lasting).collect()
    }

    /// The prefix whose keys have grown most in the last hour. `None` if none has grown, or in the first
    /// minute.
    pub fn grew_most(&self, now_ms: u64) -> Option<PrefixUsage> {
        let grown = |usage: &PrefixUsage| usage.growth.map_or(0, |growth| growth.bytes);
        self.report(now_ms).into_iter().max_by_key(grown).filter(|usage| grown(usage) > 0)
    }
}

/// Sorts prefixes by their numbers of writes, the highest first, and drops those without any.
fn most_written<'a>(writes: impl Iterator<Item = (&'a [u8], u64)>) -> Vec<&'a [u8]> {
    let mut written = Vec::from_iter(writes.filter(|(_, writes)| *writes > 0));
    written.sort_by_key(|(_, writes)| std::cmp::Reverse(*writes));
    written.into_iter().map(|(name, _)| name).collect()
}

impl PrefixUsage {
    fn new(prefix: &[u8]) -> Self {
        PrefixUsage { prefix: prefix.to_vec(), ..PrefixUsage::default() }
    }
}

impl Prefixes {
    /// Converts `counts` from the prefix list `old` to the list `self`. If a prefix was split, it keeps its
    /// whole count, and the new prefixes below it start at zero.
    fn reassign<T: AddAssign + Copy + Default>(&self, old: &Prefixes, counts: &[T]) -> Vec<T> {
        let mut by_prefix = vec![T::default(); self.len()];
        for (name, count) in old.names().zip(counts) {
            by_prefix[self.find(name)] += *count;
        }
        by_prefix
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn census(directories: &[(&str, u64, u64)]) -> Census {
        let mut census = Census::default();
        for (path, keys, bytes) in directories {
            let (keys, bytes) = (*keys, *bytes);
            census.add(path.as_bytes(), Size { keys, bytes });
        }
        census
    }

    #[test]
    fn usage_has_rates_and_growth_by_prefix() {
        let mut usage = Usage::default();
        usage.add_census(0, census(&[("/a/b/", 1, 1000)]));
        let prefixes = usage.prefixes().clone();
        let mut activity = vec![Activity::default(); prefixes.len()];
        usage.add_activity(0, &prefixes, &activity);
        activity[prefixes.find(b"/a/b/x")].writes = 30;
        usage.add_activity(10_000, &prefixes, &activity);
        assert_eq!(usage.grew_most(10_000), None);
        // The prefixes change, and what was counted stays.
        usage.add_census(600_000, census(&[("/a/b/", 2, 4000), ("/a/c/", 2, 400)]));
        let report = usage.report(600_000);
        let found = |at: usize| (&report[at].prefix[..], report[at].writes_per_sec, report[at].size.keys);
        assert_eq!((report.len(), found(0), found(1)), (2, (&b"/a/b/"[..], 3.0, 2), (&b"/a/c/"[..], 0.0, 2)));
        let grown = usage.grew_most(600_000).unwrap();
        assert_eq!(grown.prefix, b"/a/b/");
        assert_eq!(grown.growth.unwrap().bytes, 3000);
    }

    /// Counts writes as a member does, and returns the prefix with the most writes after half a minute.
    fn busiest(stored: &[(&str, u64, u64)], writes_per_sec: &[(&str, u64)]) -> (String, f64) {
        let mut usage = Usage::default();
        for second in 0..=40 {
            let now_ms = second * 1000;
            if second % 5 == 0 {
                usage.add_census(now_ms, census(stored));
            }
            let prefixes = usage.prefixes().clone();
            let mut listed = vec![Activity::default(); prefixes.len()];
            let mut unlisted = BTreeMap::<_, Activity>::new();
            for (key, writes) in writes_per_sec {
                let number = prefixes.find(key.as_bytes());
                match prefixes.unlisted(key.as_bytes(), number) {
                    Some(name) => unlisted.entry(name.to_vec()).or_default().writes += writes,
                    None => listed[number].writes += writes,
                }
            }
            usage.add_activity(now_ms, &prefixes, &listed);
            usage.add_unlisted(now_ms, &unlisted);
        }
        let report = usage.report(40_000);
        assert_eq!(report[0].prefix, b"/blobs/", "the largest prefix keeps its place");
        let busiest = report.into_iter().max_by_key(|usage| usage.writes_per_sec as u64).unwrap();
        (String::from_utf8(busiest.prefix).unwrap(), busiest.writes_per_sec)
    }

    #[test]
    fn small_busy_prefix_is_reported_beside_many_larger_ones() {
        for parent in ["/tenants/", "/"] {
            let tenants = Vec::from_iter((0..1000).map(|number| format!("{parent}t{number:03}/")));
            let mut stored = Vec::from_iter(tenants.iter().map(|name| (&name[..], 1, 2000)));
            stored.extend([("/blobs/", 1, 1 << 30), ("/service/pg-ha/", 4, 900)]);
            for written_tenants in [0, 100] {
                let mut writes = Vec::from_iter(tenants[..written_tenants].iter().map(|name| (&name[..], 1)));
                writes.push(("/service/pg-ha/status", 200));
                assert_eq!(busiest(&stored, &writes), ("/service/pg-ha/".to_owned(), 200.0), "{parent}");
            }
        }
    }

    #[test]
    fn small_idle_prefix_of_the_first_level_is_reported_beside_many_larger_ones() {
        let tenants = Vec::from_iter((0..1000).map(|number| format!("/tenants/t{number:03}/")));
        let mut stored = Vec::from_iter(tenants.iter().map(|name| (&name[..], 1, 2000)));
        stored.push(("/service/pg-ha/", 4, 90));
        let mut usage = Usage::default();
        usage.add_census(0, census(&stored));
        let service = usage.report(0).into_iter().find(|usage| usage.prefix == b"/service/");
        assert_eq!(service.map(|usage| usage.size), Some(Size { keys: 4, bytes: 90 }));
    }

    #[test]
    fn prefix_metrics_have_a_bounded_number_of_short_lived_prefixes_over_time() {
        let (mut usage, mut exported) = (Usage::default(), BTreeSet::new());
        let written = Activity { writes: 1, ..Activity::default() };
        for second in 0..3600 {
            let (now_ms, lock) = (second * 1000, format!("/locks/order-{second}/"));
            usage.add_unlisted(now_ms, &[(lock.clone().into_bytes(), written)].into());
            let late = ("/late/", u64::from(second > 1800), 1);
            let stored = [(&*lock, 1, 1), late];
            usage.add_census(now_ms, census(&stored[..=late.1 as usize]));
            exported.extend(usage.lasting(now_ms).into_iter().map(|it| it.prefix));
        }
        assert!(exported.len() <= PREFIXES_MAX + 1, "{}", exported.len());
        assert!(exported.contains(&b"/late/"[..]));
    }

    #[test]
    fn usage_lists_a_prefix_from_its_first_write_until_it_is_idle_and_empty() {
        let mut usage = Usage::default();
        let stored = || census(&[("/a/b/", 1, 1000)]);
        let idle = |usage: &mut Usage, now_ms| usage.add_activity(now_ms, &Prefixes::default(), &[]);
        let writes = |usage: &Usage| {
            let report = usage.report(0).into_iter();
            let row = |usage: PrefixUsage| {
                (String::from_utf8(usage.prefix).unwrap(), usage.total.writes, usage.size.keys)
            };
            report.map(row).collect::<Vec<_>>()
        };
        usage.add_census(0, stored());
        idle(&mut usage, 0);
        let written = Activity { writes: 7, ..Activity::default() };
        usage.add_unlisted(2000, &[(b"/locks/".to_vec(), written)].into());
        let expected = [("/a/b/".to_owned(), 0, 1), ("/locks/".to_owned(), 7, 0)];
        assert_eq!(writes(&usage), expected);
        usage.add_census(5000, stored());
        assert_eq!(writes(&usage), expected);
        idle(&mut usage, 40_000);
        usage.add_census(40_000, stored());
        assert!(usage.prefixes().names().all(|name| name != b"/locks/"));
    }
}
