//! Lends open files that are reserved, but unused, to connections.
//!
//! A member reserves files for a full store and for full ports, and seldom needs them. Clients may use them
//! meanwhile. If the process runs short of files, the newest connections on borrowed files are closed, as
//! many as are needed.

use std::future::pending;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use logging::Limit;
use parking_lot::Mutex;
use rustix::io::fcntl_dupfd_cloexec;
use tokio::sync::watch;
use tokio::time::sleep;

/// Loans are recalled if fewer files than this are free.
const FREE_FILES_MIN: usize = 16;

/// A loan needs more free files, so that ordinary changes of their number cause no recall.
const FREE_FILES_TO_LEND: usize = 2 * FREE_FILES_MIN;

/// The interval between checks for free descriptors, while any connection has a loan.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

static OPEN_FILES: Limit = Limit::new(
    "open files",
    "client connections beyond their reserved number were closed; raise the limit (LimitNOFILE)",
);

/// The lender. All ports of a member share one.
#[derive(Clone, Default)]
pub struct SpareFiles {
    /// The signal that recalls each loan, from oldest to newest. It is closed once the loan has ended.
    loans: Arc<Mutex<Vec<watch::Sender<()>>>>,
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
        let mut loans = self.loans.lock();
        // Remove ended loans only when the list would have to grow, so that a loan takes constant time.
        if loans.len() == loans.capacity() {
            loans.retain(|recall| !recall.is_closed());
            let open = loans.len();
            loans.reserve(open);
        }

        let (recall, loan) = watch::channel(());
        loans.push(recall);
        Loan(loan)
    }

    /// If files are short, recalls enough loans and waits for their files.
    pub(crate) async fn recall_if_short(&self) {
        while self.has_loans() {
            let free = free_files();
            if free >= FREE_FILES_MIN {
                return;
            }

            OPEN_FILES.reached(None);
            self.recall_newest(FREE_FILES_TO_LEND - free);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Connections that are still closing count again, so a busy process closes no more than an idle one.
    fn recall_newest(&self, count: usize) {
        let loans = self.loans.lock();
        for recall in loans.iter().rev().filter(|recall| !recall.is_closed()).take(count) {
            recall.send_replace(());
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
        let mut loans = self.loans.lock();
        while loans.last().is_some_and(watch::Sender::is_closed) {
            loans.pop();
        }
        !loans.is_empty()
    }
}

/// The number of files that the process can still open, counted up to [`FREE_FILES_TO_LEND`]. Each probe
/// takes the next free descriptor for a moment. Unlike a count in `/proc`, this takes constant time.
fn free_files() -> usize {
    let mut lowest = 0;
    for found in 0..FREE_FILES_TO_LEND {
        match fcntl_dupfd_cloexec(io::stderr(), lowest) {
            Ok(probe) => lowest = probe.as_raw_fd() + 1,
            Err(_) => return found,
        }
    }
    FREE_FILES_TO_LEND
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_files_recalls_only_the_newest_open_loans() {
        let files = SpareFiles::default();
        let [first, second, third, ended, last] = [(); 5].map(|()| files.lend());
        drop(ended);

        files.recall_newest(2);
        files.recall_newest(2);

        assert!(files.has_loans());
        let are_recalled = [first, second, third, last].map(|loan| loan.0.has_changed().unwrap());
        assert_eq!(are_recalled, [false, false, true, true]);
        assert!(!files.has_loans());
    }

    #[test]
    fn ended_loans_of_files_are_forgotten() {
        let files = SpareFiles::default();
        let _open = files.lend();
        for _ in 0..1000 {
            drop(files.lend());
        }
        assert!(files.loans.lock().len() < 10);
        assert!(files.has_loans());
    }
}
