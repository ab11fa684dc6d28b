//! The raft log on disk, in etcd's format.
//!
//! A member writes log entries, its term and vote, and its commit index here before it acts on them. After a
//! crash [`Wal::open`] returns at least everything that was synced. `docs/formats/wal.md` and
//! `docs/formats/snap.md` describe the formats and recovery. The modules:
//!
//! * `frame`: encodes and decodes records and the frames around them, without I/O;
//! * `segment`: reads one file through the buffer in `buffered`, finds the last intact record, and decides
//!   whether a torn write or damage follows;
//! * `replay`: computes the member's state from the records, and collects the log entries in `entries`;
//! * `log`: [`Wal`], the only part that writes segments;
//! * `snap`: [`SnapDir`], the snapshot files.
//!
//! One thread owns the [`Wal`]. That thread appends all pending records, syncs once, and only then sends the
//! messages that depend on the records:
//!
//! ```
//! # use std::{path::Path, sync::Arc};
//! # use proto::{raftpb, walpb};
//! use wal::{Options, Wal};
//!
//! let disk = Arc::new(sim_disk::SimDisk::new());
//! let dir = Path::new("/wal");
//! let mut wal = Wal::create(disk.clone(), dir, b"member 1", Options::default())?;
//! let entry = |index| raftpb::Entry { term: 1, index, ..Default::default() };
//! let state = raftpb::HardState { term: 1, vote: 1, commit: 0 };
//! wal.append(&[entry(1), entry(2)], Some(&state));
//! wal.append(&[entry(3)], None);
//! assert!(wal.sync()?.durable); // one write and one fdatasync for both
//! drop(wal);
//!
//! let (_, replay) = Wal::open(disk, dir, &walpb::Snapshot::default(), Options::default())?;
//! assert_eq!(replay.entries.len(), 3);
//! assert_eq!(replay.hard_state, state);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Guarantees: the next [`Wal::open`] returns everything that [`Wal::sync`] confirmed, or fails with the file
//! and offset of the damage. No file content makes this crate panic, or allocate more memory than the size of
//! the file. Reading a healthy log needs as much memory as its entries, or less with a [`DataLimit`].
//!
//! Deliberately missing: compression and encryption, because etcd's format has neither. Only a torn write at
//! the end is repaired, because any other repair needs data from other members.

mod buffered;
mod entries;
mod error;
mod frame;
mod log;
mod preparer;
mod replay;
mod segment;
mod snap;

pub use entries::DataLimit;
pub use error::{Damage, OpenError, WriteError};
pub use log::{Options, Synced, UnopenedWal, Wal};
pub use preparer::Preparer;
pub use replay::{Repaired, Replay};
pub use segment::first_index;
pub use snap::{Loaded, SnapDir, SnapFile, file_name as snap_file_name};
