//! Decides when and how far the leader compacts a store that nears its quota: `--compact-when-full`.
//!
//! History is valuable, so a compaction takes only its older half, and is repeated if that was not enough.
//! Once writes are about to stop, it compacts as far as allowed. Two limits always hold: the history of the
//! configured time stays, and so do revisions that a working archive lacks.
//!
//! Ages come from the monotonic clock of this process, because a wall clock that jumps would make recent
//! history look old. So all history counts as new at a start.

use std::collections::VecDeque;

/// Compaction begins when the files have this share of the quota, which is before the first warning.
const NEARLY_FULL_PERCENT: u64 = 70;
/// With less than this in use, enough is compacted, and the files are about to shrink.
const IN_USE_PERCENT: u64 = 60;
/// From here on, there is no time to try half of the history first.
const URGENT_PERCENT: u64 = 85;

/// A history is worth compacting if it is at least the remaining room divided by this.
const ROOM_DIVISOR: u64 = 4;
/// However little room is left, a history below the quota divided by this is not worth compacting.
const QUOTA_DIVISOR: u64 = 200;

/// The revision is remembered at most this many times within the kept time.
const SAMPLES_MAX: u64 = 300;

/// After a compaction up to the limit, the next one waits for a tenth of the kept time, but at most this
/// long. Otherwise each sample that grows old would cause one.
const PAUSE_MAX_MS: u64 = 10_000;

/// The size of one member's store, and its quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fill {
    pub bytes: u64,
    /// The part of `bytes` that is not compacted.
    pub in_use_bytes: u64,
    pub quota_bytes: u64,
}

impl Fill {
    pub fn is_nearly_full(&self) -> bool {
        self.percent(self.bytes) >= NEARLY_FULL_PERCENT && self.in_use_percent() >= IN_USE_PERCENT
    }

    pub fn in_use_percent(&self) -> u64 {
        self.percent(self.in_use_bytes)
    }

    fn percent(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(100) / self.quota_bytes.max(1)
    }
}

/// The inputs of a decision when a store [is nearly full](Fill::is_nearly_full), or alarm NOSPACE is active.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    pub now_ms: u64,
    pub fullest: Fill,
    pub has_alarm: bool,
    pub revision: i64,
    pub compacted: i64,
    /// An upper bound for the bytes that compacting the whole history would free.
    pub history_bytes: u64,
    /// The last revision in the archive. `None` if there is no archive, or it does not work.
    pub archived: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Compact(i64),
    /// The last compaction was a moment ago.
    Wait,
    Blocked(Obstacle),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// Live keys fill the store, so a compaction would lose history and gain little.
    LiveKeys,
    /// All history is within the kept time.
    RecentHistory,
    /// The archive lacks the history that is old enough.
    Archive,
}

#[derive(Debug)]
pub struct Compactor {
    keep_ms: u64,
    /// Times and revisions, oldest first. Only the first one can be older than `keep_ms`.
    samples: VecDeque<(u64, i64)>,
    paused_until_ms: u64,
}

impl Compactor {
    pub fn new(keep_ms: u64) -> Self {
        Compactor { keep_ms, samples: VecDeque::new(), paused_until_ms: 0 }
    }

    /// Notes that `revision` existed at `now_ms`. Followers call this too, because they may become leaders.
    pub fn observe(&mut self, now_ms: u64, revision: i64) {
        if self.samples.back().is_none_or(|(at_ms, _)| now_ms - at_ms > self.keep_ms / SAMPLES_MAX) {
            self.samples.push_back((now_ms, revision));
        }
        while self.samples.get(1).is_some_and(|(at_ms, _)| now_ms - at_ms >= self.keep_ms) {
            self.samples.pop_front();
        }
    }

    pub fn decide(&mut self, facts: &Facts) -> Decision {
        if facts.now_ms < self.paused_until_ms {
            return Decision::Wait;
        }
        // Revision 1 is the empty store.
        let oldest = facts.compacted.max(1);
        if oldest >= facts.revision || !is_worth_compacting(facts) {
            return Decision::Blocked(Obstacle::LiveKeys);
        }

        let old_sample = self.samples.front().filter(|(at_ms, _)| facts.now_ms - at_ms >= self.keep_ms);
        let old_enough = old_sample.map_or(0, |(_, revision)| *revision);
        if old_enough <= oldest {
            return Decision::Blocked(Obstacle::RecentHistory);
        }
        let limit = facts.archived.map_or(old_enough, |archived| archived.min(old_enough));
        if limit <= oldest {
            return Decision::Blocked(Obstacle::Archive);
        }

        let half = facts.revision - (facts.revision - oldest) / 2;
        let is_urgent = facts.has_alarm || facts.fullest.in_use_percent() >= URGENT_PERCENT;
        if half < limit && !is_urgent {
            return Decision::Compact(half);
        }
        self.paused_until_ms = facts.now_ms + (self.keep_ms / 10).min(PAUSE_MAX_MS);
        Decision::Compact(limit)
    }
}

