//! The revisions of one key.
//!
//! A key's *timeline* is all its retained changes, oldest first. The newest change is a [`Slot`] in the key's
//! leaf, and most keys have no other. The rest are in [`OlderRevisions`], outside the leaf, so that a key
//! with a hundred thousand revisions does not slow down adjacent keys.
//!
//! ```text
//!   put 5    put 8    delete 9    put 12   put 13
//!   v1       v2       v0          v1       v2        versions as stored
//!   [----------- OlderRevisions --------]  [Slot]
//! ```
//!
//! Versions ascend by one within a *generation*, from a key's creation to its tombstone. So the create
//! revision of an entry is not stored: it is the main revision of the entry with version 1, which is
//! `version - 1` positions before. Only the oldest generation can have lost its start to a compaction, so
//! [`OlderRevisions`] stores the create revision and version of the oldest retained entry.

use types::Revision;

use super::{KeyMeta, RestoredChange};

/// One retained change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub main: i64,
    sub: u32,
    /// Number of puts since the key was created, including this one; [`u32::MAX`] if it does not fit. 0 for a
    /// tombstone.
    version: u32,
}

/// The newest change of a key, and a reference to the older ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub newest: Entry,
    /// The newest change's main revision minus the key's create revision; [`u32::MAX`] if that does not fit.
    age: u32,
    older: OlderRevisionsId,
}

/// The changes of a key before the newest one.
#[derive(Debug)]
struct OlderRevisions {
    /// The key's create revision as of its oldest retained change.
    create_rev: i64,
    /// The key's version as of its oldest retained change.
    version: i64,
    /// All retained changes except the newest, oldest first.
    entries: Vec<Entry>,
}

/// Position of [`OlderRevisions`] in [`OlderRevisionsPool`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OlderRevisionsId(u32);

/// Marks a version or age that does not fit into 32 bits. The exact value is then derived from
/// [`OlderRevisions`].
const SATURATED: u32 = u32::MAX;

/// Set in a packed slot's form (its five layout bits) if the main revision takes eight bytes instead of five.
/// The other four bits say which optional fields are present.
const LONG_MAIN: u8 = 1;

/// The size of a packed slot, indexed by its form (layout bits). A lookup table, because not all processors
/// of the default target have a popcount instruction.
const PACKED_LENS: [u8; 32] = {
    let (mut lens, mut form) = ([0; 32], 0u8);
    while form < 32 {
        lens[form as usize] = 5 + 3 * (form & LONG_MAIN) + 4 * (form & !LONG_MAIN).count_ones() as u8;
        form += 1;
    }
    lens
};

/// The default sub revision, version, age and older-revisions ID: those of a key that was put once. A packed
/// slot omits fields that have these values.
const USUAL: [u32; 4] = [0, 1, 0, OlderRevisionsId::NONE.0];

impl OlderRevisionsId {
    const NONE: OlderRevisionsId = OlderRevisionsId(u32::MAX);
}

impl Entry {
    pub(crate) fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    pub(crate) fn rev(&self) -> Revision {
        Revision::new(self.main, self.sub)
    }

    /// Converts this entry to a `RestoredChange`. `meta` is the key's state after the change.
    fn change(&self, meta: Option<KeyMeta>) -> RestoredChange {
        RestoredChange {
            rev: self.rev(),
            create_rev: meta.map_or(0, |meta| meta.create_rev),
            version: meta.map_or(0, |meta| meta.version),
            tombstone: self.is_tombstone(),
        }
    }
}

impl Slot {
    /// Maximum size of a packed slot in bytes.
    pub(crate) const LEN_MAX: usize = 24;

    /// Size in bytes of a packed slot with the layout `form`.
    #[inline]
    pub(crate) fn packed_len(form: u8) -> usize {
        PACKED_LENS[usize::from(form) % PACKED_LENS.len()].into()
    }

    /// Packs the slot. Returns the form (five bits that describe the layout) and the bytes, of which only the
    /// first `packed_len(form)` are meaningful.
    ///
    /// Most keys were put once, by a transaction that put nothing else. The slot of such a key holds only the
    /// low five bytes of the main revision.
    pub(crate) fn pack(self) -> (u8, [u8; Slot::LEN_MAX]) {
        let Entry { main, sub, version } = self.newest;
        let mut bytes = [0; Slot::LEN_MAX];
        bytes[..8].copy_from_slice(&main.to_le_bytes());
        let mut form = if main as u64 >> 40 == 0 { 0 } else { LONG_MAIN };
        let mut len = Slot::packed_len(form);
        let values = [sub, version, self.age, self.older.0];
        for (at, (value, usual)) in values.into_iter().zip(USUAL).enumerate() {
            if value != usual {
                bytes[len..len + 4].copy_from_slice(&value.to_le_bytes());
                form |= 2 << at;
                len += 4;
            }
        }
        (form, bytes)
    }

