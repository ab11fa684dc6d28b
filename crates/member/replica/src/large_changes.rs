//! Under a memory limit, makes a large change wait until the previous one is on disk.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::replica::Replica;

/// Unsynced changes up to this size are no reason to wait.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// The wait is limited, because a full disk blocks the sync, and the waiting change may be the deletion that
/// frees space.
const WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Replica {
    /// Waits until the store has synced the applied changes, unless they are small. Until then they are in
    /// memory, and a start would apply them again.
    pub async fn wait_for_large_changes(&self) {
        let store = &self.store;
        let applied = store.appended().revision;
        let synced = async {
            while store.synced().revision < applied && store.backlog().bytes > SMALL_BYTES_MAX {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout(WAIT_MAX, synced).await;
    }
}
