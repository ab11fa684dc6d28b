//! Lets SIGINT and SIGTERM end a program at any time, except while a part of it handles them.
//!
//! Two things keep the default action from doing that: the kernel gives none to process 1 of a container, and a handler
//! that was installed once is never removed.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// Shells report the end by a signal as this plus its number.
const STATUS_BASE: i32 = 128;

/// Whether the signals end the process at once. Its first use installs the handlers.
static ARE_FATAL: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let are_fatal = Arc::new(AtomicBool::new(true));
    for signal in [SIGINT, SIGTERM] {
        // This fails only for signals that can't be handled.
        let _ = end_if(signal, are_fatal.clone());
    }
    are_fatal
});

/// The number of existing [`Handled`] values.
static HANDLERS: Mutex<usize> = Mutex::new(0);

/// Call this first in `main`. Processes other than process 1 keep the action that they have inherited, because a
/// shell has its background jobs ignore SIGINT.
pub fn end_as_process_1() {
    if std::process::id() == 1 {
        LazyLock::force(&ARE_FATAL);
    }
}

/// Lets a signal end the process if the condition is true when it arrives.
pub fn end_if(signal: i32, condition: Arc<AtomicBool>) -> std::io::Result<()> {
    if std::process::id() == 1 {
        flag::register_conditional_shutdown(signal, STATUS_BASE + signal, condition).map(drop)
    } else {
        flag::register_conditional_default(signal, condition).map(drop)
    }
}

/// While this exists, the signals do not end the process.
#[must_use]
pub struct Handled(());

/// Leaves the signals to the caller, which must have installed its own handlers already.
pub fn handle() -> Handled {
    let mut handlers = HANDLERS.lock();
    *handlers += 1;
    ARE_FATAL.store(false, SeqCst);
    Handled(())
}

impl Drop for Handled {
    fn drop(&mut self) {
        let mut handlers = HANDLERS.lock();
        *handlers -= 1;
        ARE_FATAL.store(*handlers == 0, SeqCst);
    }
}
