//! The log in memory: every entry since the last snapshot, and some earlier entries for lagging followers.
//! The snapshot need not be saved: it only marks an index that the state machine has applied.
//!
//! ```text
//!        base                                   last
//!   ──────┼──────────────┼───────────────────────┼
//!  dropped│   catch-up   │    since the snapshot  │
//!                     snapshot
//! ```
//!
//! Entries are added as soon as they are given to the driver to write, so raft-rs never reads from disk.
//! raft-rs itself tracks which entries are durable. An entry's data is shared with the messages and writes
//! that contain the entry. The log also stores a running total of bytes for each entry, so the size of any
//! range is one subtraction.
//!
//! Invariants: indexes are consecutive from `base.index + 1`, terms never decrease, byte ends increase;
//! `base.index <= snapshot.index <= last` once there is a snapshot.

use std::cell::Cell;
use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use types::{Index, Term};

/// Maximum bytes of entries that raft-rs may read for sending in one call, summed over all followers. A
/// follower that lags far behind gets the entries in portions of this size, each after it has acknowledged
/// the previous one.
const SEND_BURST_BYTES_MAX: u64 = 64 << 20;

/// Maximum bytes of entries before the snapshot that are kept for lagging followers.
pub(crate) const CATCH_UP_BYTES_MAX: u64 = 128 << 20;

/// However small the state is, this many bytes may be kept, so that a brief lag needs no snapshot.
const SMALL_STATE_BYTES: u64 = 8 << 20;

/// Maximum memory of the entries that are kept for a follower that is catching up after a snapshot. This is
/// enough for one minute at 20,000 small writes per second. A follower that needs more gets another snapshot.
const SERVED_MEMORY_MAX: u64 = 512 << 20;

/// Estimated size of an entry in addition to its data, in a message and in memory.
const ENTRY_OVERHEAD_BYTES: u64 = 16;

pub(crate) struct Log {
    initial: RaftState,
    /// The index and term of the entry just before the first entry in memory.
    base: (Index, Term),
    entries: VecDeque<Entry>,
    /// `ends[i]` is the total number of bytes up to the end of `entries[i]`, including all dropped entries.
    ends: VecDeque<u64>,
    /// Total number of bytes up to the end of the entry at `base`.
    base_end: u64,
    /// The snapshot for followers that need entries before `base`. The driver adds its data.
    snapshot: SnapshotMetadata,
    /// The bytes that raft-rs may still read for sending until the next `refill_burst`.
    burst_left: Cell<u64>,
    /// [`CATCH_UP_BYTES_MAX`] or less.
    catch_up_bytes_max: u64,
    /// The size of the state that a snapshot would transfer; `u64::MAX` until it is known.
    pub state_bytes: u64,
    /// [`SERVED_MEMORY_MAX`] or less.
    served_memory_max: u64,
}

impl Log {
    /// An empty log after `snapshot`, with the state that raft-rs starts from.
    pub(crate) fn new(hard_state: HardState, conf_state: ConfState, snapshot: SnapshotMetadata) -> Self {
        Log {
            initial: RaftState::new(hard_state, conf_state),
            base: (snapshot.index, snapshot.term),
            entries: VecDeque::new(),
            ends: VecDeque::new(),
            base_end: 0,
            snapshot,
            burst_left: Cell::new(SEND_BURST_BYTES_MAX),
            catch_up_bytes_max: CATCH_UP_BYTES_MAX,
            state_bytes: u64::MAX,
            served_memory_max: SERVED_MEMORY_MAX,
        }
    }

    /// Lowers the limits for the entries that are kept before a snapshot.
    pub(crate) fn limit_memory(&mut self, catch_up_bytes: u64, served_bytes: u64) {
        self.catch_up_bytes_max = CATCH_UP_BYTES_MAX.min(catch_up_bytes);
        self.served_memory_max = SERVED_MEMORY_MAX.min(served_bytes);
    }

    pub(crate) fn first(&self) -> Index {
        self.base.0 + 1
    }

