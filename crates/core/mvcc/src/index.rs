//! The key index: all revisions of every key.
//!
//! All keys of the store are in memory, so a key should take little more than its own bytes. The index is a
//! tree of three levels with packed leaves:
//!
//! ```text
//!   top        fences between branches
//!   branch     fences between leaves                up to 128 leaves
//!   leaf       heads | prefix | rows of slot, tail  up to 128 keys
//!                                          |
//!                                          +-> older revisions of the key, if there are any
//! ```
//!
//! A key that was put once takes 12 bytes, plus the bytes in which it differs from adjacent keys. A key that
//! was put again takes up to 19 more. Leaves grow by an eighth instead of doubling, so a half-full leaf
//! wastes little. Three levels are enough: with a billion keys, the top is a list of some hundred thousand
//! fences (separator keys).
//!
//! Every leaf stores its newest revision and the number of its deleted keys. So counting a range at the
//! current revision needs only the leaves, and a compaction skips leaves without history.
//!
//! Invariants, run by `check` in the tests:
//! * the keys of a child lie between its fences (separator keys); keys are sorted within a leaf;
//! * a leaf is never empty, unless the index is;
//! * the revisions of a key ascend, and its version increases by one with each put from creation to deletion;
//! * the counts in a leaf match its slots.
//!
//! Deliberately missing: branches are never joined. A branch that has lost most of its leaves wastes a few
//! hundred bytes, and one that has lost all is removed.

mod builder;
mod compare;
mod fences;
mod leaf;
#[cfg(test)]
mod model_test;
mod timeline;

use std::ops::{ControlFlow, Range};

use types::{KeyRange, Revision};

pub use builder::IndexBuilder;
use fences::{Fences, fence_between};
pub use leaf::KeyParts;
use leaf::{KEYS_MAX, Leaf, Unpacked};
use timeline::{OlderRevisionsPool, Slot};

/// Maximum number of leaves in a branch.
const LEAVES_MAX: usize = 128;

/// A key's state at some revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    /// The revision of the last put, under which the value is stored.
    pub mod_rev: Revision,
    /// Main revision of the put that created the key.
    pub create_rev: i64,
    /// Number of puts since the key was created, including the put that created it.
    pub version: i64,
}

/// The progress of a walk, so that it can continue after the lock was released.
#[derive(Clone, Debug, Default)]
pub struct Cursor {
    /// All keys up to and including this key have been visited.
    after: Option<Vec<u8>>,
    done: bool,
}

impl Cursor {
    /// Whether the whole range has been visited.
    pub fn is_done(&self) -> bool {
        self.done
    }
}

/// A change of a key, as a stored record describes it, for rebuilding the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredChange {
    /// The record's revision.
    pub rev: Revision,
    /// The record's `create_revision`; 0 for a tombstone.
    pub create_rev: i64,
    /// The record's `version`; 0 for a tombstone.
    pub version: i64,
    /// Whether the record deletes the key.
    pub tombstone: bool,
}

/// All revisions of every key.
#[derive(Debug)]
pub struct KeyIndex {
    top: Fences,
    branches: Vec<Branch>,
    older_revisions: OlderRevisionsPool,
    len: usize,
}

/// The leaves of a branch, in key order. Boxed, because a leaf takes 800 bytes and an insertion moves up to a
/// hundred leaves.
type Leaves = Vec<Box<Leaf>>;

#[derive(Debug, Default)]
struct Branch {
    fences: Fences,
    leaves: Leaves,
}

/// A set of keys in one leaf, as one bit each.
type KeySet = u128;
const _: () = assert!(KEYS_MAX <= KeySet::BITS as usize);

#[derive(Clone, Copy, Debug)]
struct IndexPosition {
    branch: usize,
    leaf: usize,
}

impl Default for KeyIndex {
    fn default() -> Self {
        let branch = Branch { fences: Fences::default(), leaves: vec![Box::default()] };
        KeyIndex {
            top: Fences::default(),
            branches: vec![branch],
            older_revisions: OlderRevisionsPool::default(),
            len: 0,
        }
    }
}

