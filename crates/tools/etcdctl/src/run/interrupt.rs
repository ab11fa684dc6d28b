//! Handles SIGINT and SIGTERM during a part of a command.

use cli::signals::{self, Handled};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{ExitReason, Failure};

/// Catches SIGINT and SIGTERM. Once this value is dropped, these signals end the process again.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    has_received: bool,
    _handled: Handled,
}

impl Signals {
    pub fn new() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            has_received: false,
            _handled: signals::handle(),
        })
    }

    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
        self.has_received = true;
    }

    /// Waits for a signal, unless one was received earlier.
    pub async fn first(&mut self) {
        if !self.has_received {
            self.next().await;
        }
    }
}

/// Runs `work` until it finishes or a signal arrives. A signal drops `work`, so that any temporary files it
/// holds are removed.
pub async fn interruptible<T>(
    work: impl Future<Output = Result<T, impl Into<Failure>>>,
) -> Result<T, Failure> {
    let mut signals = Signals::new()?;
    tokio::select! {
        biased;
        () = signals.next() => Err(Failure::new(ExitReason::Interrupted, "interrupted")),
        done = work => done.map_err(Into::into),
    }
}
