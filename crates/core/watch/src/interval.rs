//! Key intervals, and the search for those that contain a key.
//!
//! A balanced (AVL) search tree over `(start, end)`. Each node also stores the largest end in its subtree,
//! its *reach*. A subtree that does not reach beyond the key is skipped. A look-up costs O(log n) and a
//! little for each interval found, even if the intervals are nested.

use std::cmp::Ordering;

use crate::range::WatchRange;

/// A map from key intervals to numbers.
#[derive(Debug, Default)]
pub(crate) struct IntervalTree(Link);

type Link = Option<Box<Node>>;

#[derive(Debug)]
struct Node {
    range: WatchRange,
    value: usize,
    /// The range with the largest end in this subtree.
    reach: WatchRange,
    height: u8,
    /// The left subtree has the smaller intervals, the right subtree the larger ones.
    children: [Link; 2],
}

const LEFT: usize = 0;
const RIGHT: usize = 1;

impl IntervalTree {
    /// The value of exactly this interval.
    pub(crate) fn get(&self, range: &WatchRange) -> Option<usize> {
        let mut link = &self.0;
        while let Some(node) = link {
            link = match node.compare(range) {
                Ordering::Equal => return Some(node.value),
                Ordering::Less => &node.children[LEFT],
                Ordering::Greater => &node.children[RIGHT],
            };
        }
        None
    }

    /// Adds an interval that is not in the map.
    pub(crate) fn insert(&mut self, range: &WatchRange, value: usize) {
        let node = Box::new(Node {
            range: range.clone(),
            value,
            reach: range.clone(),
            height: 1,
            children: [None, None],
        });
        self.0 = Some(insert(self.0.take(), node));
    }

    pub(crate) fn remove(&mut self, range: &WatchRange) {
        self.0 = remove(self.0.take(), range);
    }

    /// Calls `found` with the value of every interval that contains `key`.
    pub(crate) fn stab(&self, key: &[u8], found: impl FnMut(usize)) {
        self.overlapping(key, |start| start <= key, found);
    }

    /// Calls `found` with the value of every interval that overlaps a range. The range begins at `first`, and
    /// `reaches` tells whether it extends up to a key.
    pub(crate) fn overlapping(
        &self,
        first: &[u8],
        reaches: impl Fn(&[u8]) -> bool,
        mut found: impl FnMut(usize),
    ) {
        overlapping(&self.0, first, &reaches, &mut found);
    }
}

impl Node {
    /// Compares `range` with this node's interval.
    fn compare(&self, range: &WatchRange) -> Ordering {
        (range.start(), range.end()).cmp(&(self.range.start(), self.range.end()))
    }

    /// Recomputes the fields that are derived from the children.
    fn update(&mut self) {
        self.height = 1 + height(&self.children[LEFT]).max(height(&self.children[RIGHT]));
        let reaches = self.children.iter().flatten().map(|child| &child.reach);
        let largest = reaches.fold(&self.range, |a, b| if b.end() > a.end() { b } else { a });
        self.reach = largest.clone();
    }
}

fn height(link: &Link) -> u8 {
    link.as_ref().map_or(0, |node| node.height)
}

/// Rotates the child on `side` above its parent.
fn rotate(mut node: Box<Node>, side: usize) -> Box<Node> {
    let Some(mut top) = node.children[side].take() else {
        return node;
    };
    node.children[side] = top.children[1 - side].take();
    node.update();
    top.children[1 - side] = Some(node);
    top.update();
    top
}

/// Restores the balance of a node after one of its subtrees has grown or shrunk by one level.
fn balance(mut node: Box<Node>) -> Box<Node> {
    node.update();
    for side in [LEFT, RIGHT] {
        if height(&node.children[side]) > height(&node.children[1 - side]) + 1 {
            node.children[side] = node.children[side].take().map(|tall| {
                let leans_inward = height(&tall.children[1 - side]) > height(&tall.children[side]);
                if leans_inward { rotate(tall, 1 - side) } else { tall }
            });
            return rotate(node, side);
        }
    }
    node
}

