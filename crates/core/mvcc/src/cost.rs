//! Estimates the memory of a range, and limits the time spent finding its keys. Both are known from the
//! index, before a value is read.

use crate::range::{Gathered, RangeError, RangeOptions, Reader, SLICE_KEYS, SortTarget, cut};
use crate::{Cursor, ReadError, Wait};

/// Maximum number of index slices (`SLICE_KEYS` keys each) that a read with [`Wait::No`], or a size estimate,
/// visits. Keeps the walk to a fraction of a millisecond.
const INLINE_SLICES_MAX: usize = 16;

/// Maximum number of values that are sampled for a quick size estimate.
const SAMPLE_KEYS: usize = 64;

/// The number of index slices (runs of keys per lock acquisition) that a read may still visit. `None` means
/// no limit.
pub(crate) struct Slices(Option<usize>);

impl Slices {
    pub(crate) fn new(wait: Wait) -> Self {
        Slices((wait == Wait::No).then_some(INLINE_SLICES_MAX))
    }

    pub(crate) fn are_limited(&self) -> bool {
        self.0.is_some()
    }

    /// Counts one more slice. Fails with `WouldBlock` at the limit, because the read would take too long for
    /// a shared thread.
    pub(crate) fn begin_next(&mut self) -> Result<(), ReadError> {
        if let Some(left) = &mut self.0 {
            *left = left.checked_sub(1).ok_or(ReadError::WouldBlock)?;
        }
        Ok(())
    }
}

impl Reader<'_> {
    /// Estimates the memory of a range's result from the sizes of a few values. `gathered` must hold all keys
    /// of the result.
    pub(crate) fn sampled_bytes(
        &self,
        options: &RangeOptions,
        gathered: &Gathered,
    ) -> Result<u64, RangeError> {
        let found = gathered.found.len();
        let sample = gathered.found.iter().step_by(found / SAMPLE_KEYS + 1);
        let revs: Vec<_> = sample.map(|found| found.meta.mod_rev).collect();
        let bytes = self.mvcc.values.memory_bytes(&revs).map_err(|err| self.explain(err))?;
        let values = bytes * values_read(options, found as u64) / revs.len().max(1) as u64;
        Ok(gathered.overhead() + values)
    }

    /// Bytes of memory that [`range`](Self::range) would take, from the index and the sizes of values alone.
    ///
    /// The result is exact for up to [`SLICE_KEYS`] keys. For more, it is extrapolated from the first keys,
    /// so that a large range takes little longer. The estimate is wrong if the other keys differ in size from
    /// the first ones.
    pub(crate) fn memory_bytes(&self, options: &RangeOptions) -> Result<u64, RangeError> {
        let (mut cursor, mut slices) = (Cursor::default(), Slices::new(Wait::No));
        let mut gathered = Gathered::new(options);
        let mut passed = 0;
        while !gathered.is_complete(&cursor)
            && gathered.found.len() < SLICE_KEYS
            && slices.begin_next().is_ok()
        {
            passed += self.gather_slice(options, &mut cursor, &mut gathered)?;
        }

        if gathered.is_complete(&cursor) {
            if options.target != SortTarget::Value {
                gathered.sort(options.target, options.order);
                cut(&mut gathered.found, options.limit);
            }
            return self.result_bytes(&gathered);
        }

        // The gathered keys are a sample. The others are only counted.
        let mut rest = 0;
        while !cursor.is_done() && slices.begin_next().is_ok() {
            rest += self.look(|index| index.count(&options.range, self.at, &mut cursor, SLICE_KEYS))?;
        }

        let sample = gathered.found.len().max(1) as u64;
        let found = gathered.found.len() as u64 * (passed + rest) as u64 / passed.max(1) as u64;
        let returned = values_read(options, found);
        let overhead = gathered.overhead();
        let values = self.result_bytes(&gathered)? - overhead;
        Ok(overhead * found.min(gathered.limit as u64) / sample + values * returned / sample)
    }
}

/// The number of values that a range reads if it finds `found` keys.
fn values_read(options: &RangeOptions, found: u64) -> u64 {
    match u64::try_from(options.limit) {
        Ok(limit @ 1..) if options.target != SortTarget::Value => found.min(limit),
        _ => found,
    }
}
