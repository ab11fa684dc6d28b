//! Counts the memory of encoded events, for as long as any response or connection holds them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::task::Waker;

use bytes::Bytes;

use crate::Limits;

/// If replays have waited this long and no large response was sent meanwhile, the readers of the large
/// responses count as stalled. See [`ReplayMemory::may_send`].
const STALL_MS: u64 = 1000;

/// If replays have waited this long because stalled readers hold the whole budget, these readers are
/// disconnected. The time doubles once all clients that were waiting have had their turn, so that readers who
/// are merely slow get through in the end.
const EVICTION_MS: u64 = 5000;

/// The time returns to [`EVICTION_MS`] after this long without a disconnection.
const EVICTION_FORGOTTEN_MS: u64 = 10 * 60 * 1000;

/// The sum of some [`Charge`]s.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    bytes: AtomicUsize,
    /// The number of charges that have ended.
    releases: AtomicU64,
    /// Woken when a charge ends.
    waker: Option<Waker>,
}

/// Bytes that count until this value is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    bytes: usize,
    counter: Arc<Counter>,
}

/// Encoded events and their charge. The charge is dropped last, when the memory is really free.
struct Charged {
    events: Bytes,
    _charge: Charge,
}

impl Counter {
    pub(crate) fn waking(waker: Waker) -> Self {
        Counter { waker: Some(waker), ..Counter::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(SeqCst)
    }

    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.bytes.fetch_add(bytes, SeqCst);
        Charge { bytes, counter: self.clone() }
    }

    /// Counts each byte of `events` `weight` times, until the result and all its clones are dropped.
    pub(crate) fn count(self: &Arc<Self>, events: Bytes, weight: usize) -> Bytes {
        let charge = self.charge(events.len() * weight);
        Bytes::from_owner(Charged { events, _charge: charge })
    }
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.events
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.counter.bytes.fetch_sub(self.bytes, SeqCst);
        if let Some(waker) = &self.counter.waker {
            self.counter.releases.fetch_add(1, SeqCst);
            waker.wake_by_ref();
        }
    }
}

/// Decides whether a large replay may take more memory.
#[derive(Debug)]
pub(crate) struct ReplayMemory {
    /// The events of the responses that are still being collected.
    pub collected: Arc<Counter>,
    /// The large responses that are queued or being sent.
    pub in_transit: Arc<Counter>,
    /// The part of `in_transit` that belongs to stalled readers.
    stalled_bytes: usize,
    /// `Some` while replays wait.
    stall: Option<Stall>,
    last_eviction: Option<Eviction>,
}

/// The last time that stalled readers were disconnected.
#[derive(Clone, Copy, Debug)]
struct Eviction {
    at_ms: u64,
    /// The time for which the next readers may stall.
    patience_ms: u64,
    /// The number of further disconnections before `patience_ms` doubles.
    turns_left: usize,
}

/// A period in which no large response has been released.
#[derive(Clone, Copy, Debug)]
struct Stall {
    since_ms: u64,
    next_check_ms: u64,
    releases: u64,
}

impl ReplayMemory {
    pub(crate) fn new(in_transit: Arc<Counter>) -> Self {
        ReplayMemory {
            collected: Arc::default(),
            in_transit,
            stalled_bytes: 0,
            stall: None,
            last_eviction: None,
        }
    }

    pub(crate) fn may_collect(&self, limits: &Limits) -> bool {
        self.collected.bytes() < limits.pacing_bytes() && self.may_send(limits)
    }

    /// Whether another large response may be queued. Usually a few are enough to keep the clients busy. The
    /// responses of stalled readers count only against the whole budget, so that these delay no other client
    /// for long.
    pub(crate) fn may_send(&self, limits: &Limits) -> bool {
        let bytes = self.in_transit.bytes();
        bytes.saturating_sub(self.stalled_bytes) < limits.pacing_bytes() && bytes < limits.budget_bytes()
    }

    /// Detects stalled readers. `is_needed` says whether a replay is waiting for memory. Returns whether the
    /// readers of the large responses have to be disconnected.
    pub(crate) fn tick(&mut self, now_ms: u64, is_needed: bool, limits: &Limits) -> bool {
        let (bytes, releases) = (self.in_transit.bytes(), self.in_transit.releases.load(SeqCst));
        self.stalled_bytes = self.stalled_bytes.min(bytes);

        self.stall.take_if(|stall| !is_needed || stall.releases != releases);
        if !is_needed {
            return false;
        }
        let next_check_ms = now_ms.saturating_add(STALL_MS);
        let stall = self.stall.get_or_insert(Stall { since_ms: now_ms, next_check_ms, releases });
        if now_ms < stall.next_check_ms {
            return false;
        }
        stall.next_check_ms = next_check_ms;
        self.stalled_bytes = bytes;

        self.last_eviction.take_if(|last| now_ms - last.at_ms >= EVICTION_FORGOTTEN_MS);
        let patience_ms = self.last_eviction.map_or(EVICTION_MS, |last| last.patience_ms);
        bytes >= limits.budget_bytes() && now_ms - stall.since_ms >= patience_ms
    }

    /// Records that `evicted` clients were disconnected while `waiting` others were waiting for memory.
    pub(crate) fn record_eviction(&mut self, now_ms: u64, evicted: usize, waiting: usize) {
        let (patience_ms, turns_left) = match self.last_eviction {
            None => (EVICTION_MS, waiting),
            Some(last) if last.turns_left > evicted => (last.patience_ms, last.turns_left - evicted),
            Some(last) => (2 * last.patience_ms, waiting),
        };
        self.stall = None;
        self.last_eviction = Some(Eviction { at_ms: now_ms, patience_ms, turns_left });
    }

    /// When [`tick`](Self::tick) has to be called next, if a replay is waiting for memory.
    pub(crate) fn next_tick_ms(&self) -> u64 {
        self.stall.map_or(0, |stall| stall.next_check_ms)
    }
}
