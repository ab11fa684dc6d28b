//! The single-threaded runtimes that serve connections, and further ones for connections that are sending a
//! large response.

use std::cell::Cell;
use std::future::{Future, ready};
use std::io;
use std::mem::replace;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::sync_channel;
use std::task::{Context, Poll};
use std::thread::JoinHandle;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// The largest response that is read, encoded and sent on the connection's own thread, provided that its data
/// is in memory. The thread's other connections wait meanwhile, but only for a fraction of a millisecond.
pub const INLINE_BYTES_MAX: u64 = 512 << 10;

/// The maximum number of threads per runtime for blocking work, such as disk access. Further work is queued.
pub const BLOCKING_THREADS_MAX: usize = 16;

thread_local! {
    /// Whether the connection that this thread polls has a large response to send.
    static HAS_LARGE_OUTPUT: Cell<bool> = const { Cell::new(false) };
}

/// Reports whether the connection that is being polled has a large response to send. Such a connection moves
/// to another thread, so that the other connections on its thread don't wait while the response is copied to
/// the socket.
pub(crate) fn set_large_output(has_large_output: bool) {
    HAS_LARGE_OUTPUT.set(has_large_output);
}

/// The runtimes that serve connections. Dropping this value stops them.
pub struct ConnectionRuntimes {
    runtimes: Vec<ConnectionRuntime>,
    /// The number of runtimes, at the start of `runtimes`, over which connections are distributed. The rest
    /// are for large responses.
    ordinary: usize,
    next: AtomicUsize,
}

struct ConnectionRuntime {
    handle: Handle,
    /// Each connection that was given to this runtime holds a clone, so the clones count them.
    connections: Arc<()>,
    /// Dropped to end the runtime.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl ConnectionRuntimes {
    /// Starts `ordinary` runtimes (at least one) for connections, and `for_large_responses` more for sending
    /// large responses. Each thread calls `on_idle` before it waits for its sockets.
    pub fn start(ordinary: usize, for_large_responses: usize, on_idle: fn()) -> io::Result<Self> {
        let ordinary = ordinary.max(1);
        let runtimes = (0..ordinary + for_large_responses)
            .map(|number| ConnectionRuntime::start(number, on_idle))
            .collect::<io::Result<_>>()?;
        Ok(ConnectionRuntimes { runtimes, ordinary, next: AtomicUsize::new(0) })
    }

    /// Serves all connections on the caller's runtime. Dropping the result does not stop that runtime.
    pub fn current() -> Self {
        let runtime = ConnectionRuntime {
            handle: Handle::current(),
            connections: Arc::default(),
            stop: None,
            thread: None,
        };
        ConnectionRuntimes { runtimes: vec![runtime], ordinary: 1, next: AtomicUsize::new(0) }
    }

    pub fn count(&self) -> usize {
        self.runtimes.len()
    }

    pub fn handle(&self, number: usize) -> Handle {
        self.runtimes[number].handle.clone()
    }

    pub fn spawn_on(&self, number: usize, task: impl Future<Output = ()> + Send + 'static) {
        let handle = self.handle(number);
        handle.spawn(Task::new(task, &handle, &handle));
    }

    /// Runs a task on the next runtime in turn.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let turn = self.next.fetch_add(1, Relaxed);
        self.spawn_on(turn % self.ordinary, task);
    }

    /// Serves a connection on the ordinary runtime that has the fewest. So a few connections that come and go
    /// use only a few runtimes, and the others allocate no memory. While the connection sends a large
    /// response, it moves to a runtime for large responses.
    pub(crate) fn spawn_connection(&self, connection: impl Future<Output = ()> + Send + 'static) {
        // Begin at the last runtime, because the first one also has the periodic tasks.
        let connections = |number: &usize| Arc::strong_count(&self.runtimes[*number].connections);
        let number = (0..self.ordinary).rev().min_by_key(connections).unwrap_or(0);
        let counted = Arc::clone(&self.runtimes[number].connections);

        // Boxed, because the block below would otherwise have room for the large future twice.
        let connection = Box::pin(connection);
        let connection = async move {
            connection.await;
            drop(counted);
        };

        let ordinary = self.handle(number);
        let for_large_responses = match self.runtimes.len() - self.ordinary {
            0 => ordinary.clone(),
            count => self.handle(self.ordinary + number % count),
        };
        ordinary.spawn(Task::new(connection, &ordinary, &for_large_responses));
    }
}

struct Task {
    /// Boxed, so that tokio's task code is compiled for only one future type.
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    runtime: Handle,
    /// The runtime to which the task moves when `has_large_output` changes.
    other_runtime: Handle,
    has_large_output: bool,
}

