//! The operations that an archive needs from object storage.

use bytes::Bytes;

use crate::Error;

/// Names are relative to the archive's URL, with `/` between directories. Each operation sees all that have
/// ended before it.
pub trait Bucket: Send + Sync {
    fn url(&self) -> String;
    /// Writes an object atomically and durably. Returns false if the name is taken. After an error, it may
    /// exist.
    fn create(&self, name: &str, content: Bytes) -> Result<bool, Error>;
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error>;
    /// Passes the objects below a directory whose names sort after `after` to `take`, in any order, until it
    /// returns false.
    fn list(&self, dir: &str, after: &str, take: &mut dyn FnMut(Listed) -> bool) -> Result<(), Error>;
    /// The objects and directories that are in no directory.
    fn top_level(&self) -> Result<Vec<String>, Error>;
    /// Removes objects in any order. A missing one is not an error.
    fn remove(&self, names: &[String]) -> Result<(), Error>;
    /// The names and [tags](Listed::tag) of objects that were created since the last call. It may leave out
    /// any.
    fn take_written(&self) -> Vec<(String, u32)> {
        Vec::new()
    }
    /// Ends all calls that wait, and all later ones, with [`Error::Interrupted`].
    fn close(&self) {}
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub bytes: u64,
    /// When it was written, by the clock of the storage.
    pub secs: i64,
    /// A hash of its size and its ETag, which changes when it is overwritten.
    pub tag: u32,
}
