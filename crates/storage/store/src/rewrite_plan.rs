//! Decides which segments to rewrite: those with many dead (compacted) records, runs of small ones, those
//! that are not compressed yet, and near the quota those with the largest share of dead records.

use std::collections::HashSet;
use std::ops::Range;

use crate::segment::Extent;

/// Maximum uncompressed size of the segments that are merged into one. If compression is turned off later,
/// the records must fit into less than 4 GiB, the largest segment that older releases can read.
const PLAIN_BYTES_MAX: u64 = 1 << 30;

/// Maximum input of one compression job, as a multiple of the target segment size. Chosen so that the output
/// is about one full segment.
pub(crate) const COMPRESSED_TOGETHER: u64 = 4;

/// Number of adjacent small segments that are merged even if all their records are live. Merging keeps the
/// number of files logarithmic in the bytes ever written. A segment is small if it is below `1 / MERGE_RUN`
/// of the target segment size.
const MERGE_RUN: usize = 8;

/// When a segment is worth rewriting.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RewritePolicy {
    /// Rewrite a segment if more than half of it is dead (compacted): the job then copies no more than it
    /// frees.
    HalfDead,
    /// Rewrite a segment if it has any dead change, which may be a secret that has to be erased, or more than
    /// a few other dead bytes. Only segments with an ID below `created_before` qualify, so that the rewriting
    /// terminates.
    Thorough { created_before: u64 },
}

/// A segment with at most `1 / NEGLIGIBLE_DEAD_PART` of dead bytes is not rewritten just to free space. So at
/// most 19 bytes are copied for each freed one.
pub(crate) const NEGLIGIBLE_DEAD_PART: u64 = 20;

/// Dead records may take `1 / DEAD_ROOM_PART` of the room that live records leave below the quota. A store
/// with 85 % of live records then stays below 90 %, where alarm NOSPACE can be cleared.
const DEAD_ROOM_PART: u64 = 4;

/// Whether a store of `bytes` has to free dead records although that copies more than it frees. Up to half
/// of the quota, [`RewritePolicy::HalfDead`] suffices.
pub(crate) fn is_crowded(bytes: u64, live_bytes: u64, quota_bytes: u64) -> bool {
    let room = quota_bytes.saturating_sub(live_bytes);
    bytes > quota_bytes / 2 && bytes.saturating_sub(live_bytes) > room / DEAD_ROOM_PART
}

impl Extent {
    pub(crate) fn dead(&self) -> u64 {
        self.payload - self.live
    }

    fn has_more_dead_than(&self, one_part_in: u64) -> bool {
        self.dead() * one_part_in > self.payload
    }

    pub(crate) fn needs_thorough_rewrite(&self) -> bool {
        self.has_dead_changes || self.has_more_dead_than(NEGLIGIBLE_DEAD_PART)
    }

    fn is_mergeable(&self, target: u64) -> bool {
        self.payload < target / MERGE_RUN as u64 && !self.is_skipped
    }
}

impl RewritePolicy {
    fn wants(self, segment: &Extent) -> bool {
        let has_enough_dead = match self {
            RewritePolicy::HalfDead => segment.has_more_dead_than(2),
            RewritePolicy::Thorough { created_before } => {
                segment.id < created_before && segment.needs_thorough_rewrite()
            }
        };
        has_enough_dead && !segment.is_skipped
    }

    /// The number of adjacent small segments that are worth merging.
    fn merge_run(self) -> usize {
        match self {
            RewritePolicy::HalfDead => MERGE_RUN,
            RewritePolicy::Thorough { .. } => 2,
        }
    }
}

/// Returns which adjacent segments to rewrite into one of at most about `target` bytes.
pub(crate) fn plan(segments: &[Extent], target: u64, policy: RewritePolicy) -> Option<Range<usize>> {
    first_worthwhile(segments, target, policy).or_else(|| first_merge(segments, target, policy))
}

