//! A leaf of the index: up to 128 adjacent keys, packed.
//!
//! ```text
//!   keys    /registry/pods/a   /registry/pods/ab-17   /registry/pods/b
//!   heads   "a\0\0\0"           "ab-1"                 "b\0\0\0"     as big-endian numbers
//!   starts  0                  25                     51
//!   bytes   /registry/pods/    1 slot  4 slot 7  1 slot            prefix, then the rows
//! ```
//!
//! The common prefix of all keys is stored once. The next four bytes of a key are its *head*, and the rest is
//! its *tail*. A row consists of one byte with the head's length and the slot's form (layout), then the slot
//! (the key's newest change), then the tail.
//!
//! A search compares the heads, which are 512 bytes of contiguous memory, and compares tails only if heads
//! are equal. So a get accesses memory three times: for the leaf, for the row's start, and for the row.
//!
//! Small changes are made in place. Changing the prefix, and splitting or merging leaves, unpacks the keys
//! and packs them again.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::BufMut;

use super::compare::{common, order, strip};
use super::timeline::Slot;

/// Maximum number of keys in a leaf. More keys would reduce the leaf's overhead per key, but make insertions
/// slower.
pub(super) const KEYS_MAX: usize = 128;

/// Maximum total size of the key tails in a leaf, because an insertion has to move them. A single key always
/// fits, because the whole key is then the prefix.
const TAILS_MAX: usize = 8 << 10;

/// Length of a key's head: the bytes just after the leaf's common prefix.
const HEAD: usize = 4;

/// A row's first byte holds the length of the key's head in its low `FORM_SHIFT` bits, and the slot's form
/// (layout) in the bits above.
const FORM_SHIFT: u32 = 3;

// A row's offset must fit into 16 bits, even if all slots have the maximum size.
const _: () = assert!(KEYS_MAX * (1 + Slot::LEN_MAX) + TAILS_MAX <= u16::MAX as usize);

/// Splits a row into the length of the key's head, the slot's form (layout), the packed slot, and the key's
/// tail.
fn split(row: &[u8]) -> (usize, u8, &[u8], &[u8]) {
    let form = row[0] >> FORM_SHIFT;
    let (slot, tail) = row[1..].split_at(Slot::packed_len(form));
    (usize::from(row[0] & ((1 << FORM_SHIFT) - 1)), form, slot, tail)
}

/// Packed keys, each with a `Slot` that holds its newest change.
#[derive(Debug)]
pub(super) struct Leaf {
    len: usize,
    prefix_len: usize,
    /// Upper bound for the newest revision of all slots.
    pub newest: i64,
    /// Number of slots whose newest change is a tombstone.
    pub dead: u16,
    /// Number of slots with a tombstone or older revisions, which a compaction may drop.
    pub aged: u16,
    /// Total size of the key tails in bytes.
    tails: u16,
    bytes: Vec<u8>,
    heads: [u32; KEYS_MAX],
    /// Where the rows start, relative to the end of the prefix.
    starts: [u16; KEYS_MAX],
}

/// A reference to a key in a leaf. The key's bytes are assembled only on demand, because most walks do not
/// need them.
#[derive(Clone, Copy, Debug)]
pub struct KeyParts<'a> {
    leaf: &'a Leaf,
    at: usize,
}

impl KeyParts<'_> {
    /// Length in bytes.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        let (head_len, _, _, tail) = split(self.leaf.row(self.at));
        self.leaf.prefix_len + head_len + tail.len()
    }

    /// Appends the key's bytes to `out`.
    pub fn write_to(&self, out: &mut impl BufMut) {
        let (head_len, _, _, tail) = split(self.leaf.row(self.at));
        out.put_slice(self.leaf.prefix());
        out.put_slice(&self.leaf.heads[self.at].to_be_bytes()[..head_len]);
        out.put_slice(tail);
    }
}

