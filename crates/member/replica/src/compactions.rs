//! The progress of compactions. The apply loop only decides on a compaction, and the maintenance loop removes
//! the history afterwards.

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::job_progress::JobProgress;

pub struct Compactions {
    finished: Mutex<i64>,
    changed: Notify,
    /// The progress of the running compaction.
    pub progress: JobProgress,
}

impl Compactions {
    /// `revision` is the compact revision when the process starts.
    pub fn new(revision: i64) -> Self {
        Compactions {
            finished: Mutex::new(revision),
            changed: Notify::new(),
            progress: JobProgress::default(),
        }
    }

    /// Reports that the history below `revision` is removed.
    pub fn finish(&self, revision: i64) {
        let mut finished = self.finished.lock();
        *finished = revision.max(*finished);
        drop(finished);
        self.changed.notify_waiters();
    }

    /// The revision below which the history is removed. -1 if nothing was ever compacted.
    pub fn finished(&self) -> i64 {
        *self.finished.lock()
    }

    /// Waits until the history below `revision` is removed.
    pub async fn wait(&self, revision: i64) {
        loop {
            let changed = self.changed.notified();
            if *self.finished.lock() >= revision {
                return;
            }
            changed.await;
        }
    }
}
