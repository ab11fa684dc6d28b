//! Reads a range in pieces of bounded size, all at one revision.

use std::sync::Arc;

use bytes::Bytes;

use crate::cost::Slices;
use crate::range::{Gathered, Reader, SLICE_KEYS};
use crate::{Cursor, Mvcc, RangeError, RangeOptions, RangeResult, Wait};

/// A range read in progress. Its pieces together equal the result of [`Mvcc::range`], and a clone reads the
/// same pieces again. Reads may wait for the disk, and fail once a compaction has passed the revision.
#[derive(Clone)]
pub struct Pieces {
    mvcc: Arc<Mvcc>,
    options: RangeOptions,
    /// The store's revision when the read began. May be later than `at`, the revision that is read.
    current: i64,
    at: i64,
    cursor: Cursor,
    /// Number of keys that the limit still allows.
    allowed: usize,
}

impl Pieces {
    /// Begins a range that [is in key order](RangeOptions::is_in_key_order).
    pub fn new(mvcc: &Arc<Mvcc>, options: RangeOptions) -> Result<Self, RangeError> {
        debug_assert!(options.is_in_key_order());
        let current = mvcc.current();
        let allowed = match usize::try_from(options.limit) {
            _ if options.count_only => 0,
            Ok(limit @ 1..) => limit,
            _ => usize::MAX,
        };
        Ok(Pieces {
            mvcc: Arc::clone(mvcc),
            current,
            at: options.at(current, mvcc.compacted())?,
            options,
            cursor: Cursor::default(),
            allowed,
        })
    }

    /// Reads the next key-values: as many as fit into `max_bytes`, but at least one. Returns an empty list at
    /// the end.
    pub fn read(&mut self, max_bytes: u64) -> Result<Vec<Bytes>, RangeError> {
        let mut keys = self.allowed.min(SLICE_KEYS);
        loop {
            let (gathered, after) = self.gather(keys)?;
            keys = gathered.found.len();
            if keys <= 1 || self.reader().result_bytes(&gathered)? <= max_bytes {
                let kvs = self.reader().fetch(&gathered, Wait::Yes)?;
                self.cursor = after;
                self.allowed -= keys;
                return Ok(kvs);
            }
            keys /= 2;
        }
    }

    /// Returns the range's result without key-values. Call this after `read` has returned all key-values.
    pub fn summary(&self) -> Result<RangeResult, RangeError> {
        let (mut start, mut slices) = (Cursor::default(), Slices::new(Wait::Yes));
        Ok(RangeResult {
            kvs: Vec::new(),
            count: self.reader().count(&self.options.range, &mut start, &mut slices)?,
            more: !self.options.count_only && !self.gather(1)?.0.found.is_empty(),
            revision: self.current,
        })
    }

    /// Finds up to `keys` further keys. Also returns the position after them.
    fn gather(&self, keys: usize) -> Result<(Gathered, Cursor), RangeError> {
        let (mut gathered, mut cursor) = (Gathered::new(&self.options), self.cursor.clone());
        gathered.limit = keys;
        let mut slices = Slices::new(Wait::Yes);
        self.reader().gather(&self.options, &mut cursor, &mut slices, &mut gathered)?;
        Ok((gathered, cursor))
    }

    fn reader(&self) -> Reader<'_> {
        Reader { mvcc: &self.mvcc, pending: None, at: self.at }
    }
}