    pub(crate) fn last(&self) -> Index {
        self.base.0 + self.entries.len() as u64
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        self.entries.get(index.checked_sub(self.first())? as usize)
    }

    /// Adds entries that follow the log or replace its end.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return;
        };
        assert!(
            self.first() <= first && first <= self.last() + 1,
            "entries from {first} cannot follow a log of {}..={}",
            self.first(),
            self.last()
        );

        let keep = (first - self.first()) as usize;
        self.entries.truncate(keep);
        self.ends.truncate(keep);

        let mut end = self.end(self.last());
        for entry in entries {
            end += (entry.data.len() + entry.context.len()) as u64 + ENTRY_OVERHEAD_BYTES;
            self.ends.push_back(end);
            self.entries.push_back(entry);
        }
    }

    /// Drops all entries, because a snapshot from the leader replaces them.
    pub(crate) fn restore(&mut self, snapshot: SnapshotMetadata) {
        self.entries.clear();
        self.ends.clear();
        self.base = (snapshot.index, snapshot.term);
        self.snapshot = snapshot;
    }

    /// Records a snapshot of this member and drops the entries up to `upto`, which the snapshot covers. Drops
    /// more if the remaining entries before the snapshot exceed [`CATCH_UP_BYTES_MAX`] or the size of the
    /// state. However, a follower that is catching up needs the entries after `served`, so they are kept as
    /// far as they fit into [`SERVED_MEMORY_MAX`].
    ///
    /// `matched` has the last index that each follower has acknowledged. The size of the state does not limit
    /// the entries that one of them lacks, because a snapshot would end the logins of its clients.
    pub(crate) fn compact(
        &mut self,
        snapshot: SnapshotMetadata,
        upto: Index,
        served: Option<Index>,
        matched: &[Index],
    ) {
        if snapshot.index > self.snapshot.index {
            self.snapshot = snapshot;
        }

        let mut upto = upto.max(self.base.0).min(self.snapshot.index);
        let can_catch_up = |after: &Index| {
            *after >= upto && self.bytes_between(*after, self.snapshot.index) <= self.catch_up_bytes_max
        };
        let needed_after = matched.iter().copied().filter(can_catch_up).min().unwrap_or(Index::MAX);

        let bytes_max = self.catch_up_bytes_max.min(self.state_bytes.max(SMALL_STATE_BYTES));
        while upto < needed_after && self.bytes_between(upto, self.snapshot.index) > bytes_max {
            upto += 1;
        }

        let served = served.map_or(upto, |served| served.max(self.base.0));
        let fits = |after: &Index| self.memory_between(*after, self.snapshot.index) <= self.served_memory_max;
        let upto = (served..upto).find(fits).unwrap_or(upto);
        if upto <= self.base.0 {
            return;
        }

        let dropped = (upto - self.base.0) as usize;
        self.base_end = self.end(upto);
        self.base = (upto, self.entries[dropped - 1].term);
        self.entries.drain(..dropped);
        self.ends.drain(..dropped);
    }

    /// Index of the snapshot that a lagging follower would get; 0 if there is none.
    pub(crate) fn snapshot_index(&self) -> Index {
        self.snapshot.index
    }

    /// Bytes of the entries after `after`, up to and including `upto`. Dropped entries count as zero.
    pub(crate) fn bytes_between(&self, after: Index, upto: Index) -> u64 {
        self.end(upto).saturating_sub(self.end(after))
    }

    /// Like [`bytes_between`](Self::bytes_between), plus the size of the `Entry` structs.
    fn memory_between(&self, after: Index, upto: Index) -> u64 {
        self.bytes_between(after, upto) + (upto - after) * size_of::<Entry>() as u64
    }

    /// Resets the budget of bytes that raft-rs may read for sending to [`SEND_BURST_BYTES_MAX`].
    pub(crate) fn refill_burst(&self) {
        self.burst_left.set(SEND_BURST_BYTES_MAX);
    }

    fn end(&self, index: Index) -> u64 {
        match index.min(self.last()).checked_sub(self.first()) {
            Some(at) => self.ends[at as usize],
            None => self.base_end,
        }
    }

    /// Panics if an invariant of this type does not hold.
    pub(crate) fn check(&self) {
        assert_eq!(self.entries.len(), self.ends.len());
        let mut before = (self.base.0, self.base.1, self.base_end);
        for (entry, end) in self.entries.iter().zip(&self.ends) {
            assert_eq!(entry.index, before.0 + 1, "indexes are consecutive");
            assert!(entry.term >= before.1, "terms never fall");
            assert!(*end > before.2, "byte ends rise");
            before = (entry.index, entry.term, *end);
        }
        if self.snapshot.index != 0 {
            assert!(self.base.0 <= self.snapshot.index && self.snapshot.index <= self.last());
        } else {
            assert_eq!(self.base.0, 0, "only a snapshot lets entries go");
        }
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first() {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let for_sending = context.can_async();
        if for_sending && self.burst_left.get() == 0 {
            return Err(Error::Store(StorageError::LogTemporarilyUnavailable));
        }

        // Raft expects at least one entry, even if it exceeds `max_size`.
        let (from, to) = ((low - self.first()) as usize, (high - self.first()) as usize);
        let limit = self.end(low - 1).saturating_add(max_size.into().unwrap_or(u64::MAX));
        let within = self.ends.range(from..to).take_while(|end| **end <= limit).count();
        let to = from + within.max(1).min(to - from);

        if for_sending && to > from {
            let read = self.bytes_between(low - 1, self.base.0 + to as u64);
            self.burst_left.set(self.burst_left.get().saturating_sub(read));
        }
        Ok(self.entries.range(from..to).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match index.checked_sub(self.first()) {
            _ if index == self.base.0 => Ok(self.base.1),
            None => Err(Error::Store(StorageError::Compacted)),
            Some(at) => match self.entries.get(at as usize) {
                Some(entry) => Ok(entry.term),
                None => Err(Error::Store(StorageError::Unavailable)),
            },
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        if self.snapshot.index == 0 || self.snapshot.index < request_index {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(self.snapshot.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> Vec<Entry> {
        let entry = |index| Entry { index, term, data: vec![b'x'; 84].into(), ..Default::default() };
        range.map(entry).collect()
    }

    fn meta(index: u64, term: u64) -> SnapshotMetadata {
        SnapshotMetadata { index, term, ..Default::default() }
    }

    fn log(upto: u64) -> Log {
        let mut log = Log::new(HardState::default(), ConfState::default(), meta(0, 0));
        log.append(entries(1..=upto, 1));
        log
    }

    fn read(log: &Log, low: u64, high: u64, max: Option<u64>) -> Vec<u64> {
        let read = log.entries(low, high, max, GetEntriesContext::empty(false));
        let read = read.expect("in range");
        read.iter().map(|entry| entry.index).collect()
    }

    #[test]
    fn log_append_replaces_conflicting_entries() {
        let mut log = log(10);
        log.append(entries(8..=8, 2));
        log.check();
        assert_eq!((log.last(), log.term(8).ok()), (8, Some(2)));
        assert_eq!(log.bytes_between(0, 8), 800);
        assert_eq!(log.bytes_between(7, 99), 100);
    }

    #[test]
    fn log_reads_respect_size_limit_but_return_one_entry() {
        let log = log(10);
        assert_eq!(read(&log, 3, 9, None), [3, 4, 5, 6, 7, 8]);
        assert_eq!(read(&log, 3, 9, Some(250)), [3, 4]);
        assert_eq!(read(&log, 3, 9, Some(0)), [3]);
        assert_eq!(read(&log, 3, 3, Some(0)), []);
    }

    #[test]
    fn log_compaction_keeps_catch_up_entries_and_the_term_before() {
        let mut log = log(10);
        log.compact(meta(7, 1), 4, None, &[]);
        log.check();
        assert_eq!((log.first(), log.last(), log.term(4).ok()), (5, 10, Some(1)));
        assert_eq!(log.bytes_between(4, 6), 200);
        assert!(log.term(3).is_err() && log.term(11).is_err());
        assert!(log.entries(4, 6, None, GetEntriesContext::empty(false)).is_err());
        log.compact(meta(9, 1), 2, None, &[]);
        log.check();
        assert_eq!((log.first(), log.snapshot_index()), (5, 9));
        log.compact(meta(10, 1), 10, None, &[]);
        log.check();
        assert_eq!((log.first(), log.last()), (11, 10));
    }

    /// A log of 1000 entries with 1 MiB each.
    fn large_log() -> Log {
        let data = bytes::Bytes::from(vec![0; 1 << 20]);
        let mut log = log(0);
        log.append(
            entries(1..=1000, 1).into_iter().map(|entry| Entry { data: data.clone(), ..entry }).collect(),
        );
        log
    }

    #[test]
    fn log_compaction_limits_the_memory_for_a_served_follower() {
        let mut log = large_log();
        log.compact(meta(400, 1), 390, Some(20), &[]);
        assert_eq!(log.first(), 21);
        log.compact(meta(900, 1), 890, Some(20), &[]);
        log.check();
        assert_eq!(log.first(), 390);
    }

    #[test]
    fn log_compaction_limits_the_bytes_of_catch_up_entries() {
        let mut log = large_log();
        log.compact(meta(900, 1), 10, None, &[]);
        log.check();
        assert_eq!((log.first(), log.last()), (774, 1000));
        assert!(log.bytes_between(773, 900) <= CATCH_UP_BYTES_MAX);
        log.limit_memory(8 << 20, 8 << 20);
        log.compact(meta(900, 1), 10, Some(10), &[]);
        log.check();
        assert_eq!(log.first(), 894);
    }

    #[test]
    fn log_compaction_keeps_no_more_than_the_state_has() {
        let kept_mib = |state_mib: u64, served| {
            let mut log = large_log();
            log.state_bytes = state_mib << 20;
            log.compact(meta(1000, 1), 10, served, &[]);
            log.check();
            log.bytes_between(0, 1000) >> 20
        };

        assert_eq!([0, 40, 5000].map(|state_mib| kept_mib(state_mib, None)), [7, 39, 127]);
        assert_eq!(kept_mib(0, Some(800)), 200, "a follower that has just got a snapshot needs them");
    }

    #[test]
    fn log_compaction_of_a_small_state_keeps_what_a_follower_can_catch_up_with() {
        let kept_mib = |upto, matched: &[Index]| {
            let mut log = large_log();
            log.state_bytes = 0;
            log.compact(meta(1000, 1), upto, None, matched);
            log.check();
            log.bytes_between(0, 1000) >> 20
        };

        assert_eq!(kept_mib(10, &[1000, 1000]), 7);
        assert_eq!(kept_mib(10, &[1000, 975, 500]), 25);
        assert_eq!(kept_mib(10, &[1000, 500]), 7, "it lacks too many bytes");
        assert_eq!(kept_mib(980, &[1000, 975]), 7, "it lacks too many entries");
    }

    #[test]
    fn log_restore_replaces_all_entries() {
        let mut log = log(10);
        log.restore(meta(20, 3));
        log.check();
        assert_eq!((log.first(), log.last(), log.term(20).ok()), (21, 20, Some(3)));
        log.append(entries(21..=22, 3));
        log.check();
        assert_eq!(log.bytes_between(20, 22), 200);
    }

    #[test]
    fn log_limits_bytes_read_for_sending_per_call() {
        let log = log(10);
        let sending = || GetEntriesContext::empty(true);
        log.burst_left.set(250);
        assert_eq!(log.entries(1, 11, Some(200), sending()).expect("a burst").len(), 2);
        assert_eq!(log.entries(3, 11, Some(200), sending()).expect("the rest").len(), 2);
        assert!(log.entries(5, 11, Some(200), sending()).is_err());
        log.refill_burst();
        assert!(log.entries(5, 11, Some(200), sending()).is_ok());
        assert_eq!(read(&log, 1, 2, None), [1]);
    }
}
