//! The changes of one segment: a sorted array that maps revisions to byte ranges of the file.
//!
//! ```text
//! revision   5.0       6.0   6.1          9.0              bases = [5 from change 0]
//! mains      0         1     1            4                main revision minus the base
//! subs       0         0     1            0                left out while all are zero
//! starts     32        90    131          260              offset of the record
//! gaps                           [198]                     where records other than changes begin
//! ```
//!
//! A record ends where the next change starts, unless a gap with table and commit records comes first. Each
//! change takes 8 bytes of memory, and each batch 4 more. The lengths are exact, so reads fetch only the
//! record, and the number of live bytes is exact too.

use std::ops::Range;

use mvcc::record::HEADER_LEN;
use types::Revision;

use crate::ChangeSize;
use crate::index_checkpoint::{Base, SegmentChanges};
use crate::offsets::Offsets;

/// A growing set of small integers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BitSet(Vec<u64>);

impl BitSet {
    pub(crate) fn contains(&self, i: usize) -> bool {
        self.0.get(i / 64).is_some_and(|word| word >> (i % 64) & 1 == 1)
    }

    /// Whether the set has every number in `range`. Tests up to 64 numbers at a time.
    pub(crate) fn contains_all(&self, range: Range<usize>) -> bool {
        let mut next = range.start;
        while next < range.end {
            let present = self.0.get(next / 64).map_or(0, |word| (word >> (next % 64)).trailing_ones());
            if present == 0 {
                return false;
            }
            next += present as usize;
        }
        true
    }

    pub(crate) fn from_words(words: Vec<u64>) -> Self {
        BitSet(words)
    }

    /// Bit `i` of word `w` says whether `64 w + i` is in the set.
    pub(crate) fn words(&self) -> &[u64] {
        &self.0
    }

    fn iter(&self) -> impl Iterator<Item = usize> {
        let bits = |(at, word): (usize, &u64)| {
            let word = *word;
            (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| 64 * at + bit)
        };
        self.0.iter().enumerate().filter(|(_, word)| **word != 0).flat_map(bits)
    }

    /// Adds `i`. Returns false if `i` was already in the set.
    pub(crate) fn insert(&mut self, i: usize) -> bool {
        if self.0.len() <= i / 64 {
            self.0.resize(i / 64 + 1, 0);
        }
        let (word, bit) = (&mut self.0[i / 64], 1 << (i % 64));
        let new = *word & bit == 0;
        *word |= bit;
        new
    }
}

/// A change to add to a segment.
pub(crate) struct NewChange {
    pub rev: Revision,
    pub tombstone: bool,
    /// Whether the change's `KeyValue` has a lease.
    pub has_lease: bool,
    /// Offset of the record.
    pub start: u64,
    /// Size of the record.
    pub len: u32,
    /// Size of the change's `KeyValue` before compression.
    pub kv_len: u32,
}

/// The changes of one segment, in revision order.
#[derive(Clone, Debug)]
pub(crate) struct RevisionIndex {
    /// Pairs `(i, base)`: from change `i` on, a main revision is `base` plus the value in `mains`. There are
    /// several pairs only if the segment's revisions span more than 32 bits.
    bases: Vec<(usize, i64)>,
    mains: Vec<u32>,
    subs: Vec<u32>,
    starts: Offsets,
    gaps: Offsets,
    /// Sizes of the `KeyValue`s before compression. Empty if nothing is compressed.
    lengths: Vec<u32>,
    tombstones: BitSet,
    with_lease: BitSet,
    end: u64,
}

impl RevisionIndex {
    /// An empty index, for a segment whose records begin at offset `start`.
    pub(crate) fn new(start: u32) -> Self {
        RevisionIndex {
            bases: Vec::new(),
            mains: Vec::new(),
            subs: Vec::new(),
            starts: Offsets::default(),
            gaps: Offsets::default(),
            lengths: Vec::new(),
            tombstones: BitSet::default(),
            with_lease: BitSet::default(),
            end: start.into(),
        }
    }