impl Default for Leaf {
    fn default() -> Self {
        Leaf {
            len: 0,
            prefix_len: 0,
            newest: 0,
            dead: 0,
            aged: 0,
            tails: 0,
            bytes: vec![],
            heads: [0; KEYS_MAX],
            starts: [0; KEYS_MAX],
        }
    }
}

impl Leaf {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the position of the key, or `Err` with the position at which to insert it.
    pub(crate) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let rest = match strip(key, self.prefix()) {
            Ok(rest) => rest,
            Err(Ordering::Less) => return Err(0),
            Err(_) => return Err(self.len),
        };

        let (head, head_len, tail) = cut(rest);
        let heads = &self.heads[..self.len];
        // Count the smaller heads in a linear scan: its loads run in parallel, while each load of a binary
        // search waits for the previous one.
        let mut at = heads.iter().map(|h| u32::from(*h < head)).sum::<u32>() as usize;
        if heads.get(at) != Some(&head) {
            return Err(at);
        }

        // Equal heads are not enough: the keys may still differ in zero padding or in their tails.
        let mut end = at + 1;
        if heads.get(end) == Some(&head) {
            end += heads[end..].partition_point(|h| *h == head);
        }
        while at < end {
            let middle = at + (end - at) / 2;
            let (found_len, _, _, found) = split(self.row(middle));
            match order(found, tail).then(found_len.cmp(&head_len)) {
                Ordering::Less => at = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => end = middle,
            }
        }
        Err(at)
    }

    #[inline]
    pub(crate) fn key(&self, at: usize) -> KeyParts<'_> {
        KeyParts { leaf: self, at }
    }

    /// Returns a contiguous copy of the key.
    pub(crate) fn key_to_vec(&self, at: usize) -> Vec<u8> {
        let key = self.key(at);
        let mut out = Vec::with_capacity(key.len());
        key.write_to(&mut out);
        out
    }

    #[inline(always)]
    pub(crate) fn slot(&self, at: usize) -> Slot {
        let row = &self.bytes[self.prefix_len + usize::from(self.starts[at])..];
        Slot::unpack(row[0] >> FORM_SHIFT, &row[1..])
    }

    pub(crate) fn slots(&self, which: Range<usize>) -> impl Iterator<Item = Slot> {
        which.map(|at| self.slot(at))
    }

    /// Calls `change` on the slot at `at`, stores the result, and updates the leaf's counts.
    pub(crate) fn update<T>(&mut self, at: usize, change: impl FnOnce(&mut Slot) -> T) -> T {
        let mut slot = self.slot(at);
        self.dead -= u16::from(slot.newest.is_tombstone());
        self.aged -= u16::from(slot.is_aged());
        let changed = change(&mut slot);
        self.count(&slot);
        self.replace_slot(at, slot);
        changed
    }

    /// Overwrites the slot at `at`. Moves the following bytes if the packed size has changed.
    fn replace_slot(&mut self, at: usize, slot: Slot) {
        let row = self.prefix_len + usize::from(self.starts[at]);
        let (form, bytes) = slot.pack();
        let (before, len) = (Slot::packed_len(self.bytes[row] >> FORM_SHIFT), Slot::packed_len(form));

        let tail = row + 1 + before;
        if len > before {
            let end = self.bytes.len();
            self.reserve(len - before);
            self.bytes.resize(end + len - before, 0);
            self.bytes.copy_within(tail..end, row + 1 + len);
        } else if len < before {
            self.bytes.drain(row + 1 + len..tail);
        }
        if len != before {
            for after in &mut self.starts[at + 1..self.len] {
                *after = *after + len as u16 - before as u16;
            }
        }

        self.bytes[row] = self.bytes[row] & ((1 << FORM_SHIFT) - 1) | form << FORM_SHIFT;
        self.bytes[row + 1..row + 1 + len].copy_from_slice(&bytes[..len]);
    }

    /// Makes room for `more` bytes. Grows by an eighth, because doubling, as `Vec` does, would waste more
    /// memory.
    fn reserve(&mut self, more: usize) {
        if self.bytes.capacity() - self.bytes.len() < more {
            self.bytes.reserve_exact(more.max(self.bytes.len() / 8));
        }
    }

    /// Inserts a key in place. Returns false if the key lacks the leaf's prefix, or if the leaf is empty or
    /// full.
    #[must_use]
    pub(crate) fn insert(&mut self, at: usize, key: &[u8], slot: Slot) -> bool {
        let Some(rest) = key.strip_prefix(self.prefix()) else {
            return false;
        };
        let (head, head_len, tail) = cut(rest);
        if self.len == 0 || self.len == KEYS_MAX || usize::from(self.tails) + tail.len() > TAILS_MAX {
            return false;
        }

        // The row is appended, and then rotated into its place.
        let (start, row_len) = (self.start(at), row_len(&slot, tail));
        self.reserve(row_len);
        let end = self.bytes.len();
        self.push_row(head_len, &slot, tail);
        self.bytes[self.prefix_len + start..].rotate_right(row_len);
        debug_assert_eq!(self.bytes.len(), end + row_len);

        self.heads.copy_within(at..self.len, at + 1);
        self.heads[at] = head;
        self.starts.copy_within(at..self.len, at + 1);
        self.starts[at] = start as u16;
        self.len += 1;
        for behind in &mut self.starts[at + 1..self.len] {
            *behind += row_len as u16;
        }

        self.count(&slot);
        true
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        size_of::<Leaf>() + self.bytes.capacity()
    }

    /// Appends a key, given without the leaf's prefix. The key must sort after the other keys, and must fit.
    fn push(&mut self, rest: &[u8], slot: &Slot) {
        let (head, head_len, tail) = cut(rest);
        self.heads[self.len] = head;
        self.starts[self.len] = (self.bytes.len() - self.prefix_len) as u16;
        self.len += 1;
        self.push_row(head_len, slot, tail);
        self.count(slot);
    }

    fn push_row(&mut self, head_len: usize, slot: &Slot, tail: &[u8]) {
        let (form, bytes) = slot.pack();
        self.bytes.push(head_len as u8 | form << FORM_SHIFT);
        self.bytes.extend_from_slice(&bytes[..Slot::packed_len(form)]);
        self.bytes.extend_from_slice(tail);
        self.tails += tail.len() as u16;
    }

    fn count(&mut self, slot: &Slot) {
        self.newest = self.newest.max(slot.newest.main);
        self.dead += u16::from(slot.newest.is_tombstone());
        self.aged += u16::from(slot.is_aged());
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    /// Offset of row `at`, relative to the end of the prefix. For `at == len`, the end of the last row.
    fn start(&self, at: usize) -> usize {
        if at < self.len { usize::from(self.starts[at]) } else { self.bytes.len() - self.prefix_len }
    }

    #[inline]
    fn row(&self, at: usize) -> &[u8] {
        &self.bytes[self.prefix_len..][self.start(at)..self.start(at + 1)]
    }

    /// Panics if an invariant does not hold.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        let keys: Vec<_> = (0..self.len).map(|at| self.key_to_vec(at)).collect();
        assert!(keys.is_sorted_by(|a, b| a < b));
        for (at, key) in keys.iter().enumerate() {
            assert_eq!(self.find(key), Ok(at));
        }
        let count = |is: fn(&Slot) -> bool| self.slots(0..self.len).filter(is).count();
        assert_eq!(usize::from(self.dead), count(|slot| slot.newest.is_tombstone()));
        assert_eq!(usize::from(self.aged), count(Slot::is_aged));
        let tails = (0..self.len).map(|at| split(self.row(at)).3.len());
        assert_eq!(usize::from(self.tails), tails.sum::<usize>());
        assert!(self.slots(0..self.len).all(|slot| slot.newest.main <= self.newest));
    }
}

