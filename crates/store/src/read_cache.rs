//! Changes that were read from files lately. Overwritten keys lie scattered over the files, and each would take a
//! system call and a checksum again.
//!
//! The revision of a change selects a small set, in which it replaces the one that was added first. So there is neither
//! a list of uses nor a lock that readers share.

use bytes::Bytes;
use parking_lot::Mutex;
use types::Revision;

/// Number of changes, at most.
const SLOTS: usize = 1 << 14;

/// Changes in a set. With one, some 60 keys of a list of 1000 would replace each other in every read.
const WAYS: usize = 4;

/// Distance between the sets of one transaction's changes: the number of sets divided by the golden ratio. That spreads
/// them evenly, and leaves the sets between them to the next transactions.
const SUB_STRIDE: usize = 2531;

/// Larger changes are not kept, so that all together take at most 16 MiB. Reading them costs little more than
/// copying them.
const KV_BYTES_MAX: usize = 1 << 10;

pub(crate) struct ReadCache(Box<[Mutex<Set>]>);

/// The change that was added last comes first.
type Set = [(Revision, Bytes); WAYS];

impl Default for ReadCache {
    fn default() -> Self {
        ReadCache((0..SLOTS / WAYS).map(|_| Mutex::default()).collect())
    }
}

impl ReadCache {
    /// Returns the `KeyValue` of the change at `rev`, if it is here.
    pub fn get(&self, rev: Revision) -> Option<Bytes> {
        let set = self.set(rev).try_lock()?;
        let (_, kv) = set.iter().find(|(known, kv)| *known == rev && !kv.is_empty())?;
        Some(kv.clone())
    }

    /// Keeps a copy, because `kv` may be a small part of a large buffer.
    pub fn insert(&self, rev: Revision, kv: &Bytes) {
        if kv.len() <= KV_BYTES_MAX
            && let Some(mut set) = self.set(rev).try_lock()
        {
            set.rotate_right(1);
            set[0] = (rev, Bytes::copy_from_slice(kv));
        }
    }

    fn set(&self, rev: Revision) -> &Mutex<Set> {
        let offset = (rev.sub as usize).wrapping_mul(SUB_STRIDE);
        &self.0[(rev.main as usize).wrapping_add(offset) % (SLOTS / WAYS)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_cache_keeps_all_changes_of_consecutive_transactions() {
        for size in [1, 2, 10, 128, 4096] {
            let cache = ReadCache::default();
            let revs = (0..4096).map(|n| Revision::new((2 + n / size).into(), n % size));
            for rev in revs.clone() {
                cache.insert(rev, &Bytes::from_static(b"kv"));
            }
            assert_eq!(revs.filter_map(|rev| cache.get(rev)).count(), 4096, "{size}");
        }
    }

    #[test]
    fn read_cache_returns_only_the_change_of_this_revision() {
        let cache = ReadCache::default();
        let first = Revision::new(5, 0);
        cache.insert(first, &Bytes::from_static(b"first"));
        assert_eq!(cache.get(first), Some(Bytes::from_static(b"first")));
        assert_eq!(cache.get(Revision::new(5, SLOTS as u32)), None);

        for others in 1..=WAYS {
            let same_set = Revision::new(5 + (others * SLOTS) as i64, 0);
            cache.insert(same_set, &Bytes::from_static(b"other"));
            assert_eq!(cache.get(first).is_some(), others < WAYS);
            assert_eq!(cache.get(same_set), Some(Bytes::from_static(b"other")));
        }

        cache.insert(first, &vec![1; KV_BYTES_MAX + 1].into());
        assert_eq!(cache.get(first), None);
    }
}
