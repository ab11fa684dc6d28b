//! Errors of opening and writing a log.

use std::io;

use types::advice::REPLACE_MEMBER;
use types::{Index, Term};

/// Why a log cannot be opened. The member must not start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot read the log: {file}: {source}")]
    Io { file: String, source: io::Error },
    /// The log is missing, or starts after the snapshot index.
    #[error(
        "no segment of the log in {dir} begins at or before index {index}: a segment or a snapshot file is \
         missing. {REPLACE_MEMBER}"
    )]
    Missing {
        dir: String,
        /// The snapshot's index.
        index: Index,
    },
    #[error("{file} is locked: another process is using this data directory; stop it first")]
    Locked { file: String },
    /// The log has no record of the snapshot that the member starts from.
    #[error(
        "the log has no record of the snapshot at index {index}, term {term}: log and snapshot files do not \
         belong together; put the matching files back if you have them. {REPLACE_MEMBER}"
    )]
    NoSnapshot {
        /// The snapshot's index.
        index: Index,
        /// The snapshot's term.
        term: Term,
    },
    /// Data that was once synced has been corrupted since.
    #[error(
        "{file} is damaged at offset {offset}: {what}; entries that this member acknowledged may be lost, so \
         it must not continue with this log. {REPLACE_MEMBER}"
    )]
    Damaged {
        file: String,
        /// Offset in bytes of the first record that is damaged.
        offset: u64,
        what: Damage,
    },
}

/// The kinds of damage to a log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The padding bits in the record's length do not match its size.
    #[error("the length of the record is malformed")]
    Length,
    #[error("the record extends past the end of the file")]
    PastEnd,
    /// The record or its data cannot be decoded, or has values that no writer produces.
    #[error("the record is malformed")]
    Malformed,
    #[error("checksum mismatch: expected {found:08x}, computed {computed:08x}")]
    Checksum { found: u32, computed: u32 },
    /// Data follows the end of the records, and a torn write cannot be the cause.
    #[error("there is a gap between records")]
    Hole,
    /// A segment does not begin with a checksum record and a metadata record.
    #[error("the segment's header is missing")]
    Header,
    /// Segments of different members or clusters are mixed.
    #[error("the metadata differs from that of the segments before")]
    Metadata,
    #[error("entry {index} exists, but the one before it is missing")]
    Gap {
        /// The first entry after the gap.
        index: Index,
    },
    /// A term decreased, which must never happen between entries or between hard states.
    #[error("the term decreases from {from} to {to}")]
    Term { from: Term, to: Term },
    #[error("the log ends at entry {last}, but entries up to {commit} are committed")]
    Commit { commit: Index, last: Index },
}

/// Why a write to the log failed. After a failure, only the data that an earlier
/// [`Wal::sync`](crate::Wal::sync) confirmed is durable.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The disk returned an error. Only the first failure is reported this way; the process must then exit
    /// and recover at its restart.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// An earlier write failed, and the log accepts no more.
    #[error("an earlier write failed; no more writes are accepted")]
    Stopped,
}