impl KeyIndex {
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of keys, including deleted ones whose history is still kept.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Records a put at `rev`, which must be above all revisions of the key. Returns the key's new state and
    /// its previous state.
    pub fn put(&mut self, key: &[u8], rev: Revision) -> (KeyMeta, Option<KeyMeta>) {
        let place = self.locate(key);
        let leaf = &mut self.branches[place.branch].leaves[place.leaf];
        let prev = match leaf.find(key) {
            Ok(at) => leaf.update(at, |slot| slot.put(rev, &mut self.older_revisions)),
            Err(at) => {
                let slot = Slot::first(rev, rev.main, 1, &mut self.older_revisions);
                self.insert(place, at, key, slot);
                None
            }
        };
        let (create_rev, version) =
            prev.map_or((rev.main, 1), |prev| (prev.create_rev, prev.version.saturating_add(1)));
        (KeyMeta { mod_rev: rev, create_rev, version }, prev)
    }

    /// Records the deletion of a key at `rev`, which must be above all revisions of the key. Returns the
    /// key's previous state. If the key does not exist, returns `None` and changes nothing.
    pub(crate) fn tombstone(&mut self, key: &[u8], rev: Revision) -> Option<KeyMeta> {
        let IndexPosition { branch, leaf } = self.locate(key);
        let leaf = &mut self.branches[branch].leaves[leaf];
        let at = leaf.find(key).ok()?;
        leaf.update(at, |slot| slot.tombstone(rev, &mut self.older_revisions))
    }

    /// The key's state at main revision `at`.
    pub fn get(&self, key: &[u8], at: i64) -> Option<KeyMeta> {
        self.slot(key)?.live_at(at, &self.older_revisions)
    }