fn row_len(slot: &Slot, tail: &[u8]) -> usize {
    1 + Slot::packed_len(slot.pack().0) + tail.len()
}

/// Splits the part of a key after the prefix into its head, the number of bytes in the head, and the tail.
fn cut(rest: &[u8]) -> (u32, usize, &[u8]) {
    match rest.split_first_chunk() {
        Some((head, tail)) => (u32::from_be_bytes(*head), HEAD, tail),
        None => {
            let mut head = [0; HEAD];
            head[..rest.len()].copy_from_slice(rest);
            (u32::from_be_bytes(head), rest.len(), &[])
        }
    }
}

/// Whole keys with their slots. Leaves are unpacked into this form to split them, join them or remove keys.
#[derive(Debug, Default)]
pub(super) struct Unpacked {
    keys: Vec<u8>,
    ends: Vec<usize>,
    slots: Vec<Slot>,
}

impl Unpacked {
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn key(&self, at: usize) -> &[u8] {
        &self.keys[at.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[at]]
    }

    /// Appends the keys of `leaf` at the positions `which`.
    pub(crate) fn extend(&mut self, leaf: &Leaf, which: Range<usize>) {
        for at in which {
            leaf.key(at).write_to(&mut self.keys);
            self.ends.push(self.keys.len());
            self.slots.push(leaf.slot(at));
        }
    }