    /// Unpacks the slot at the start of `bytes`, which has the layout `form`.
    #[inline(always)]
    pub(crate) fn unpack(form: u8, bytes: &[u8]) -> Slot {
        let (main, mut rest) = match (form & LONG_MAIN, bytes) {
            (0, &[a, b, c, d, e, ref rest @ ..]) => ([a, b, c, d, e, 0, 0, 0], rest),
            (_, &[a, b, c, d, e, f, g, h, ref rest @ ..]) => ([a, b, c, d, e, f, g, h], rest),
            _ => unreachable!("a slot begins with its main revision"),
        };
        let main = i64::from_le_bytes(main);
        let mut values = USUAL;
        if form > LONG_MAIN {
            for (at, value) in values.iter_mut().enumerate() {
                if form >> at & 2 != 0
                    && let Some((bytes, after)) = rest.split_first_chunk()
                {
                    (*value, rest) = (u32::from_le_bytes(*bytes), after);
                }
            }
        }
        let [sub, version, age, older] = values;
        Slot { newest: Entry { main, sub, version }, age, older: OlderRevisionsId(older) }
    }

    /// Returns the slot of a key with one known change. For a tombstone, `version` is 0 and `create_rev` is
    /// `rev.main`.
    pub(crate) fn first(rev: Revision, create_rev: i64, version: i64, pool: &mut OlderRevisionsPool) -> Self {
        let mut slot =
            Slot { newest: entry(rev, version), age: age(rev, create_rev), older: OlderRevisionsId::NONE };
        if slot.is_saturated() {
            slot.older = pool.add(OlderRevisions { create_rev, version, entries: vec![] });
        }
        slot
    }

    /// Builds the slot of a key with the changes `first` and `later`. The versions of `later` are counted
    /// from that of `first`.
    pub(crate) fn of_changes(
        first: &RestoredChange,
        later: &[RestoredChange],
        pool: &mut OlderRevisionsPool,
    ) -> Self {
        let mut slot = if first.tombstone {
            Slot::first(first.rev, first.rev.main, 0, pool)
        } else {
            Slot::first(first.rev, first.create_rev, first.version.max(1), pool)
        };
        for change in later {
            if change.tombstone {
                slot.tombstone(change.rev, pool);
            } else {
                slot.put(change.rev, pool);
            }
        }
        slot
    }

    /// Whether a compaction may find something to drop: a tombstone or older revisions.
    pub(crate) fn is_aged(&self) -> bool {
        self.newest.is_tombstone() || self.older != OlderRevisionsId::NONE
    }

    /// The key's state after all its changes.
    #[inline]
    fn live(&self, pool: &OlderRevisionsPool) -> Option<KeyMeta> {
        if self.newest.is_tombstone() {
            return None;
        }
        if self.is_saturated() {
            return pool.get(self.older).meta(self, pool.get(self.older).entries.len());
        }
        Some(KeyMeta {
            mod_rev: self.newest.rev(),
            create_rev: self.newest.main - i64::from(self.age),
            version: i64::from(self.newest.version),
        })
    }

    /// The key's state at main revision `at`.
    #[inline(always)]
    pub(crate) fn live_at(&self, at: i64, pool: &OlderRevisionsPool) -> Option<KeyMeta> {
        if self.newest.main <= at { self.live(pool) } else { self.older_at(at, pool) }
    }

    /// The key's state at a main revision before its newest change.
    fn older_at(self, at: i64, pool: &OlderRevisionsPool) -> Option<KeyMeta> {
        let older = self.older(pool)?;
        let after = older.entries.partition_point(|entry| entry.main <= at);
        older.meta(&self, after.checked_sub(1)?)
    }

    /// The key's state after its oldest change.
    pub(crate) fn oldest(&self, pool: &OlderRevisionsPool) -> Option<KeyMeta> {
        match self.older(pool) {
            Some(older) => older.meta(self, 0),
            None => self.live(pool),
        }
    }

    /// The newest change up to main revision `at`.
    pub(crate) fn entry_at(&self, at: i64, pool: &OlderRevisionsPool) -> Option<Entry> {
        if self.newest.main <= at {
            return Some(self.newest);
        }
        let older = &self.older(pool)?.entries;
        let after = older.partition_point(|entry| entry.main <= at);
        Some(older[after.checked_sub(1)?])
    }

