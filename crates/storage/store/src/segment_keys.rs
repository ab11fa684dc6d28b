//! The keys of one segment's changes, on their way into the key index.
//!
//! The changes are sorted by key, so that consecutive inserts are close together in the index. In the order
//! of the log, each insert would go to a different part of a tree that is far larger than the processor's
//! caches.

use std::ops::Range;

use mvcc::record::{Frame, RecordKind};
use mvcc::{KvFields, RestoredChange};

use crate::revision_index::{BitSet, NewChange};

#[derive(Default)]
pub(crate) struct SegmentKeys {
    /// The keys of the changes, back to back.
    keys: Vec<u8>,
    /// Length of the prefix that all keys share.
    shared: usize,
    changes: Vec<KeyChange>,
}

struct KeyChange {
    /// The first 8 bytes of the key after the prefix that all keys share. Most comparisons need only these.
    head: u64,
    /// Where the key is in [`SegmentKeys::keys`].
    key: Range<usize>,
    change: RestoredChange,
}

impl SegmentKeys {
    pub(crate) fn push(&mut self, key: &[u8], change: RestoredChange) {
        self.shared = match self.changes.first() {
            None => key.len(),
            Some(first) => shared_len(&self.keys[first.key.start..][..self.shared], key),
        };
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.changes.push(KeyChange { head: 0, key: start..self.keys.len(), change });
    }

    /// Removes the puts whose numbers are in `dead`. All changes of the segment must be present, and not
    /// sorted yet. Tombstones stay, as when a segment is read from its file.
    pub(crate) fn remove_dead_puts(&mut self, dead: &BitSet) {
        let mut number = 0;
        self.changes.retain(|it| {
            number += 1;
            it.change.tombstone || !dead.contains(number - 1)
        });
    }

    /// Sorts the changes by key, then by revision.
    pub(crate) fn sort(&mut self) {
        let SegmentKeys { keys, shared, changes } = self;
        let key = |at: &Range<usize>| &keys[at.clone()];
        for change in changes.iter_mut() {
            let rest = &key(&change.key)[*shared..];
            let mut head = [0; 8];
            let len = rest.len().min(head.len());
            head[..len].copy_from_slice(&rest[..len]);
            change.head = u64::from_be_bytes(head);
        }

        changes.sort_unstable_by(|a, b| {
            let by_key = || key(&a.key).cmp(key(&b.key));
            a.head.cmp(&b.head).then_with(by_key).then(a.change.rev.cmp(&b.change.rev))
        });
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], RestoredChange)> {
        self.changes.iter().map(|it| (&self.keys[it.key.clone()], it.change))
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.keys.len() + self.changes.len() * size_of::<KeyChange>()) as u64
    }

    pub(crate) fn shrink(&mut self) {
        self.keys.shrink_to_fit();
        self.changes.shrink_to_fit();
    }
}

/// Returns what a segment and the key index need to know about a put or tombstone: its place, its key, and
/// its version. The record begins at offset `start`, and `kv` is its uncompressed body.
pub(crate) fn describe<'a>(
    frame: Frame<'_>,
    start: u64,
    kv: &'a [u8],
) -> Result<(NewChange, &'a [u8], RestoredChange), &'static str> {
    let fields = KvFields::parse(kv).map_err(|_| "the record does not contain a KeyValue")?;
    let rev = frame.rev;
    let tombstone = frame.kind == RecordKind::Tombstone;
    let change = NewChange {
        rev,
        tombstone,
        has_lease: fields.lease != 0,
        start,
        len: frame.len() as u32,
        kv_len: kv.len() as u32,
    };
    let restored = RestoredChange { rev, create_rev: fields.create_rev, version: fields.version, tombstone };
    Ok((change, fields.key, restored))
}

fn shared_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}
