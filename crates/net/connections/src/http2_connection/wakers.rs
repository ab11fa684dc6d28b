//! Finds the calls of a connection that can continue.
//!
//! All calls run in the task of their connection. Each has a waker of its own, which adds the call to a list,
//! so the task polls only the calls that were woken.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::AcqRel;
use std::task::{Wake, Waker};

use parking_lot::Mutex;

/// The calls that were woken since they were last polled.
#[derive(Default)]
pub(crate) struct WokenCalls(Mutex<List>);

#[derive(Default)]
struct List {
    calls: Vec<usize>,
    /// The connection's task. `None` while the task runs, and after it was woken.
    task: Option<Waker>,
}

impl WokenCalls {
    /// Takes the list of woken calls. The task must poll them, and then call either `take` again or
    /// `wake_later`.
    pub(crate) fn take(&self) -> Vec<usize> {
        let mut list = self.0.lock();
        list.task = None;
        std::mem::take(&mut list.calls)
    }

    /// Registers `task` to be woken when a call is woken. Wakes it immediately if the list is not empty.
    pub(crate) fn wake_later(&self, task: &Waker) {
        let mut list = self.0.lock();
        if list.calls.is_empty() { list.task = Some(task.clone()) } else { task.wake_by_ref() }
    }

    fn add(&self, call: usize) {
        let task = {
            let mut list = self.0.lock();
            list.calls.push(call);
            list.task.take()
        };
        if let Some(task) = task {
            task.wake();
        }
    }
}

pub(crate) struct CallWaker {
    call: usize,
    is_woken: AtomicBool,
    woken: Arc<WokenCalls>,
}

impl CallWaker {
    pub(crate) fn new(call: usize, woken: &Arc<WokenCalls>) -> Arc<Self> {
        Arc::new(CallWaker { call, is_woken: AtomicBool::new(false), woken: Arc::clone(woken) })
    }

    /// Must be called before each poll, so that the call can be woken again.
    ///
    /// The flag is cleared with `swap` rather than `store`. With a plain store, the poll could miss what
    /// another thread wrote before it tried to wake the call.
    pub(crate) fn begin_poll(&self) {
        self.is_woken.swap(false, AcqRel);
    }
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, AcqRel) {
            self.woken.add(self.call);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn call_wakers_wake_the_task_once_and_only_while_it_waits() {
        let (woken, task) = (Arc::new(WokenCalls::default()), Arc::new(Task::default()));
        let waker = Waker::from(Arc::clone(&task));
        let calls = [0, 1].map(|call| CallWaker::new(call, &woken));
        let wake = |call: usize| calls[call].wake_by_ref();
        let count = || task.0.load(Relaxed);

        wake(1);
        wake(1);
        woken.wake_later(&waker);
        assert_eq!(count(), 1, "a call was woken before");
        assert_eq!(woken.take(), [1]);
        wake(1);
        assert!(woken.take().is_empty(), "it was not polled yet");
        calls[1].begin_poll();
        woken.wake_later(&waker);
        assert_eq!(count(), 1);
        wake(1);
        wake(0);
        assert_eq!((count(), woken.take()), (2, vec![1, 0]));
    }
}
