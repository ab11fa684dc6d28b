//! The damage that was found in one segment file, and the changes that were restored for it.
//!
//! This state is attached to the open file, so snapshots share it, and it disappears when the file is
//! replaced.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use types::Revision;

#[derive(Default)]
pub(crate) struct KnownDamage {
    is_found: AtomicBool,
    /// The `KeyValue`s that readers get in place of damaged records. They take at most as much memory as the
    /// segment would without compression.
    restored: RwLock<BTreeMap<Revision, Bytes>>,
    /// Whether all live changes can be read again, and the segment waits for its rewrite.
    is_rewrite_due: AtomicBool,
}

impl KnownDamage {
    pub(crate) fn note(&self) {
        self.is_found.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_found(&self) -> bool {
        self.is_found.load(Ordering::Relaxed)
    }

    pub(crate) fn restore(&self, rev: Revision, kv: Bytes) {
        self.restored.write().insert(rev, kv);
    }

    pub(crate) fn restored(&self, rev: Revision) -> Option<Bytes> {
        self.restored.read().get(&rev).cloned()
    }

    pub(crate) fn request_rewrite(&self) {
        self.is_rewrite_due.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_rewrite_due(&self) -> bool {
        self.is_rewrite_due.load(Ordering::Relaxed)
    }

    /// Clears the rewrite request and returns whether it was set. If the rewrite fails, it has to be
    /// requested again.
    pub(crate) fn take_rewrite_request(&self) -> bool {
        self.is_rewrite_due.swap(false, Ordering::Relaxed)
    }
}
