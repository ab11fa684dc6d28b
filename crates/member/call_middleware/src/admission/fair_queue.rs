//! Divides a resource among callers in fair turns, without I/O and without a clock.
//!
//! A resource has a number of units, such as bytes of memory, threads, or writes in progress. A request takes
//! units and returns them when it is done. If there are not enough, it waits:
//!
//! * **Callers take turns.** The next turn goes to the caller whose requests have cost the least since it
//!   began to wait. So a caller with a thousand large requests delays another caller by one of them, not by a
//!   thousand.
//! * **Kinds of requests take turns**, within the turns of their caller. A caller may be an application like
//!   Kubernetes' API server, whose lists should not delay its writes.
//! * **Room is left for others.** A caller that already holds units may hold at most [`SHARE`] times the
//!   units that remain free. So a single caller gets at most three quarters, and the next caller usually need
//!   not wait.
//!
//! A request that is too large for the free units waits until they suffice, and no later request overtakes
//! it. The length of the queue is limited, and is shared by the same rule as the units.
//!
//! This is start-time fair queuing (Goyal, Vin and Cheng, 1996), with the share limit of dynamic thresholds
//! (Choudhury and Hahne, 1998). Deliberately, callers have no weights, and idle callers are forgotten.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::ops::Bound::{Excluded, Unbounded};

/// A caller may hold at most `SHARE` times the units that remain free for others.
const SHARE: u64 = 3;

/// Identifies a waiting request.
pub(crate) type WaitId = u64;

/// A resource, and the requests that wait for it. `C` identifies a caller, `K` is a request's kind, and `N`
/// is the handle that wakes a waiting request.
#[derive(Debug)]
pub(crate) struct FairQueue<C, K, N> {
    units: u64,
    free: u64,
    places: usize,
    waiting: usize,
    /// All callers that have units or wait for some.
    callers: HashMap<C, Caller<K, N>>,
    /// The callers that wait, in the order of their turns.
    turns: BTreeMap<Turn, C>,
    /// The virtual time: the accumulated cost of the last caller served, before its turn. A caller that
    /// begins to wait starts at this cost, so that it gains no credit for being idle.
    reached: u64,
    last_id: WaitId,
}

/// A caller's position in the queue: its accumulated cost, then the ID of the request with which it began to
/// wait.
type Turn = (u64, WaitId);

#[derive(Debug)]
struct Caller<K, N> {
    held: u64,
    cost: u64,
    /// The key in [`FairQueue::turns`].
    turn: Option<Turn>,
    waiting: usize,
    last_kind: Option<K>,
    /// The waiting requests by kind. A kind without requests has no entry.
    kinds: BTreeMap<K, BTreeMap<WaitId, Waiting<N>>>,
}

#[derive(Debug)]
struct Waiting<N> {
    units: u64,
    cost: u64,
    notification: N,
}

impl<C: Clone + Eq + Hash, K: Clone + Ord, N> FairQueue<C, K, N> {
    /// `places` is the number of requests that can wait.
    pub(crate) fn new(units: u64, places: usize) -> Self {
        FairQueue {
            units,
            free: units,
            places,
            waiting: 0,
            callers: HashMap::new(),
            turns: BTreeMap::new(),
            reached: 0,
            last_id: 0,
        }
    }

    #[cfg(test)]
    pub(crate) fn free(&self) -> u64 {
        self.free
    }

    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Whether a caller has requests in progress.
    pub(crate) fn holds_units(&self, caller: &C) -> bool {
        self.callers.get(caller).is_some_and(|state| state.held > 0)
    }

    /// Caps a request's `units` at the size of the whole resource.
    pub(crate) fn granted_units(&self, units: u64) -> u64 {
        units.min(self.units)
    }

    /// Adds a request for `units`. `cost`, such as the request's size or duration, is charged to the caller
    /// and delays the caller's next turn.
    ///
    /// Returns the request's ID, and the notifications of all requests that were granted just now: usually
    /// only the new request. If the queue has no room for the new request, `notification` is dropped.
    pub(crate) fn request(
        &mut self,
        caller: &C,
        kind: K,
        units: u64,
        cost: u64,
        notification: N,
    ) -> (WaitId, Vec<N>) {
        let units = self.granted_units(units);
        self.last_id += 1;
        let id = self.last_id;
        let state = self.callers.entry(caller.clone()).or_insert_with(Caller::new);
        if self.waiting == 0 && is_within_share(state.held, units, self.free) {
            self.grant(caller, kind, units, cost);
            return (id, vec![notification]);
        }
        let has_place = is_within_share(state.waiting as u64, 1, (self.places - self.waiting) as u64);
        let requests = state.kinds.entry(kind.clone()).or_default();
        requests.insert(id, Waiting { units, cost, notification });
        state.waiting += 1;
        self.waiting += 1;
        self.schedule(caller, id);
        let mut granted = self.take_turns();
        if !has_place {
            // `cancel` does nothing if the request was granted just now.
            granted.extend(self.cancel(caller, &kind, id).unwrap_or_default());
        }
        (id, granted)
    }