    pub(crate) fn push(&mut self, key: &[u8], slot: Slot) {
        self.keys.extend_from_slice(key);
        self.ends.push(self.keys.len());
        self.slots.push(slot);
    }

    pub(crate) fn remove_first(&mut self, count: usize) {
        let start = count.checked_sub(1).map_or(0, |last| self.ends[last]);
        self.keys.drain(..start);
        self.slots.drain(..count);
        self.ends.drain(..count);
        self.ends.iter_mut().for_each(|end| *end -= start);
    }

    /// Returns the position close to `near` at which adjacent keys have the shortest common prefix. Splitting
    /// there gives both leaves a long common prefix and distinct heads.
    pub(crate) fn split_point(&self, near: usize) -> usize {
        let reach = self.len() / 8;
        let places = near.saturating_sub(reach).max(1)..(near + reach + 1).min(self.len());
        let shared = |at: &usize| common(self.key(at - 1), self.key(*at));
        places.min_by_key(|at| (shared(at), at.abs_diff(near))).unwrap_or(near)
    }

    /// Packs a range of the keys into a leaf, if they fit.
    pub(crate) fn pack(&self, which: Range<usize>) -> Option<Box<Leaf>> {
        let mut leaf = Box::<Leaf>::default();
        if which.is_empty() {
            return Some(leaf);
        }
        if which.len() > KEYS_MAX {
            return None;
        }

        // Keys are sorted, so the common prefix of the first and the last is common to all.
        let prefix = common(self.key(which.start), self.key(which.end - 1));
        let tails: usize = which.clone().map(|at| self.key(at).len().saturating_sub(prefix + HEAD)).sum();
        if tails > TAILS_MAX {
            return None;
        }

        let rows = which.clone().map(|at| row_len(&self.slots[at], &[]));
        leaf.bytes.reserve_exact(prefix + rows.sum::<usize>() + tails);
        leaf.bytes.extend_from_slice(&self.key(which.start)[..prefix]);
        leaf.prefix_len = prefix;
        for at in which {
            leaf.push(&self.key(at)[prefix..], &self.slots[at]);
        }
        Some(leaf)
    }
}

#[cfg(test)]
mod tests {
    use types::Revision;

    use super::super::timeline::OlderRevisionsPool;
    use super::*;

    #[test]
    fn leaf_is_split_where_the_prefix_changes_if_that_is_near() {
        for (change, expected) in [(5, 8), (6, 6), (10, 10), (11, 8)] {
            let (mut keys, mut pool) = (Unpacked::default(), OlderRevisionsPool::default());
            for at in 0..16 {
                let slot = Slot::first(Revision::new(2, 0), 2, 1, &mut pool);
                keys.push(&[u8::from(at >= change), at], slot);
            }
            assert_eq!(keys.split_point(8), expected);
        }
    }
}
