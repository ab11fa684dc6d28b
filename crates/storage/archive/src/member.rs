//! The parts of a running member that archiving needs.

use std::time::Duration;

use moment::timeline::Timeline;
use parking_lot::Mutex;
use store::{Snapshot, Store};

use crate::{Error, HistoryName};

pub struct Member<'a> {
    pub id: u64,
    pub cluster_id: u64,
    /// The identity of its history, if it has one.
    pub history_id: Option<u64>,
    /// Whether the cluster is older than its lineage, so that a history may have an earlier one in its name.
    pub is_migrated: bool,
    /// A random number for this start of the member.
    pub run: u64,
    /// The longest retention of any member. [`Duration::MAX`] if one is not known.
    pub retention: Duration,
    /// The store, [held](Store::hold) since it was opened.
    pub store: &'a Store,
    /// The marks of time. Their writer holds the lock while it reads the commit for a mark.
    pub timeline: &'a Mutex<Timeline>,
    /// Waits until all entries are applied that were committed before the call. Returns false if that fails.
    pub catch_up: &'a dyn Fn() -> bool,
    /// Whether this member has a connection to another one.
    pub is_connected: &'a dyn Fn(u64) -> bool,
    /// The histories in the records of this member and of the others that respond.
    pub records: &'a dyn Fn() -> Vec<Recorded>,
    /// Called between the steps of long work. It may pause, and returns false to end the work.
    pub proceed: &'a dyn Fn() -> bool,
    pub clock: &'a dyn Fn() -> Now,
}

/// The history that a member has last continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recorded {
    pub history: HistoryName,
    /// Whether that was at the present URL.
    pub is_here: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Since 1970.
    pub secs: i64,
    /// By a clock that never jumps.
    pub uptime: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// The time between two uploads.
    pub interval: Duration,
    /// Bytes of changes after which a section or a part of a base ends.
    pub section_bytes: usize,
    /// The number of objects that are worth merging.
    pub merged_objects: usize,
}

impl Settings {
    pub fn new(interval: Duration) -> Self {
        Settings {
            interval,
            section_bytes: 8 << 20,
            merged_objects: 50,
        }
    }

    /// A multiple of the interval. One above a second counts as a second, so that it does not delay upkeep.
    pub fn intervals(&self, count: u32) -> Duration {
        self.interval.min(Duration::from_secs(1)) * count
    }

    /// The time for which a member relies on the end of the archive that it has seen.
    pub(crate) fn head_validity(&self) -> Duration {
        self.intervals(30)
    }

    /// The time between two rounds of upkeep. Merged sections are removed a round later. By then no uploader
    /// relies on their names being taken.
    pub fn upkeep_period(&self) -> Duration {
        self.head_validity().saturating_mul(2)
    }
}

impl Member<'_> {
    pub(crate) fn snapshot(&self) -> Result<Snapshot, Error> {
        Ok(self.store.snapshot()?)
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
