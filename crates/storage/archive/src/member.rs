//! The parts of a running member that archiving needs.

use std::time::Duration;

use moment::timeline::Timeline;
use parking_lot::Mutex;
use store::{Snapshot, Store};
use types::Index;

use crate::{Error, HistoryName};

pub struct Member<'a> {
    pub id: u64,
    pub cluster_id: u64,
    /// The identity of its history, if it has one.
    pub history_id: Option<u64>,
    /// A random number for this start of the member. 0 if its data directory could not record it.
    pub run: u64,
    /// The earlier starts from this very directory.
    pub earlier_runs: &'a [EarlierRun],
    /// Whether it has been the only member of its cluster since its start.
    pub is_alone: bool,
    /// Whether it was started with `--force-new-cluster`.
    pub is_forced: bool,
    /// The history that it has last continued with this data directory.
    pub last_history: Option<HistoryName>,
    /// The store, [held](Store::hold) since it was opened.
    pub store: &'a Store,
    /// The marks of time. Their writer holds the lock while it reads the commit for a mark.
    pub timeline: &'a Mutex<Timeline>,
    /// Waits until all entries are applied that were committed before the call. Returns false if that fails.
    pub catch_up: &'a dyn Fn() -> bool,
    /// Whether this member has a connection to another one.
    pub is_connected: &'a dyn Fn(u64) -> bool,
    /// Asks another member for its record.
    pub ask: &'a dyn Fn(u64) -> PeerRecord,
    /// Called between the steps of long work. It may pause, and returns false to end the work.
    pub proceed: &'a dyn Fn() -> bool,
    pub clock: &'a dyn Fn() -> Now,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierRun {
    pub run: u64,
    /// The last entry that the run has left in this directory. If the run has archived a later one, this directory is a copy.
    pub last_index: Index,
}

/// The response of another member about the starts from its data directory.
#[derive(Clone, Debug)]
pub enum PeerRecord {
    Runs {
        run: u64,
        earlier_runs: Vec<EarlierRun>,
        /// Whether it has continued a history with this directory. If not, its earlier starts are unknown to it.
        has_history: bool,
    },
    /// It keeps no record, as Go and release 0.3.0, or is no member.
    Absent,
    NoResponse,
}

#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Since 1970.
    pub secs: i64,
    /// By a clock that never jumps.
    pub uptime: Duration,
}

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The time between two uploads.
    pub interval: Duration,
    pub retention: Duration,
    /// Bytes of changes after which a section or a part of a base ends.
    pub section_bytes: usize,
    /// The number of small objects that are worth merging.
    pub merged_objects: usize,
}

impl Settings {
    pub fn new(interval: Duration, retention: Duration) -> Self {
        Settings {
            interval,
            retention,
            section_bytes: 8 << 20,
            merged_objects: 50,
        }
    }

    /// A multiple of the interval, in which a long one counts as a second.
    pub fn intervals(&self, count: u32) -> Duration {
        self.interval.min(Duration::from_secs(1)) * count
    }

    /// The time for which a member relies on the end of the archive that it has seen.
    pub(crate) fn head_validity(&self) -> Duration {
        self.intervals(30)
    }

    /// The time between two rounds of upkeep. Merged sections are removed a round later. By then no uploader relies on
    /// their names being taken.
    pub fn upkeep_period(&self) -> Duration {
        self.head_validity().saturating_mul(2)
    }
}

impl Member<'_> {
    pub(crate) fn snapshot(&self) -> Result<Snapshot, Error> {
        self.store.snapshot().map_err(Error::of_store)
    }

    pub(crate) fn now(&self) -> Now {
        (self.clock)()
    }

    pub(crate) fn since(&self, uptime: Duration) -> Duration {
        self.now().uptime.saturating_sub(uptime)
    }

    pub(crate) fn step(&self) -> Result<(), Error> {
        (self.proceed)().then_some(()).ok_or(Error::Interrupted)
    }
}
