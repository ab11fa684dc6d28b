//! The queue of a loop: bounded, and emptied as a whole.
//!
//! A loop takes all queued items when it wakes. Under load, it therefore works in batches. A single item
//! costs one wake-up, and an item that is added while the loop is working costs none.

use std::collections::VecDeque;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// A bounded queue whose consumer takes all items at once.
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    item_added: Condvar,
    room_made: Condvar,
    capacity: usize,
}

struct State<T> {
    items: VecDeque<T>,
    closed: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    Full,
    Closed,
}

impl<T> State<T> {
    fn is_idle(&mut self) -> bool {
        self.items.is_empty() && !self.closed
    }
}

impl<T> Queue<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        Queue {
            state: Mutex::new(State { items: VecDeque::new(), closed: false }),
            item_added: Condvar::new(),
            room_made: Condvar::new(),
            capacity,
        }
    }

    /// Adds an item and wakes the loop, unless the queue is full or closed.
    pub(crate) fn try_push(&self, item: T) -> Result<(), Refused> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(Refused::Closed);
        }
        if state.items.len() >= self.capacity {
            return Err(Refused::Full);
        }
        state.items.push_back(item);
        drop(state);
        self.item_added.notify_one();
        Ok(())
    }

    /// Adds an item and wakes the loop. Blocks while the queue is full, so that a slow consumer slows down
    /// the producer. Returns `false` if the queue is closed.
    pub(crate) fn push(&self, item: T) -> bool {
        let added = self.push_all_no_wake([item]);
        self.wake();
        added
    }

    /// Adds several items, waiting only until there is room for the first. The caller must then drain the
    /// queue itself, or call [`wake`](Self::wake).
    pub(crate) fn push_all_no_wake(&self, items: impl IntoIterator<Item = T>) -> bool {
        let mut state = self.state.lock();
        while state.items.len() >= self.capacity && !state.closed {
            self.item_added.notify_one();
            self.room_made.wait(&mut state);
        }
        if state.closed {
            return false;
        }
        state.items.extend(items);
        true
    }

    pub(crate) fn wake(&self) {
        self.item_added.notify_one();
    }

    /// Adds an item regardless of the capacity, without waking the loop. Use this for non-urgent reports
    /// about work that the loop has handed off. The queue stays bounded, because each handed-off item causes
    /// at most one report.
    pub(crate) fn push_unbounded_no_wake(&self, item: T) {
        self.state.lock().items.push_back(item);
    }

    /// Adds an item regardless of the capacity, and wakes the loop. Use this for reports about work that the
    /// loop has handed off.
    pub(crate) fn push_unbounded(&self, item: T) {
        self.push_unbounded_no_wake(item);
        self.wake();
    }

    /// Moves all items to `out`. If there are none, waits for one, but not beyond `deadline`. Returns
    /// `false` if the queue was closed and empty.
    pub(crate) fn drain(&self, out: &mut Vec<T>, deadline: Option<Instant>) -> bool {
        let mut state = self.state.lock();
        match deadline {
            Some(deadline) => _ = self.item_added.wait_while_until(&mut state, State::is_idle, deadline),
            None => self.item_added.wait_while(&mut state, State::is_idle),
        }
        self.take_all(state, out)
    }

    /// Like [`drain`](Self::drain), but does not wait.
    pub(crate) fn drain_now(&self, out: &mut Vec<T>) -> bool {
        self.take_all(self.state.lock(), out)
    }

    fn take_all(&self, mut state: MutexGuard<'_, State<T>>, out: &mut Vec<T>) -> bool {
        let was_full = state.items.len() >= self.capacity;
        let open = !(state.closed && state.items.is_empty());
        out.extend(state.items.drain(..));
        drop(state);
        if was_full {
            self.room_made.notify_all();
        }
        open
    }

    /// Moves all items to `out` if `accepts` returns `true` for the queue's contents. Returns the result of
    /// `accepts`.
    pub(crate) fn drain_if(&self, out: &mut Vec<T>, accepts: impl FnOnce(&VecDeque<T>) -> bool) -> bool {
        let mut state = self.state.lock();
        let is_accepted = accepts(&state.items);
        if is_accepted {
            out.extend(state.items.drain(..));
        }
        is_accepted
    }

    /// Waits until there is an item. Returns `false` if the queue is closed and empty.
    pub(crate) fn wait_for_items(&self) -> bool {
        let mut state = self.state.lock();
        self.item_added.wait_while(&mut state, State::is_idle);
        !state.items.is_empty()
    }

    /// Refuses new items. The loop still gets those in the queue.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.item_added.notify_all();
        self.room_made.notify_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().items.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_drain_returns_all_items_in_order() {
        let queue = Queue::new(8);
        assert!(queue.push_all_no_wake([1, 2, 3]));
        queue.push_unbounded_no_wake(4);
        let mut out = Vec::new();
        assert!(queue.drain(&mut out, None));
        assert_eq!(out, [1, 2, 3, 4]);
    }

    #[test]
    fn queue_refuses_items_when_full() {
        let queue = Queue::new(1);
        queue.try_push("a").unwrap();
        assert_eq!(queue.try_push("b"), Err(Refused::Full));
    }

    #[test]
    fn queue_drain_if_takes_all_items_or_none() {
        let queue = Queue::new(8);
        assert!(queue.push_all_no_wake([1, 2, 3]));
        let mut out = Vec::new();
        assert!(!queue.drain_if(&mut out, |items| items.len() < 3));
        assert_eq!((out.len(), queue.len()), (0, 3));
        assert!(queue.wait_for_items());
        assert!(queue.drain_if(&mut out, |items| items.len() == 3));
        assert_eq!((out.as_slice(), queue.len()), ([1, 2, 3].as_slice(), 0));
    }

    #[test]
    fn queue_wakes_the_loop_when_it_is_full() {
        let queue = Queue::new(1);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut out = Vec::new();
                while queue.wait_for_items() {
                    queue.drain_now(&mut out);
                }
                assert_eq!(out, [1, 2, 3]);
            });
            for item in 1..=3 {
                assert!(queue.push_all_no_wake([item]));
            }
            queue.close();
        });
    }

    #[test]
    fn queue_returns_remaining_items_after_close() {
        let queue = Queue::new(2);
        queue.push(1);
        queue.close();
        assert_eq!(queue.try_push(2), Err(Refused::Closed));
        let mut out = Vec::new();
        assert!(queue.drain(&mut out, None));
        assert!(!queue.drain(&mut out, None));
        assert_eq!(out, [1]);
    }
}
