//! The progress of compactions. The apply loop only sets the compact revision; the maintenance loop removes
//! the history later.

use tokio::sync::watch;

use crate::job_progress::JobProgress;

pub struct Compactions {
    finished: watch::Sender<i64>,
    pub progress: JobProgress,
}

impl Compactions {
    /// `revision` is the compact revision at the start of the process.
    pub fn new(revision: i64) -> Self {
        Compactions { finished: watch::Sender::new(revision), progress: JobProgress::default() }
    }

    /// Reports that the history below `revision` is removed.
    pub fn finish(&self, revision: i64) {
        self.finished.send_modify(|finished| *finished = revision.max(*finished));
    }

    /// Returns the revision below which the history is removed, or -1 if nothing was ever compacted.
    pub fn finished(&self) -> i64 {
        *self.finished.borrow()
    }

    /// Waits until the history below `revision` is removed.
    pub async fn wait(&self, revision: i64) {
        // `wait_for` can't fail, because `self` owns the sender.
        let _ = self.finished.subscribe().wait_for(|finished| *finished >= revision).await;
    }
}
