//! Range reads: etcd's rules for selecting, counting, filtering, sorting and limiting.
//!
//! The index alone determines which keys are returned, so values are read only for those keys, except when
//! sorting by value. A walk locks the index for one slice of [`SLICE_KEYS`] keys, releases the lock, and then
//! reads the slice's values with one call.

use std::ops::{ControlFlow, Range};

use bytes::{Bytes, BytesMut};
use types::{ErrorKind, KeyRange, Revision};

use crate::cost::Slices;
use crate::{Batch, Cursor, KeyIndex, KeyMeta, KeyParts, KvFields, KvRef, Mvcc, ReadError, Wait};

/// Number of keys that are checked per acquisition of the index lock. One such slice takes about 20 µs, so a
/// large range never delays a put by more than about the put's own fsync.
pub(crate) const SLICE_KEYS: usize = 1024;

/// Number of values that are read in one call. A non-blocking read checks the result's size after each call.
const PIECE_KEYS: usize = 64;

/// A thread that reads a large range yields the CPU each time it has read this amount of values.
const YIELD_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// No order was requested. Keys are sorted ascending by the target.
    #[default]
    None,
    Ascend,
    Descend,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    #[default]
    Key,
    /// Number of puts since the key was created.
    Version,
    Create,
    Mod,
    Value,
}

/// A decoded range request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeOptions {
    pub range: KeyRange,
    /// Main revision to read at; 0 or less for the current one.
    pub revision: i64,
    /// Maximum number of keys to return; 0 or less for all.
    pub limit: i64,
    pub order: SortOrder,
    pub target: SortTarget,
    /// Leave the values out.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    /// Smallest mod revision to return. All four bounds are inclusive, and 0 means no bound.
    pub min_mod: i64,
    /// Largest mod revision to return.
    pub max_mod: i64,
    /// Smallest create revision to return.
    pub min_create: i64,
    /// Largest create revision to return.
    pub max_create: i64,
    /// Limit for the memory of the result, see [`RangeError::TooLarge`].
    pub max_bytes: u64,
}

impl RangeOptions {
    /// All keys of a range at the current revision.
    pub fn new(range: KeyRange) -> Self {
        RangeOptions {
            range,
            revision: 0,
            limit: 0,
            order: SortOrder::None,
            target: SortTarget::Key,
            keys_only: false,
            count_only: false,
            min_mod: 0,
            max_mod: 0,
            min_create: 0,
            max_create: 0,
            max_bytes: u64::MAX,
        }
    }

    /// Returns the revision to read at, if it can be read.
    pub(crate) fn at(&self, current: i64, compacted: i64) -> Result<i64, RangeError> {
        let at = if self.revision <= 0 { current } else { self.revision };
        if at > current {
            return Err(RangeError::FutureRev);
        }
        if at < compacted {
            return Err(RangeError::Compacted);
        }
        Ok(at)
    }

    /// Whether the result is in ascending order of keys, so that it can be read in [`Pieces`](crate::Pieces).
    pub fn is_in_key_order(&self) -> bool {
        self.target == SortTarget::Key && self.order != SortOrder::Descend
    }

    fn has_filters(&self) -> bool {
        [self.min_mod, self.max_mod, self.min_create, self.max_create] != [0; 4]
    }

    /// Whether the key is within the four revision bounds.
    fn passes(&self, meta: &KeyMeta) -> bool {
        let within = |n: i64, min: i64, max: i64| (min == 0 || n >= min) && (max == 0 || n <= max);
        within(meta.mod_rev.main, self.min_mod, self.max_mod)
            && within(meta.create_rev, self.min_create, self.max_create)
    }

