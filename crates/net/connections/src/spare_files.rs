//! Lends open files that are reserved, but unused, to connections.
//!
//! A member reserves files for a full store and for full ports, and seldom needs them. Clients may use them
//! meanwhile. If the process runs short of files, all connections on borrowed files are closed, which frees
//! the whole reserve.

use std::future::pending;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use logging::Limit;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::limits::file_limit;

/// Loans are recalled if fewer files than this are free.
const FREE_FILES_MIN: u64 = 16;

/// A loan needs more free files, so that ordinary changes of their number cause no recall.
const FREE_FILES_TO_LEND: u64 = 2 * FREE_FILES_MIN;

/// The interval between checks for free descriptors, while any connection has a loan.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

static OPEN_FILES: Limit = Limit::new(
    "open files",
    "client connections beyond their reserved number were closed; raise the limit (LimitNOFILE)",
);

/// The lender. All ports of a member share one.
#[derive(Clone, Default)]
pub struct SpareFiles {
    /// Each loan is a receiver.
    recall: watch::Sender<()>,
}

/// Held by a connection on a borrowed file.
#[derive(Clone)]
pub(crate) struct Loan(watch::Receiver<()>);

/// Waits until a connection has to close because of its loan, if it has one.
pub(crate) async fn recalled(loan: &mut Option<Loan>) {
    // Boxed, so that the tasks of all other connections stay small.
    if let Some(Loan(recall)) = loan
        && Box::pin(recall.changed()).await.is_ok()
    {
        return;
    }
    pending().await
}

impl SpareFiles {
    pub(crate) fn can_lend(&self) -> bool {
        free_files() >= FREE_FILES_TO_LEND
    }

    pub(crate) fn lend(&self) -> Loan {
        Loan(self.recall.subscribe())
    }

    /// If files are short, recalls all loans and waits for their files.
    pub(crate) async fn recall_if_short(&self) {
        while self.has_loans() && free_files() < FREE_FILES_MIN {
            OPEN_FILES.reached(None);
            self.recall.send_replace(());
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Checks the free files until no loan is left, because the store opens files without notice.
    pub(crate) async fn supervise_loans(&self) {
        while self.has_loans() {
            sleep(CHECK_INTERVAL).await;
            self.recall_if_short().await;
        }
    }

    fn has_loans(&self) -> bool {
        !self.recall.is_closed()
    }
}

/// An upper bound of the number of files that the process can still open. A new descriptor has the lowest
/// free number, so all below it are in use. Unlike a count in `/proc`, this takes constant time.
fn free_files() -> u64 {
    let probe = io::stderr().as_fd().try_clone_to_owned();
    probe.map_or(0, |probe| file_limit().saturating_sub(probe.as_raw_fd() as u64))
}
