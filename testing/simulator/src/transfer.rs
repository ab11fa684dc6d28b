//! Sends a snapshot with its data to a follower that lags too far.
//!
//! Some followers get the changes that they lack, with crate [`state_transfer`]. The connection may break in
//! the middle, and the next transfer continues.
//!
//! Others get the bbolt file that crate [`snapshot_db`] makes of the sender's store, as members of etcd do. It
//! stays in memory until it arrives, all or nothing.
//!
//! The receiver saves the data beside its store and loads it, as in production. Only the connection is
//! simulated.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::Disk;
use mvcc::Mvcc;
use parking_lot::Mutex;
use proto::raftpb::{Message, Snapshot, SnapshotMetadata};
use proto::storepb::Commit;
use snapshot_db::{Export, LogPosition, v2store};
use state_transfer::{Received, Refusal, Source};
use store::{Store, Tables};

use crate::process::{MEMBER, ProcessError, failed};

/// A snapshot and its data.
pub struct Image {
    /// The index, the configuration and the members.
    pub snapshot: Snapshot,
    pieces: Vec<Bytes>,
    /// Set if the follower gets changes instead of the pieces.
    source: Option<Mutex<Source>>,
}

/// Size of a part of the changes. The stores are small.
const PART_BYTES: usize = 400;

/// The form in which a snapshot was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    Database,
    Changes,
    /// The connection broke after some of the changes.
    Interrupted,
}

/// The directory of the store.
pub fn store_dir() -> PathBuf {
    Path::new(MEMBER).join("kv")
}

/// The changes that a member has received from others.
pub fn received(disk: &Arc<dyn Disk>) -> Received {
    Received::new(disk.clone(), &store_dir())
}

/// The directory of the snapshot files.
pub fn snap_dir() -> PathBuf {
    Path::new(MEMBER).join("snap")
}

pub fn metadata(snapshot: &Snapshot) -> SnapshotMetadata {
    snapshot.metadata.clone().unwrap_or_default()
}

/// Makes a snapshot of a store. `finished` is the compact revision up to which history is removed.
pub fn take(store: &Store, finished: i64) -> Result<Image, ProcessError> {
    let snapshot = store.snapshot().map_err(failed("freezing the store"))?;
    let commit = snapshot.commit();
    let metadata = SnapshotMetadata {
        conf_state: commit.conf_state.clone(),
        index: commit.applied_index,
        term: commit.term,
    };
    let members = v2store::of_tables(snapshot.tables()).map_err(failed("listing the members"))?;
    // The list of live changes must not have any that the compaction still drops.
    let is_compacted = finished == commit.compact_revision;
    let source = (is_compacted && commit.applied_index % 4 > 0).then(|| store.snapshot());
    let source = source.transpose().map_err(failed("freezing the store"))?;
    let compresses = commit.applied_index % 4 > 1;
    let source = source.map(|state| Mutex::new(Source::new(state, compresses).with_part_bytes(PART_BYTES)));
    let mut pieces = Vec::new();
    let written = Export::new(snapshot, finished).write(|piece| {
        pieces.push(piece);
        true
    });
    written.map_err(failed("reading a state"))?;
    let snapshot = Snapshot {
        data: Some(members.into()),
        metadata: Some(metadata),
    };
    Ok(Image {
        snapshot,
        pieces,
        source,
    })
}

/// Saves a received snapshot durably. `message` is the one that raft gets.
pub fn receive(
    disk: &Arc<dyn Disk>,
    image: &Image,
    message: &Message,
    store: &Store,
) -> Result<Arrival, ProcessError> {
    let index = metadata(&image.snapshot).index;
    if let Some(source) = &image.source {
        let parts_max = if index % 4 == 1 { 2 } else { usize::MAX };
        match receive_changes(disk, &mut source.lock(), message, store, parts_max) {
            Ok(arrival) => return Ok(arrival),
            Err(Refusal::NeedsDatabase(_)) => {}
            Err(error @ Refusal::OtherHistory(_)) => return Err(ProcessError(error.to_string())),
            Err(Refusal::Failed(reason)) => {
                let is_full =
                    reason.contains(&std::io::Error::from(std::io::ErrorKind::StorageFull).to_string());
                let kind = if is_full { "StorageFull" } else { "failed" };
                return Err(ProcessError(format!("receiving changes: {kind}: {reason}")));
            }
        }
    }
    let file = snapshot_db::received(&snap_dir(), index);
    let pieces: Vec<IoSlice<'_>> = image.pieces.iter().map(|piece| IoSlice::new(piece)).collect();
    disk::replace_file(&**disk, &file, &pieces).map_err(failed("receiving a state"))?;
    Ok(Arrival::Database)
}

fn receive_changes(
    disk: &Arc<dyn Disk>,
    source: &mut Source,
    message: &Message,
    store: &Store,
    parts_max: usize,
) -> Result<Arrival, Refusal> {
    let received = received(disk);
    let mut position = received.handle(store, Bytes::new())?.position;
    let mut parts = 0;
    while let Ok(Some(part)) = source.part(position) {
        if parts == parts_max {
            return Ok(Arrival::Interrupted);
        }
        position = received.handle(store, part)?.position;
        parts += 1;
    }
    let end = source.end_with_contents(message.clone());
    received.handle(store, end.unwrap_or_else(|_| source.end(message.clone())))?;
    Ok(Arrival::Changes)
}

/// Loads a received snapshot into the store.
pub fn load(
    disk: &Arc<dyn Disk>,
    snapshot: &Snapshot,
    store: &Store,
    mvcc: &Mvcc,
) -> Result<(Commit, Tables), ProcessError> {
    let SnapshotMetadata {
        conf_state,
        index,
        term,
    } = metadata(snapshot);
    let position = LogPosition {
        index: Some(index),
        term: Some(term),
        conf_state,
        v2_members: v2store::members(snapshot.data.as_deref().unwrap_or_default()),
    };
    let file = snapshot_db::received(&snap_dir(), index);
    let has_database = disk.exists(&file).map_err(failed("looking for a state"))?;
    let loaded = match has_database {
        true => snapshot_db::load(&**disk, &file, &position, store).map_err(failed("loading a state"))?,
        false => received(disk)
            .load(index, store, mvcc)
            .map_err(failed("loading changes"))?,
    };
    let commit = loaded.commit().clone();
    let tables = loaded.adopt(mvcc).map_err(failed("adopting a state"))?;
    Ok((commit, tables))
}

/// Removes the received snapshots up to this index, which are installed or outdated.
pub fn clear(disk: &Arc<dyn Disk>, upto: u64, store: &Store) -> Result<(), ProcessError> {
    let removed = snapshot_db::remove_received(&**disk, &snap_dir(), upto);
    let removed = removed.and_then(|()| received(disk).remove_installed(store));
    removed.map_err(failed("removing installed states"))
}
