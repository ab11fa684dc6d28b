//! Sends a snapshot with its data to a follower that lags too far.
//!
//! Some followers get the changes that they lack, with crate [`state_transfer`]. The connection may break in
//! the middle, and the next transfer continues.
//!
//! Others get the bbolt file that crate [`snapshot_db`] makes of the sender's store, as members of etcd do.
//! It stays in memory until it arrives, all or nothing.
//!
//! The receiver saves the data beside its store and loads it, as in production. Only the connection is
//! simulated.

use std::io::IoSlice;

use bytes::Bytes;
use data_dir::Installer;
use parking_lot::Mutex;
use proto::raftpb::{Message, Snapshot, SnapshotMetadata};
use snapshot_db::{Export, v2store};
use state_transfer::{Received, TransferRefusal, TransferSource};
use store::Store;

use crate::process::{ProcessError, failed};

/// A snapshot and its data.
pub(crate) struct Image {
    /// The index, the configuration and the members.
    pub snapshot: Snapshot,
    pieces: Vec<Bytes>,
    /// Set if the follower gets changes instead of the pieces.
    source: Option<Mutex<TransferSource>>,
}

/// The form in which a snapshot was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    Database,
    Changes,
    /// The connection broke after some of the changes.
    Interrupted,
}

pub(crate) fn metadata(snapshot: &Snapshot) -> SnapshotMetadata {
    snapshot.metadata.clone().unwrap_or_default()
}

/// Makes a snapshot of a store. `finished` is the compact revision up to which history is removed.
pub(crate) fn take(store: &Store, finished: i64, part_bytes: usize) -> Result<Image, ProcessError> {
    let snapshot = store.snapshot().map_err(failed("freezing the store"))?;
    let described = v2store::raft_snapshot(&snapshot).map_err(failed("listing the members"))?;
    let commit = snapshot.commit();
    // The list of live changes must not have any that the compaction still drops.
    let is_compacted = finished == commit.compact_revision;
    let source = (is_compacted && commit.applied_index % 4 > 0).then(|| store.snapshot());
    let source = source.transpose().map_err(failed("freezing the store"))?;
    let source = source.map(|state| Mutex::new(TransferSource::new(state).with_part_bytes(part_bytes)));
    let mut pieces = Vec::new();
    let written = Export::new(snapshot, finished).write(|piece| {
        pieces.push(piece);
        true
    });
    written.map_err(failed("reading a state"))?;
    Ok(Image { snapshot: described, pieces, source })
}

/// Saves a received snapshot durably. `message` is the one that raft gets.
pub(crate) fn receive(
    installer: &Installer,
    image: &Image,
    message: &Message,
    store: &Store,
) -> Result<Arrival, ProcessError> {
    let index = metadata(&image.snapshot).index;
    if let Some(source) = &image.source {
        let parts_max = if index % 4 == 1 { 2 } else { usize::MAX };
        match receive_changes(&installer.received, &mut source.lock(), message, store, parts_max) {
            Ok(arrival) => return Ok(arrival),
            Err(TransferRefusal::NeedsDatabase(_)) => {}
            Err(error @ TransferRefusal::OtherLineage(_)) => {
                return Err(ProcessError::Other(error.to_string()));
            }
            Err(TransferRefusal::Failed(reason)) => return Err(failed("receiving changes")(reason)),
        }
    }
    let file = snapshot_db::received(&installer.snap_dir, index);
    let pieces: Vec<IoSlice<'_>> = image.pieces.iter().map(|piece| IoSlice::new(piece)).collect();
    disk::replace_file(&*installer.disk, &file, &pieces).map_err(failed("receiving a state"))?;
    Ok(Arrival::Database)
}

fn receive_changes(
    received: &Received,
    source: &mut TransferSource,
    message: &Message,
    store: &Store,
    parts_max: usize,
) -> Result<Arrival, TransferRefusal> {
    let mut position = received.handle(store, Bytes::new())?.position;
    let mut parts = 0;
    while let Some(part) = source.part(position).transpose() {
        let Some(part) = part.ok().filter(|_| parts < parts_max) else {
            return Ok(Arrival::Interrupted);
        };
        position = received.handle(store, part)?.position;
        parts += 1;
    }
    // Without a comparison of the contents, the follower reads none of its changes again.
    let compares = source.snapshot().commit().applied_index.is_multiple_of(3);
    let end = compares.then(|| source.end_with_contents(message.clone()).ok()).flatten();
    received.handle(store, end.unwrap_or_else(|| source.end(message.clone())))?;
    Ok(Arrival::Changes)
}
