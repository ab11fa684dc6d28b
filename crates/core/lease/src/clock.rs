//! The deadlines of leases, which only the leader keeps.

use std::collections::{BTreeMap, BTreeSet};

use types::LeaseId;

/// A deadline for every lease, and a queue of the leases that are due next.
///
/// A lease is first due at its deadline. Once `take_due` has returned it, the lease is due again at its retry
/// time, in case the revoke fails.
#[derive(Debug, Default)]
pub(crate) struct Clock {
    times: BTreeMap<LeaseId, Times>,
    queue: BTreeSet<(u64, LeaseId)>,
}

#[derive(Clone, Copy, Debug)]
struct Times {
    deadline_ms: u64,
    due_ms: u64,
}

impl Clock {
    pub(crate) fn new(deadlines: Vec<(u64, LeaseId)>) -> Self {
        let at = |deadline_ms| Times { deadline_ms, due_ms: deadline_ms };
        Clock {
            times: deadlines.iter().map(|&(deadline_ms, id)| (id, at(deadline_ms))).collect(),
            queue: deadlines.into_iter().collect(),
        }
    }

    /// Sets or replaces the deadline of a lease.
    pub(crate) fn set(&mut self, id: LeaseId, deadline_ms: u64) {
        let times = Times { deadline_ms, due_ms: deadline_ms };
        if let Some(old) = self.times.insert(id, times) {
            self.queue.remove(&(old.due_ms, id));
        }
        self.queue.insert((deadline_ms, id));
    }

    pub(crate) fn remove(&mut self, id: LeaseId) {
        if let Some(old) = self.times.remove(&id) {
            self.queue.remove(&(old.due_ms, id));
        }
    }

    pub(crate) fn deadline_ms(&self, id: LeaseId) -> Option<u64> {
        self.times.get(&id).map(|times| times.deadline_ms)
    }

    /// Returns up to `max` leases that are due. Each of them is due again at `retry_at_ms`.
    pub(crate) fn take_due(&mut self, now_ms: u64, retry_at_ms: u64, max: usize) -> Vec<LeaseId> {
        let ids: Vec<LeaseId> = self
            .queue
            .iter()
            .take_while(|&&(due_ms, _)| due_ms <= now_ms)
            .take(max)
            .map(|&(_, id)| id)
            .collect();

        for id in &ids {
            self.retry(*id, retry_at_ms);
        }
        ids
    }

    fn retry(&mut self, id: LeaseId, due_ms: u64) {
        if let Some(times) = self.times.get_mut(&id) {
            self.queue.remove(&(times.due_ms, id));
            self.queue.insert((due_ms, id));
            times.due_ms = due_ms;
        }
    }

    pub(crate) fn by_deadline(&self) -> Vec<LeaseId> {
        let mut ids: Vec<_> = self.times.iter().map(|(id, times)| (times.deadline_ms, *id)).collect();
        ids.sort_unstable();
        ids.into_iter().map(|(_, id)| id).collect()
    }

    pub(crate) fn check(&self, leases: impl Iterator<Item = LeaseId>) -> Result<(), String> {
        if !leases.eq(self.times.keys().copied()) {
            return Err("the clock's leases differ from the existing ones".into());
        }

        let mut queue: Vec<_> = self.times.iter().map(|(id, times)| (times.due_ms, *id)).collect();
        queue.sort_unstable();
        if !queue.iter().eq(&self.queue) {
            return Err("the queue does not hold each lease exactly once".into());
        }
        Ok(())
    }
}