fn insert(link: Link, new: Box<Node>) -> Box<Node> {
    let Some(mut node) = link else { return new };
    let side = if node.compare(&new.range) == Ordering::Less { LEFT } else { RIGHT };
    node.children[side] = Some(insert(node.children[side].take(), new));
    balance(node)
}

fn remove(link: Link, range: &WatchRange) -> Link {
    let mut node = link?;
    match node.compare(range) {
        Ordering::Less => node.children[LEFT] = remove(node.children[LEFT].take(), range),
        Ordering::Greater => node.children[RIGHT] = remove(node.children[RIGHT].take(), range),
        Ordering::Equal => match node.children {
            [None, child] | [child, None] => return child,
            [left, Some(right)] => {
                let (rest, mut next) = take_first(right);
                next.children = [left, rest];
                node = next;
            }
        },
    }
    Some(balance(node))
}

/// Splits off the smallest node of a subtree.
fn take_first(mut node: Box<Node>) -> (Link, Box<Node>) {
    match node.children[LEFT].take() {
        None => (node.children[RIGHT].take(), node),
        Some(left) => {
            let (rest, first) = take_first(left);
            node.children[LEFT] = rest;
            (Some(balance(node)), first)
        }
    }
}

fn overlapping(link: &Link, first: &[u8], reaches: &impl Fn(&[u8]) -> bool, found: &mut impl FnMut(usize)) {
    let Some(node) = link.as_ref().filter(|node| node.reach.end().is_after(first)) else {
        return;
    };
    overlapping(&node.children[LEFT], first, reaches, found);
    if reaches(node.range.start()) {
        if node.range.end().is_after(first) {
            found(node.value);
        }
        overlapping(&node.children[RIGHT], first, reaches, found);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;
    use types::KeyRange;

    use super::*;
    use crate::range::UpperBound;

    /// Checks that every derived field is right and that the tree is balanced.
    fn check(link: &Link) {
        let Some(node) = link else { return };
        node.children.iter().for_each(check);
        let (left, right) = (height(&node.children[LEFT]), height(&node.children[RIGHT]));
        assert!(left.abs_diff(right) <= 1, "out of balance: {left} and {right}");
        assert_eq!(node.height, 1 + left.max(right));
        let reaches = node.children.iter().flatten().map(|child| child.reach.end());
        assert_eq!(node.reach.end(), reaches.fold(node.range.end(), UpperBound::max));
    }

    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(0..3u8, 0..4).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            8 => (key(), key()).prop_map(|(start, end)| KeyRange::Span(start, end)),
            2 => key().prop_map(KeyRange::From),
            1 => Just(KeyRange::All),
        ]
    }

    proptest! {
        #[test]
        fn interval_tree_agrees_with_a_list(
            steps in prop::collection::vec((any::<bool>(), range()), 1..120),
            keys in prop::collection::vec(key(), 1..20),
        ) {
            let mut tree = IntervalTree::default();
            let mut list = BTreeMap::new();
            for (value, (add, range)) in steps.into_iter().enumerate() {
                let stored = WatchRange::from(&range);
                let id = match &range {
                    KeyRange::Span(start, end) => (start.clone(), Some(end.clone())),
                    range => (Bytes::copy_from_slice(range.start()), None),
                };
                prop_assert_eq!(tree.get(&stored), list.get(&id).map(|&(_, value)| value));
                if add && !list.contains_key(&id) {
                    tree.insert(&stored, value);
                    list.insert(id, (range, value));
                } else {
                    tree.remove(&stored);
                    list.remove(&id);
                }
                check(&tree.0);
            }
            for key in keys {
                let mut found = Vec::new();
                tree.stab(&key, |value| found.push(value));
                found.sort_unstable();
                let mut expected: Vec<_> =
                    list.values().filter(|(range, _)| range.contains(&key)).map(|&(_, value)| value)
                        .collect();
                expected.sort_unstable();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
