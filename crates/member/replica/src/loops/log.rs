//! The log loop: owns the raft log on disk (WAL).
//!
//! The loop writes all queued appends with one write and one fdatasync, and reports them to the raft loop.
//! Messages that depend on an append are sent only after the sync.
//!
//! A snapshot from the leader arrives as part of an append. The loop writes the snapshot's file first, then
//! its WAL record, then the rest of the append. With a record but no file, the member could not start.

use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::Metrics;
use proto::{raftpb, walpb};
use tracing::warn;
use types::go;
use wal::{SnapDir, SnapFile, Wal, WriteError};

use super::Failure;
use super::apply::ApplyLoop;
use crate::loops::work::{LogWrite, MaintenanceTask};
use crate::queue::Queue;
use crate::replica::Replica;

/// The maintenance loop blocks once this many writes are queued. Appends ignore the limit, because their
/// entries are in memory anyway.
pub(crate) const WRITES_MAX: usize = 4096;

/// A sync that takes longer than this is logged, as in etcd.
const SLOW_FSYNC: Duration = Duration::from_secs(1);

/// The delay between saving a snapshot and removing old snapshot files. etcd has the same delay, and its
/// tools may still be reading the old files.
const PURGE_DELAY: Duration = Duration::from_secs(30);

pub(crate) struct LogLoop {
    pub replica: Arc<Replica>,
    pub queue: Arc<Queue<LogWrite>>,
    pub wal: Wal,
    /// The directory of raft snapshots.
    pub snaps: SnapDir,
    /// Whether a snapshot from the leader was written since old log files were last removed.
    pub has_received_snapshot: bool,
    /// Applies short batches on the log thread.
    pub apply: Arc<ApplyLoop>,
    pub maintenance: Arc<Queue<MaintenanceTask>>,
    pub failure: Failure,
}

fn warn_of_slow_disk(took: Duration) {
    if took > SLOW_FSYNC {
        warn!(
            took = %go::duration(took),
            "expected-duration" = %go::duration(SLOW_FSYNC),
            "slow fdatasync"
        );
    }
}

impl LogLoop {
    /// Runs until the queue is closed.
    pub(crate) fn run(mut self) {
        let mut writes = Vec::new();
        let mut is_segment_requested = true;
        // `purge` has the time at which old snapshot files are due for removal, and the last snapshot.
        let mut purge: Option<(Instant, raftpb::SnapshotMetadata)> = None;
        loop {
            let purge_at = purge.as_ref().map(|(at, _)| *at);
            let deadlines = [self.replica.raft.release_gathered(), purge_at];
            if !self.queue.drain(&mut writes, deadlines.into_iter().flatten().min()) {
                break;
            }
            if let Some((_, snapshot)) = purge.take_if(|(at, _)| *at <= Instant::now()) {
                self.remove_old_snapshots(&snapshot);
            }
            if writes.is_empty() {
                continue;
            }
            let (mut persisted, mut snapshot) = (None, None);
            let mut has_entries = false;
            let mut messages = Vec::new();
            for write in writes.drain(..) {
                match write {
                    LogWrite::Append(append) => {
                        if let Some(snapshot) = &append.snapshot {
                            failpoint::hit("raftBeforeSaveSnap");
                            if let Err(error) = save_snapshot(&self.snaps, snapshot, &self.replica.metrics) {
                                self.failure.report("cannot write the leader's snapshot", error);
                                return self.queue.close();
                            }
                            failpoint::hit("raftAfterSaveSnap");
                            self.has_received_snapshot = true;
                        }
                        if let Some(metadata) = append.snapshot.and_then(|snapshot| snapshot.metadata) {
                            failpoint::hit("raftBeforeWALSaveSnaphot");
                            self.record_snapshot(&metadata);
                        }
                        has_entries |= !append.entries.is_empty();
                        self.wal.append(&append.entries, append.hard_state.as_ref());
                        persisted = Some(append.number);
                        messages.extend(append.send_after);
                    }
                    LogWrite::Snapshot(metadata) => {
                        self.record_snapshot(&metadata);
                        snapshot = Some(metadata);
                    }
                }
            }
            let started = Instant::now();
            if let Err(error) = self.sync(started) {
                self.failure.report("cannot write the raft log", error);
                return self.queue.close();
            }
            self.replica.peers.send(messages);
            if let Some(number) = persisted {
                self.replica.raft.persisted(number, has_entries);
                self.apply.apply_here();
            }
            match self.replica.log_preparer.is_ready() {
                true => is_segment_requested = false,
                false if !is_segment_requested => {
                    is_segment_requested = true;
                    self.maintenance.push_unbounded(MaintenanceTask::PrepareLog);
                }
                false => {}
            }
            if let Some(snapshot) = snapshot {
                self.remove_old_segments(&snapshot);
                let at = purge.map_or(started + PURGE_DELAY, |(at, _)| at);
                purge = Some((at, snapshot));
            }
        }
        if let Err(error) = self.sync(Instant::now()) {
            self.failure.report("cannot write the raft log", error);
        }
    }

