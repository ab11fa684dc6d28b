//! Ascending offsets in a file, in four bytes each.
//!
//! A segment is sealed at 64 MiB, but a batch is never split, and one deletion of many keys can take more
//! than 4 GiB. So the upper bits are stored separately, as the array indexes at which they increase.

#[derive(Clone, Debug, Default)]
pub(crate) struct Offsets {
    /// The lower 32 bits of each offset.
    pub low: Vec<u32>,
    /// For each multiple of 4 GiB, the index in `low` of the first offset at or after it. Nearly always
    /// empty.
    pub wraps: Vec<u64>,
}

impl Offsets {
    /// Appends `offset`, which must not be below the last offset.
    pub(crate) fn push(&mut self, offset: u64) {
        self.wraps.resize((offset >> 32) as usize, self.low.len() as u64);
        self.low.push(offset as u32);
    }

    #[inline]
    pub(crate) fn get(&self, i: usize) -> Option<u64> {
        let high = self.wraps.partition_point(|wrap| *wrap <= i as u64) as u64;
        Some(high << 32 | u64::from(*self.low.get(i)?))
    }

    /// Returns the first offset that is greater than `offset`.
    #[inline]
    pub(crate) fn first_above(&self, offset: u64) -> Option<u64> {
        let position = |high: usize| self.wraps.get(high).map_or(self.low.len(), |wrap| *wrap as usize);
        let high = (offset >> 32) as usize;
        let from = high.checked_sub(1).map_or(0, position);
        self.get(from + self.low[from..position(high)].partition_point(|low| *low <= offset as u32))
    }

    /// Whether the offsets ascend strictly. Used to validate offsets that were read from a file.
    pub(crate) fn is_valid(&self) -> bool {
        self.wraps.is_sorted()
            && self.wraps.last().is_none_or(|last| *last < self.low.len() as u64)
            && (0..self.low.len()).map(|i| self.get(i)).is_sorted_by(|a, b| a < b)
    }
}
