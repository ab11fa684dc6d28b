//! Errors of the store, and what the operator can do about them.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use mvcc::ReadError;
use mvcc::record::DecodeError;
use types::Revision;
use types::advice::{DAMAGED_DATA, LOGS_CONTRADICT};

/// A failed disk operation.
#[derive(Debug, thiserror::Error)]
#[error("{doing} {}: {source}", path.display())]
pub struct DiskError {
    /// The operation, for example `writing`.
    doing: &'static str,
    path: PathBuf,
    pub source: io::Error,
}

impl DiskError {
    /// For `map_err`: adds the operation and its path to an I/O error.
    pub(crate) fn at<'a>(doing: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Self + use<'a> {
        move |source| DiskError { doing, path: path.to_owned(), source }
    }

    fn is_disk_full(&self) -> bool {
        matches!(self.source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub file: PathBuf,
    /// Offset in bytes.
    pub offset: u64,
    pub what: String,
}

impl Damage {
    pub(crate) fn new(file: &Path, offset: u64, what: impl fmt::Display) -> Self {
        Damage { file: file.to_owned(), offset, what: what.to_string() }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged at byte {}: {}", self.file.display(), self.offset, self.what)
    }
}

/// Why a store could not be opened. The store's directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{} is in use by another process; stop that process first", .0.display())]
    Locked(PathBuf),
    #[error("{0}. {DAMAGED_DATA}")]
    Damaged(Damage),
    /// The store ends before the raft log begins, so raft cannot replay what is missing.
    #[error(
        "{damage}; everything after it is lost up to entry {replay_from}, where the raft log begins. \
         {DAMAGED_DATA}"
    )]
    Gap {
        /// Where the last complete batch of the store ends.
        damage: Damage,
        /// First entry that the raft log can replay.
        replay_from: u64,
    },
    #[error(
        "{} has format version {version}, but this binary supports only versions up to {known}; start the \
         newer binary",
        file.display()
    )]
    Newer {
        file: PathBuf,
        version: u32,
        /// The newest version that this binary can read.
        known: u32,
    },
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl From<Damage> for OpenError {
    fn from(damage: Damage) -> Self {
        OpenError::Damaged(damage)
    }
}

/// Why appended batches are not durable.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    /// The disk is full. Nothing is lost, and the next sync tries again.
    #[error("no disk space for the store: {0}")]
    NoSpace(DiskError),
    /// The disk returned an error. The files' content is now unknown, so the process must exit and recover at
    /// its restart.
    #[error("cannot write the store: {0}")]
    Disk(DiskError),
    /// The disk returned an error earlier.
    #[error("an earlier write to the store failed; no more writes are accepted")]
    Poisoned,
}

impl SyncError {
    /// Classifies the error of an operation that is safe to repeat: a full disk is retryable, and any other
    /// error is fatal.
    pub(crate) fn retryable(error: DiskError) -> Self {
        if error.is_disk_full() { SyncError::NoSpace(error) } else { SyncError::Disk(error) }
    }
}

/// Why segments were not rewritten, or an index checkpoint not written. After any error but
/// [`Sync`](RewriteError::Sync) the store is unchanged and still usable.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    #[error(transparent)]
    Sync(#[from] SyncError),
    /// The new file could not be written, for instance because the disk is full. The partial file was
    /// removed.
    #[error("cannot write a new file for the store: {0}")]
    Disk(#[from] DiskError),
    /// A segment is damaged. Later steps skip it and rewrite the other segments.
    #[error(transparent)]
    Damaged(#[from] ReadError),
    /// No file may be rewritten while the store is being extended.
    #[error(
        "the member is installing changes from the leader, so compacted values remain; repeat the \
         defragmentation when it has caught up"
    )]
    Extending,
}

/// Why another member's records were not staged.
#[derive(Debug, thiserror::Error)]
pub enum StageError {
    #[error("a received record is invalid: {0}")]
    Record(#[from] DecodeError),
    #[error("a received record is invalid: {0}")]
    Invalid(&'static str),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl StageError {
    pub fn is_disk_full(&self) -> bool {
        matches!(self, StageError::Disk(error) if error.is_disk_full())
    }
}

/// Why the store's content was not replaced. After any error but [`SyncError::Disk`] the store is unchanged
/// and still usable.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The new files could not be written, or could not be read back. They were removed.
    #[error(transparent)]
    Files(#[from] OpenError),
    #[error(transparent)]
    Sync(#[from] SyncError),
    /// The new content was refused, because it is older than the store's current content.
    #[error(
        "the new content ends at revision {revision}, but the store is already at {current}, so this \
         member's data differs from its leader's. {LOGS_CONTRADICT}"
    )]
    Older { revision: i64, current: i64 },
    /// A change that the sending member lists as live (not compacted) was neither received nor found in the
    /// store.
    #[error("the change at revision {0} is missing")]
    Missing(Revision),
    /// The new content was refused, because the member can't use its tables.
    #[error("the new content has data that this version cannot read: {0}")]
    Tables(String),
    /// A staged record can't be read.
    #[error(transparent)]
    Staged(#[from] ReadError),
}

impl From<DiskError> for LoadError {
    fn from(error: DiskError) -> Self {
        LoadError::Files(error.into())
    }
}

impl LoadError {
    /// Whether changes of the new content are damaged or missing, so that another attempt would fail too.
    pub fn is_damage(&self) -> bool {
        matches!(self, LoadError::Files(OpenError::Damaged(_)) | LoadError::Missing(_) | LoadError::Staged(_))
    }

    /// Whether the load failed only for lack of disk space.
    pub fn is_disk_full(&self) -> bool {
        match self {
            LoadError::Files(OpenError::Disk(error)) => error.is_disk_full(),
            LoadError::Sync(error) => matches!(error, SyncError::NoSpace(_)),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_load_is_blamed_on_a_full_disk_only_for_lack_of_space() {
        let failed =
            |kind: io::ErrorKind| LoadError::from(DiskError::at("writing", Path::new("/kv"))(kind.into()));
        assert!(failed(io::ErrorKind::StorageFull).is_disk_full());
        assert!(failed(io::ErrorKind::QuotaExceeded).is_disk_full());

        assert!(!failed(io::ErrorKind::PermissionDenied).is_disk_full());
        assert!(!LoadError::Missing(Revision::new(2, 0)).is_disk_full());
    }
}
