//! Limits the threads that send backups.
//!
//! A backup holds its thread for as long as its client takes to read it. Logins and reads from the disk need
//! threads of the same pool.

use std::sync::Arc;

use connections::BLOCKING_THREADS_MAX;
use logging::Limit;
use tokio::sync::{Semaphore, mpsc};

/// Half of one runtime's pool, because all backups may be requested on the same runtime.
const BACKUPS_MAX: usize = BLOCKING_THREADS_MAX / 2;

static BACKUPS: Limit = Limit::new("backups being sent", "take fewer backups at a time");

pub(crate) struct BackupThreads(Semaphore);

impl Default for BackupThreads {
    fn default() -> Self {
        BackupThreads(Semaphore::new(BACKUPS_MAX))
    }
}

impl BackupThreads {
    /// Runs `send` on a thread when it is its turn, unless the receiver of `pieces` is gone by then.
    pub(crate) fn start<T: Send + 'static>(
        self: Arc<Self>,
        pieces: mpsc::Sender<T>,
        send: impl FnOnce(mpsc::Sender<T>) + Send + 'static,
    ) {
        tasks::spawn(async move {
            if self.0.available_permits() == 0 {
                BACKUPS.delays();
            }
            let _permit = tokio::select! {
                permit = self.0.acquire() => permit,
                () = pieces.closed() => return,
            };

            // This fails only if the member stops.
            let _ = tasks::run_blocking(move || send(pieces)).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn backups_to_slow_clients_leave_threads_for_logins() {
        let runtime =
            Builder::new_current_thread().enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).build();
        let threads = Arc::new(BackupThreads::default());
        let request_backup = |()| {
            let (pieces, client) = mpsc::channel(1);
            threads.clone().start(pieces, |pieces| while pieces.blocking_send(()).is_ok() {});
            client
        };

        runtime.unwrap().block_on(async {
            let clients = [(); 2 * BLOCKING_THREADS_MAX].map(request_backup);
            tokio::task::yield_now().await;
            assert!(Limit::was_logged("backups being sent"));
            assert_eq!(tasks::run_blocking(|| "token").await, Ok("token"));

            // Each client that leaves makes room for one that has waited.
            for mut client in clients {
                assert_eq!(client.recv().await, Some(()));
            }
        });
    }
}
