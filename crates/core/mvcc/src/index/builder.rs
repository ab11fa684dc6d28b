//! Builds an index from keys that are already in order, several times faster than by inserting them.

use super::fences::fence_between;
use super::leaf::{KEYS_MAX, Leaf, Unpacked};
use super::timeline::Slot;
use super::{Branch, KeyIndex, LEAVES_MAX, Leaves, RestoredChange, pack};

/// Builds an index from keys in ascending order, with their changes as [`KeyIndex::export`] returns them.
#[derive(Debug, Default)]
pub struct IndexBuilder {
    index: KeyIndex,
    /// Keys that are not in a leaf yet.
    pending: Unpacked,
    last: Vec<u8>,
}

impl IndexBuilder {
    /// Adds a key with its changes, oldest first. Returns false, and changes nothing, if `key` is not above
    /// the previous key or `changes` is empty.
    pub fn push(&mut self, key: &[u8], changes: &[RestoredChange]) -> bool {
        let Some((first, later)) = changes.split_first() else {
            return false;
        };
        if !self.is_empty() && *key <= *self.last {
            return false;
        }
        let slot = Slot::of_changes(first, later, &mut self.index.older_revisions);
        self.pending.push(key, slot);
        self.last.clear();
        self.last.extend_from_slice(key);
        if self.pending.len() == KEYS_MAX {
            // An eighth of each leaf is left free for keys that are inserted later.
            let middle = self.pending.split_point(KEYS_MAX - KEYS_MAX / 8);
            self.add_leaves(middle);
        }
        true
    }

    pub fn finish(mut self) -> KeyIndex {
        self.add_leaves(self.pending.len());
        self.index
    }

    fn is_empty(&self) -> bool {
        self.pending.len() == 0 && self.index.is_empty()
    }

    /// Packs the first `count` pending keys into leaves.
    fn add_leaves(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        let mut leaves = Leaves::new();
        pack(&self.pending, 0..count, count / 2, &mut leaves);
        self.pending.remove_first(count);
        leaves.into_iter().for_each(|leaf| self.index.append(leaf));
    }
}

impl KeyIndex {
    /// Adds a leaf after all others.
    fn append(&mut self, leaf: Box<Leaf>) {
        let is_first = self.is_empty();
        self.len += leaf.len();
        let last = self.branches.len() - 1;
        let branch = &mut self.branches[last];
        if is_first {
            branch.leaves = vec![leaf];
            return;
        }

        let before = &branch.leaves[branch.leaves.len() - 1];
        let (left, right) = (before.key_to_vec(before.len() - 1), leaf.key_to_vec(0));
        let fence = fence_between(&left, &right);
        if branch.leaves.len() < LEAVES_MAX {
            branch.fences.insert(branch.leaves.len() - 1, fence);
            branch.leaves.push(leaf);
        } else {
            self.top.insert(last, fence);
            self.branches.push(Branch { leaves: vec![leaf], ..Branch::default() });
        }
    }
}