    /// Rebuilds the index from the output of [`changes`](Self::changes), for a segment whose records are
    /// between `start` and `end`. Returns `None` if the data violates an invariant that lookups rely on.
    pub(crate) fn restore(changes: SegmentChanges, start: u64, end: u64) -> Option<RevisionIndex> {
        let SegmentChanges { bases, mains, subs, starts, gaps, lengths, tombstones, with_lease, .. } =
            changes;
        let count = mains.len();
        let starts = Offsets { low: starts, wraps: changes.start_wraps };
        let gaps = Offsets { low: gaps, wraps: changes.gap_wraps };
        let last_end = u64::from(changes.end_high) << 32 | u64::from(changes.end);
        let bases: Vec<(usize, i64)> = bases.iter().map(|base| (base.from as usize, base.main)).collect();

        let ends = bases.iter().skip(1).map(|(from, _)| *from).chain([count]);
        let is_valid = starts.low.len() == count
            && (subs.is_empty() || subs.len() == count)
            && (lengths.is_empty() || lengths.len() == count)
            && bases.first().is_none_or(|(from, _)| *from == 0)
            && bases.is_empty() == (count == 0)
            && bases.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1)
            && bases.iter().all(|(_, main)| (0..i64::MAX >> 1).contains(main))
            && bases
                .iter()
                .zip(ends)
                .all(|((from, _), end)| mains.get(*from..end).is_some_and(|mains| mains.is_sorted()))
            && starts.is_valid()
            && starts.get(count.saturating_sub(1)).is_none_or(|last| last < last_end)
            && gaps.is_valid()
            && last_end <= end;

