//! Handles SIGINT and SIGTERM during a part of a command.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::{SIGINT, SIGTERM};
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::{Failure, Status};

/// Whether these signals end the process at once. tokio never removes its handlers, so they would be ignored afterwards.
static ARE_FATAL: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let are_fatal = Arc::new(AtomicBool::new(true));
    for signal in [SIGINT, SIGTERM] {
        // This fails only for signals that can't be handled.
        let _ = signal_hook::flag::register_conditional_default(signal, are_fatal.clone());
    }
    are_fatal
});

/// At a signal, the work is dropped, which removes its temporary files, and the command can say how far it has come.
pub async fn interruptible<T>(
    work: impl Future<Output = Result<T, impl Into<Failure>>>,
) -> Result<T, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let interrupted = || Err(Failure::new(Status::Interrupted, "interrupted"));
    ARE_FATAL.store(false, Ordering::SeqCst);
    let done = tokio::select! {
        biased;
        _ = interrupt.recv() => interrupted(),
        _ = terminate.recv() => interrupted(),
        done = work => done.map_err(Into::into),
    };
    ARE_FATAL.store(true, Ordering::SeqCst);
    done
}
