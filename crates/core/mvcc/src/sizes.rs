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
        let mut groups = Vec::<(Vec<u8>, Vec<Revision>)>::new();
        let (mut key, mut next) = (Vec::new(), cursor.clone());
        let at = self.current();
        self.index.read().walk(&KeyRange::All, at, &mut next, STEP_KEYS, |parts, meta| {
            key.clear();
            parts.write_to(&mut key);
            let group = group_of(&key);
            match groups.last_mut() {
                Some((last, revisions)) if last == group => revisions.push(meta.mod_rev),
                _ => groups.push((group.to_vec(), vec![meta.mod_rev])),
            }
            ControlFlow::Continue(())
        });

        let size = |(group, revisions): (_, Vec<_>)| {
            Ok(GroupSize {
                group,
                keys: revisions.len() as u64,
                bytes: self.values.memory_bytes(&revisions)?,
            })
        };
        let sizes = groups.into_iter().map(size).collect::<Result<_, ReadError>>()?;
        *cursor = next;
        Ok(sizes)
    }
}
