//! Handles SIGINT and SIGTERM during a part of a command.

use cli::signals::{self, Handled};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{ExitReason, Failure};

/// Catches SIGINT and SIGTERM. Once this value is dropped, these signals end the process again.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
    has_received: bool,
    _handled: Handled,
}

impl Signals {
    pub fn new() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: None,
            has_received: false,
            _handled: signals::handle(),
        })
    }

    /// Also catches SIGHUP, which then never ends the process. Under `nohup` it stays ignored, because a
    /// child process inherits that, but not a handler.
    pub fn with_hangup() -> Result<Self, Failure> {
        let kind = SignalKind::hangup();
        let hangup = (is_ignored(kind) == Some(false)).then(|| signal(kind)).transpose()?;
        Ok(Self { hangup, ..Self::new()? })
    }

    pub async fn next(&mut self) {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        tokio::select! {
            Some(()) = hangup => {}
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

/// Returns `None` on a system without `/proc`. The mask is described in `proc_pid_status(5)`.
fn is_ignored(kind: SignalKind) -> Option<bool> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    let mask = u128::from_str_radix(mask.trim(), 16).ok()?;
    Some(mask & (1 << (kind.as_raw_value() - 1)) != 0)
}
