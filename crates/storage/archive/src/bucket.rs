//! The operations that an archive needs from object storage.

use bytes::Bytes;

use crate::Error;

/// Names are relative to the archive's URL, with `/` between directories. An implementation must be strongly
/// consistent: each operation sees the effects of all operations that ended before it began.
pub trait Bucket: Send + Sync {
    fn url(&self) -> String;
    /// Writes an object atomically and durably. Returns false if the name is taken. After an error, the
    /// object may or may not exist.
    fn create(&self, name: &str, content: Bytes) -> Result<bool, Error>;
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error>;
    /// Calls `take` for each object below `dir` whose name sorts after `after`, until `take` returns false.
    /// The objects may come in any order.
    fn list(&self, dir: &str, after: &str, take: &mut dyn FnMut(Listed) -> bool) -> Result<(), Error>;
    /// Returns the names of the objects and directories directly below the archive's URL.
    fn top_level(&self) -> Result<Vec<String>, Error>;
    /// Removes objects in any order. A missing one is not an error.
    fn remove(&self, names: &[String]) -> Result<(), Error>;
    /// Returns the names and [tags](Listed::tag) of the objects that were created since the last call. The
    /// list may be incomplete.
    fn take_written(&self) -> Vec<(String, u32)> {
        Vec::new()
    }
    /// Makes all calls in progress, and all later calls, fail with [`Error::Interrupted`].
    fn close(&self) {}
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub bytes: u64,
    /// When the object was written, by the object store's clock.
    pub secs: i64,
    /// A hash of the object's size and ETag, which changes when the object is overwritten.
    pub tag: u32,
}
