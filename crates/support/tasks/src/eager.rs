//! Tasks that can be polled directly by the thread that wakes them.
//!
//! Waking a sleeping runtime costs more CPU time than a short socket write, and delays that write. So the
//! waking thread does such work itself.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::Handle;

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    /// Whether the wake-up in progress on this thread should poll its task directly. Set by [`wake_eagerly`].
    static IS_EAGER: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on the current runtime, but lets [`wake_eagerly`] poll it on the waking thread. `work` must
/// never block.
pub async fn eager(work: Work) {
    let task = Owner(Arc::new(Task {
        work: Mutex::new(Some(work)),
        runtime: Handle::current(),
        owner: AtomicWaker::new(),
    }));
    poll_fn(|context| {
        task.0.owner.register(context.waker());
        task.0.poll(&mut task.0.work.lock())
    })
    .await;
}

/// Polls the waker's task on this thread if the task is [`eager`] and no other thread is polling it.
/// Otherwise this is an ordinary wake-up.
pub fn wake_eagerly(waker: Waker) {
    IS_EAGER.set(true);
    waker.wake();
    IS_EAGER.set(false);
}

struct Task {
    /// The future to run. `None` once it has completed or been dropped.
    work: Mutex<Option<Work>>,
    runtime: Handle,
    /// Wakes the tokio task that awaits [`eager`].
    owner: AtomicWaker,
}

impl Task {
    fn poll(self: &Arc<Self>, work: &mut Option<Work>) -> Poll<()> {
        if let Some(running) = work {
            let waker = Waker::from(Arc::clone(self));
            std::task::ready!(running.as_mut().poll(&mut Context::from_waker(&waker)));
            *work = None;
        }
        Poll::Ready(())
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if IS_EAGER.take()
            && let Some(mut work) = self.work.try_lock()
        {
            let _runtime = self.runtime.enter();
            if self.poll(&mut work).is_pending() {
                return;
            }
        }
        self.owner.wake();
    }
}

/// Drops the wrapped future when the future that [`eager`] returned is dropped. The `Task` itself may live
/// longer, because wakers hold references to it.
struct Owner(Arc<Task>);

impl Drop for Owner {
    fn drop(&mut self) {
        *self.0.work.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};

    use tokio::runtime::{Builder, Runtime};
    use tokio::task::{JoinHandle, yield_now};

    use super::*;

    /// Starts work that ends with its third poll. It sends its waker in each.
    fn start() -> (Runtime, JoinHandle<()>, Receiver<Waker>) {
        let runtime = Builder::new_current_thread().build().unwrap();
        let ((sender, wakers), mut polls) = (sync_channel(1), 0);
        let task = runtime.spawn(eager(Box::pin(poll_fn(move |context| {
            assert!(Handle::try_current().is_ok());
            sender.send(context.waker().clone()).unwrap();
            polls += 1;
            if polls < 3 { Poll::Pending } else { Poll::Ready(()) }
        }))));
        runtime.block_on(yield_now());
        (runtime, task, wakers)
    }

    #[test]
    fn eager_wake_up_polls_without_the_runtime() {
        let (runtime, task, wakers) = start();
        wake_eagerly(wakers.try_recv().unwrap());
        wake_eagerly(wakers.try_recv().unwrap());
        assert!(wakers.try_recv().is_ok());
        runtime.block_on(task).unwrap();
    }

    #[test]
    fn ordinary_wake_up_leaves_an_eager_task_to_the_runtime() {
        let (runtime, _task, wakers) = start();
        wake_eagerly(Waker::noop().clone());
        wakers.try_recv().unwrap().wake();
        assert_eq!(wakers.try_recv().err(), Some(TryRecvError::Empty));
        runtime.block_on(yield_now());
        assert!(wakers.try_recv().is_ok());
    }

    #[test]
    fn eager_wake_up_during_a_poll_is_not_lost() {
        let mut is_first = true;
        let work = poll_fn(move |context| {
            if std::mem::take(&mut is_first) {
                wake_eagerly(context.waker().clone());
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        });
        let runtime = Builder::new_current_thread().build().unwrap();
        runtime.block_on(eager(Box::pin(work)));
    }

    #[test]
    fn eager_task_ends_with_its_runtime() {
        let (runtime, _task, wakers) = start();
        let waker = wakers.try_recv().unwrap();
        drop(runtime);
        wake_eagerly(waker);
        assert_eq!(wakers.try_recv().err(), Some(TryRecvError::Disconnected));
    }
}
