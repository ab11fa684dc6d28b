//! Adds up the keys of a store by directory.

use std::collections::BTreeMap;
use std::ops::AddAssign;

/// Length of the longest directory. Longer keys belong to a directory above their own.
const DIRECTORY_BYTES_MAX: usize = 256;

/// Number of directories in a census. Beyond it, the smaller half is added to the directories above.
const DIRECTORIES_MAX: usize = 4096;

/// A key counts as much as this many bytes when sizes are compared, because many small keys cost memory, too.
const KEY_WEIGHT: u64 = 256;

/// The directory of a key: everything up to its last `/`. It is empty for a key without one.
pub fn directory(key: &[u8]) -> &[u8] {
    let start = &key[..key.len().min(DIRECTORY_BYTES_MAX)];
    let end = start.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
    &start[..end]
}

/// The directory above this one. `None` for the empty one, which is above all others.
pub(crate) fn parent(path: &[u8]) -> Option<&[u8]> {
    Some(directory(&path[..path.len().checked_sub(1)?]))
}

/// Keys, and the bytes of their current values, before compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub keys: u64,
    pub bytes: u64,
}

impl Size {
    pub(crate) fn weight(self) -> u64 {
        self.bytes + self.keys * KEY_WEIGHT
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

/// The keys of a store by directory.
#[derive(Clone, Debug, Default)]
pub struct Census {
    /// Each directory without those below it.
    directories: BTreeMap<Vec<u8>, Size>,
}

impl Census {
    /// Adds keys of one [`directory`].
    pub fn add(&mut self, directory: &[u8], size: Size) {
        match self.directories.get_mut(directory) {
            Some(sum) => *sum += size,
            None => drop(self.directories.insert(directory.to_vec(), size)),
        }
        if self.directories.len() > DIRECTORIES_MAX {
            self.shrink(DIRECTORIES_MAX / 2);
        }
    }

    /// Adds small directories to those above them, until there are at most `max`.
    pub(crate) fn shrink(&mut self, max: usize) {
        let others_max = max.saturating_sub(1);
        loop {
            // The empty directory always stays, because there is none above it.
            let mut weights: Vec<_> = self
                .directories
                .iter()
                .filter(|(path, _)| !path.is_empty())
                .map(|(_, size)| size.weight())
                .collect();
            let Some(excess @ 1..) = weights.len().checked_sub(others_max) else {
                return;
            };
            let (_, limit, _) = weights.select_nth_unstable(excess - 1);
            let limit = *limit;
            let mut small = Vec::new();
            self.directories.retain(|path, size| {
                let is_small = !path.is_empty() && size.weight() <= limit;
                if is_small {
                    small.push((directory(&path[..path.len() - 1]).to_vec(), *size));
                }
                !is_small
            });
            for (above, size) in small {
                *self.directories.entry(above).or_default() += size;
            }
        }
    }

    /// The directories in the order of their names, without those below them.
    pub fn directories(&self) -> impl Iterator<Item = (&[u8], Size)> {
        self.directories.iter().map(|(path, size)| (&path[..], *size))
    }
}
