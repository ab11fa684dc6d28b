//! Shows at a terminal that a command is still working, even while the command's own thread is busy.
//!
//! Unlike a bare [`Progress`], an activity prints nothing if standard error is not a terminal, and gives way
//! to the command's results on standard output. A process has one activity at a time.

use std::io::{IsTerminal, stderr, stdout};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{FileType, fstat};

use crate::progress::{Progress, Unit, above_bar};

const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// The display of the current activity, unless output has ended it.
static SHOWN: Mutex<Option<Progress>> = Mutex::new(None);

/// Dropping this value removes the activity from the screen.
#[must_use = "the activity ends when this value is dropped"]
pub struct Activity {
    /// The thread that updates the display, and the channel whose closing ends that thread.
    updater: Option<(SyncSender<()>, JoinHandle<()>)>,
}

impl Activity {
    /// Shows a spinner and the elapsed time, for work whose amount is unknown.
    pub fn new(name: &str) -> Self {
        Activity::counting_keys(name, || None)
    }

    /// Shows a bar once `counts` returns the number of finished keys and their total.
    pub fn counting_keys(name: &str, counts: impl Fn() -> Option<(u64, u64)> + Send + 'static) -> Self {
        if !stderr().is_terminal() {
            return Activity { updater: None };
        }
        *SHOWN.lock() = Some(Progress::without_total(name, Unit::Keys, Instant::now()));
        let (running, ended) = sync_channel(0);
        let thread = thread::Builder::new().spawn(move || {
            while ended.recv_timeout(UPDATE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                match (&mut *SHOWN.lock(), counts()) {
                    (Some(progress), Some((done, total))) => progress.update(done, Some(total)),
                    (Some(progress), None) => progress.show(),
                    (None, _) => return,
                }
            }
        });
        // Without a thread, the command just shows no progress.
        Activity { updater: thread.ok().map(|thread| (running, thread)) }
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.updater.take() {
            drop(running);
            let _has_panicked = thread.join();
        }
        SHOWN.lock().take();
    }
}

/// Runs `write`, which writes to standard output, so that an activity does not mix with that text.
pub(crate) fn make_room<T>(is_whole_lines: bool, write: impl FnOnce() -> T) -> T {
    let mut shown = SHOWN.lock();
    if shown.is_none() {
        return write();
    }

    // The reader of a pipe may print to the terminal at any time, and a bar would erase an unfinished line.
    let is_terminal = stdout().is_terminal();
    let kind = fstat(stdout()).map(|status| FileType::from_raw_mode(status.st_mode));
    let is_piped = matches!(kind, Ok(FileType::Fifo | FileType::Socket));
    if is_piped || is_terminal && !is_whole_lines {
        *shown = None;
    }
    if is_terminal { above_bar(write) } else { write() }
}
