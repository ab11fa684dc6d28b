//! Sizes of the current values, added up by groups of keys.

use std::ops::ControlFlow;

use types::{KeyRange, Revision};

use crate::{Cursor, Mvcc, ReadError};

/// Number of keys that one call of `group_sizes` adds up. A call takes about 100 µs, because the keys'
/// changes are scattered in memory.
const STEP_KEYS: usize = 128;

/// The number and total size of adjacent keys that belong to one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSize {
    pub group: Vec<u8>,
    pub keys: u64,
    /// Bytes of the current values before compression, with keys and metadata.
    pub bytes: u64,
}

impl Mvcc {
    /// Adds up the next keys by group, and moves `cursor` after them. `group_of` returns the group of a key,
    /// such as its prefix. The index is locked briefly, and nothing is read from the disk.
    ///
    /// # Errors
    /// `Gone` if a compaction has removed a value meanwhile. After an error the cursor is unchanged.
    pub fn group_sizes(
        &self,
        cursor: &mut Cursor,
        group_of: fn(&[u8]) -> &[u8],
    ) -> Result<Vec<GroupSize>, ReadError> {
        self.group_sizes_in(&KeyRange::All, self.current(), cursor, &|key| Some(group_of(key)))
    }

    /// Like [`group_sizes`](Self::group_sizes), for the keys of `range` that have a group. It reads at
    /// `revision`, or at the compact revision if that is later.
    pub fn group_sizes_in(
        &self,
        range: &KeyRange,
        revision: i64,
        cursor: &mut Cursor,
        group_of: &impl Fn(&[u8]) -> Option<&[u8]>,
    ) -> Result<Vec<GroupSize>, ReadError> {
        let mut groups = Vec::<(Vec<u8>, Vec<Revision>)>::new();
        let mut key = Vec::new();
        let mut next = cursor.clone();

        // Lock the index first, so that no compaction can pass `at` before the walk.
        let index = self.index.read();
        let at = revision.max(self.compacted());
        index.walk(range, at, &mut next, STEP_KEYS, |parts, meta| {
            key.clear();
            parts.write_to(&mut key);
            match (group_of(&key), groups.last_mut()) {
                (Some(group), Some((last, revisions))) if last == group => revisions.push(meta.mod_rev),
                (Some(group), _) => groups.push((group.to_vec(), vec![meta.mod_rev])),
                (None, _) => {}
            }
            ControlFlow::Continue(())
        });
        drop(index);

        let mut sizes = Vec::with_capacity(groups.len());
        for (group, revisions) in groups {
            let bytes = self.values.memory_bytes(&revisions)?;
            sizes.push(GroupSize { group, keys: revisions.len() as u64, bytes });
        }
        *cursor = next;
        Ok(sizes)
    }
}