    fn sync(&mut self, started: Instant) -> Result<(), WriteError> {
        failpoint::hit("raftBeforeSave");
        failpoint::hit("walBeforeSync");
        let synced = self.wal.sync()?;
        failpoint::hit("walAfterSync");
        failpoint::hit("raftAfterSave");
        let took = started.elapsed();
        self.replica.status.loop_times.add_fsync(took);
        self.replica.status.add_logged_bytes(synced.bytes);
        let metrics = &self.replica.metrics;
        metrics.disk_wal_write_bytes_total.add(synced.bytes as i64);
        // One system call writes and syncs most appends, so `took` serves as both the write and the fsync
        // duration.
        if synced.bytes > 0 {
            metrics.disk_wal_write_duration_seconds.observe_duration(took);
        }
        if synced.durable {
            metrics.disk_wal_fsync_duration_seconds.observe_duration(took);
            metrics.log_syncs.observe(took);
            warn_of_slow_disk(took);
        }
        Ok(())
    }

    /// Removes the log segments that `snapshot` makes unnecessary. The snapshot's WAL record must be durable,
    /// or a crash could leave the member with nothing to start from.
    fn remove_old_segments(&mut self, snapshot: &raftpb::SnapshotMetadata) {
        match self.wal.release_to(snapshot.index) {
            Ok(0) => {}
            Ok(_) => self.maintenance.push_unbounded(MaintenanceTask::FreeLogFiles),
            Err(error) => {
                warn!(%error, "failed to remove old log files; will try again");
            }
        }
        // As in etcd, this failpoint is hit only after a snapshot from the leader.
        if std::mem::take(&mut self.has_received_snapshot) {
            failpoint::hit("raftAfterWALRelease");
        }
    }

    /// Removes snapshot files older than `snapshot`, beyond `--max-snapshots`. The WAL record of `snapshot`
    /// must be durable.
    fn remove_old_snapshots(&self, snapshot: &raftpb::SnapshotMetadata) {
        if let Some(kept) = self.replica.config.max_snapshots
            && let Err(error) = self.snaps.purge(snapshot, kept)
        {
            warn!(%error, "failed to remove old snapshot files");
        }
    }

    /// Adds a WAL record for a snapshot whose file is saved.
    fn record_snapshot(&mut self, snapshot: &raftpb::SnapshotMetadata) {
        self.wal.save_snapshot(&walpb::Snapshot {
            index: snapshot.index,
            term: snapshot.term,
            conf_state: snapshot.conf_state.clone(),
        });
    }
}

/// Writes the file of a raft snapshot, and records how long that takes.
pub(super) fn save_snapshot(
    snaps: &SnapDir,
    snapshot: &raftpb::Snapshot,
    metrics: &Metrics,
) -> std::io::Result<()> {
    let began = Instant::now();
    let file = SnapFile::new(snapshot);
    metrics.debugging_snap_save_marshalling_duration_seconds.observe_duration(began.elapsed());
    let encoded = Instant::now();
    snaps.write(&file)?;
    metrics.snap_fsync_duration_seconds.observe_duration(encoded.elapsed());
    metrics.debugging_snap_save_total_duration_seconds.observe_duration(began.elapsed());
    Ok(())
}
