//! Maps revisions to wall-clock times and back, with a resolution of one second.
//!
//! A member that is caught up records its revision at the start of each second, as a [`Mark`]. A [`Timeline`]
//! keeps only the marks just before and after a change. If marks are missing because the member was down or
//! lagging, a revision's time is known only as the interval between the surrounding marks. Times are never
//! interpolated.
//!
//! Any subset of the marks is therefore still right. After a compaction, a member keeps only the two marks
//! around each revision that is still live. These *kept* marks have the log index 0.
//!
//! Invariant: from one mark to the next, the second strictly increases, and the revision and index never
//! decrease.

pub mod file;

use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// The maximum number of marks: enough for three days with a write in every second, in 6 MB. Beyond that, the
/// oldest mark is dropped.
pub const MARKS_MAX: usize = 1 << 18;
/// The maximum number of kept marks: enough for values from 65,536 different seconds, in 3 MB. Beyond that,
/// the oldest mark is dropped.
pub const KEPT_MARKS_MAX: usize = 1 << 17;

/// The cluster's revision and log index at the start of second `secs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Seconds since 1970.
    pub secs: i64,
    pub revision: i64,
    pub index: u64,
}

/// The closest marks before and after a time at which the revision is not known exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nearest {
    pub before: Option<Mark>,
    pub after: Option<Mark>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeline(VecDeque<Mark>);

impl Timeline {
    /// Returns the kept marks for `marks`: each pair that has a live revision between its two marks.
    pub fn around_live(marks: &[Mark], has_live: impl Fn(RangeInclusive<i64>) -> bool) -> Timeline {
        let is_needed = |pair: &&[Mark]| {
            pair[0].revision < pair[1].revision && has_live(pair[0].revision + 1..=pair[1].revision)
        };
        let mut kept = Timeline::default();
        for mark in marks.windows(2).filter(is_needed).flatten() {
            kept.append(Mark { index: 0, ..*mark }, KEPT_MARKS_MAX);
        }
        kept
    }

    /// Separates the kept marks from those that follow them.
    pub fn split_kept(mut self) -> (Timeline, Timeline) {
        let recent = self.0.split_off(self.0.partition_point(|mark| mark.index == 0));
        self.0.shrink_to_fit();
        (self, Timeline(recent))
    }

    /// Appends `mark`, and drops earlier marks that contradict it. Marks contradict each other if the clock
    /// was set back, or if a crash undid entries that are now applied again.
    pub fn push(&mut self, mark: Mark) {
        self.append(mark, MARKS_MAX);
    }

    fn append(&mut self, mark: Mark, marks_max: usize) {
        let contradicts =
            |last: &Mark| last.secs >= mark.secs || last.revision > mark.revision || last.index > mark.index;
        while self.0.back().is_some_and(contradicts) {
            self.0.pop_back();
        }
        let is_same_state = |it: &&Mark| (it.revision, it.index) == (mark.revision, mark.index);
        if self.0.iter().rev().take(2).filter(is_same_state).count() == 2 {
            self.0.pop_back();
        }
        while self.0.len() >= marks_max {
            self.0.pop_front();
        }
        self.0.push_back(mark);
    }

    /// Drops the marks before `revision`, except the last of them, which bounds the time of `revision`.
    pub fn forget_before(&mut self, revision: i64) {
        let earlier = self.0.partition_point(|mark| mark.revision < revision);
        self.0.drain(..earlier.saturating_sub(1));
    }

    /// Drops the marks later than `secs`, and returns whether there were any.
    pub fn forget_after(&mut self, secs: i64) -> bool {
        let later = self.marks_after(secs).len();
        self.0.truncate(self.0.len() - later);
        later > 0
    }

    /// Returns the marks later than `secs`, oldest first.
    pub fn marks_after(&self, secs: i64) -> impl DoubleEndedIterator<Item = Mark> + ExactSizeIterator {
        self.0.range(self.0.partition_point(|mark| mark.secs <= secs)..).copied()
    }

    /// Returns the marks that can precede all marks of `later`, oldest first.
    pub fn marks_before(
        &self,
        later: &Timeline,
    ) -> impl DoubleEndedIterator<Item = Mark> + ExactSizeIterator {
        let precedes = |mark: &Mark| {
            later.0.front().is_none_or(|first| mark.secs < first.secs && mark.revision <= first.revision)
        };
        self.0.range(..self.0.partition_point(precedes)).copied()
    }

