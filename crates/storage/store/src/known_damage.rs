//! The damage that was found in one segment file, and the changes that were restored for it.
//!
//! This state belongs to the open file: snapshots share the state, and replacing the file discards it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use types::Revision;

#[derive(Default)]
pub(crate) struct KnownDamage {
    is_found: AtomicBool,
    /// The `KeyValue`s that readers get in place of damaged records. At most the size of the uncompressed
    /// segment.
    restored: RwLock<BTreeMap<Revision, Bytes>>,
    /// Whether the segment waits to be rewritten. A repair sets this when it has restored all live changes.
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

    /// Clears the rewrite request and returns whether there was one. After a failed rewrite, the request has
    /// to be made again.
    pub(crate) fn take_rewrite_request(&self) -> bool {
        self.is_rewrite_due.swap(false, Ordering::Relaxed)
    }
}
