//! Queues work for a runtime's blocking threads, even while the system refuses to start a thread.
//!
//! If a pool has no thread and can't start one, tokio panics. The panic is caught here, and a task queues the
//! work again until there is a thread.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

/// A blocking thread ends after this time without work. Idle threads take turns, so a pool keeps at most as
/// many as it gets jobs in this time. It is long enough that jobs in every second need no new thread.
pub const THREAD_IDLE_MAX: Duration = Duration::from_millis(2500);

/// The pause between two attempts to start a thread doubles, because each attempt may leave a job queued.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Work that the first of several jobs takes and runs. Tokio drops a refused job from version 1.55 on, and
/// earlier versions keep it queued. With this slot, the work runs exactly once in both cases.
type Slot = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

thread_local! {
    static IS_QUEUEING: Cell<bool> = const { Cell::new(false) };
}

/// For a panic hook: whether the current panic only says that a pool got no thread, and will be caught.
pub fn is_panic_for_lack_of_threads() -> bool {
    IS_QUEUEING.get()
}

/// Whether `payload` is that of tokio's panic for a refused thread. That reaches the callers of a library
/// which queues its blocking work by itself.
pub fn is_refused_thread(payload: &(dyn std::any::Any + Send)) -> bool {
    payload.downcast_ref::<String>().is_some_and(|text| text.starts_with("OS can't spawn worker thread"))
}

pub(crate) fn queue(runtime: &Handle, work: Box<dyn FnOnce() + Send>) {
    let slot = Arc::new(Mutex::new(Some(work)));
    if queue_and_find_thread(runtime, &slot) {
        return;
    }

    // Prefer the caller's runtime for the timer, because `runtime` may be a mere pool that runs no tasks.
    let caller = Handle::try_current().unwrap_or_else(|_| runtime.clone());
    let runtime = runtime.clone();
    let retry: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(async move {
        let mut pause = RETRY_PAUSE_MIN;
        while !queue_and_find_thread(&runtime, &slot) {
            tokio::time::sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(pause * 2);
        }
    });
    caller.spawn(retry);
}

/// Queues a job that runs the work in `slot`. Returns false if the pool lacks a thread to run it.
fn queue_and_find_thread(runtime: &Handle, slot: &Slot) -> bool {
    let slot = slot.clone();
    let job = move || {
        let work = slot.lock().take();
        if let Some(work) = work {
            work();
        }
    };

    IS_QUEUEING.set(true);
    let queued = catch_unwind(AssertUnwindSafe(|| drop(runtime.spawn_blocking(job))));
    IS_QUEUEING.set(false);
    queued.is_ok()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn blocking_work_waits_until_a_thread_can_be_started() {
        // Tokio asks for a name just before it starts a thread, so a panic there stands for a refusal.
        let attempts = AtomicUsize::new(0);
        let name = move || {
            assert!(attempts.fetch_add(1, Ordering::Relaxed) >= 3, "expected: there is no thread yet");
            format!("hook ignores panics: {}", is_panic_for_lack_of_threads())
        };
        let runtime = Builder::new_current_thread().enable_time().thread_name_fn(name).build().unwrap();

        let own_name = || std::thread::current().name().unwrap().to_owned();
        let work = crate::run_blocking_on(runtime.handle(), own_name);
        assert_eq!(runtime.block_on(work).unwrap(), "hook ignores panics: true");
        assert!(!is_panic_for_lack_of_threads());
    }
}
