//! Writes to the raft log, and acknowledges what is durable.

use std::io;

use consensus::Append;
use proto::raftpb::{Message, Snapshot, SnapshotMetadata};
use proto::walpb;
use wal::{Synced, Wal, WriteError};

/// An item in the log loop's queue.
pub enum LogWrite {
    /// Write this append to the WAL, and then report it to the raft loop as durable.
    Append(Append),
    /// This member has saved a raft snapshot. Record the snapshot in the WAL, and then remove the files that
    /// it makes obsolete.
    Snapshot(SnapshotMetadata),
}

/// Why a group could not be written. Nothing in the group was acknowledged, and the member must stop.
#[derive(Debug)]
pub enum LogError {
    /// The file of a snapshot from the leader could not be written.
    Snapshot(io::Error),
    Wal(WriteError),
}

/// The operations of the log loop that [`write_group`] calls.
pub trait LogDriver {
    fn wal(&mut self) -> &mut Wal;

    /// Writes and syncs the file of a snapshot from the leader.
    fn save_snapshot_file(&mut self, snapshot: &Snapshot) -> io::Result<()>;

    /// Announces that the group is about to be written to the disk.
    fn sync_begins(&mut self);

    /// Announces that the write has succeeded.
    fn sync_ended(&mut self, synced: Synced);

    /// Sends the messages that depend on the group, such as votes and acknowledgements.
    fn send(&mut self, messages: Vec<Message>);

    /// Tells raft that all appends up to `number` are durable. `has_entries` says whether any append of the
    /// group had entries.
    fn report_persisted(&mut self, number: u64, has_entries: bool);
}

/// Makes a group of writes durable with one write and one sync, and then acknowledges its appends.
///
/// Returns the last [`LogWrite::Snapshot`] of the group. Its record is durable now, so the caller may remove
/// the log segments and the snapshot files that it replaces.
pub fn write_group(
    driver: &mut impl LogDriver,
    writes: impl IntoIterator<Item = LogWrite>,
) -> Result<Option<SnapshotMetadata>, LogError> {
    let mut messages = Vec::new();
    let mut last_append = None;
    let mut has_entries = false;
    let mut own_snapshot = None;
    for write in writes {
        match write {
            LogWrite::Append(append) => {
                if let Some(snapshot) = &append.snapshot {
                    add_leaders_snapshot(driver, snapshot).map_err(LogError::Snapshot)?;
                }
                driver.wal().append(&append.entries, append.hard_state.as_ref());
                has_entries |= !append.entries.is_empty();
                last_append = Some(append.number);
                messages.extend(append.send_after);
            }
            LogWrite::Snapshot(metadata) => {
                record_snapshot(driver.wal(), &metadata);
                own_snapshot = Some(metadata);
            }
        }
    }

    sync(driver).map_err(LogError::Wal)?;

    // Only now may other members and raft rely on the writes.
    driver.send(messages);
    if let Some(number) = last_append {
        driver.report_persisted(number, has_entries);
    }
    Ok(own_snapshot)
}

/// The record in the log is what puts a snapshot into effect, so the snapshot's file has to be durable first.
fn add_leaders_snapshot(driver: &mut impl LogDriver, snapshot: &Snapshot) -> io::Result<()> {
    failpoint::hit("raftBeforeSaveSnap");
    driver.save_snapshot_file(snapshot)?;
    failpoint::hit("raftAfterSaveSnap");

    if let Some(metadata) = &snapshot.metadata {
        failpoint::hit("raftBeforeWALSaveSnaphot");
        record_snapshot(driver.wal(), metadata);
    }
    Ok(())
}

fn record_snapshot(wal: &mut Wal, snapshot: &SnapshotMetadata) {
    wal.save_snapshot(&walpb::Snapshot {
        index: snapshot.index,
        term: snapshot.term,
        conf_state: snapshot.conf_state.clone(),
    });
}

fn sync(driver: &mut impl LogDriver) -> Result<(), WriteError> {
    driver.sync_begins();
    failpoint::hit("raftBeforeSave");
    failpoint::hit("walBeforeSync");
    let synced = driver.wal().sync()?;
    failpoint::hit("walAfterSync");
    failpoint::hit("raftAfterSave");
    driver.sync_ended(synced);
    Ok(())
}
