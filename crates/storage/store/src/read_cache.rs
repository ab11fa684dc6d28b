//! Caches changes that were recently read from files. Overwritten keys are scattered over the files, so
//! without the cache each would cost a system call and a checksum on every read.
//!
//! The cache is set-associative: a change's revision selects a small set, and the change replaces that set's
//! oldest entry. So there is no LRU list, and a hit writes nothing.
//!
//! A change is admitted only when it is read twice within a short time. So a large range scan, whole or
//! paginated, neither pays for copies nor evicts the changes that other clients read often.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};
use types::{Arena, Revision};

/// Maximum number of cached changes.
const SLOTS: usize = 1 << 14;

/// Number of changes per set. With only one, about 60 keys of a 1000-key range would evict each other on
/// every read.
const WAYS: usize = 4;

/// Distance between the sets of consecutive changes in one transaction: the number of sets divided by the
/// golden ratio. This spreads the changes evenly, and leaves the sets between them to the next transactions.
const SUB_STRIDE: usize = 2531;

/// Changes above this size are not cached. Reading them costs little more than copying them.
const KV_BYTES_MAX: usize = 1 << 10;

/// The cache is cleared once the added bytes reach this limit. Entries share arena blocks, so one entry can
/// keep the memory of evicted ones alive.
const ADDED_BYTES_MAX: usize = 12 << 20;

const SETS: usize = SLOTS / WAYS;

pub(crate) struct ReadCache {
    content: RwLock<Content>,
    /// For each set, the [`Tags`] of the changes most recently read from files. A race may lose an update,
    /// which is harmless.
    candidates: Vec<AtomicU64>,
}

impl Default for ReadCache {
    fn default() -> Self {
        ReadCache {
            content: RwLock::default(),
            candidates: (0..SETS).map(|_| AtomicU64::default()).collect(),
        }
    }
}

/// 16-bit hashes of the last [`WAYS`] revisions pushed. The tags of all sets fit into the CPU cache.
#[derive(Clone, Copy, Default)]
struct Tags(u64);

impl Tags {
    /// Returns the tag of `rev`. Never 0, because 0 marks an empty slot.
    fn of(rev: Revision) -> u16 {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
        let number = (rev.main as u64).wrapping_add(u64::from(rev.sub) << 40);
        (number.wrapping_mul(GOLDEN_RATIO) >> 48) as u16 | 1
    }

    fn may_contain(self, rev: Revision) -> bool {
        (0..WAYS).any(|way| (self.0 >> (16 * way)) as u16 == Tags::of(rev))
    }

    fn pushed(self, rev: Revision) -> Tags {
        Tags(self.0 << 16 | u64::from(Tags::of(rev)))
    }
}

/// Holds the cache's read lock across many lookups.
pub(crate) struct CacheReader<'a>(RwLockReadGuard<'a, Content>);

struct Content {
    /// Empty until a change is added.
    sets: Vec<Set>,
    /// The tags of each set's changes, so that a miss does not have to load the set.
    tags: Vec<Tags>,
    /// Stores the cached values side by side, because changes that were read together are likely to be read
    /// together again.
    arena: Arena,
    added_bytes: usize,
}

/// The entries of one set, newest first.
type Set = [(Revision, Bytes); WAYS];

impl Default for Content {
    fn default() -> Self {
        Content {
            sets: Vec::new(),
            tags: vec![Tags::default(); SETS],
            arena: Arena::default(),
            added_bytes: 0,
        }
    }
}

impl ReadCache {
    pub(crate) fn read(&self) -> CacheReader<'_> {
        CacheReader(self.content.read())
    }

    /// Notes that a change was read from a file, and caches it if it was also read shortly before.
    pub(crate) fn offer(&self, rev: Revision, kv: &[u8]) {
        if kv.len() > KV_BYTES_MAX {
            return;
        }
        let candidates = &self.candidates[set_of(rev)];
        let tags = Tags(candidates.load(Ordering::Relaxed));
        if tags.may_contain(rev) {
            self.insert(rev, kv)
        } else {
            candidates.store(tags.pushed(rev).0, Ordering::Relaxed)
        }
    }

    /// Caches a copy of `kv`, which may be a small part of a large buffer. Does nothing if the cache is
    /// locked, to avoid waiting for readers.
    fn insert(&self, rev: Revision, kv: &[u8]) {
        if let Some(mut content) = self.content.try_write() {
            if content.added_bytes >= ADDED_BYTES_MAX {
                *content = Content::default();
            }
            content.added_bytes += kv.len();
            let copy = content.arena.write(kv.len(), |out| out.extend_from_slice(kv));
            content.sets.resize_with(SETS, Set::default);
            let set = &mut content.sets[set_of(rev)];
            set.rotate_right(1);
            set[0] = (rev, copy);
            let tags = &mut content.tags[set_of(rev)];
            *tags = tags.pushed(rev);
        }
    }
}

