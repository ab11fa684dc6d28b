//! Finds the items that a write affects, such as a proxy's cached responses, with an interval tree.

use std::cell::Cell;
use std::collections::BTreeSet;

use slab::Slab;
use types::KeyRange;

use crate::interval::IntervalTree;
use crate::range::WatchRange;

/// Items by the key range on which they depend.
pub struct RangeIndex<T> {
    tree: IntervalTree,
    /// The items of each range in the tree.
    groups: Slab<BTreeSet<T>>,
    compared: Cell<u64>,
}

impl<T> Default for RangeIndex<T> {
    fn default() -> Self {
        RangeIndex { tree: IntervalTree::default(), groups: Slab::new(), compared: Cell::new(0) }
    }
}

impl<T: Clone + Ord> RangeIndex<T> {
    pub fn insert(&mut self, range: &KeyRange, item: T) {
        let range = interval(range);
        match self.tree.get(&range) {
            Some(group) => drop(self.groups[group].insert(item)),
            None => self.tree.insert(&range, self.groups.insert(BTreeSet::from([item]))),
        }
    }

    pub fn remove(&mut self, range: &KeyRange, item: &T) {
        let range = interval(range);
        let Some(group) = self.tree.get(&range) else { return };

        self.groups[group].remove(item);
        if self.groups[group].is_empty() {
            self.groups.remove(group);
            self.tree.remove(&range);
        }
    }

    /// The items whose range begins before the end of `range`, and ends after its start.
    pub fn overlapping(&self, range: &KeyRange) -> Vec<T> {
        let range = interval(range);
        let reaches = |key: &[u8]| {
            self.compared.set(self.compared.get() + 1);
            range.end().is_after(key)
        };

        let mut items = Vec::new();
        self.tree
            .overlapping(range.start(), reaches, |group| items.extend(self.groups[group].iter().cloned()));
        items
    }

    /// The number of ranges that all searches have compared, by which tests measure their work.
    pub fn compared(&self) -> u64 {
        self.compared.get()
    }
}

/// The tree has only half-open intervals, so a single key ends before its immediate successor.
fn interval(range: &KeyRange) -> WatchRange {
    match range {
        KeyRange::One(key) => {
            WatchRange::from(&KeyRange::Span(key.clone(), [&key[..], &[0]].concat().into()))
        }
        range => WatchRange::from(range),
    }
}