impl Task {
    fn new(
        future: impl Future<Output = ()> + Send + 'static,
        runtime: &Handle,
        other_runtime: &Handle,
    ) -> Self {
        Task {
            future: tasks::supervised_task(Box::pin(future)),
            runtime: runtime.clone(),
            other_runtime: other_runtime.clone(),
            has_large_output: false,
        }
    }
}

impl Future for Task {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        HAS_LARGE_OUTPUT.set(self.has_large_output);
        if self.future.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        let has_large_output = HAS_LARGE_OUTPUT.get();
        if has_large_output == self.has_large_output {
            return Poll::Pending;
        }
        // Move the future into a new task on the other runtime. Its first poll there registers the new task's
        // waker with everything that the future waits for.
        let moved = Task {
            future: replace(&mut self.future, Box::pin(ready(()))),
            runtime: self.other_runtime.clone(),
            other_runtime: self.runtime.clone(),
            has_large_output,
        };
        self.other_runtime.spawn(moved);
        Poll::Ready(())
    }
}

impl ConnectionRuntime {
    fn start(number: usize, on_idle: fn()) -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        builder
            .enable_all()
            .on_thread_park(on_idle)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_keep_alive(tasks::THREAD_IDLE_MAX)
            .thread_name(format!("connections-{number}-blocking"));

        // The thread builds its own runtime. If no thread can be started, its closure is dropped here, and
        // dropping a runtime in asynchronous code panics.
        let (report, built) = sync_channel(1);
        let (stop, stopped) = oneshot::channel();
        let run = move || match builder.build() {
            Ok(runtime) => {
                let _ = report.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(report.send(Err(error))),
        };
        let thread = std::thread::Builder::new()
            .name(format!("connections-{number}"))
            .spawn(tasks::supervised(run))
            .map_err(explain_missing_thread)?;

        let handle = built.recv().map_err(io::Error::other)??;
        Ok(ConnectionRuntime { handle, connections: Arc::default(), stop: Some(stop), thread: Some(thread) })
    }
}

fn explain_missing_thread(error: io::Error) -> io::Error {
    let cure = match error.kind() {
        io::ErrorKind::PermissionDenied => "allow the system call clone3, or use Docker 20.10.10 or later",
        _ => "raise the limit of tasks (TasksMax, --pids-limit or ulimit -u), or lower GOMAXPROCS",
    };
    io::Error::new(error.kind(), format!("{error}; {cure}"))
}

impl Drop for ConnectionRuntime {
    fn drop(&mut self) {
        drop(self.stop.take());
        // Don't join the current thread. If startup fails, an accept loop can be the last owner of the
        // runtimes, so `drop` can run on the runtime's own thread.
        let is_other = |thread: &JoinHandle<()>| thread.thread().id() != std::thread::current().id();
        if let Some(thread) = self.thread.take().filter(is_other) {
            // If the thread has panicked, the panic has already been logged.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::thread::current;

    use super::*;

    #[test]
    fn connection_with_large_output_continues_on_another_thread() {
        let runtimes = ConnectionRuntimes::start(1, 1, || ()).unwrap();
        let (threads, served_on) = sync_channel(64);
        let mut outputs = [false, true, true, false].into_iter();
        runtimes.spawn_connection(poll_fn(move |context| {
            threads.send(current().name().unwrap().to_owned()).unwrap();
            let Some(is_large) = outputs.next() else {
                return Poll::Ready(());
            };
            set_large_output(is_large);
            context.waker().wake_by_ref();
            Poll::Pending
        }));
        let served_on: Vec<_> = served_on.iter().collect();
        let [ordinary, large] = ["connections-0", "connections-1"];
        assert_eq!(served_on, [ordinary, ordinary, large, large, ordinary]);
    }

    #[test]
    fn connection_goes_to_the_runtime_with_the_fewest() {
        let runtimes = ConnectionRuntimes::start(3, 0, || ()).unwrap();
        let connect = |stays: bool| {
            let (thread, served_on) = sync_channel(1);
            runtimes.spawn_connection(async move {
                // This task runs after the connection has ended or has begun to wait.
                tasks::spawn(async move { thread.send(current().name().unwrap().to_owned()).unwrap() });
                if stays {
                    pending::<()>().await;
                }
            });
            served_on.recv().unwrap()
        };

        assert_eq!([false; 3].map(connect), ["connections-2"; 3]);
        assert_eq!([true; 4].map(connect), [2, 1, 0, 2].map(|number| format!("connections-{number}")));
    }
}