    /// Appends the changes up to main revision `upto`, oldest first.
    pub(crate) fn changes(&self, upto: i64, pool: &OlderRevisionsPool, out: &mut Vec<RestoredChange>) {
        if let Some(older) = self.older(pool) {
            let upto = older.entries.partition_point(|entry| entry.main <= upto);
            let changes = older.entries[..upto].iter().enumerate();
            out.extend(changes.map(|(at, entry)| entry.change(older.meta(self, at))));
        }
        if self.newest.main <= upto {
            out.push(self.newest.change(self.live(pool)));
        }
    }

    /// Whether the key has a retained change at `rev`.
    pub(crate) fn has(&self, rev: Revision, pool: &OlderRevisionsPool) -> bool {
        self.newest.rev() == rev
            || self
                .older(pool)
                .is_some_and(|older| older.entries.binary_search_by_key(&rev, Entry::rev).is_ok())
    }

    /// Appends a put. Returns the key's previous state.
    pub(crate) fn put(&mut self, rev: Revision, pool: &mut OlderRevisionsPool) -> Option<KeyMeta> {
        let prev = self.live(pool);
        let (create_rev, version) = match prev {
            Some(prev) => (prev.create_rev, prev.version.saturating_add(1)),
            None => (rev.main, 1),
        };
        self.push(entry(rev, version), pool);
        self.age = age(rev, create_rev);
        prev
    }

    /// Appends a tombstone. Returns the key's previous state. If the key does not exist, returns `None` and
    /// changes nothing.
    pub(crate) fn tombstone(&mut self, rev: Revision, pool: &mut OlderRevisionsPool) -> Option<KeyMeta> {
        let prev = self.live(pool)?;
        self.push(entry(rev, 0), pool);
        self.age = 0;
        Some(prev)
    }

    /// Drops the changes up to `compacted`, but keeps the newest of them unless it is a tombstone older than
    /// `compacted`. Returns whether any change is left.
    pub(crate) fn compact(
        &mut self,
        compacted: i64,
        pool: &mut OlderRevisionsPool,
        dropped: &mut Vec<Revision>,
    ) -> bool {
        let older = self.older(pool).map_or(&[][..], |older| &older.entries);
        if self.newest.main <= compacted {
            dropped.extend(older.iter().map(Entry::rev));
            if self.newest.is_tombstone() && self.newest.main < compacted {
                dropped.push(self.newest.rev());
                self.forget(pool);
                return false;
            }
            self.keep_from(older.len(), pool);
            return true;
        }

        let upto = older.partition_point(|entry| entry.main <= compacted);
        if let Some(kept) = upto.checked_sub(1) {
            let gone = older[kept].is_tombstone() && older[kept].main < compacted;
            let first = if gone { upto } else { kept };
            dropped.extend(older[..first].iter().map(Entry::rev));
            self.keep_from(first, pool);
        }
        true
    }

    /// Drops all changes except for the newest one.
    pub(crate) fn forget(&mut self, pool: &mut OlderRevisionsPool) {
        if self.older != OlderRevisionsId::NONE {
            pool.remove(self.older);
            self.older = OlderRevisionsId::NONE;
        }
    }

    /// Drops the key's `first` oldest changes.
    fn keep_from(&mut self, first: usize, pool: &mut OlderRevisionsPool) {
        if self.older == OlderRevisionsId::NONE {
            return;
        }
        let slot = *self;
        let older = pool.get_mut(self.older);
        if first > 0 {
            let (create_rev, version) =
                older.meta(&slot, first).map_or((0, 0), |m| (m.create_rev, m.version));
            (older.create_rev, older.version) = (create_rev, version);
            older.entries.drain(..first);
            older.entries.shrink_to(2 * older.entries.len());
        }
        if older.entries.is_empty() && !self.is_saturated() {
            self.forget(pool);
        }
    }

    fn push(&mut self, next: Entry, pool: &mut OlderRevisionsPool) {
        if self.older == OlderRevisionsId::NONE {
            let (create_rev, version) =
                self.live(pool).map_or((0, 0), |live| (live.create_rev, live.version));
            self.older = pool.add(OlderRevisions { create_rev, version, entries: vec![self.newest] });
        } else {
            pool.get_mut(self.older).entries.push(self.newest);
        }
        self.newest = next;
    }

    #[cfg(test)]
    pub(crate) fn has_older(&self) -> bool {
        self.older != OlderRevisionsId::NONE
    }

    fn is_saturated(&self) -> bool {
        self.age == SATURATED || self.newest.version == SATURATED
    }