    /// Returns the number of keys to collect before sorting and limiting: all, or one more than the limit, to
    /// detect whether there are more. Sorting needs all keys, with one exception copied from etcd: a request
    /// with a sort target but no order and no filters sorts only the keys found first.
    fn gather_limit(&self) -> usize {
        let sorts_all = match (self.target, self.order) {
            (_, SortOrder::None) => self.target != SortTarget::Key && self.has_filters(),
            (SortTarget::Key, SortOrder::Ascend) => false,
            _ => true,
        };
        match usize::try_from(self.limit) {
            Ok(limit @ 1..) if !sorts_all => limit.saturating_add(1),
            _ => usize::MAX,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// Stored `KeyValue` bytes.
    pub kvs: Vec<Bytes>,
    /// Number of keys in the range, regardless of limit and filters.
    pub count: i64,
    /// Whether there are more keys than the limit.
    pub more: bool,
    /// Current revision at the time of the read.
    pub revision: i64,
}

/// Why a range could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    #[error("the revision is in the future")]
    FutureRev,
    /// The revision is compacted. The compaction may have happened during the read.
    #[error("the revision is compacted")]
    Compacted,
    /// The result would exceed `max_bytes` and was discarded. Holds the result's size in bytes: exact with
    /// [`Wait::Yes`], otherwise an estimate.
    #[error("the response would take {0} bytes, which is above the limit")]
    TooLarge(u64),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl RangeError {
    /// The error to return to the client, or `None` if the request was not at fault.
    pub fn kind(&self) -> Option<ErrorKind> {
        match self {
            RangeError::FutureRev => Some(ErrorKind::FutureRev),
            RangeError::Compacted => Some(ErrorKind::Compacted),
            RangeError::TooLarge(_) | RangeError::Read(_) => None,
        }
    }
}

/// Reads at revision `at`. In a write transaction, also sees the changes in the `pending` batch.
pub(crate) struct Reader<'a> {
    pub mvcc: &'a Mvcc,
    pub pending: Option<&'a Batch>,
    pub at: i64,
}

/// Keys found in the index.
pub(crate) struct Gathered {
    pub found: Vec<FoundKey>,
    /// Number of keys to collect.
    pub limit: usize,
    /// Whether the result contains keys without values, so that no values need to be read.
    wants_keys: bool,
    /// The concatenated keys, if `wants_keys` is set.
    keys: Vec<u8>,
}

pub(crate) struct FoundKey {
    pub meta: KeyMeta,
    key: Range<usize>,
}

impl Reader<'_> {
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<KeyMeta>, RangeError> {
        self.look(|index| index.get(key, self.at))
    }

    /// `KeyValue` bytes of the key.
    pub(crate) fn value(&self, key: &[u8], wait: Wait) -> Result<Option<Bytes>, RangeError> {
        let Some(meta) = self.get(key)? else {
            return Ok(None);
        };
        let mut out = Vec::with_capacity(1);
        self.values(&[meta.mod_rev], wait, &mut out)?;
        Ok(out.pop())
    }

    /// Number of keys in the range, from the cursor on.
    pub(crate) fn count(
        &self,
        range: &KeyRange,
        cursor: &mut Cursor,
        slices: &mut Slices,
    ) -> Result<i64, RangeError> {
        let mut count = 0;
        while !cursor.is_done() {
            slices.begin_next()?;
            count += self.look(|index| index.count(range, self.at, cursor, SLICE_KEYS))?;
        }
        Ok(count)
    }

    /// Reads a range, and fills in all of the result except its revision. For `reserve`, see
    /// [`Mvcc::range_reserving`].
    pub(crate) fn range(
        &self,
        options: &RangeOptions,
        wait: Wait,
        reserve: &mut dyn FnMut(u64) -> bool,
    ) -> Result<RangeResult, RangeError> {
        let mut max_bytes = options.max_bytes;
        let mut cursor = Cursor::default();
        let mut slices = Slices::new(wait);
        let mut result = RangeResult::default();

        if !options.count_only {
            let mut gathered = Gathered::new(options);
            result.count = self.gather(options, &mut cursor, &mut slices, &mut gathered)?;

            if wait == Wait::No && gathered.overhead() > options.max_bytes {
                let estimate = if gathered.is_complete(&cursor) && !gathered.wants_keys {
                    self.sampled_bytes(options, &gathered)?
                } else {
                    self.memory_bytes(options)?
                };
                // Add a margin, because a range that exceeds its estimate has to walk the index again.
                max_bytes = (estimate + estimate / 8).max(gathered.overhead());
                if !(gathered.is_complete(&cursor) && reserve(max_bytes)) {
                    return Err(RangeError::TooLarge(max_bytes));
                }
            }

            result.kvs = match options.target {
                SortTarget::Value => {
                    let mut kvs = self.fetch_within(max_bytes, &gathered, wait, reserve)?;
                    sort_by_value(&mut kvs, options.order)?;
                    result.more = cut(&mut kvs, options.limit);
                    if options.keys_only {
                        strip_values(&mut kvs)?;
                    }
                    kvs
                }
                target => {
                    gathered.sort(target, options.order);
                    result.more = cut(&mut gathered.found, options.limit);
                    self.fetch_within(max_bytes, &gathered, wait, reserve)?
                }
            };
        }

        // The count includes the keys beyond the limit.
        result.count += self.count(&options.range, &mut cursor, &mut slices)?;
        Ok(result)
    }