/// Like [`plan`], for a disk that is nearly full. Picks the single segment that has the least to copy,
/// because each job frees space for the next.
pub(crate) fn plan_for_full_disk(
    segments: &[Extent],
    target: u64,
    policy: RewritePolicy,
    free_bytes: u64,
) -> Option<Range<usize>> {
    let worthwhile = (0..segments.len()).filter(|i| policy.wants(&segments[*i]));
    match worthwhile.min_by_key(|i| segments[*i].live) {
        // Try this segment even if it does not seem to fit: the file system may have reserved blocks for this
        // user.
        Some(cheapest) => Some(cheapest..cheapest + 1),
        None => first_merge(segments, target, policy)
            .filter(|run| live_bytes(&segments[run.clone()]) <= free_bytes / 2),
    }
}

/// Returns the segment that frees the most for each copied byte, and the small ones that follow it. `None`
/// if no segment is worth it, or the job would take more than half of the free space.
pub(crate) fn most_dead(segments: &[Extent], target: u64, free_bytes: u64) -> Option<Range<usize>> {
    let room = free_bytes / 2;
    let is_candidate = |segment: &Extent| {
        segment.has_more_dead_than(NEGLIGIBLE_DEAD_PART) && !segment.is_skipped && segment.live <= room
    };
    let dead_per_mille = |segment: &Extent| segment.dead() * 1000 / segment.payload;

    let candidates = segments.iter().enumerate().filter(|(_, segment)| is_candidate(segment));
    let (start, chosen) = candidates.max_by_key(|(_, segment)| dead_per_mille(segment))?;
    let belongs = |segment: &Extent| segment.id == chosen.id || segment.is_mergeable(target);
    let run = longest_run(segments, start, room.min(target), belongs);
    Some(start..run.end.max(start + 1))
}

pub(crate) fn live_bytes(segments: &[Extent]) -> u64 {
    segments.iter().map(|segment| segment.live).sum()
}

/// Returns the first segment that is worth rewriting, and those after it that fit into the same output.
fn first_worthwhile(segments: &[Extent], target: u64, policy: RewritePolicy) -> Option<Range<usize>> {
    let start = segments.iter().position(|segment| policy.wants(segment))?;
    let belongs = |segment: &Extent| policy.wants(segment) || segment.is_mergeable(target);
    let run = longest_run(segments, start, target, belongs);
    Some(start..run.end.max(start + 1))
}

/// Returns the first run of adjacent small segments that is long enough to merge.
fn first_merge(segments: &[Extent], target: u64, policy: RewritePolicy) -> Option<Range<usize>> {
    let mut runs =
        (0..segments.len()).map(|start| longest_run(segments, start, target, |one| one.is_mergeable(target)));
    runs.find(|run| run.len() >= policy.merge_run())
}

/// Returns the first adjacent segments that are not compressed and not known to be incompressible, and that
/// take at most half of the free space.
pub(crate) fn first_compressible(
    segments: &[Extent],
    target: u64,
    incompressible: &HashSet<u64>,
    free_bytes: u64,
) -> Option<Range<usize>> {
    let room = free_bytes / 2;
    let is_candidate = |segment: &Extent| {
        !segment.is_compressed
            && !segment.is_skipped
            && !incompressible.contains(&segment.id)
            && segment.live <= room
    };
    let start = segments.iter().position(is_candidate)?;
    let run = longest_run(segments, start, room.min(COMPRESSED_TOGETHER * target), is_candidate);
    Some(start..run.end.max(start + 1))
}

/// Returns the longest run of segments from `start` on that satisfy `belongs` and fit into one output
/// segment.
fn longest_run(
    segments: &[Extent],
    start: usize,
    target: u64,
    belongs: impl Fn(&Extent) -> bool,
) -> Range<usize> {
    let mut live = 0;
    let mut plain = 0;
    let fits = |segment: &&Extent| {
        live += segment.live;
        plain += segment.plain;
        belongs(segment) && live <= target && plain <= PLAIN_BYTES_MAX
    };
    start..start + segments[start..].iter().take_while(fits).count()
}

