//! The log loop: owns the raft log on disk (WAL).
//!
//! The loop passes all queued writes to [`write_order::write_group`], which syncs them together and decides
//! when they are acknowledged. Afterwards, the loop removes the files that a snapshot has made obsolete.

use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics::Metrics;
use proto::raftpb;
use tracing::warn;
use types::go;
use wal::{SnapDir, SnapFile, Synced, Wal};
use write_order::{LogDriver, LogError, write_group};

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
    /// The raft snapshot from which the member has started.
    pub first_snapshot: raftpb::SnapshotMetadata,
    /// Whether a snapshot from the leader was written since old log files were last removed.
    pub has_received_snapshot: bool,
    /// When the current or the last sync began.
    pub sync_began: Instant,
    /// Applies short batches on the log thread.
    pub apply: Arc<ApplyLoop>,
    pub maintenance: Arc<Queue<MaintenanceTask>>,
    pub failure: Failure,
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
        let mut needs_next_segment = false;
        // A start only reserves the next segment. Filling it waits until the log is about to need it, because
        // a quiet member may be restarted many times before that.
        let mut has_prepared = false;
        let mut purge: Option<Purge> = None;
        let mut space_check_at = Instant::now() + SPACE_CHECK_INTERVAL;

        // The previous process may have stopped before its purge was due.
        self.remove_old_snapshots(&self.first_snapshot);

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
                // On a small disk, the next segment has to take the space of the previous one. Otherwise it
                // would take the store's reserve, which raises alarm NOSPACE.
                let waits_for_snapshot = self.free_space_if_nearly_full();
                needs_next_segment |= !has_prepared && self.wal.is_segment_half_full();
                if needs_next_segment && !waits_for_snapshot {
                    (needs_next_segment, has_prepared) = (false, true);
                    self.maintenance.push_unbounded(MaintenanceTask::PrepareLog);
                }
                space_check_at = Instant::now() + SPACE_CHECK_INTERVAL;
            }
            if writes.is_empty() {
                continue;
            }

            // All writes that have queued up share one sync.
            let sequence_before = self.wal.last_sequence();
            let recorded = match write_group(&mut self, writes.drain(..)) {
                Ok(recorded) => recorded,
                Err(error) => return self.fail(error),
            };

            let has_new_segment = self.wal.last_sequence() != sequence_before;
            needs_next_segment |= has_new_segment;
            if has_new_segment || recorded.is_some() {
                space_check_at = self.sync_began;
            }

            // A further snapshot does not postpone the purge, or frequent snapshots would prevent it.
            if let Some(snapshot) = recorded {
                self.remove_old_segments(&snapshot);
                let due = purge.map_or(self.sync_began + PURGE_DELAY, |purge| purge.due);
                purge = Some(Purge { due, snapshot });
            }
        }

        if let Err(error) = write_group(&mut self, []) {
            self.fail(error);
        }
    }

    fn fail(&self, error: LogError) {
        match error {
            LogError::Snapshot(error) => self.failure.report("cannot write the leader's snapshot", error),
            LogError::Wal(error) => self.failure.report("cannot write the raft log", error),
        }
        self.queue.close();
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
    /// that would make more of them unnecessary. Returns whether it has asked for one.
    fn free_space_if_nearly_full(&mut self) -> bool {
        // A member that has lost files leaves the remaining ones as they are, so that its data can be saved.
        let has_lost_files = self.replica.status.file_loss.is_found();
        let free_bytes = self.wal.measure_free_bytes();
        if has_lost_files || !self.replica.store.is_below_reserve(free_bytes) {
            return false;
        }

        let removed = self.wal.remove_all_released();
        self.free_removed_segments(removed);
        let Some(index) = self.wal.snapshot_that_frees_segments() else { return false };
        self.replica.raft.pass_to_apply_loop(Committed::SnapshotWanted(index));
        true
    }

    /// Asks the maintenance loop to free the space of removed segments. `removed` is the result of the
    /// removal.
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
}

impl LogDriver for LogLoop {
    fn wal(&mut self) -> &mut Wal {
        &mut self.wal
    }

    fn save_snapshot_file(&mut self, snapshot: &raftpb::Snapshot) -> std::io::Result<()> {
        self.has_received_snapshot = true;
        save_snapshot(&self.snaps, snapshot, &self.replica.metrics)
    }

    fn sync_begins(&mut self) {
        self.sync_began = Instant::now();
    }

    fn sync_ended(&mut self, synced: Synced) {
        let took = self.sync_began.elapsed();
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
    }

    fn send(&mut self, messages: Vec<raftpb::Message>) {
        self.replica.peers.send(messages);
    }

    fn report_persisted(&mut self, number: u64, has_entries: bool) {
        self.replica.raft.persisted(number, has_entries);
        self.apply.apply_if_short();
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
