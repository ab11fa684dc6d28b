//! Handles SIGINT and SIGTERM during a part of a command.

use cli::signals::{self, Handled};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Failure, Status};

/// Receives the signals. When it is dropped, they end the process again.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    _handled: Handled,
}

impl Signals {
    pub fn new() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            _handled: signals::handle(),
        })
    }

    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// At a signal, the work is dropped, which removes its temporary files, and the command can say how far it has come.
pub async fn interruptible<T>(
    work: impl Future<Output = Result<T, impl Into<Failure>>>,
) -> Result<T, Failure> {
    let mut signals = Signals::new()?;
    tokio::select! {
        biased;
        () = signals.next() => Err(Failure::new(Status::Interrupted, "interrupted")),
        done = work => done.map_err(Into::into),
    }
}