    /// Like [`fetch`](Self::fetch), but fails if the result takes more than `max_bytes` and `reserve` does
    /// not grant the larger size.
    fn fetch_within(
        &self,
        mut max_bytes: u64,
        gathered: &Gathered,
        wait: Wait,
        reserve: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Vec<Bytes>, RangeError> {
        if max_bytes == u64::MAX {
            return self.fetch(gathered, wait);
        }

        let mut exact_limit = |max_bytes| match self.result_bytes(gathered)? {
            bytes if bytes <= max_bytes || reserve(bytes) => Ok(bytes),
            bytes => Err(RangeError::TooLarge(bytes)),
        };

        // A blocking read can be large, so check its size before reading any value. A non-blocking read is
        // small, so look up its exact size only once the values exceed the limit.
        if gathered.wants_keys || wait == Wait::Yes {
            exact_limit(max_bytes)?;
            return if gathered.wants_keys {
                Ok(gathered.key_values())
            } else {
                self.fetch_in_revision_order(&gathered.found)
            };
        }

        let mut bytes = gathered.overhead();
        let mut kvs = Vec::with_capacity(gathered.found.len());
        for piece in gathered.found.chunks(PIECE_KEYS) {
            let before = kvs.len();
            self.fetch_piece(piece, wait, &mut kvs)?;
            bytes += kvs[before..].iter().map(|kv| kv.len() as u64).sum::<u64>();
            if bytes > max_bytes {
                max_bytes = exact_limit(max_bytes)?;
            }
        }
        Ok(kvs)
    }

    /// Reads values in the order in which they are stored, and returns them in the order of `found`.
    /// Overwritten values of adjacent keys are scattered in the files, so reading in key order would take one
    /// system call each.
    fn fetch_in_revision_order(&self, found: &[FoundKey]) -> Result<Vec<Bytes>, RangeError> {
        let mut order: Vec<_> = found.iter().map(|found| found.meta.mod_rev).zip(0..).collect();
        order.sort_unstable();
        let (mut kvs, mut read, mut bytes) = (vec![Bytes::new(); found.len()], vec![], 0);
        for piece in order.chunks(PIECE_KEYS) {
            let revs: Vec<_> = piece.iter().map(|(rev, _)| *rev).collect();
            self.values(&revs, Wait::Yes, &mut read)?;
            for (&(_, at), kv) in piece.iter().zip(read.drain(..)) {
                bytes += kv.len();
                kvs[at] = kv;
            }
            if bytes >= YIELD_BYTES
                && let Some(yield_core) = self.mvcc.yield_core.get()
            {
                bytes = 0;
                yield_core();
            }
        }
        Ok(kvs)
    }

    /// Returns the bytes of memory that the result takes, including the collected keys.
    pub(crate) fn result_bytes(&self, gathered: &Gathered) -> Result<u64, RangeError> {
        let mut bytes = gathered.overhead();
        if gathered.wants_keys {
            return Ok(bytes);
        }
        for slice in gathered.found.chunks(SLICE_KEYS) {
            let revs: Vec<_> = slice.iter().map(|found| found.meta.mod_rev).collect();
            bytes += self.mvcc.values.memory_bytes(&revs).map_err(|err| self.explain(err))?;
        }
        Ok(bytes)
    }

    /// Returns the next `limit` keys in key order.
    pub(crate) fn chunk(
        &self,
        range: &KeyRange,
        keys_only: bool,
        cursor: &mut Cursor,
        limit: usize,
        wait: Wait,
    ) -> Result<Vec<Bytes>, RangeError> {
        let options = RangeOptions { keys_only, ..RangeOptions::new(range.clone()) };
        let mut gathered = Gathered { limit, ..Gathered::new(&options) };
        let mut after = cursor.clone();
        self.gather(&options, &mut after, &mut Slices::new(wait), &mut gathered)?;
        let kvs = self.fetch(&gathered, wait)?;
        *cursor = after;
        Ok(kvs)
    }

    /// Walks the index until enough keys are collected or the range ends. With [`Wait::No`], also stops when
    /// the keys alone exceed `max_bytes`. Returns the number of existing keys visited, including those that
    /// the filters reject.
    pub(crate) fn gather(
        &self,
        options: &RangeOptions,
        cursor: &mut Cursor,
        slices: &mut Slices,
        gathered: &mut Gathered,
    ) -> Result<i64, RangeError> {
        let mut live = 0;
        while !gathered.is_complete(cursor) {
            slices.begin_next()?;
            live += self.gather_slice(options, cursor, gathered)?;
            if slices.are_limited() && gathered.overhead() > options.max_bytes {
                break;
            }
        }
        Ok(live)
    }

    pub(crate) fn gather_slice(
        &self,
        options: &RangeOptions,
        cursor: &mut Cursor,
        gathered: &mut Gathered,
    ) -> Result<i64, RangeError> {
        let (mut live, has_filters) = (0, options.has_filters());
        self.look(|index| {
            index.walk(&options.range, self.at, cursor, SLICE_KEYS, |key, meta| {
                live += 1;
                if !has_filters || options.passes(&meta) {
                    gathered.push(key, meta);
                }
                if gathered.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
        })?;
        Ok(live)
    }

    /// `KeyValue` bytes of the collected keys, in their order.
    pub(crate) fn fetch(&self, gathered: &Gathered, wait: Wait) -> Result<Vec<Bytes>, RangeError> {
        if gathered.wants_keys {
            return Ok(gathered.key_values());
        }
        let mut kvs = Vec::with_capacity(gathered.found.len());
        for slice in gathered.found.chunks(SLICE_KEYS) {
            self.fetch_piece(slice, wait, &mut kvs)?;
        }
        Ok(kvs)
    }

    fn fetch_piece(&self, found: &[FoundKey], wait: Wait, out: &mut Vec<Bytes>) -> Result<(), RangeError> {
        let revs: Vec<_> = found.iter().map(|found| found.meta.mod_rev).collect();
        self.values(&revs, wait, out)
    }

    /// `KeyValue` bytes of revisions that the index returned for `self.at`.
    pub(crate) fn values(
        &self,
        revs: &[Revision],
        wait: Wait,
        out: &mut Vec<Bytes>,
    ) -> Result<(), RangeError> {
        let pending = |rev: &Revision| self.pending.and_then(|batch| batch.get(*rev));
        for run in revs.chunk_by(|a, b| pending(a).is_some() == pending(b).is_some()) {
            match pending(&run[0]) {
                Some(_) => out.extend(run.iter().filter_map(pending).map(Bytes::copy_from_slice)),
                None => self.stored_values(run, wait, out).map_err(|err| self.explain(err))?,
            }
        }
        Ok(())
    }

    fn stored_values(&self, revs: &[Revision], wait: Wait, out: &mut Vec<Bytes>) -> Result<(), ReadError> {
        let (len, mut attempts) = (out.len(), 0);
        let is_writer = self.pending.is_some();
        let waits = |attempts| self.mvcc.wait_for_repair.get().is_some_and(|wait| wait(attempts));
        loop {
            match self.mvcc.values.get_many(revs, wait, out) {
                Err(ReadError::Damaged(_)) if is_writer && waits(attempts) => out.truncate(len),
                result => return result,
            }
            attempts += 1;
        }
    }

    /// Calls `look` with the locked index. Fails if a compaction has passed `self.at`, because the result may
    /// then be incomplete.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&KeyIndex) -> T) -> Result<T, RangeError> {
        let seen = look(&self.mvcc.index.read());
        if self.at < self.mvcc.compacted() { Err(RangeError::Compacted) } else { Ok(seen) }
    }

    /// Converts a read error. A missing value becomes `Compacted` if a compaction has passed `self.at`,
    /// because the compaction may have dropped the value between the index lookup and the read.
    pub(crate) fn explain(&self, err: ReadError) -> RangeError {
        match err {
            ReadError::Gone(_) if self.at < self.mvcc.settled_compacted() => RangeError::Compacted,
            err => RangeError::Read(err),
        }
    }
}

impl Gathered {
    pub(crate) fn new(options: &RangeOptions) -> Self {
        Gathered {
            found: vec![],
            limit: options.gather_limit(),
            wants_keys: options.keys_only && options.target != SortTarget::Value,
            keys: vec![],
        }
    }

    fn is_full(&self) -> bool {
        self.found.len() >= self.limit
    }

    /// Whether the walk is finished: enough keys are collected, or the range has ended.
    pub(crate) fn is_complete(&self, cursor: &Cursor) -> bool {
        self.is_full() || cursor.is_done()
    }

    #[inline]
    fn push(&mut self, key: KeyParts<'_>, meta: KeyMeta) {
        let start = self.keys.len();
        if self.wants_keys {
            key.write_to(&mut self.keys);
        }
        self.found.push(FoundKey { meta, key: start..self.keys.len() });
    }

    /// Sorts the keys by `target`. Sorting by value is left to `sort_by_value`.
    pub(crate) fn sort(&mut self, target: SortTarget, order: SortOrder) {
        let by: fn(&KeyMeta) -> i64 = match target {
            SortTarget::Version => |meta| meta.version,
            SortTarget::Create => |meta| meta.create_rev,
            SortTarget::Mod => |meta| meta.mod_rev.main,
            SortTarget::Key | SortTarget::Value => {
                if order == SortOrder::Descend {
                    self.found.reverse();
                }
                return;
            }
        };
        sort_as_etcd(&mut self.found, order, |a, b| by(&a.meta) < by(&b.meta));
    }

    /// Bytes of memory that the result takes without its values.
    pub(crate) fn overhead(&self) -> u64 {
        (self.keys.len() + self.found.len() * (size_of::<FoundKey>() + size_of::<Bytes>())) as u64
    }

    /// The result of a keys-only range. The index has all fields except the lease, which etcd leaves out too.
    fn key_values(&self) -> Vec<Bytes> {
        let mut arena = BytesMut::with_capacity(self.keys.len() + 24 * self.found.len());
        let encode = |found: &FoundKey| {
            let KeyMeta { mod_rev, create_rev, version } = found.meta;
            let key = &self.keys[found.key.clone()];
            KvFields { key, create_rev, mod_rev: mod_rev.main, version, value: &[], lease: 0 }
                .encode(&mut arena);
            arena.split().freeze()
        };
        self.found.iter().map(encode).collect()
    }
}

/// Sorts items that are in key order. Equal items end up in the same order as in etcd, which decides which of
/// them a limit keeps.
fn sort_as_etcd<T>(items: &mut [T], order: SortOrder, is_less: impl Fn(&T, &T) -> bool) {
    match order {
        SortOrder::None | SortOrder::Ascend => types::go_sort::sort(items, is_less),
        SortOrder::Descend => types::go_sort::sort(items, |a, b| is_less(b, a)),
    }
}

/// Sorts encoded key-values by a field, and parses each of them only once.
fn sort_encoded<F: Ord>(
    kvs: &mut [Bytes],
    order: SortOrder,
    field: impl Fn(&KvRef<'_>) -> F,
) -> Result<(), ReadError> {
    let fields = kvs.iter().map(|kv| Ok(field(&parse(kv)?))).collect::<Result<Vec<F>, ReadError>>()?;
    let mut pairs: Vec<(F, Bytes)> = fields.into_iter().zip(kvs.iter_mut().map(std::mem::take)).collect();
    sort_as_etcd(&mut pairs, order, |a, b| a.0 < b.0);
    for (place, (_, kv)) in kvs.iter_mut().zip(pairs) {
        *place = kv;
    }
    Ok(())
}

fn sort_by_value(kvs: &mut [Bytes], order: SortOrder) -> Result<(), ReadError> {
    sort_encoded(kvs, order, |kv| kv.value_bytes())
}

/// Sorts the key-values in one message of a streamed range, in ascending order. etcd does so if a request has
/// a sort target but no order.
pub fn sort_piece(kvs: &mut [Bytes], target: SortTarget, keys_only: bool) -> Result<(), ReadError> {
    let by: fn(&KvFields<'_>) -> i64 = match target {
        SortTarget::Key => return Ok(()),
        SortTarget::Value => {
            sort_by_value(kvs, SortOrder::Ascend)?;
            return if keys_only { strip_values(kvs) } else { Ok(()) };
        }
        SortTarget::Version => |kv| kv.version,
        SortTarget::Create => |kv| kv.create_rev,
        SortTarget::Mod => |kv| kv.mod_rev,
    };
    sort_encoded(kvs, SortOrder::Ascend, |kv| by(&kv.fields))
}

fn strip_values(kvs: &mut [Bytes]) -> Result<(), ReadError> {
    for kv in kvs {
        let fields = KvFields { value: &[], ..parse(kv)?.fields };
        let mut out = BytesMut::with_capacity(fields.encoded_len());
        fields.encode(&mut out);
        *kv = out.freeze();
    }
    Ok(())
}

fn parse(kv: &Bytes) -> Result<KvRef<'_>, ReadError> {
    KvRef::parse(kv).map_err(|err| ReadError::Damaged(err.to_string()))
}

/// Truncates `found` to `limit`, if `limit` is positive. Returns whether anything was removed.
pub(crate) fn cut<T>(found: &mut Vec<T>, limit: i64) -> bool {
    match usize::try_from(limit) {
        Ok(limit @ 1..) if found.len() > limit => {
            found.truncate(limit);
            true
        }
        _ => false,
    }
}