        let index = RevisionIndex {
            bases,
            mains,
            subs,
            starts,
            gaps,
            lengths,
            tombstones: BitSet::from_words(tombstones),
            with_lease: BitSet::from_words(with_lease),
            end: last_end,
        };
        (is_valid && index.has_records_in_order_from(start)).then_some(index)
    }

    /// Whether each record has room for a header, and begins after the previous one.
    fn has_records_in_order_from(&self, start: u64) -> bool {
        let end = (0..self.len()).try_fold(start, |free, i| {
            let Range { start, end } = self.bytes(i);
            (free <= start && start + HEADER_LEN as u64 <= end).then_some(end)
        });
        end.is_some()
    }

    /// Bytes of the records that are not in `dead`.
    pub(crate) fn bytes_without(&self, dead: &BitSet) -> u64 {
        let live = (0..self.len()).filter(|i| !dead.contains(*i));
        live.map(|i| self.record_len(i)).sum()
    }

    /// Exports the arrays for an index checkpoint, in pieces of `piece_len` changes. The reader has to merge
    /// the pieces.
    pub(crate) fn changes(&self, piece_len: usize) -> impl Iterator<Item = SegmentChanges> {
        let base = |(from, main): &(usize, i64)| Base { from: *from as u64, main: *main };
        let first = SegmentChanges {
            bases: self.bases.iter().map(base).collect(),
            tombstones: self.tombstones.words().to_vec(),
            with_lease: self.with_lease.words().to_vec(),
            end: self.end as u32,
            end_high: (self.end >> 32) as u32,
            start_wraps: self.starts.wraps.clone(),
            gap_wraps: self.gaps.wraps.clone(),
            ..SegmentChanges::default()
        };

        let piece = move |start: usize| {
            let of = |all: &[u32]| all[start.min(all.len())..(start + piece_len).min(all.len())].to_vec();
            SegmentChanges {
                mains: of(&self.mains),
                subs: of(&self.subs),
                starts: of(&self.starts.low),
                gaps: of(&self.gaps.low),
                lengths: of(&self.lengths),
                ..SegmentChanges::default()
            }
        };
        let starts = (0..self.len().max(self.gaps.low.len())).step_by(piece_len);
        std::iter::once(first).chain(starts.map(piece))
    }

    /// Appends a change. Revisions and offsets must ascend.
    pub(crate) fn push(&mut self, change: NewChange) {
        let NewChange { rev, start, len, kv_len, .. } = change;
        debug_assert!(start >= self.end && self.last().is_none_or(|last| last < rev));

        let base = self.bases.last().map(|(_, base)| rev.main - base);
        let main = base.and_then(|main| u32::try_from(main).ok()).unwrap_or_else(|| {
            self.bases.push((self.len(), rev.main));
            0
        });
        if start > self.end {
            self.gaps.push(self.end);
        }

        // `subs` and `lengths` stay empty until a change needs them.
        if rev.sub != 0 && self.subs.is_empty() {
            self.subs.resize(self.mains.len(), 0);
        }
        if rev.sub != 0 || !self.subs.is_empty() {
            self.subs.push(rev.sub);
        }

        if kv_len != len - HEADER_LEN as u32 && self.lengths.is_empty() {
            self.lengths = (0..self.len()).map(|i| self.kv_len(i)).collect();
            self.lengths.push(kv_len);
        } else if !self.lengths.is_empty() {
            self.lengths.push(kv_len);
        }

        if change.tombstone {
            self.tombstones.insert(self.mains.len());
        }
        if change.has_lease {
            self.with_lease.insert(self.mains.len());
        }

        self.mains.push(main);
        self.starts.push(start);
        self.end = start + u64::from(len);
    }

    pub(crate) fn len(&self) -> usize {
        self.mains.len()
    }

    pub(crate) fn revision(&self, i: usize) -> Revision {
        let base = self.bases.partition_point(|(from, _)| *from <= i) - 1;
        self.revision_over(self.bases[base].1, i)
    }

    fn revision_over(&self, base: i64, i: usize) -> Revision {
        Revision::new(base + i64::from(self.mains[i]), self.subs.get(i).copied().unwrap_or(0))
    }

    pub(crate) fn last(&self) -> Option<Revision> {
        self.len().checked_sub(1).map(|i| self.revision(i))
    }

    pub(crate) fn tombstone(&self, i: usize) -> bool {
        self.tombstones.contains(i)
    }

    /// The indexes of the changes that are tombstones.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = usize> {
        self.tombstones.iter()
    }

    pub(crate) fn has_lease(&self, i: usize) -> bool {
        self.with_lease.contains(i)
    }

    /// Byte range of the `i`th change's record.
    pub(crate) fn bytes(&self, i: usize) -> Range<u64> {
        let start = self.starts.get(i).expect("the number of a change");
        let next = self.starts.get(i + 1).unwrap_or(self.end);
        start..self.gaps.first_above(start).map_or(next, |gap| gap.min(next))
    }

    pub(crate) fn record_len(&self, i: usize) -> u64 {
        let Range { start, end } = self.bytes(i);
        end - start
    }

    /// Size of the `i`th change's `KeyValue` before compression.
    pub(crate) fn kv_len(&self, i: usize) -> u32 {
        let stored = || self.record_len(i) as u32 - HEADER_LEN as u32;
        self.lengths.get(i).copied().unwrap_or_else(stored)
    }

    pub(crate) fn size(&self, i: usize) -> ChangeSize {
        ChangeSize { rev: self.revision(i), tombstone: self.tombstone(i), kv_len: self.kv_len(i) as usize }
    }

    /// Returns [`bytes`](Self::bytes) and [`kv_len`](Self::kv_len) with only one search for a gap.
    pub(crate) fn bytes_and_kv_len(&self, i: usize) -> (Range<u64>, u32) {
        let bytes = self.bytes(i);
        let stored = (bytes.end - bytes.start) as u32 - HEADER_LEN as u32;
        (bytes, self.lengths.get(i).copied().unwrap_or(stored))
    }

    /// Total size of the records without compression. If there are gaps, the result may include them and is
    /// an upper bound.
    pub(crate) fn plain_bytes(&self) -> u64 {
        match (self.starts.get(0), self.lengths.len()) {
            (None, _) => 0,
            (Some(first), 0) => self.end - first,
            (_, count) => {
                (count * HEADER_LEN) as u64 + self.lengths.iter().map(|len| u64::from(*len)).sum::<u64>()
            }
        }
    }

    /// Returns the index of the first change at or after `rev`.
    pub(crate) fn seek(&self, rev: Revision) -> usize {
        let over = self.bases.partition_point(|(_, base)| *base <= rev.main);
        let Some(&(low, base)) = over.checked_sub(1).and_then(|i| self.bases.get(i)) else {
            return 0;
        };
        let high = self.bases.get(over).map_or(self.len(), |(from, _)| *from);
        let before = |i: usize| self.revision_over(base, i) < rev;
        let (mut low, mut high) = bracket(self.guess(rev.main - base, low, high), low, high, before);
        while low < high {
            let mid = low + (high - low) / 2;
            if before(mid) { low = mid + 1 } else { high = mid }
        }
        low
    }

    /// Estimates the index of `main` in `low..high` by interpolation. Revisions are mostly spread evenly, so
    /// the estimate is good.
    fn guess(&self, main: i64, low: usize, high: usize) -> usize {
        let (first, last) = (i64::from(self.mains[low]), i64::from(self.mains[high - 1]));
        // Both factors fit in 32 bits, so the product can't overflow.
        let part = (main - first).clamp(0, last - first) as u64 * (high - low - 1) as u64;
        low + (part / (last - first).max(1) as u64) as usize
    }

    /// Returns the index of the change at exactly `rev`.
    pub(crate) fn find(&self, rev: Revision) -> Option<usize> {
        let i = self.seek(rev);
        self.is_at(i, rev).then_some(i)
    }

    /// Whether the `i`th change exists and has revision `rev`.
    pub(crate) fn is_at(&self, i: usize, rev: Revision) -> bool {
        i < self.len() && self.revision(i) == rev
    }

    pub(crate) fn shrink(&mut self) {
        self.mains.shrink_to_fit();
        self.subs.shrink_to_fit();
        self.starts.low.shrink_to_fit();
        self.gaps.low.shrink_to_fit();
        self.lengths.shrink_to_fit();
        self.tombstones.0.shrink_to_fit();
        self.with_lease.0.shrink_to_fit();
    }
}