    fn older<'a>(&self, pool: &'a OlderRevisionsPool) -> Option<&'a OlderRevisions> {
        (self.older != OlderRevisionsId::NONE).then(|| pool.get(self.older))
    }
}

impl OlderRevisions {
    /// The key's state after its retained change number `at`, counted from the oldest. `None` for a
    /// tombstone.
    fn meta(&self, slot: &Slot, at: usize) -> Option<KeyMeta> {
        let timeline = |at: usize| self.entries.get(at).unwrap_or(&slot.newest);
        let entry = timeline(at);
        let version = entry.version as usize;
        if version == 0 {
            return None;
        }
        let (create_rev, version) = if version > at {
            // The key was created at or before its oldest retained change.
            (self.create_rev, self.version.saturating_add(at as i64))
        } else {
            (timeline(at + 1 - version).main, version as i64)
        };
        Some(KeyMeta { mod_rev: entry.rev(), create_rev, version })
    }
}

fn entry(rev: Revision, version: i64) -> Entry {
    Entry { main: rev.main, sub: rev.sub, version: u32::try_from(version).unwrap_or(SATURATED) }
}

fn age(rev: Revision, create_rev: i64) -> u32 {
    u32::try_from(rev.main.wrapping_sub(create_rev)).unwrap_or(SATURATED)
}

/// The older changes of all keys that have any.
///
/// The changes are stored in chunks, so that growing the pool never moves existing items while the index is
/// locked, and so that memory is freed when a compaction has emptied a chunk.
#[derive(Debug, Default)]
pub(super) struct OlderRevisionsPool {
    chunks: Vec<Chunk>,
    /// Chunks with free positions.
    open: Vec<u32>,
}

#[derive(Debug, Default)]
struct Chunk {
    all: Vec<OlderRevisions>,
    free: Vec<u16>,
}

impl OlderRevisionsPool {
    /// Items per chunk: 10 kB.
    const CHUNK: usize = 256;

    pub(crate) fn allocated_bytes(&self) -> usize {
        let older = |older: &OlderRevisions| older.entries.capacity() * size_of::<Entry>();
        let chunk = |chunk: &Chunk| {
            chunk.all.capacity() * size_of::<OlderRevisions>()
                + chunk.free.capacity() * size_of::<u16>()
                + chunk.all.iter().map(older).sum::<usize>()
        };
        self.chunks.iter().map(chunk).sum::<usize>()
            + self.chunks.capacity() * size_of::<Chunk>()
            + self.open.capacity() * size_of::<u32>()
    }

    /// Number of entries in use.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.chunks.iter().map(Chunk::used).sum()
    }

    fn get(&self, OlderRevisionsId(id): OlderRevisionsId) -> &OlderRevisions {
        &self.chunks[id as usize / Self::CHUNK].all[id as usize % Self::CHUNK]
    }

    fn get_mut(&mut self, OlderRevisionsId(id): OlderRevisionsId) -> &mut OlderRevisions {
        &mut self.chunks[id as usize / Self::CHUNK].all[id as usize % Self::CHUNK]
    }

    fn add(&mut self, older: OlderRevisions) -> OlderRevisionsId {
        let at = self.open.last().copied().unwrap_or_else(|| {
            self.chunks.push(Chunk::default());
            self.open.push(self.chunks.len() as u32 - 1);
            self.chunks.len() as u32 - 1
        });

        let chunk = &mut self.chunks[at as usize];
        let place = match chunk.free.pop() {
            Some(place) => {
                chunk.all[usize::from(place)] = older;
                u32::from(place)
            }
            None => {
                if chunk.all.is_empty() {
                    chunk.all.reserve_exact(Self::CHUNK);
                }
                chunk.all.push(older);
                chunk.all.len() as u32 - 1
            }
        };

        if chunk.used() == Self::CHUNK {
            self.open.pop();
        }
        OlderRevisionsId(at * Self::CHUNK as u32 + place)
    }

    fn remove(&mut self, id: OlderRevisionsId) {
        let at = id.0 / Self::CHUNK as u32;
        let chunk = &mut self.chunks[at as usize];
        if chunk.used() == Self::CHUNK {
            self.open.push(at);
        }
        let place = id.0 as usize % Self::CHUNK;
        chunk.all[place].entries = vec![];
        chunk.free.push(place as u16);
        if chunk.used() == 0 {
            *chunk = Chunk::default();
        }
    }
}

impl Chunk {
    fn used(&self) -> usize {
        self.all.len() - self.free.len()
    }
}
