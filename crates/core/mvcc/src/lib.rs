//! Multi-version concurrency control: revisions, key index, records and batches, range and history.
//!
//! Every modifying transaction gets the next *revision*. A key's values can be read at all revisions since
//! the last compaction. This crate contains the revisions of each key ([`KeyIndex`]), the encoding of changes
//! ([`record`], [`KvFields`]), and etcd's rules for reading and writing ([`View`], [`WriteTxn`]). It does no
//! I/O: the bytes of a revision come from a [`Values`], which the store implements.
//!
//! ```text
//!            Head (one owner, the apply loop)              View (any number, any thread)
//!    begin -> put / delete / range -> finish                 range, get, count, chunk
//!              |                |                                 |            |
//!        Batch |      KeyIndex  |        Mvcc (shared)   KeyIndex |     Values |
//!              v                v                                 v            v
//!         SealedBatch ---> Values (the store) ---> publish ---> visible
//! ```
//!
//! The apply loop owns the [`Head`]. It applies entries, seals their changes into a [`SealedBatch`], hands
//! that to the store, and then publishes the new revision. The index may contain newer revisions than the
//! published one. A [`View`] has a fixed revision and sees nothing newer. The index is locked for one
//! operation or one bounded slice of a walk, and never while a value is read.
//!
//! Invariants:
//! * revisions ascend: by one main revision per modifying transaction, by one sub revision per change in it;
//! * `compacted <= current`, and neither ever decreases;
//! * `Values` has the bytes of every revision in the index;
//! * a view at revision `r >= compacted` returns results that depend only on the history up to `r`.

mod batch;
mod buffered_crc;
mod cost;
mod digest;
mod hash;
mod head;
mod history;
mod index;
mod kv;
#[cfg(test)]
#[path = "../tests/mvcc/memory_values.rs"]
mod memory_values;
mod mvcc;
mod pieces;
mod range;
pub mod record;
mod sizes;
mod table;
mod values;

pub use batch::{Batch, Change, ChangeRef, SealedBatch};
pub use buffered_crc::BufferedCrc;
pub use digest::Digest;
pub use hash::{BUMP_ROW, HashKv, bump_row};
pub use head::{Head, Put, WriteTxn};
pub use history::History;
pub use index::{Cursor, IndexBuilder, KeyIndex, KeyMeta, KeyParts, RestoredChange};
pub use kv::{KvFields, KvRef, Malformed};
pub use mvcc::{CompactStep, Mvcc, View};
pub use pieces::Pieces;
pub use range::{RangeError, RangeOptions, RangeResult, SortOrder, SortTarget, sort_piece};
pub use sizes::GroupSize;
pub use table::{Table, TableChange};
pub use values::{ReadError, Values, Wait};