    /// Releases units, and returns the notifications of the requests that have now got theirs.
    pub(crate) fn release(&mut self, caller: &C, units: u64) -> Vec<N> {
        self.free += units;
        if let Some(state) = self.callers.get_mut(caller) {
            state.held -= units;
        }
        self.forget_if_idle(caller);
        self.take_turns()
    }

    /// Removes a waiting request. Returns `None` if it already has its units, which the caller must then
    /// release. Otherwise it returns the notifications of the requests that no longer need to wait.
    pub(crate) fn cancel(&mut self, caller: &C, kind: &K, id: WaitId) -> Option<Vec<N>> {
        self.callers.get_mut(caller)?.remove(kind, id)?;
        self.waiting -= 1;
        self.schedule(caller, id);
        self.forget_if_idle(caller);
        Some(self.take_turns())
    }

    /// Grants units to waiting requests in turn order, until the next request does not fit.
    fn take_turns(&mut self) -> Vec<N> {
        let mut granted = Vec::new();
        while let Some(caller) = self.next_caller() {
            let Some(state) = self.callers.get_mut(&caller) else {
                break;
            };
            let Some((kind, id)) = state.next() else { break };
            let Some(Waiting { units, cost, notification }) = state.remove(&kind, id) else {
                break;
            };
            self.waiting -= 1;
            self.grant(&caller, kind, units, cost);
            self.schedule(&caller, id);
            granted.push(notification);
        }
        granted
    }

    fn grant(&mut self, caller: &C, kind: K, units: u64, cost: u64) {
        let Some(state) = self.callers.get_mut(caller) else {
            return;
        };
        self.free -= units;
        state.held += units;
        state.last_kind = Some(kind);
        self.reached = self.reached.max(state.cost);
        state.cost = self.reached + cost;
    }

    /// Returns the next caller in turn order whose request can be granted now.
    fn next_caller(&self) -> Option<C> {
        for caller in self.turns.values() {
            let state = self.callers.get(caller)?;
            let (kind, id) = state.next()?;
            if is_within_share(state.held, state.kinds.get(&kind)?.get(&id)?.units, self.free) {
                return Some(caller.clone());
            }
            // Skip a caller that has used up its share. A caller that holds nothing keeps its turn, and
            // blocks those behind it.
            if state.held == 0 {
                return None;
            }
        }
        None
    }

    /// Updates a caller's position in `turns`. If the caller was not waiting before, the request ID `id`
    /// breaks ties.
    fn schedule(&mut self, caller: &C, id: WaitId) {
        let Some(state) = self.callers.get_mut(caller) else {
            return;
        };
        let since = state.turn.take().map(|turn| {
            self.turns.remove(&turn);
            turn.1
        });
        if state.kinds.is_empty() {
            return;
        }
        state.cost = state.cost.max(self.reached);
        let turn = (state.cost, since.unwrap_or(id));
        state.turn = Some(turn);
        self.turns.insert(turn, caller.clone());
    }

    fn forget_if_idle(&mut self, caller: &C) {
        let state = self.callers.get(caller);
        if state.is_some_and(|state| state.held == 0 && state.kinds.is_empty()) {
            self.callers.remove(caller);
        }
    }
}

/// Whether a caller that holds `held` may take `more` out of `free` without exceeding its share.
fn is_within_share(held: u64, more: u64, free: u64) -> bool {
    let left = free.checked_sub(more);
    left.is_some_and(|left| held == 0 || held + more <= SHARE.saturating_mul(left))
}

impl<K: Clone + Ord, N> Caller<K, N> {
    fn new() -> Self {
        Caller { held: 0, cost: 0, waiting: 0, turn: None, last_kind: None, kinds: BTreeMap::new() }
    }

    /// Picks the next kind in round-robin order, and returns that kind's oldest request.
    fn next(&self) -> Option<(K, WaitId)> {
        let later =
            self.last_kind.as_ref().and_then(|last| self.kinds.range((Excluded(last), Unbounded)).next());
        let (kind, requests) = later.or(self.kinds.first_key_value())?;
        Some((kind.clone(), *requests.first_key_value()?.0))
    }

    fn remove(&mut self, kind: &K, id: WaitId) -> Option<Waiting<N>> {
        let requests = self.kinds.get_mut(kind)?;
        let removed = requests.remove(&id)?;
        if requests.is_empty() {
            self.kinds.remove(kind);
        }
        self.waiting -= 1;
        Some(removed)
    }
}

#[cfg(test)]
mod tests;