    /// Visits the keys of `range` that exist at main revision `at`, in key order and from `cursor` on, until
    /// `visit` breaks or about `budget` keys were checked.
    pub fn walk(
        &self,
        range: &KeyRange,
        at: i64,
        cursor: &mut Cursor,
        budget: usize,
        mut visit: impl FnMut(KeyParts<'_>, KeyMeta) -> ControlFlow<()>,
    ) {
        self.runs(range, cursor, budget, |leaf, run| {
            let steps = run.len();
            for i in run {
                if let Some(meta) = leaf.slot(i).live_at(at, &self.older_revisions)
                    && visit(leaf.key(i), meta).is_break()
                {
                    return ControlFlow::Break(i);
                }
            }
            ControlFlow::Continue(steps)
        });
    }

    /// Visits all keys in order and from `cursor` on, with their changes up to main revision `upto`, until
    /// about `budget` keys were checked. [`IndexBuilder`] builds another index from them.
    pub fn export(
        &self,
        upto: i64,
        cursor: &mut Cursor,
        budget: usize,
        mut visit: impl FnMut(KeyParts<'_>, &[RestoredChange]),
    ) {
        let mut changes = vec![];
        self.runs(&KeyRange::All, cursor, budget, |leaf, run| {
            let steps = run.len();
            for at in run {
                changes.clear();
                leaf.slot(at).changes(upto, &self.older_revisions, &mut changes);
                if !changes.is_empty() {
                    visit(leaf.key(at), &changes);
                }
            }
            ControlFlow::Continue(steps)
        });
    }

    /// Counts the keys of `range` that exist at main revision `at`, from `cursor` on, in about `budget` steps
    /// of work.
    pub fn count(&self, range: &KeyRange, at: i64, cursor: &mut Cursor, budget: usize) -> i64 {
        let mut count = 0;
        self.runs(range, cursor, budget, |leaf, run| {
            let (live, steps) = match leaf.newest <= at {
                true if leaf.dead == 0 => (run.len(), 1),
                true if run.len() == leaf.len() => (run.len() - usize::from(leaf.dead), 1),
                true => {
                    let live = |slot: &Slot| !slot.newest.is_tombstone();
                    (leaf.slots(run.clone()).filter(live).count(), run.len())
                }
                false => {
                    let live = |slot: &Slot| slot.live_at(at, &self.older_revisions).is_some();
                    (leaf.slots(run.clone()).filter(live).count(), run.len())
                }
            };
            count += live as i64;
            ControlFlow::Continue(steps)
        });
        count
    }

    /// Whether a compaction to `compacted` keeps the change of `key` at `rev`. It keeps later changes and the
    /// key's state at `compacted`, but no tombstone older than `compacted`.
    pub fn retains(&self, key: &[u8], rev: Revision, compacted: i64) -> bool {
        let Some(slot) = self.slot(key) else { return false };
        if rev.main > compacted {
            return slot.has(rev, &self.older_revisions);
        }
        slot.entry_at(compacted, &self.older_revisions)
            .is_some_and(|kept| kept.rev() == rev && (!kept.is_tombstone() || kept.main == compacted))
    }

    /// Records a change that was read from the store. The changes of a key must come in revision order.
    ///
    /// Changes up to `compacted` that the compaction made obsolete may be missing. But a tombstone may be
    /// missing only if the puts that it deleted are missing too; otherwise the key would exist again. The
    /// revisions of obsolete changes that are still present are appended to `dropped`.
    pub fn restore(
        &mut self,
        key: &[u8],
        change: RestoredChange,
        compacted: i64,
        dropped: &mut Vec<Revision>,
    ) {
        let RestoredChange { rev, create_rev, version, tombstone } = change;
        let (create_rev, version) = if tombstone { (rev.main, 0) } else { (create_rev, version.max(1)) };
        let dead = tombstone && rev.main < compacted;

        let place = self.locate(key);
        let leaf = &mut self.branches[place.branch].leaves[place.leaf];
        match leaf.find(key) {
            Ok(at) if rev.main > compacted => leaf.update(at, |slot| {
                if tombstone {
                    slot.tombstone(rev, &mut self.older_revisions);
                } else {
                    slot.put(rev, &mut self.older_revisions);
                }
            }),
            Ok(at) => {
                // This change is at or before `compacted`, so it makes the key's previous change obsolete.
                // Any older changes were already dropped in the same way.
                dropped.push(leaf.slot(at).newest.rev());
                if dead {
                    dropped.push(rev);
                    leaf.update(at, |slot| slot.forget(&mut self.older_revisions));
                    self.remove_keys(place, 1 << at);
                } else {
                    leaf.update(at, |slot| {
                        slot.forget(&mut self.older_revisions);
                        *slot = Slot::first(rev, create_rev, version, &mut self.older_revisions);
                    });
                }
            }
            Err(_) if dead => dropped.push(rev),
            Err(at) => {
                let slot = Slot::first(rev, create_rev, version, &mut self.older_revisions);
                self.insert(place, at, key, slot);
            }
        }
    }

    /// Whether `put` is the key's oldest change and has a different version or create revision than the
    /// index. The versions of later changes are counted from the oldest one.
    pub fn contradicts(&self, key: &[u8], put: &RestoredChange) -> bool {
        let oldest = self.slot(key).and_then(|slot| slot.oldest(&self.older_revisions));
        oldest.is_some_and(|oldest| {
            oldest.mod_rev == put.rev
                && (oldest.create_rev, oldest.version) != (put.create_rev, put.version.max(1))
        })
    }

    /// Recomputes the key's versions and create revision from `put`, if the index
    /// [contradicts](Self::contradicts) `put`. Returns whether the index was wrong.
    pub fn correct(&mut self, key: &[u8], put: &RestoredChange) -> bool {
        let IndexPosition { branch, leaf } = self.locate(key);
        let is_wrong = self.contradicts(key, put);
        let (leaf, pool) = (&mut self.branches[branch].leaves[leaf], &mut self.older_revisions);
        if is_wrong && let Ok(at) = leaf.find(key) {
            leaf.update(at, |slot| {
                let mut changes = vec![];
                slot.changes(i64::MAX, pool, &mut changes);
                slot.forget(pool);
                *slot = Slot::of_changes(put, &changes[1..], pool);
            });
        }
        is_wrong
    }

    /// Drops the history that a compaction to `compacted` makes obsolete, from `cursor` on, in about `budget`
    /// steps of work. The dropped revisions are appended to `dropped`. Returns the number of keys visited; a
    /// whole walk counts each key once.
    pub fn compact(
        &mut self,
        compacted: i64,
        cursor: &mut Cursor,
        budget: usize,
        dropped: &mut Vec<Revision>,
    ) -> usize {
        let mut place = self.locate(cursor.after.as_deref().unwrap_or_default());
        let (mut steps, mut passed) = (0, 0);
        while !cursor.done {
            let right = self.right_of(place).map(<[u8]>::to_vec);
            let before = dropped.len();
            let leaf = &mut self.branches[place.branch].leaves[place.leaf];
            steps += 1;
            passed += leaf.len();

            if leaf.aged > 0 {
                steps += leaf.len();
                let mut gone = KeySet::default();
                for at in 0..leaf.len() {
                    if !leaf.slot(at).is_aged() {
                        continue;
                    }
                    let has_changes =
                        leaf.update(at, |slot| slot.compact(compacted, &mut self.older_revisions, dropped));
                    if !has_changes {
                        gone |= 1 << at;
                    }
                }
                if gone != 0 {
                    self.remove_keys(place, gone);
                }
                steps += dropped.len() - before;
            }

            match right {
                None => cursor.done = true,
                Some(right) => {
                    if steps >= budget {
                        cursor.after = Some(right);
                        return passed;
                    }
                    place = self.locate(&right);
                }
            }
        }
        passed
    }

    /// Approximate memory in bytes, without the overhead of the allocator.
    pub fn allocated_bytes(&self) -> usize {
        let branches = self.branches.iter().map(|branch| {
            branch.fences.allocated_bytes()
                + branch.leaves.capacity() * size_of::<Box<Leaf>>()
                + branch.leaves.iter().map(|leaf| leaf.allocated_bytes()).sum::<usize>()
        });
        branches.sum::<usize>()
            + self.branches.capacity() * size_of::<Branch>()
            + self.top.allocated_bytes()
            + self.older_revisions.allocated_bytes()
    }

    /// Returns the only leaf that may contain the key.
    fn locate(&self, key: &[u8]) -> IndexPosition {
        let branch = self.top.find(key);
        IndexPosition { branch, leaf: self.branches[branch].fences.find(key) }
    }

    fn slot(&self, key: &[u8]) -> Option<Slot> {
        let IndexPosition { branch, leaf } = self.locate(key);
        let leaf = &self.branches[branch].leaves[leaf];
        Some(leaf.slot(leaf.find(key).ok()?))
    }

    /// Calls `visit` with each leaf and the positions of the leaf's keys that are in `range`. `visit` returns
    /// `Break` with the position of the key to stop at, or `Continue` with the steps of work it took. Stops
    /// when the steps reach `budget`.
    fn runs(
        &self,
        range: &KeyRange,
        cursor: &mut Cursor,
        budget: usize,
        mut visit: impl FnMut(&Leaf, Range<usize>) -> ControlFlow<usize, usize>,
    ) {
        if range.is_empty() {
            cursor.done = true;
        }
        if cursor.done {
            return;
        }

        let start = cursor.after.as_deref().unwrap_or(range.start());
        let place = self.locate(start);
        if let KeyRange::One(_) = range {
            let leaf = &self.branches[place.branch].leaves[place.leaf];
            if let Ok(at) = leaf.find(start)
                && cursor.after.is_none()
            {
                let _ = visit(leaf, at..at + 1);
            }
            cursor.done = true;
            return;
        }

        let mut leaves = self.leaves_from(place);
        let Some(mut leaf) = leaves.next() else { return };
        let mut first = match leaf.find(start) {
            Ok(at) => at + usize::from(cursor.after.is_some()),
            Err(at) => at,
        };

        let mut steps = 0;
        loop {
            let end = end_in(leaf, range);
            if first < end {
                match visit(leaf, first..end) {
                    ControlFlow::Break(at) => {
                        cursor.after = Some(leaf.key_to_vec(at));
                        return;
                    }
                    ControlFlow::Continue(more) => steps += more,
                }
            }

            if end < leaf.len() {
                break;
            }
            let Some(next) = leaves.next() else { break };
            if steps >= budget {
                cursor.after = Some(leaf.key_to_vec(leaf.len() - 1));
                return;
            }
            (leaf, first) = (next, 0);
        }
        cursor.done = true;
    }

    fn leaves_from(&self, place: IndexPosition) -> impl Iterator<Item = &Box<Leaf>> {
        let rest = self.branches[place.branch + 1..].iter().flat_map(|branch| &branch.leaves);
        self.branches[place.branch].leaves[place.leaf..].iter().chain(rest)
    }

    /// The separator on the right of a leaf: the lowest key that may be in the next leaf.
    fn right_of(&self, place: IndexPosition) -> Option<&[u8]> {
        self.branches[place.branch].fences.right_of(place.leaf).or(self.top.right_of(place.branch))
    }

    fn insert(&mut self, place: IndexPosition, at: usize, key: &[u8], slot: Slot) {
        self.len += 1;
        let leaf = &mut self.branches[place.branch].leaves[place.leaf];
        if leaf.insert(at, key, slot) {
            return;
        }
        let mut all = Unpacked::default();
        all.extend(leaf, 0..at);
        all.push(key, slot);
        all.extend(leaf, at..leaf.len());
        // When appending, split near the end, so that keys that arrive in order leave nearly full leaves.
        // Otherwise split in the middle, because more keys are expected on both sides.
        let near = if at == leaf.len() { all.len() - 1 - all.len() / 8 } else { all.len() / 2 };
        let middle = all.split_point(near);
        let mut pieces = vec![];
        pack(&all, 0..all.len(), middle, &mut pieces);
        self.replace(place, pieces);
    }

    /// Replaces a leaf by several.
    fn replace(&mut self, place: IndexPosition, pieces: Leaves) {
        let branch = &mut self.branches[place.branch];
        for (at, pair) in pieces.windows(2).enumerate() {
            let (left, right) = (pair[0].key_to_vec(pair[0].len() - 1), pair[1].key_to_vec(0));
            branch.fences.insert(place.leaf + at, fence_between(&left, &right));
        }
        branch.leaves.splice(place.leaf..=place.leaf, pieces);
        if branch.leaves.len() > LEAVES_MAX {
            let at = branch.leaves.len() / 2;
            let (fence, fences) = branch.fences.split_off(at);
            let leaves = branch.leaves.split_off(at);
            self.branches.insert(place.branch + 1, Branch { fences, leaves });
            self.top.insert(place.branch, &fence);
        }
    }

    /// Removes the keys `gone` from a leaf. An empty leaf is then removed, and a small one is merged with its
    /// left neighbor.
    fn remove_keys(&mut self, place: IndexPosition, gone: KeySet) {
        let branch = &mut self.branches[place.branch];
        let leaf = &mut branch.leaves[place.leaf];
        let len = leaf.len();
        let mut kept = Unpacked::default();
        for at in (0..len).filter(|at| gone >> at & 1 == 0) {
            kept.extend(leaf, at..at + 1);
        }
        self.len -= len - kept.len();
        if let Some(packed) = kept.pack(0..kept.len()) {
            *leaf = packed;
        }
        if kept.len() == 0 {
            self.remove(place);
        } else if place.leaf > 0 && kept.len() + branch.leaves[place.leaf - 1].len() <= KEYS_MAX / 2 {
            self.join(place);
        }
    }

    /// Removes an empty leaf, unless it is the only leaf of the index.
    fn remove(&mut self, IndexPosition { branch: at, leaf }: IndexPosition) {
        let branch = &mut self.branches[at];
        if branch.leaves.len() > 1 {
            branch.leaves.remove(leaf);
            branch.fences.remove(leaf.saturating_sub(1));
        } else if self.branches.len() > 1 {
            self.branches.remove(at);
            self.top.remove(at.saturating_sub(1));
        }
    }

    /// Merges a leaf with its left neighbor, if their keys fit into one leaf.
    fn join(&mut self, place: IndexPosition) {
        let branch = &mut self.branches[place.branch];
        let mut both = Unpacked::default();
        for leaf in &branch.leaves[place.leaf - 1..=place.leaf] {
            both.extend(leaf, 0..leaf.len());
        }
        if let Some(joined) = both.pack(0..both.len()) {
            branch.leaves[place.leaf - 1] = joined;
            branch.leaves.remove(place.leaf);
            branch.fences.remove(place.leaf - 1);
        }
    }
}

/// Number of keys in the leaf before the end of the range.
fn end_in(leaf: &Leaf, range: &KeyRange) -> usize {
    use std::ops::Bound;
    match range.end() {
        Bound::Unbounded => leaf.len(),
        Bound::Excluded(end) => leaf.find(end).unwrap_or_else(|at| at),
        Bound::Included(end) => leaf.find(end).map_or_else(|at| at, |at| at + 1),
    }
}

/// Packs the keys at `which` into as many leaves as needed. If one leaf is not enough, the first split is at
/// `middle`.
fn pack(all: &Unpacked, which: Range<usize>, middle: usize, pieces: &mut Leaves) {
    match all.pack(which.clone()) {
        Some(leaf) => pieces.push(leaf),
        None => {
            for half in [which.start..middle, middle..which.end] {
                let middle = half.start + half.len() / 2;
                pack(all, half, middle, pieces);
            }
        }
    }
}
