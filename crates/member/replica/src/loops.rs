//! The loops of a member. Each loop owns a part of the state, and takes all items in its queue at once. Each
//! has its own thread, except the raft loop, which runs on whichever thread has work for it.
//!
//! ```text
//!  handlers ──commands──► raft ──appends──► log (WAL) ──persisted──► raft
//!                          └──committed──► apply ──► results, watch, maintenance
//!                                            └──batches──► store ◄──sync_step── sync
//! ```
//!
//! A loop that can't continue after an error reports the error to [`Failure`] and ends. The process then
//! stops, without losing any acknowledged write.

pub(crate) mod apply;
pub(crate) mod log;
pub(crate) mod maintenance;
pub(crate) mod raft;
pub(crate) mod sync;
pub mod watch;
pub(crate) mod work;

use std::fmt::Display;
use std::sync::Arc;

use tokio::sync::SetOnce;

/// The error that makes this member stop.
#[derive(Clone, Default)]
pub struct Failure(Arc<SetOnce<FailureReason>>);

#[derive(Clone, Debug)]
pub struct FailureReason {
    pub text: String,
    /// Whether a log entry could not be applied. If so, replacing the store with another member's may help.
    pub is_of_entry: bool,
}

impl Failure {
    /// Reports an error. Only the first one is kept.
    pub fn report(&self, what: &str, error: impl Display) {
        self.report_as(false, what, error);
    }

    /// Like [`report`](Self::report), for a log entry that can't be applied.
    fn report_entry(&self, error: impl Display) {
        self.report_as(true, "cannot apply a log entry", error);
    }

    fn report_as(&self, is_of_entry: bool, what: &str, error: impl Display) {
        let text = format!("{what}: {error}");
        tracing::error!(%error, "{what}; this member stops");
        let _ = self.0.set(FailureReason { text, is_of_entry });
    }

    /// Waits for an error.
    pub async fn wait(&self) -> FailureReason {
        self.0.wait().await.clone()
    }
}
