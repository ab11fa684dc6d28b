//! The durable MVCC store: append-only segments, the newest batches in memory, and rewriting of segments
//! instead of defragmentation.
//!
//! ```text
//!  apply loop            store thread                        maintenance
//!  append(batch)         sync_step()                         mark_dead(revs), rewrite_step(budget)
//!      |                     |                                   |
//!      v                     v                                   v
//!  +--------+  write,   +---------+  full: seal   +----------------------+
//!  |  tail  |---------->|  open   |-------------->|   sealed segments    |<-- merge the half-dead
//!  | memory |  fsync    | segment |  + checkpoint | revision -> offset   |    into a new one
//!  +--------+           +---------+               +----------------------+
//!      ^                     ^                               ^
//!      +---------------------+------- get_many, scan, snapshot
//! ```
//!
//! The key index (crate `mvcc`) maps a key to the revision of its value. This crate maps a revision to its
//! bytes in a file, and rebuilds both maps after a restart. A batch can be read as soon as it is appended,
//! and is durable after the next sync. A crash in between loses nothing, because the raft log keeps all
//! entries after [`Store::synced`]. `docs/formats/store.md` describes the files and recovery.
//!
//! Invariants:
//! * a batch and its applied index are in the same commit, and only complete commits count;
//! * the revision ranges of the segments are disjoint and ascend; a revision is in exactly one of them;
//! * batches are written uncompressed; only rewriting compresses records;
//! * sealed segments never change: rewriting creates a new file, and readers of the old one continue with it;
//! * a damaged record is never returned; a verified copy from another member may take its place (`repair`);
//! * the manifest names only files that are durable with all their content;
//! * a rewrite drops a record only after the compaction that made the record obsolete is durable, and never
//!   while the archive needs the record (`hold`).
//!
//! There are two locks. The *state* lock protects what is in memory: the list of segments, their changes, and
//! the newest batches. It is never held during I/O. The *writer* lock protects the files and is held for one
//! step of syncing or rewriting. The state lock may be taken while the writer lock is held, never the other
//! way round. Readers take only the state lock, for a binary search or to clone an `Arc`.
//!
//! Deliberately missing: background threads. The server calls the steps, in the order of [`Maintenance`].
//! Only recovery and loads use a second thread, to read files ahead of the index and to compress.

mod batch_compressor;
mod compression;
mod disk_space;
mod error;
mod excerpt;
mod extend;
mod files;
mod hold;
mod index_checkpoint;
mod index_schedule;
mod index_writer;
mod known_damage;
mod leftovers;
mod live_revisions;
mod load;
mod lz4;
mod maintenance;
mod needed_files;
mod offsets;
mod read;
mod read_cache;
mod recovery;
mod renamed_segments;
mod repair;
mod replay;
mod revision_index;
mod rewrite;
mod rewrite_plan;
mod room;
mod segment;
mod segment_keys;
mod snapshot;
mod staged_segment;
mod staging;
mod state;
mod store;
mod tail;
mod verify;
mod writer;

pub use error::{Damage, DiskError, LoadError, OpenError, RewriteError, StageError, SyncError};
pub use excerpt::Excerpt;
pub use hold::HeldRow;
pub use load::{Adopted, Load, Loaded};
pub use maintenance::{Findings, Intervals, Maintenance, Pace, Worker};
pub use needed_files::NeededFile;
pub use recovery::{Cut, IntactPart, Recovered, UnopenedStore};
pub use repair::{Copies, LostChange, Repair};
pub use rewrite::Rewriting;
pub use room::Admission;
pub use snapshot::{ChangeSize, Changes, Snapshot};
pub use staging::Staging;
pub use store::{Backlog, Options, Store, Tables};
pub use verify::Verified;
