//! Lets SIGINT and SIGTERM end the program at any time, except while the program handles these signals
//! itself.
//!
//! The signals' default action is not enough, for two reasons. The kernel does not apply the default action
//! to process 1 of a container. And once a handler has been installed, the default action is never restored.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// Shells report a process that a signal killed with an exit status of 128 plus the signal number.
const STATUS_BASE: i32 = 128;

/// Whether SIGINT and SIGTERM end the process at once. The first access installs the handlers.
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

/// Lets SIGINT and SIGTERM end the program if it runs as process 1. Call this first in `main`.
///
/// With any other process ID, the inherited signal actions are kept, because a shell makes its background
/// jobs ignore SIGINT.
pub fn end_as_process_1() {
    if std::process::id() == 1 {
        LazyLock::force(&ARE_FATAL);
    }
}

/// Makes `signal` end the process if `condition` is true when the signal arrives.
pub fn end_if(signal: i32, condition: Arc<AtomicBool>) -> std::io::Result<()> {
    if std::process::id() == 1 {
        flag::register_conditional_shutdown(signal, STATUS_BASE + signal, condition).map(drop)
    } else {
        flag::register_conditional_default(signal, condition).map(drop)
    }
}

/// While this guard exists, SIGINT and SIGTERM do not end the process.
#[must_use]
pub struct Handled(());

/// Keeps SIGINT and SIGTERM from ending the process until the guard is dropped. The caller must already have
/// installed its own handlers.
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