    pub fn marks(&self) -> impl DoubleEndedIterator<Item = Mark> + ExactSizeIterator {
        self.0.iter().copied()
    }

    /// Returns the revision at the start of second `secs`, or the nearest marks if they do not determine it.
    pub fn revision_at(&self, secs: i64) -> Result<i64, Nearest> {
        match self.around(self.0.partition_point(|mark| mark.secs <= secs)) {
            (Some(before), _) if before.secs == secs => Ok(before.revision),
            (Some(before), Some(after)) if before.revision == after.revision => Ok(before.revision),
            (before, after) => Err(Nearest { before, after }),
        }
    }

    /// Returns the range of seconds within which `revision` was created, or `None` unless there are marks
    /// both before and after its creation.
    pub fn time_of(&self, revision: i64) -> Option<RangeInclusive<i64>> {
        let (before, after) = self.around(self.0.partition_point(|mark| mark.revision < revision));
        Some(before?.secs..=after?.secs - 1)
    }

    fn around(&self, at: usize) -> (Option<Mark>, Option<Mark>) {
        let before = at.checked_sub(1).and_then(|at| self.0.get(at));
        (before.copied(), self.0.get(at).copied())
    }
}

/// Has room for all marks of a member, including the kept ones.
impl FromIterator<Mark> for Timeline {
    fn from_iter<I: IntoIterator<Item = Mark>>(marks: I) -> Self {
        let mut timeline = Timeline::default();
        for mark in marks {
            timeline.append(mark, KEPT_MARKS_MAX + MARKS_MAX);
        }
        timeline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark((secs, revision): (i64, i64)) -> Mark {
        let index = 0;
        Mark { secs, revision, index }
    }

    fn timeline(marks: &[(i64, i64)]) -> Timeline {
        marks.iter().copied().map(mark).collect()
    }

    #[test]
    fn timeline_knows_idle_seconds_but_not_those_without_marks() {
        let timeline = timeline(&[(10, 1), (11, 1), (12, 1), (13, 1), (14, 4), (20, 9)]);
        assert_eq!(timeline.marks().len(), 4);
        assert_eq!([10, 12, 13, 14, 20].map(|secs| timeline.revision_at(secs)), [1, 1, 1, 4, 9].map(Ok));
        for (secs, before, after) in
            [(9, None, Some((10, 1))), (15, Some((14, 4)), Some((20, 9))), (21, Some((20, 9)), None)]
        {
            let (before, after) = (before.map(mark), after.map(mark));
            assert_eq!(timeline.revision_at(secs), Err(Nearest { before, after }));
        }
        let times = [1, 2, 4, 5, 10].map(|revision| timeline.time_of(revision));
        assert_eq!(times, [None, Some(13..=13), Some(13..=13), Some(14..=19), None]);
    }

    #[test]
    fn timeline_drops_times_that_a_clock_jump_has_made_ambiguous() {
        let timeline = timeline(&[(10, 1), (11, 2), (900, 3), (901, 4), (14, 5)]);
        assert_eq!(timeline.time_of(2), Some(10..=10));
        assert_eq!(timeline.time_of(4), Some(11..=13));
    }

    #[test]
    fn kept_marks_give_the_times_of_the_newest_live_revisions() {
        let marks = Vec::from_iter((1..300_000).map(|secs| mark((secs, 10 * secs))));
        let kept =
            Timeline::around_live(&marks, |it| it.contains(&25) || it.contains(&40) || it.contains(&91));
        assert_eq!(Vec::from_iter(kept.marks().map(|mark| mark.secs)), [2, 3, 4, 9, 10]);
        assert_eq!([25, 40, 91].map(|revision| kept.time_of(revision)), [2..=2, 3..=3, 9..=9].map(Some));

        let kept = Timeline::around_live(&marks, |_| true);
        assert_eq!(kept.marks().len(), KEPT_MARKS_MAX);
        assert_eq!([25, 2_999_990].map(|revision| kept.time_of(revision)), [None, Some(299_998..=299_998)]);
    }

    #[test]
    fn timeline_keeps_the_time_of_the_compact_revision() {
        let mut timeline = timeline(&[(10, 1), (11, 2), (12, 3), (13, 4)]);
        timeline.forget_before(3);
        assert_eq!([2, 3].map(|revision| timeline.time_of(revision)), [None, Some(11..=11)]);
    }
}