impl CacheReader<'_> {
    /// Returns the `KeyValue` of the change at `rev`, if it is cached.
    pub(crate) fn get(&self, rev: Revision) -> Option<&Bytes> {
        if !self.0.tags[set_of(rev)].may_contain(rev) {
            return None;
        }
        let mut set = self.0.sets[set_of(rev)].iter();
        let (_, kv) = set.find(|(known, kv)| *known == rev && !kv.is_empty())?;
        Some(kv)
    }
}

fn set_of(rev: Revision) -> usize {
    let offset = (rev.sub as usize).wrapping_mul(SUB_STRIDE);
    (rev.main as usize).wrapping_add(offset) % SETS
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
            assert_eq!(revs.filter_map(|rev| cache.read().get(rev).cloned()).count(), 4096, "{size}");
        }
    }

    #[test]
    fn read_cache_returns_only_the_change_of_this_revision() {
        let cache = ReadCache::default();
        let first = Revision::new(5, 0);
        cache.insert(first, &Bytes::from_static(b"first"));
        assert_eq!(cache.read().get(first).cloned(), Some(Bytes::from_static(b"first")));
        assert_eq!(cache.read().get(Revision::new(5, SLOTS as u32)).cloned(), None);

        for others in 1..=WAYS {
            let same_set = Revision::new(5 + (others * SLOTS) as i64, 0);
            cache.insert(same_set, &Bytes::from_static(b"other"));
            assert_eq!(cache.read().get(first).cloned().is_some(), others < WAYS);
            assert_eq!(cache.read().get(same_set).cloned(), Some(Bytes::from_static(b"other")));
        }
    }

    #[test]
    fn read_cache_keeps_small_changes_from_their_second_read() {
        let cache = ReadCache::default();
        let (small, large) = (Revision::new(5, 0), Revision::new(6, 0));
        for reads in 1..=2 {
            cache.offer(small, &[1; KV_BYTES_MAX]);
            cache.offer(large, &[1; KV_BYTES_MAX + 1]);
            assert_eq!(cache.read().get(small).is_some(), reads == 2);
            assert_eq!(cache.read().get(large), None);
        }
    }

    #[test]
    fn large_lists_do_not_replace_the_content_of_the_read_cache() {
        let cache = ReadCache::default();
        let kept = |revs: std::ops::Range<i64>| {
            let is_kept = |main: &i64| cache.read().get(Revision::new(*main, 0)).is_some();
            revs.filter(is_kept).count()
        };
        let (hot, listed) = (2..1002, 2000..102_000);
        for revs in [&hot, &hot, &listed, &listed, &listed] {
            revs.clone().for_each(|main| cache.offer(Revision::new(main, 0), b"kv"));
        }
        assert_eq!(kept(hot), 1000);
        assert!(kept(listed) < 100, "only where tags collide");
    }

    #[test]
    fn read_cache_is_emptied_before_it_keeps_too_much_memory() {
        let cache = ReadCache::default();
        let (kept, replaced) = (Revision::new(1, 0), Revision::new(2, 0));
        cache.insert(kept, b"kv");
        for _ in 0..ADDED_BYTES_MAX / KV_BYTES_MAX {
            cache.insert(replaced, &[1; KV_BYTES_MAX]);
        }
        assert!(cache.read().get(kept).is_some());
        cache.insert(replaced, b"kv");
        assert_eq!(cache.read().get(kept), None);
        assert_eq!(cache.read().get(replaced).cloned(), Some("kv".into()));
    }
}
