//! Remembers that a reader has found a damaged record.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mvcc::ReadError;

/// Shared by a store and its snapshots.
#[derive(Clone, Default)]
pub(crate) struct KnownDamage(Arc<AtomicBool>);

impl KnownDamage {
    pub fn note(&self, error: &ReadError) {
        if let ReadError::Damaged(_) = error {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    pub fn is_found(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Called when all records have been replaced.
    pub fn forget(&self) {
        self.0.store(false, Ordering::Relaxed);
    }
}
