//! Threads that read and encode large responses, so that the threads of the connections can handle other
//! requests.
//!
//! These threads run at normal priority. With a lower one, they could wait for a core while holding a lock
//! that other requests need.

use std::io;
use std::time::Duration;

use logging::Limit;
use tokio::runtime::{Builder, Runtime};
use tonic::Status;
use types::ErrorKind;

use crate::admission::fair_pool::{BUSY_CLIENTS, FairPool, Requester};
use crate::status;

/// The number of runtimes per thread that reads large responses. Equally many threads send those responses.
const RUNTIMES_PER_THREAD: usize = 2;

/// The maximum number of waiting reads. It is never reached, because each read has to reserve its memory
/// first.
const PLACES: usize = 1 << 16;

/// The timeout for a read to get its turn. Reads that have reserved their memory always get it soon.
const TIMEOUT: Duration = Duration::from_secs(60);

static THREADS: Limit = Limit::new("threads for large responses", BUSY_CLIENTS);

pub struct LargeReads {
    /// `None` only while `LargeReads` is being dropped.
    runtime: Option<Runtime>,
    threads: FairPool,
}

/// Number of threads that read large responses, and of those that send them.
pub fn threads(runtimes: usize) -> usize {
    (runtimes / RUNTIMES_PER_THREAD).max(1)
}

impl LargeReads {
    pub fn start(runtimes: usize) -> io::Result<Self> {
        let threads = threads(runtimes);
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(threads)
            .thread_keep_alive(tasks::THREAD_IDLE_MAX)
            .thread_name("large-reads")
            .build()?;
        Ok(LargeReads {
            runtime: Some(runtime),
            threads: FairPool::new(&THREADS, threads as u64, PLACES, TIMEOUT),
        })
    }

    /// Waits for the requester's turn, then runs `work` on a large-read thread. `bytes` is the size of the
    /// response.
    pub async fn run<T: Send + 'static>(
        &self,
        requester: &Requester,
        bytes: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let permit = self.threads.acquire(requester, 1, bytes).await.map_err(status)?;
        let stopped = || status(ErrorKind::Stopped);
        let runtime = self.runtime.as_ref().ok_or_else(stopped)?;
        let work = tasks::run_blocking_on(runtime.handle(), move || {
            let result = work();
            drop(permit);
            result
        });
        work.await.map_err(|_| stopped())
    }
}

impl Drop for LargeReads {
    fn drop(&mut self) {
        // Dropping a runtime waits for its threads, which asynchronous code must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
