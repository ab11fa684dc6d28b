//! Compares the keys of two copies of a member's data, to find out whether they can belong to one lineage
//! (descend from the same bootstrap or restore).
//!
//! Within one lineage, three rules hold. A revision is the same change in every copy that has it. A copy
//! lacks a change below its own revision only after a compaction. A later entry never has a lower revision.

use std::cmp::Ordering;

use mvcc::{Change, ReadError};
use proto::storepb::Commit;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Overlap {
    /// The copies have no change in common, but nothing contradicts a common lineage.
    #[default]
    Nothing,
    /// The copies have some changes in common, and nothing contradicts a common lineage.
    Shared,
    /// The copies belong to different lineages.
    Contradiction,
}

/// Compares two copies up to the lower of their revisions. Each iterator must yield its changes in revision
/// order.
pub(crate) fn compare(
    (left, left_changes): (&Commit, impl Iterator<Item = Result<Change, ReadError>>),
    (right, right_changes): (&Commit, impl Iterator<Item = Result<Change, ReadError>>),
) -> Result<Overlap, ReadError> {
    let goes_back = |a: &Commit, b: &Commit| a.applied_index <= b.applied_index && a.revision > b.revision;
    if goes_back(left, right) || goes_back(right, left) {
        return Ok(Overlap::Contradiction);
    }
    let last = left.revision.min(right.revision);
    let is_common = |change: &Result<Change, ReadError>| !matches!(change, Ok(it) if it.rev.main > last);
    let (mut lefts, mut rights) = (left_changes.take_while(is_common), right_changes.take_while(is_common));
    let (mut own, mut theirs) = (lefts.next().transpose()?, rights.next().transpose()?);
    let mut overlap = Overlap::Nothing;
    loop {
        let (order, is_possible) = match (&own, &theirs) {
            (None, None) => return Ok(overlap),
            (Some(a), Some(b)) if a.rev == b.rev => {
                overlap = Overlap::Shared;
                (Ordering::Equal, a.tombstone == b.tombstone && a.kv == b.kv)
            }
            (Some(a), Some(b)) if a.rev < b.rev => (Ordering::Less, a.rev.main <= right.compact_revision),
            (Some(a), None) => (Ordering::Less, a.rev.main <= right.compact_revision),
            (_, Some(b)) => (Ordering::Greater, b.rev.main <= left.compact_revision),
        };
        if !is_possible {
            return Ok(Overlap::Contradiction);
        }
        if order.is_le() {
            own = lefts.next().transpose()?;
        }
        if order.is_ge() {
            theirs = rights.next().transpose()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use types::Revision;

    use super::*;

    /// The applied index, the compact revision, and one letter for each revision from 2 on. A space is a
    /// change that the copy does not have.
    type Copy = (u64, i64, &'static str);

    fn overlap(left: Copy, right: Copy) -> Overlap {
        let commit = |(applied_index, compact_revision, letters): Copy| Commit {
            applied_index,
            revision: 1 + letters.len() as i64,
            compact_revision,
            ..Commit::default()
        };
        let changes = |(_, _, letters): Copy| {
            let kept = (2..).zip(letters.bytes()).filter(|(_, letter)| *letter != b' ');
            kept.map(|(main, letter)| {
                Ok(Change {
                    rev: Revision::new(main, 0),
                    tombstone: false,
                    kv: vec![letter].into(),
                    offset: 0,
                })
            })
        };
        compare((&commit(left), changes(left)), (&commit(right), changes(right))).unwrap()
    }

    #[test]
    fn overlap_finds_copies_that_one_lineage_cannot_have() {
        for (left, right, expected) in [
            ((5, -1, "ab"), (9, -1, "abcd"), Overlap::Shared),
            ((5, -1, "ax"), (9, -1, "abcd"), Overlap::Contradiction),
            ((5, -1, ""), (9, -1, "abcd"), Overlap::Nothing),
            ((5, -1, "ab"), (9, 4, " bcd"), Overlap::Shared),
            ((5, -1, "ab"), (9, 4, "  cd"), Overlap::Nothing),
            ((5, -1, "ab"), (9, 2, "a cd"), Overlap::Contradiction),
            ((9, -1, "ab"), (9, -1, "abcd"), Overlap::Contradiction),
            ((12, -1, "ab"), (9, -1, "abcd"), Overlap::Contradiction),
        ] {
            assert_eq!(overlap(left, right), expected, "{left:?} {right:?}");
            assert_eq!(overlap(right, left), expected, "{right:?} {left:?}");
        }
    }
}
