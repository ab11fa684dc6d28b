//! Finds the watchers of a key.

use std::collections::HashMap;
use std::sync::Arc;

use slab::Slab;
use smallvec::SmallVec;

use crate::Event;
use crate::interval::IntervalTree;
use crate::range::WatchRange;

/// Watchers by key range. All watchers of one range form a *group*, so that a key's events are collected once
/// per range and not once per watcher.
///
/// Single keys are found in a hash map, and other ranges in an interval tree. So the cost of an event does
/// not depend on the number of watchers of other keys. The hash map is never iterated, so its random seed has
/// no effect.
#[derive(Debug, Default)]
pub(crate) struct Index {
    exact: HashMap<Arc<[u8]>, usize>,
    spans: IntervalTree,
    groups: Slab<Group>,
    len: usize,
}

/// The watchers of one range. Most ranges have only one watcher.
type Group = SmallVec<usize, 2>;

/// The position of a watcher in an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatcherSlot {
    group: usize,
    slot: usize,
}

impl WatcherSlot {
    pub(crate) fn group(self) -> usize {
        self.group
    }
}

/// An event that matches the key range of a group of watchers. Hits sort by group, then by event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hit {
    pub group: usize,
    pub event: usize,
}

impl Index {
    /// Adds the watcher `member` to the group of `range`, and returns its position.
    pub(crate) fn insert(&mut self, range: &WatchRange, member: usize) -> WatcherSlot {
        let known = match range.single_key() {
            Some(key) => self.exact.get(key).copied(),
            None => self.spans.get(range),
        };
        let group = known.unwrap_or_else(|| {
            let group = self.groups.insert(Group::new());
            match range.single_key() {
                Some(key) => drop(self.exact.insert(Arc::clone(key), group)),
                None => self.spans.insert(range, group),
            }
            group
        });
        let members = &mut self.groups[group];
        members.push(member);
        self.len += 1;
        WatcherSlot { group, slot: members.len() - 1 }
    }

    /// Removes the watcher of `range` at `place`. Returns the watcher that was moved into the freed slot, if
    /// any; the caller must update that watcher's position.
    pub(crate) fn remove(&mut self, range: &WatchRange, place: WatcherSlot) -> Option<usize> {
        let members = &mut self.groups[place.group];
        members.swap_remove(place.slot);
        self.len -= 1;
        let moved = members.get(place.slot).copied();
        if members.is_empty() {
            self.groups.remove(place.group);
            match range.single_key() {
                Some(key) => drop(self.exact.remove(key)),
                None => self.spans.remove(range),
            }
        }
        moved
    }

    /// Calls `found` with each group whose range contains `key`.
    pub(crate) fn matching(&self, key: &[u8], mut found: impl FnMut(usize)) {
        if let Some(&group) = self.exact.get(key) {
            found(group);
        }
        self.spans.stab(key, found);
    }

    /// Replaces `hits` with the sorted hits of `events`.
    pub(crate) fn find_hits(&self, events: &[Event], hits: &mut Vec<Hit>) {
        hits.clear();
        for (event, Event { key, .. }) in events.iter().enumerate() {
            self.matching(key, |group| hits.push(Hit { group, event }));
        }
        hits.sort_unstable();
    }

    pub(crate) fn members(&self, group: usize) -> &[usize] {
        &self.groups[group]
    }

    /// The watcher at `place`, if there is one.
    pub(crate) fn member_at(&self, place: WatcherSlot) -> Option<usize> {
        self.groups.get(place.group)?.get(place.slot).copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}
