//! Finds the child that contains a key.
//!
//! A *fence* separates adjacent children: it is the shortest byte string that is above all keys on its left,
//! and not above any key on its right. Finding a child is a binary search over the sixteen bytes of each
//! fence that follow the fences' common prefix. For 128 fences these are 2 KiB of contiguous memory. Whole
//! fences are compared only if the sixteen bytes are equal.

use std::cmp::Ordering;

use super::compare::{common, order, strip};

/// The separator keys (fences) between `len() + 1` children.
#[derive(Debug, Default)]
pub(super) struct Fences {
    /// For each fence, the sixteen bytes after the common prefix, zero-padded, as a big-endian number.
    heads: Vec<u128>,
    /// The fences one after the other.
    bytes: Vec<u8>,
    /// The end of each fence in `bytes`.
    ends: Vec<usize>,
    prefix_len: usize,
}

impl Fences {
    /// The position of the child that may contain `key`.
    pub(crate) fn find(&self, key: &[u8]) -> usize {
        let rest = match strip(key, &self.bytes[..self.prefix_len]) {
            Ok(rest) => rest,
            Err(Ordering::Less) => return 0,
            Err(_) => return self.len(),
        };

        let head = head(rest);
        let mut at = self.heads.partition_point(|h| *h < head);
        let mut end = at;
        if self.heads.get(at) == Some(&head) {
            end += self.heads[at..].partition_point(|h| *h == head);
        }

        while at < end {
            let middle = at + (end - at) / 2;
            match order(&self.fence(middle)[self.prefix_len..], rest) {
                Ordering::Greater => end = middle,
                _ => at = middle + 1,
            }
        }
        at
    }

    /// The fence on the right of a child.
    pub(crate) fn right_of(&self, child: usize) -> Option<&[u8]> {
        (child < self.len()).then(|| self.fence(child))
    }

    /// Inserts a fence on the right of a child. The fence that was there moves one position to the right.
    pub(crate) fn insert(&mut self, child: usize, fence: &[u8]) {
        let start = self.start(child);
        self.bytes.splice(start..start, fence.iter().copied());
        self.ends.insert(child, start);
        self.ends[child..].iter_mut().for_each(|end| *end += fence.len());
        if self.len() > 1 && common(self.fence(usize::from(child == 0)), fence) >= self.prefix_len {
            self.heads.insert(child, head(&fence[self.prefix_len..]));
        } else {
            self.reset();
        }
    }

    /// Removes the fence on the right of a child.
    pub(crate) fn remove(&mut self, child: usize) {
        let gone = self.start(child)..self.ends[child];
        self.ends.remove(child);
        self.ends[child..].iter_mut().for_each(|end| *end -= gone.len());
        self.bytes.drain(gone);
        self.heads.remove(child);
        if self.heads.is_empty() {
            self.prefix_len = 0;
        }
    }

    /// Splits between the children `at - 1` and `at`. Returns the fence between them and all fences after it.
    pub(crate) fn split_off(&mut self, at: usize) -> (Vec<u8>, Fences) {
        let fence = self.fence(at - 1).to_vec();
        let (left, right) = (self.start(at - 1), self.ends[at - 1]);
        let mut behind = Fences {
            bytes: self.bytes.split_off(right),
            ends: self.ends.split_off(at).into_iter().map(|end| end - right).collect(),
            ..Fences::default()
        };
        self.bytes.truncate(left);
        self.ends.truncate(at - 1);
        self.reset();
        behind.reset();
        (fence, behind)
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        self.bytes.capacity()
            + self.heads.capacity() * size_of::<u128>()
            + self.ends.capacity() * size_of::<usize>()
    }

    fn len(&self) -> usize {
        self.ends.len()
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before])
    }

    fn fence(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at]]
    }

    /// Recomputes `prefix_len` and `heads`.
    fn reset(&mut self) {
        self.prefix_len = match self.len() {
            0 => 0,
            // Fences are sorted, so the common prefix of the first and the last is common to all.
            len => common(self.fence(0), self.fence(len - 1)),
        };
        let mut heads = std::mem::take(&mut self.heads);
        heads.clear();
        heads.extend((0..self.len()).map(|at| head(&self.fence(at)[self.prefix_len..])));
        self.heads = heads;
    }

    /// Panics if an invariant does not hold.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        assert!((1..self.len()).all(|at| self.fence(at - 1) < self.fence(at)));
        assert_eq!(self.heads.len(), self.len());
        assert_eq!(self.start(self.len()), self.bytes.len());
        assert!((0..self.len()).all(|at| self.find(self.fence(at)) == at + 1));
    }
}

/// Returns the shortest fence between two adjacent keys: the shortest prefix of `right` that sorts after
/// `left`.
pub(super) fn fence_between<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    debug_assert!(left < right);
    &right[..=common(left, right)]
}

fn head(bytes: &[u8]) -> u128 {
    match bytes.first_chunk() {
        Some(head) => u128::from_be_bytes(*head),
        None => {
            let mut head = [0; 16];
            head[..bytes.len()].copy_from_slice(bytes);
            u128::from_be_bytes(head)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Short keys of few different bytes, including zero, so that padding and prefixes are often ambiguous.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![3 => Just(b'a'), 1 => Just(0u8), 1 => any::<u8>()], 0..14)
    }

    proptest! {
        #[test]
        fn fences_find_the_same_child_as_a_sorted_set(
            fences in proptest::collection::vec(key(), 0..40),
            keys in proptest::collection::vec(key(), 1..40), cut: usize,
        ) {
            let mut built = Fences::default();
            let mut model = BTreeSet::new();
            for fence in fences {
                if model.insert(fence.clone()) {
                    built.insert(model.range(..fence.clone()).count(), &fence);
                    built.check();
                }
            }
            let used = built.bytes.len() + size_of_val(&*built.heads) + size_of_val(&*built.ends);
            prop_assert!(built.allocated_bytes() >= used);
            let child_of = |key: &Vec<u8>| model.range(..=key.clone()).count();
            for key in &keys {
                prop_assert_eq!(built.find(key), child_of(key));
            }
            if !model.is_empty() {
                let at = 1 + cut % model.len();
                let (middle, right) = built.split_off(at);
                prop_assert_eq!(Some(&*middle), model.iter().nth(at - 1).map(Vec::as_slice));
                for key in &keys {
                    let child = if **key < *middle { built.find(key) } else { at + right.find(key) };
                    prop_assert_eq!(child, child_of(key));
                }
            }
        }

        #[test]
        fn fence_separates_adjacent_keys(a in key(), b in key()) {
            prop_assume!(a != b);
            let (left, right) = if a < b { (a, b) } else { (b, a) };
            let fence = fence_between(&left, &right);
            prop_assert!(*left < *fence && fence <= &*right);
        }
    }
}
