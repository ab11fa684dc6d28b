//! Adds up the number and size of a store's keys by directory, the part of a key up to its last `/`.

use std::collections::BTreeMap;
use std::ops::AddAssign;

/// Maximum length of a directory name. A key in a longer directory is counted in the nearest ancestor that
/// fits.
const DIRECTORY_BYTES_MAX: usize = 256;

/// Maximum number of directories in a census. Above the limit, the smaller half of the directories is merged
/// into their parents.
const DIRECTORIES_MAX: usize = 4096;

/// Bytes that are added for each key when sizes are compared, because many small keys cost memory, too.
const KEY_WEIGHT: u64 = 256;

/// The directory of a key: everything up to and including its last `/`. Empty if the key has no `/`.
pub fn directory(key: &[u8]) -> &[u8] {
    let start = &key[..key.len().min(DIRECTORY_BYTES_MAX)];
    let end = start.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
    &start[..end]
}

/// Returns the parent of a directory, or `None` for the empty directory, which is the root.
pub(crate) fn parent(path: &[u8]) -> Option<&[u8]> {
    Some(directory(&path[..path.len().checked_sub(1)?]))
}

/// A number of keys, and the bytes of their current values before compression.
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

/// The number and size of a store's keys, by directory.
#[derive(Clone, Debug, Default)]
pub struct Census {
    /// The size of each directory, excluding its subdirectories.
    directories: BTreeMap<Vec<u8>, Size>,
}

impl Census {
    /// Adds `size` to one [`directory`].
    pub fn add(&mut self, directory: &[u8], size: Size) {
        match self.directories.get_mut(directory) {
            Some(sum) => *sum += size,
            None => drop(self.directories.insert(directory.to_vec(), size)),
        }
        if self.directories.len() > DIRECTORIES_MAX {
            self.shrink(DIRECTORIES_MAX / 2);
        }
    }

    /// Merges the smallest directories into their parents, until at most `max` are left.
    pub(crate) fn shrink(&mut self, max: usize) {
        let others_max = max.saturating_sub(1);
        loop {
            // The root (the empty directory) always stays, because it has no parent.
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

    /// Returns the directories in name order, each with its size excluding subdirectories.
    pub(crate) fn directories(&self) -> impl Iterator<Item = (&[u8], Size)> {
        self.directories.iter().map(|(path, size)| (&path[..], *size))
    }
}
