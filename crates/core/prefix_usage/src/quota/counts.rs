//! The last counts of the prefixes that use most of their quotas.

use std::collections::BTreeMap;

/// At twice this many counts, only this many are kept. A prefix whose count is gone is counted again when
/// that is needed.
pub(super) const COUNTS_KEPT: usize = 1024;

/// The size of one prefix at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    pub bytes: u64,
    pub quota_bytes: u64,
    /// The value of [`Bounds::written`](super::Bounds::written) before the count began.
    pub written: u64,
}

impl Count {
    pub fn is_full(&self) -> bool {
        self.bytes > self.quota_bytes
    }

    /// Whether a new count would agree on [`is_full`](Self::is_full), now that the counter is at `written`.
    pub fn still_holds(&self, written: u64) -> bool {
        let written_since = written.saturating_sub(self.written);
        written_since == 0 || self.bytes + written_since <= self.quota_bytes
    }

    fn share(&self) -> f64 {
        self.bytes as f64 / self.quota_bytes as f64
    }
}

#[derive(Debug, Default)]
pub struct Counts(BTreeMap<Vec<u8>, Count>);

impl Counts {
    pub fn get(&self, prefix: &[u8]) -> Option<Count> {
        self.0.get(prefix).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Count)> {
        self.0.iter().map(|(prefix, count)| (&prefix[..], *count))
    }

    /// Adds a count, unless one that began later has finished first.
    pub fn insert(&mut self, prefix: Vec<u8>, count: Count) {
        let known = self.0.entry(prefix).or_insert(count);
        if known.written <= count.written {
            *known = count;
        }
        if self.0.len() >= 2 * COUNTS_KEPT {
            self.0 = self.fullest(COUNTS_KEPT).into_iter().collect();
        }
    }

    /// Returns up to `max` prefixes that have keys, the one with the largest share of its quota first.
    pub fn fullest(&self, max: usize) -> Vec<(Vec<u8>, Count)> {
        let mut counts: Vec<_> = self.iter().filter(|(_, count)| count.bytes > 0).collect();
        counts.sort_by(|(_, a), (_, b)| b.share().total_cmp(&a.share()));
        counts.into_iter().take(max).map(|(prefix, count)| (prefix.to_vec(), count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_count_holds_until_writes_may_have_crossed_the_quota() {
        let with_room = Count { bytes: 60, quota_bytes: 100, written: 1000 };
        assert!(with_room.still_holds(1040));
        assert!(!with_room.still_holds(1041));

        let full = Count { bytes: 101, ..with_room };
        assert!(full.still_holds(1000));
        assert!(!full.still_holds(1001), "a small change can remove a large value");
    }

    #[test]
    fn slow_prefix_count_does_not_replace_a_later_one() {
        let later = Count { bytes: 0, quota_bytes: 100, written: 2 };
        let mut counts = Counts::default();
        counts.insert(b"/a/".to_vec(), later);
        counts.insert(b"/a/".to_vec(), Count { bytes: 500, written: 1, ..later });
        assert_eq!(counts.get(b"/a/"), Some(later));
    }
}
