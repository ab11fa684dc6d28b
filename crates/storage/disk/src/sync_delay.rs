//! Adds an artificial delay to every sync of this process. `etcd demo` uses the delay to show how a cluster
//! reacts to a slow disk; a server never sets one.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

static DELAY_MS: AtomicU32 = AtomicU32::new(0);

/// Makes every later sync of a [`RealDisk`](crate::RealDisk) take `delay_ms` longer.
pub fn set_sync_delay_ms(delay_ms: u32) {
    DELAY_MS.store(delay_ms, Relaxed);
}

/// Sleeps for the configured delay. Called after each sync.
#[expect(clippy::disallowed_methods, reason = "a slow disk lets the thread sleep, too")]
pub(crate) fn wait() {
    match DELAY_MS.load(Relaxed) {
        0 => {}
        delay_ms => thread::sleep(Duration::from_millis(delay_ms.into())),
    }
}