fn is_worth_compacting(facts: &Facts) -> bool {
    let Fill { bytes, quota_bytes, .. } = facts.fullest;
    let room = if facts.has_alarm { 0 } else { quota_bytes.saturating_sub(bytes) };
    facts.history_bytes >= (room / ROOM_DIVISOR).max(quota_bytes / QUOTA_DIVISOR)
}

#[cfg(test)]
mod tests {
    use super::Decision::{Blocked, Compact, Wait};
    use super::*;

    const KEEP_MS: u64 = 100_000;

    fn fill(bytes: u64, in_use_bytes: u64) -> Fill {
        Fill { bytes, in_use_bytes, quota_bytes: 1000 }
    }

    /// A process that has run for `secs`, with one revision each second.
    fn after(secs: u64) -> (Compactor, Facts) {
        let mut compactor = Compactor::new(KEEP_MS);
        for second in 0..=secs {
            compactor.observe(second * 1000, second as i64);
        }
        let facts = Facts {
            now_ms: secs * 1000,
            fullest: fill(700, 700),
            has_alarm: false,
            revision: secs as i64,
            compacted: -1,
            history_bytes: 600,
            archived: None,
        };
        (compactor, facts)
    }

    fn decision(change: impl FnOnce(&mut Facts)) -> Decision {
        let (mut compactor, mut facts) = after(1000);
        change(&mut facts);
        compactor.decide(&facts)
    }

    #[test]
    fn compact_when_full_takes_the_older_half_unless_writes_are_about_to_stop() {
        assert_eq!(decision(|_| {}), Compact(501));
        assert_eq!(decision(|it| it.compacted = 500), Compact(750));
        assert_eq!(decision(|it| it.fullest = fill(850, 850)), Compact(900));
        assert_eq!(decision(|it| it.has_alarm = true), Compact(900));
    }

    #[test]
    fn compact_when_full_keeps_the_recent_history_even_under_the_alarm() {
        assert_eq!(decision(|it| it.compacted = 880), Compact(900));
        assert_eq!(decision(|it| it.compacted = 900), Blocked(Obstacle::RecentHistory));

        let (mut just_started, facts) = after(99);
        let facts = Facts { has_alarm: true, ..facts };
        assert_eq!(just_started.decide(&facts), Blocked(Obstacle::RecentHistory));
    }

    #[test]
    fn compact_when_full_does_not_pass_the_archive() {
        for (archived, expected) in [(0, Blocked(Obstacle::Archive)), (30, Compact(30)), (999, Compact(900))]
        {
            let decided = decision(|it| *it = Facts { archived: Some(archived), has_alarm: true, ..*it });
            assert_eq!(decided, expected);
        }
    }

    #[test]
    fn compact_when_full_pauses_while_live_keys_fill_the_store() {
        let with = |bytes, history_bytes, has_alarm| {
            decision(|it| *it = Facts { fullest: fill(bytes, bytes), history_bytes, has_alarm, ..*it })
        };
        assert_eq!(with(750, 20, false), Blocked(Obstacle::LiveKeys));
        assert_eq!(with(1000, 2, true), Blocked(Obstacle::LiveKeys));
        assert_eq!(with(950, 20, false), Compact(900));
        assert_eq!(with(910, 20, true), Compact(900), "this is enough to clear the alarm");

        // The quota applies to the files, and a rewrite leaves some compacted records in them.
        let fullest = fill(980, 940);
        assert_eq!(decision(|it| *it = Facts { fullest, history_bytes: 10, ..*it }), Compact(900));
    }

    #[test]
    fn compact_when_full_does_not_follow_each_sample() {
        let (mut compactor, facts) = after(1000);
        let mut at = |secs: u64| {
            compactor.observe(secs * 1000, 1000);
            compactor.decide(&Facts { now_ms: secs * 1000, has_alarm: true, ..facts })
        };
        assert_eq!([at(1000), at(1009), at(1010)], [Compact(900), Wait, Compact(910)]);
    }

    #[test]
    fn compact_when_full_remembers_a_bounded_number_of_revisions() {
        let mut compactor = Compactor::new(KEEP_MS);
        for now_ms in (0..3 * KEEP_MS).step_by(10) {
            compactor.observe(now_ms, 1);
        }
        assert!(compactor.samples.len() as u64 <= SAMPLES_MAX + 1);
    }

    #[test]
    fn compact_when_full_waits_for_rewriting_if_enough_is_compacted() {
        assert!(!fill(699, 650).is_nearly_full());
        assert!(fill(900, 895).is_nearly_full());
        assert!(!fill(900, 550).is_nearly_full());
    }
}