/// Narrows `low..high` around the index at which `before` turns from true to false. Searches outward from
/// `guess` in steps that double. With a good guess, this touches less memory than a binary search.
fn bracket(guess: usize, low: usize, high: usize, before: impl Fn(usize) -> bool) -> (usize, usize) {
    let mut step = 1;
    if before(guess) {
        let mut low = guess + 1;
        while low + step < high && before(low + step) {
            low += step + 1;
            step *= 2;
        }
        return (low, high.min(low + step));
    }
    let mut high = guess;
    while high >= low + step && !before(high - step) {
        high -= step;
        step *= 2;
    }
    (low.max(high.saturating_sub(step)), high)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn bit_set_finds_a_missing_number_in_any_range() {
        let set = BitSet::from_words(vec![u64::MAX << 3, u64::MAX, !(1 << 40), u64::MAX]);
        for start in 0..270 {
            for end in start..270 {
                let expected = (start..end).all(|i| set.contains(i));
                assert_eq!(set.contains_all(start..end), expected, "{start}..{end}");
            }
        }
    }

    #[test]
    fn revision_index_with_two_equal_bases_is_not_restored() {
        let mut revisions = RevisionIndex::new(32);
        for (main, start) in [(7, 32), (7 << 32, 132)] {
            revisions.push(NewChange {
                rev: Revision::new(main, 0),
                tombstone: false,
                has_lease: false,
                start,
                len: 100,
                kv_len: 100 - HEADER_LEN as u32,
            });
        }
        let encoded: Vec<u8> =
            revisions.changes(7).flat_map(|piece| prost::Message::encode_to_vec(&piece)).collect();
        let intact: SegmentChanges = prost::Message::decode(&encoded[..]).expect("pieces of one message");
        let (mut same_position, mut same_revision) = (intact.clone(), intact.clone());
        same_position.bases[1].from = 0;
        same_revision.bases[1].main = intact.bases[0].main;
        let is_restored = |changes| RevisionIndex::restore(changes, 32, 232).is_some();
        assert_eq!([intact, same_position, same_revision].map(is_restored), [true, false, false]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        /// Compares with a map from revision to range. Each step is (main, sub, bytes in between, length).
        #[test]
        fn revision_index_finds_the_same_as_a_map(
            steps in prop::collection::vec(
                (
                    prop_oneof![20 => 0i64..3, 1 => Just(1i64 << 32)],
                    0u32..3,
                    prop_oneof![10 => Just(0u64), 10 => 1..200u64, 1 => (1u64 << 32) - 500..1 << 32,
                        1 => 0u64..1 << 34],
                    25..90u32,
                    any::<bool>(),
                ),
                0..60,
            ),
        ) {
            let mut revisions = RevisionIndex::new(32);
            let mut model = BTreeMap::new();
            let (mut rev, mut offset) = (Revision::new(7, 0), 32u64);
            for (i, (main, sub, between, len, compressed)) in steps.into_iter().enumerate() {
                rev = match (i, main) {
                    (0, main) => Revision::new(7 + main, sub),
                    (_, 0) => Revision::new(rev.main, rev.sub + 1 + sub),
                    (_, main) => Revision::new(rev.main + main, sub),
                };
                offset += between;
                let kv_len = if compressed { 3 * len } else { len - HEADER_LEN as u32 };
                revisions.push(NewChange {
                    rev,
                    tombstone: len % 2 == 0,
                    has_lease: len % 3 == 0,
                    start: offset,
                    len,
                    kv_len,
                });
                let bytes = offset..offset + u64::from(len);
                model.insert(rev, (bytes, len % 2 == 0, len % 3 == 0, kv_len));
                offset += u64::from(len);
            }
            revisions.shrink();
            let encoded: Vec<u8> =
                revisions.changes(7).flat_map(|piece| prost::Message::encode_to_vec(&piece)).collect();
            let merged = prost::Message::decode(&encoded[..]).expect("pieces of one message");
            let revisions = RevisionIndex::restore(merged, 32, offset).expect("its own arrays");
            prop_assert_eq!(revisions.last(), model.keys().next_back().copied());
            for main in model.keys().flat_map(|rev| rev.main - 1..rev.main + 2) {
                for sub in 0..8 {
                    let rev = Revision::new(main, sub);
                    let found = revisions
                        .find(rev)
                        .map(|i| (revisions.bytes(i), revisions.tombstone(i), revisions.has_lease(i),
                            revisions.kv_len(i)));
                    prop_assert_eq!(found.as_ref(), model.get(&rev));
                    let next = revisions.seek(rev);
                    let next = (next < revisions.len()).then(|| revisions.revision(next));
                    prop_assert_eq!(next, model.range(rev..).next().map(|(rev, _)| *rev));
                }
            }
        }

        #[test]
        fn bit_set_behaves_like_a_set(steps in prop::collection::vec(0usize..300, 0..100)) {
            let mut bits = BitSet::default();
            let mut model = std::collections::BTreeSet::new();
            for i in steps {
                prop_assert_eq!(bits.insert(i), model.insert(i));
            }
            for i in 0..400 {
                prop_assert_eq!(bits.contains(i), model.contains(&i));
            }
            prop_assert!(bits.iter().eq(model));
        }
    }
}
