//! Under a memory limit, makes a large change wait until the previous large change is on disk.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::replica::Replica;

/// `wait_for_large_changes` does not wait while at most this many bytes are unsynced.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// The wait is limited, because a full disk blocks the sync, and the waiting change may be the deletion that
/// frees space.
const WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Replica {
    /// Waits until the store has synced the applied changes, unless they are small. Unsynced changes occupy
    /// memory, and a restart would apply them again.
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
