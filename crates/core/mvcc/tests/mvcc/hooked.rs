//! A test double for the values of a store.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mvcc::{Change, ReadError, Values, Wait};
use types::Revision;

use crate::memory_values::MemoryValues;

/// Values that count their reads. They can also call a function just before a read, or behave as if they were
/// on disk.
#[derive(Default)]
pub(crate) struct Hooked {
    pub values: Arc<MemoryValues>,
    pub before_read: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    pub on_disk: bool,
    pub reads: AtomicUsize,
    /// The revisions that were read, in that order.
    pub read_order: Mutex<Vec<Revision>>,
    /// Values whose size was looked up.
    pub sized: AtomicUsize,
}

impl Values for Hooked {
    fn get_many(&self, revs: &[Revision], wait: Wait, out: &mut Vec<Bytes>) -> Result<(), ReadError> {
        let hook = self.before_read.lock().unwrap().take();
        if let Some(hook) = hook {
            hook();
        }
        if self.on_disk && wait == Wait::No {
            return Err(ReadError::WouldBlock);
        }
        self.reads.fetch_add(revs.len(), Ordering::Relaxed);
        self.read_order.lock().unwrap().extend(revs);
        self.values.get_many(revs, wait, out)
    }

    fn memory_bytes(&self, revs: &[Revision]) -> Result<u64, ReadError> {
        self.sized.fetch_add(revs.len(), Ordering::Relaxed);
        self.values.memory_bytes(revs)
    }

    fn scan(
        &self,
        from: Revision,
        upto_main: i64,
        max_bytes: usize,
        out: &mut Vec<Change>,
    ) -> Result<Option<Revision>, ReadError> {
        self.values.scan(from, upto_main, max_bytes, out)
    }
}
