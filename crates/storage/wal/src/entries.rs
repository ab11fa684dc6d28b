//! Collects the entries of a log while it is read, with a limit on the memory for their data.

use bytes::Bytes;
use proto::raftpb::Entry;
use types::Index;

/// Limits the memory for entry data while a log is read. An entry whose data is dropped keeps its index, term
/// and type.
#[derive(Clone, Copy)]
pub struct DataLimit<'a> {
    /// The newest entries keep their data, up to this total size.
    pub bytes: usize,
    /// Whether the caller allows an older entry's data to be dropped.
    pub can_drop: &'a dyn Fn(&Entry) -> bool,
}

impl DataLimit<'static> {
    pub(crate) const NONE: Self = DataLimit { bytes: usize::MAX, can_drop: &|_| false };
}

pub(crate) struct Entries<'a> {
    limit: DataLimit<'a>,
    all: Vec<Entry>,
    /// Start in `all` of the newest entries whose data together fits into the limit.
    recent: usize,
    /// Size of the data from `recent` on.
    recent_bytes: usize,
    /// All entries after this index still have their data.
    dropped: Index,
}

impl<'a> Entries<'a> {
    pub(crate) fn new(limit: DataLimit<'a>) -> Self {
        Entries { limit, all: Vec::new(), recent: 0, recent_bytes: 0, dropped: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn last(&self) -> Option<&Entry> {
        self.all.last()
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        self.recent_bytes += data_bytes(&entry);
        self.all.push(entry);
        while self.recent_bytes > self.limit.bytes {
            let oldest = &mut self.all[self.recent];
            self.recent += 1;
            self.recent_bytes -= data_bytes(oldest);
            if (self.limit.can_drop)(oldest) {
                oldest.data = None;
                self.dropped = oldest.index;
            }
        }
    }

    /// Keeps the first `len` entries. `len` must not exceed the number of entries.
    pub(crate) fn truncate(&mut self, len: usize) {
        let removed = &self.all[len.max(self.recent)..];
        self.recent_bytes -= removed.iter().map(data_bytes).sum::<usize>();
        self.recent = self.recent.min(len);
        self.all.truncate(len);
        self.dropped = self.dropped.min(self.last().map_or(0, |last| last.index));
    }

    /// Returns the entries, and the index after which all of them have their data.
    pub(crate) fn finish(self) -> (Vec<Entry>, Index) {
        (self.all, self.dropped)
    }
}

fn data_bytes(entry: &Entry) -> usize {
    entry.data.as_ref().map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads entries of 10 bytes with these indexes, within 25 bytes. The data of entry 2 is needed. Returns
    /// the indexes of those that have data, and the index after which all have.
    fn read(indexes: &[Index]) -> (Vec<Index>, Index) {
        let mut entries = Entries::new(DataLimit { bytes: 25, can_drop: &|entry| entry.index != 2 });
        for &index in indexes {
            entries.truncate(index as usize - 1);
            entries.push(Entry { index, data: Some(vec![7; 10].into()), ..Entry::default() });
        }
        let (all, dropped) = entries.finish();
        let with_data = all.iter().filter(|entry| entry.data.is_some());
        (with_data.map(|entry| entry.index).collect(), dropped)
    }

    #[test]
    fn data_limit_keeps_the_last_entries_and_those_that_are_needed() {
        assert_eq!(read(&[1, 2]), (vec![1, 2], 0));
        assert_eq!(read(&[1, 2, 3, 4, 5, 6]), (vec![2, 5, 6], 4));
    }

    #[test]
    fn data_limit_forgets_replaced_entries() {
        assert_eq!(read(&[1, 2, 3, 4, 5, 6, 6]), (vec![2, 5, 6], 4));
        assert_eq!(read(&[1, 2, 3, 4, 5, 6, 4, 5]), (vec![2, 4, 5], 3));
        assert_eq!(read(&[1, 2, 3, 4, 5, 6, 1]), (vec![1], 0));
    }
}
