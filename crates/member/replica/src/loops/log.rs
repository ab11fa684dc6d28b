//! The log loop: owns the raft log on disk (WAL).
//!
//! The loop writes all queued appends with one write and one fdatasync, and reports them to the raft loop.
//! Messages that depend on an append are sent only after the sync.
//!
//! A snapshot from the leader arrives as part of an append. The loop writes the snapshot's file first, then
//! its WAL record, then the rest of the append. The record is what puts the snapshot into effect.

use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::Metrics;
use proto::{raftpb, walpb};
use tracing::warn;
use types::go;
use wal::{SnapDir, SnapFile, Wal, WriteError};

use super::Failure;
use super::apply::ApplyLoop;
use crate::loops::work::{Committed, LogWrite, MaintenanceTask};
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

/// The free disk space is checked this often, and also after each new segment and each snapshot. The timer is
/// needed because alarm NOSPACE stops the writes that lead to those.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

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

/// The remaining work for a group of writes once they are durable.
#[derive(Default)]
struct AfterSync {
    /// The messages that depend on the appends, such as votes and acknowledgements.
    messages: Vec<raftpb::Message>,
    /// The sequence number of the last append.
    last_append: Option<u64>,
    has_entries: bool,
    /// The last snapshot that this member has taken itself.
    snapshot: Option<raftpb::SnapshotMetadata>,
}

/// A scheduled removal of the snapshot files that are older than `snapshot`.
struct Purge {
    due: Instant,
    snapshot: raftpb::SnapshotMetadata,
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
        let mut purge: Option<Purge> = None;
        let mut space_check_at = Instant::now() + SPACE_CHECK_INTERVAL;

        loop {
            // Wait for writes. This thread is also the timer of the group commit and of the housekeeping.
            let purge_at = purge.as_ref().map(|purge| purge.due);
            let deadlines = [self.replica.raft.release_gathered(), purge_at, Some(space_check_at)];
            if !self.queue.drain(&mut writes, deadlines.into_iter().flatten().min()) {
                break;
            }
            if let Some(purge) = purge.take_if(|purge| purge.due <= Instant::now()) {
                self.remove_old_snapshots(&purge.snapshot);
            }
            if space_check_at <= Instant::now() {
                self.free_space_if_nearly_full();
                space_check_at = Instant::now() + SPACE_CHECK_INTERVAL;
            }
            if writes.is_empty() {
                continue;
            }

            // All writes that have queued up share one sync.
            let mut after_sync = AfterSync::default();
            for write in writes.drain(..) {
                if let Err(error) = self.add(write, &mut after_sync) {
                    self.failure.report("cannot write the leader's snapshot", error);
                    return self.queue.close();
                }
            }
            let sequence_before = self.wal.last_sequence();
            let started = Instant::now();
            if let Err(error) = self.sync(started) {
                self.failure.report("cannot write the raft log", error);
                return self.queue.close();
            }

            // Only now may other members and raft rely on the writes.
            self.replica.peers.send(after_sync.messages);
            if let Some(number) = after_sync.last_append {
                self.replica.raft.persisted(number, after_sync.has_entries);
                self.apply.apply_here();
            }

            // When the log has taken the prepared segment, request the next one, but only once.
            if self.replica.log_preparer.is_ready() {
                is_segment_requested = false;
            } else if !is_segment_requested {
                is_segment_requested = true;
                self.maintenance.push_unbounded(MaintenanceTask::PrepareLog);
            }

            if self.wal.last_sequence() != sequence_before || after_sync.snapshot.is_some() {
                space_check_at = started;
            }

            // A further snapshot does not postpone the purge, or frequent snapshots would prevent it.
            if let Some(snapshot) = after_sync.snapshot {
                self.remove_old_segments(&snapshot);
                let due = purge.map_or(started + PURGE_DELAY, |purge| purge.due);
                purge = Some(Purge { due, snapshot });
            }
        }

        if let Err(error) = self.sync(Instant::now()) {
            self.failure.report("cannot write the raft log", error);
        }
    }

    /// Adds a write to the log's buffer. Fails only if the file of a snapshot from the leader can't be
    /// written.
    fn add(&mut self, write: LogWrite, after_sync: &mut AfterSync) -> std::io::Result<()> {
        match write {
            LogWrite::Append(append) => {
                if let Some(snapshot) = &append.snapshot {
                    failpoint::hit("raftBeforeSaveSnap");
                    save_snapshot(&self.snaps, snapshot, &self.replica.metrics)?;
                    failpoint::hit("raftAfterSaveSnap");
                    self.has_received_snapshot = true;
                }
                if let Some(metadata) = append.snapshot.and_then(|snapshot| snapshot.metadata) {
                    failpoint::hit("raftBeforeWALSaveSnaphot");
                    self.record_snapshot(&metadata);
                }

                after_sync.has_entries |= !append.entries.is_empty();
                self.wal.append(&append.entries, append.hard_state.as_ref());
                after_sync.last_append = Some(append.number);
                after_sync.messages.extend(append.send_after);
            }
            LogWrite::Snapshot(metadata) => {
                self.record_snapshot(&metadata);
                after_sync.snapshot = Some(metadata);
            }
        }
        Ok(())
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
        let removed = self.wal.release_to(snapshot.index);
        self.free_removed_segments(removed);

        // As in etcd, this failpoint is hit only after a snapshot from the leader.
        if std::mem::take(&mut self.has_received_snapshot) {
            failpoint::hit("raftAfterWALRelease");
        }
    }

    /// On a nearly full disk, removes all segments that the member does not need, and asks for a snapshot if
    /// that would make more of them unnecessary.
    fn free_space_if_nearly_full(&mut self) {
        // A member that has lost files leaves the remaining ones as they are, so that its data can be saved.
        let has_lost_files = self.replica.status.file_loss.is_found();
        if has_lost_files || !self.replica.store.is_below_reserve(self.wal.free_bytes()) {
            return;
        }

        let removed = self.wal.remove_all_released();
        self.free_removed_segments(removed);
        if let Some(index) = self.wal.snapshot_that_frees_segments() {
            self.replica.raft.pass_to_apply_loop(Committed::SnapshotWanted(index));
        }
    }

    /// Has the maintenance loop free the space of segments. `removed` is the result of their removal.
    fn free_removed_segments(&self, removed: std::io::Result<usize>) {
        match removed {
            Ok(0) => {}
            Ok(_) => self.maintenance.push_unbounded(MaintenanceTask::FreeLogFiles),
            Err(error) => {
                warn!(%error, "failed to remove old log files; will try again");
            }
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