/// Predicts the output segment of a job that copies `live` bytes. `None` if there is nothing to copy.
pub(crate) fn rewritten(live: u64) -> Option<Extent> {
    (live > 0).then_some(Extent {
        id: u64::MAX,
        payload: live,
        live,
        plain: live,
        has_dead_changes: false,
        is_compressed: false,
        is_skipped: false,
    })
}

/// Returns the total bytes that rewriting would copy until no segment qualifies any more.
///
/// The simulation first rewrites all worthwhile segments and then does all merges, both in revision order.
/// One pass each is enough, because a job's output never begins the next job of the same kind.
pub(crate) fn bytes_to_copy(segments: &[Extent], target: u64, policy: RewritePolicy) -> u64 {
    let (copied, left) = copy_each(segments, |rest| first_worthwhile(rest, target, policy));
    let (merged, _) = copy_each(&left, |rest| first_merge(rest, target, policy));
    copied + merged
}

/// Simulates all jobs that `next` selects. Returns the bytes that they copy and the resulting list of
/// segments.
fn copy_each(mut rest: &[Extent], next: impl Fn(&[Extent]) -> Option<Range<usize>>) -> (u64, Vec<Extent>) {
    let mut bytes = 0;
    let mut left = Vec::new();
    while let Some(Range { start, end }) = next(rest) {
        let live = live_bytes(&rest[start..end]);
        bytes += live;
        left.extend_from_slice(&rest[..start]);
        left.extend(rewritten(live));
        rest = &rest[end..];
    }
    left.extend_from_slice(rest);
    (bytes, left)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn extent(id: u64, payload: u64, live: u64) -> Extent {
        Extent {
            id,
            payload,
            live,
            plain: payload,
            has_dead_changes: false,
            is_compressed: false,
            is_skipped: false,
        }
    }

    /// Plans for segments given as (payload, live), with IDs in order.
    fn plan_of(segments: &[(u64, u64)], policy: RewritePolicy) -> Option<Range<usize>> {
        let extents = segments.iter().zip(0..).map(|(&(payload, live), id)| extent(id, payload, live));
        plan(&extents.collect::<Vec<_>>(), 1000, policy)
    }

    #[test]
    fn segment_is_rewritten_when_more_than_half_is_dead() {
        assert_eq!(plan_of(&[], RewritePolicy::HalfDead), None);
        assert_eq!(plan_of(&[(1000, 1000), (1000, 500)], RewritePolicy::HalfDead), None);
        assert_eq!(plan_of(&[(1000, 1000), (1000, 499), (1000, 600)], RewritePolicy::HalfDead), Some(1..2));
        assert_eq!(plan_of(&[(1000, 0)], RewritePolicy::HalfDead), Some(0..1));
        assert_eq!(plan_of(&[(4000, 1900)], RewritePolicy::HalfDead), Some(0..1), "however large it is");
    }

    #[test]
    fn rewrite_includes_adjacent_segments_that_fit() {
        let segments = [(1000, 400), (1000, 400), (100, 100), (1000, 300), (1000, 0)];
        assert_eq!(
            plan_of(&segments, RewritePolicy::HalfDead),
            Some(0..3),
            "900 live bytes, and 300 more are too many"
        );
        assert_eq!(plan_of(&[(1000, 400), (1000, 900), (1000, 0)], RewritePolicy::HalfDead), Some(0..1));
    }

    #[test]
    fn damaged_segment_is_in_no_plan() {
        let mut segments = [extent(0, 100, 40), extent(1, 100, 10), extent(2, 100, 30)];
        segments[1].is_skipped = true;
        let policy = RewritePolicy::HalfDead;
        assert_eq!(plan(&segments, 1000, policy), Some(0..1));
        assert_eq!(plan(&segments[1..], 1000, policy), Some(1..2));
        assert_eq!(plan_for_full_disk(&segments, 1000, policy, 1000), Some(2..3));
        assert_eq!(first_compressible(&segments, 1000, &HashSet::new(), 1000), Some(0..1));
    }

    #[test]
    fn on_a_full_disk_the_cheapest_segment_is_rewritten_first() {
        let plan = |segments: &[Extent]| plan_for_full_disk(segments, 1000, RewritePolicy::HalfDead, 10);
        let segments = [extent(0, 1000, 400), extent(1, 1000, 30), extent(2, 20, 20)];
        assert_eq!(plan(&segments), Some(1..2));
        assert_eq!(plan(&segments[2..]), None, "a live segment frees nothing");
    }

    #[test]
    fn merges_and_compression_take_at_most_half_of_the_free_space() {
        let small: Vec<_> = (0..8).map(|id| extent(id, 100, 100)).collect();
        let merge = |free_bytes| plan_for_full_disk(&small, 1000, RewritePolicy::HalfDead, free_bytes);
        assert_eq!((merge(1600), merge(1599)), (Some(0..8), None));
        let compress = |free_bytes| first_compressible(&small, 1000, &HashSet::new(), free_bytes);
        assert_eq!((compress(u64::MAX), compress(600), compress(199)), (Some(0..8), Some(0..3), None));
    }

    #[test]
    fn store_is_crowded_when_dead_records_take_a_quarter_of_the_room() {
        for (live, largest_size) in [(100, 500), (400, 550), (650, 737), (850, 887), (1100, 1100)] {
            assert!(!is_crowded(largest_size, live, 1000), "{live} live bytes");
            assert!(is_crowded(largest_size + 1, live, 1000), "{live} live bytes");
        }
    }

    #[test]
    fn crowded_store_rewrites_the_segment_with_the_largest_dead_share() {
        let mut segments =
            [extent(0, 2000, 1700), extent(1, 500, 400), extent(2, 100, 100), extent(3, 1000, 950)];
        assert_eq!(most_dead(&segments, 1000, u64::MAX), Some(1..3));
        assert_eq!(most_dead(&segments, 1000, 900), Some(1..2));
        assert_eq!(most_dead(&segments, 1000, 700), None);

        segments[1].is_skipped = true;
        assert_eq!(most_dead(&segments, 1000, u64::MAX), Some(0..1));
        assert_eq!(most_dead(&segments[1..], 1000, u64::MAX), None, "a twentieth is not worth it");
    }

    #[test]
    fn small_live_segments_are_merged() {
        let small = [(100, 100); MERGE_RUN];
        assert_eq!(plan_of(&small[1..], RewritePolicy::HalfDead), None);
        assert_eq!(plan_of(&small, RewritePolicy::HalfDead), Some(0..MERGE_RUN));
        assert_eq!(plan_of(&small[..2], RewritePolicy::Thorough { created_before: 9 }), Some(0..2));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(0),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn bytes_to_copy_matches_the_executed_plans(
            segments in prop::collection::vec((prop_oneof![0u64..130, 0u64..1500], 0u64..=100), 0..40),
            created_before in 0u64..50,
        ) {
            let policy = RewritePolicy::Thorough { created_before };
            let extents = segments
                .iter()
                .zip(0..)
                .map(|(&(payload, percent), id)| extent(id, payload, payload * percent / 100));
            let mut segments: Vec<_> = extents.collect();
            let expected = bytes_to_copy(&segments, 1000, policy);
            let mut copied = 0;
            while let Some(range) = plan(&segments, 1000, policy) {
                let live = segments[range.clone()].iter().map(|segment| segment.live).sum();
                copied += live;
                segments.splice(range, rewritten(live));
            }
            prop_assert_eq!(expected, copied);
        }
    }

    #[test]
    fn thorough_rewrite_ignores_newer_segments() {
        let segments = [(1000, 990), (1000, 900), (1000, 900)];
        assert_eq!(plan_of(&segments, RewritePolicy::Thorough { created_before: 3 }), Some(1..2));
        assert_eq!(plan_of(&segments, RewritePolicy::Thorough { created_before: 1 }), None);
    }
}
