//! The maintenance loop: work on the files of a member that no request waits for.
//!
//! It removes compacted history from the key index, runs the store's [`Maintenance`], saves raft snapshots so
//! that the raft log can be shortened, and creates segments of the raft log ahead of time.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use disk::RemovedFiles;
use mvcc::{Cursor, RangeError};
use proto::raftpb;
use raft_node::Input;
use settings::Gate;
use snapshot_db::v2store;
use store::{Findings, Intervals, Maintenance, SyncError};
use tracing::{info, warn};
use types::go;
use wal::SnapDir;

use super::Failure;
use super::log::save_snapshot;
use crate::disk_pace::{DiskMonitor, DiskPace, DiskUsage};
use crate::loops::work::{LogWrite, MaintenanceTask};
use crate::pacer::Pacer;
use crate::queue::Queue;
use crate::replica::Replica;
use crate::shared_status::Replicated;

/// The nominal capacity of the queue. It need not be enforced, because there is at most one task for each
/// compaction, raft snapshot and log segment.
pub(crate) const MAINTENANCE_TASKS_MAX: usize = 1024;
/// The number of keys that one compaction step visits. A step locks the key index for about 50 µs.
const COMPACT_KEYS: usize = 100;
/// A removed file is freed in slices of this size. Each slice can delay the raft log by up to a millisecond.
const SLICE_BYTES: u64 = 2 << 20;
/// The size of a slice when the store is short of space. Each slice costs a sync, which delays rewriting.
const LARGE_SLICE_BYTES: u64 = 32 << 20;
/// In a store up to this size, hashing a compaction takes a fraction of a second. A larger store skips the
/// hash while it is nearly full, because writes then wait for the compaction and could time out.
const ALWAYS_HASHED_BYTES_MAX: u64 = 64 << 20;
/// The pause between two writes that prepare the next raft log segment, and between freeing two slices of a
/// removed file.
const DISK_PAUSE: Duration = Duration::from_millis(2);

pub(crate) struct MaintenanceLoop {
    pub replica: Arc<Replica>,
    pub queue: Arc<Queue<MaintenanceTask>>,
    pub snaps: SnapDir,
    pub removed_log_files: Arc<RemovedFiles>,
    pub pacer: Pacer,
    pub disk: DiskMonitor,
    pub log: Arc<Queue<LogWrite>>,
    /// The compact revision up to which history was removed from the index.
    pub index_compacted: i64,
    /// Whether the next segment of the raft log is still to be prepared.
    pub needs_log_file: bool,
    /// Whether that segment is also to be filled with zeros.
    pub fills_log_file: bool,
    pub failure: Failure,
}

struct PacedThread<'a> {
    started: Instant,
    pacer: &'a Pacer,
}

impl store::Worker for PacedThread<'_> {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn pause(&self) {
        self.pacer.pause();
    }
}

fn log_findings(findings: Findings) {
    if let Some(error) = findings.failed_write {
        warn!(%error, "failed to rewrite files of the store; will try again");
    }
    if let Some(error) = findings.damage {
        tracing::error!(
            %error,
            "the store is damaged; this member returns errors for the damaged keys until they are repaired"
        );
    }
    if findings.corrected_keys > 0 {
        warn!(
            keys = findings.corrected_keys,
            "corrected wrong versions in the key index; compare the hashes of the members"
        );
    }
}

fn warn_of_full_disk() {
    warn!("the disk is nearly full; free some space or compact the history, or the member may have to stop");
}

pub(crate) fn disk_usage(replica: &Replica) -> DiskUsage {
    DiskUsage {
        logged_bytes: replica.status.logged_bytes(),
        store_bytes: replica.store.size(),
        is_disk_nearly_full: replica.store.is_disk_nearly_full(),
    }
}

impl MaintenanceLoop {
    /// Runs until the queue is closed.
    pub(crate) fn run(mut self) {
        let mut maintenance = Maintenance::new(Intervals::default());
        let started = Instant::now();
        if self.disk.is_disk_nearly_full() {
            warn_of_full_disk();
        }

        let mut lacked_room = false;
        while self.run_tasks(started + maintenance.next(), &mut maintenance) {
            self.measure_disk();
            self.free_removed_files();

            // Without a prepared segment, an append would have to wait while the log creates one.
            if self.needs_log_file {
                self.prepare_log(&mut maintenance, started);
            }

            // Warn only when the disk begins to lack room for the next log file.
            let lacks_room = self.needs_log_file && !self.replica.log_preparer.has_room();
            if lacks_room && !lacked_room {
                warn!("the disk has no room for the next log file; free some space, or the member will stop");
            }
            lacked_room = lacks_room;

            self.maintain_store(&mut maintenance, started);
        }
    }

    /// Runs the store's steps that are due. `maintenance` was created at `started`.
    fn maintain_store(&self, maintenance: &mut Maintenance, started: Instant) {
        let thread = PacedThread { started, pacer: &self.pacer };
        let pace = self.disk.pace().into();
        log_findings(maintenance.step(&self.replica.store, &self.replica.mvcc, pace, &thread));
    }

    /// Waits for tasks until the deadline, and runs them. Returns whether the queue is open.
    fn run_tasks(&mut self, deadline: Instant, maintenance: &mut Maintenance) -> bool {
        let mut tasks = Vec::new();
        let is_open = self.queue.drain(&mut tasks, Some(deadline));
        if tasks::has_panicked() {
            // The state in memory can no longer be trusted to decide what the files keep.
            return false;
        }

        for task in tasks {
            maintenance.wake();
            match task {
                MaintenanceTask::Compact(revision) => self.compact(revision),
                MaintenanceTask::RaftSnapshot { metadata, replicated, drops_all_entries } => {
                    self.save_raft_snapshot(metadata, &replicated, drops_all_entries)
                }
                MaintenanceTask::ReserveLog => self.needs_log_file = true,
                MaintenanceTask::PrepareLog => (self.needs_log_file, self.fills_log_file) = (true, true),
                // This task only wakes the loop, which frees removed files in each round.
                MaintenanceTask::FreeLogFiles => {}
            }
        }
        is_open
    }

    /// Creates the next segment of the raft log, unless the disk has no room: a failed attempt would briefly
    /// take the last free bytes. Creating the file takes minutes on a slow disk, so other tasks run between
    /// the writes.
    fn prepare_log(&mut self, maintenance: &mut Maintenance, started: Instant) {
        if !self.replica.log_preparer.is_ready() && !self.replica.log_preparer.has_room() {
            return;
        }

        // Clear this first, because the log may take the file and request another while it is being filled.
        self.needs_log_file = false;
        let (preparer, fills) = (self.replica.log_preparer.clone(), self.fills_log_file);
        let next_step = || {
            self.run_tasks(Instant::now() + DISK_PAUSE, maintenance);
            self.measure_disk();
            if self.disk.pace() == DiskPace::Urgent && !tasks::has_panicked() {
                self.free_removed_files();
                self.maintain_store(maintenance, started);
            }
            self.disk.pace().step_bytes()
        };

        let prepared = if fills { preparer.prepare(next_step) } else { preparer.reserve() };
        if let Err(error) = prepared {
            warn!(
                %error,
                "failed to prepare the next log file; it will be created when needed"
            );
        }
    }

    /// Frees the space of removed files in one short burst. A virtual disk that is mounted with `discard` now
    /// and then blocks for 100 ms on a discard of any size. The shorter the burst, the less likely such a
    /// stall is.
    fn free_removed_files(&self) {
        let log = &self.removed_log_files;
        let store = self.replica.store.removed_files();
        let slice = if self.replica.store.is_short_of_space() { LARGE_SLICE_BYTES } else { SLICE_BYTES };
        while log.free_slice(slice) || store.free_slice(slice) {
            // Skip the pause while tasks are waiting, which indicates a heavy load. Otherwise files would be
            // removed faster than their space is freed.
            if self.queue.is_empty() && !self.queue.is_closed() && self.disk.pace() != DiskPace::Urgent {
                std::thread::sleep(DISK_PAUSE);
            }
        }
    }

    fn measure_disk(&mut self) {
        let was_nearly_full = self.disk.is_disk_nearly_full();
        let measure = || disk_usage(&self.replica);
        self.disk.update(Instant::now(), measure);
        match (was_nearly_full, self.disk.is_disk_nearly_full()) {
            (false, true) => warn_of_full_disk(),
            (true, false) => info!("the disk is no longer nearly full"),
            _ => {}
        }
    }

    /// Removes the history before `revision` from the key index, and marks its records in the store as dead.
    /// It works in short steps, so that requests get the index in between.
    fn compact(&mut self, revision: i64) {
        // The hash covers the history that is about to be removed.
        self.hash_compaction(revision);

        let started = Instant::now();
        let mut cursor = Cursor::default();
        let mut dropped = 0;
        let mut passed = 0;
        // This total is only an estimate, because keys that are added during the compaction are visited too.
        let keys = self.replica.mvcc.keys();
        let replica = self.replica.clone();
        let progress = &replica.compactions.progress;
        let metrics = &replica.metrics;
        let ms = |took: Duration| took.as_secs_f64() * 1e3;

        loop {
            progress.report(passed.min(keys) as u64, keys as u64);
            let step_started = Instant::now();
            failpoint::hit("compactAfterAcquiredBatchTxLock");
            let step = self.replica.mvcc.compact_step(&mut cursor, COMPACT_KEYS);
            metrics
                .debugging_mvcc_index_compaction_pause_duration_milliseconds
                .observe(ms(step_started.elapsed()));
            dropped += step.dropped.len();
            passed += step.passed;

            let forget_started = Instant::now();
            self.replica.store.mark_dead(&step.dropped);
            metrics
                .debugging_mvcc_db_compaction_pause_duration_milliseconds
                .observe(ms(forget_started.elapsed()));
            if step.done {
                break;
            }

            failpoint::hit("compactBeforeCommitBatch");
            failpoint::hit("compactAfterCommitBatch");
            self.measure_disk();
            // Don't pause when space is short: rewriting segments can free no space until the compaction is
            // finished.
            if !self.disk.is_disk_nearly_full() && !self.replica.store.is_short_of_space() {
                self.pacer.pause();
            }
        }

        failpoint::hit("compactBeforeSetFinishedCompact");
        // Each step removes history up to the newest compact revision, which may be later than `revision`.
        self.index_compacted = self.replica.mvcc.compacted();
        self.replica.compactions.finish(revision);
        failpoint::hit("compactAfterSetFinishedCompact");
        progress.report(keys as u64, keys as u64);
        progress.finish();

        metrics.debugging_mvcc_db_compaction_keys_total.add(dropped as u64);
        metrics.debugging_mvcc_db_compaction_total_duration_milliseconds.observe(ms(started.elapsed()));
        if let Ok(now) = SystemTime::now().duration_since(UNIX_EPOCH) {
            metrics.debugging_mvcc_db_compaction_last.set(now.as_secs() as i64);
        }
        info!(
            "compact-revision" = revision,
            took = %go::duration(started.elapsed()),
            "number-of-revisions-dropped" = dropped,
            "current-db-size-bytes" = self.replica.store.size(),
            "current-db-size-in-use-bytes" = self.replica.store.size_in_use(),
            "finished scheduled compaction"
        );
    }

    /// Hashes the history up to `revision` before it is compacted, unless a part of that history is already
    /// removed.
    fn hash_compaction(&self, revision: i64) {
        // An installed snapshot may already be compacted to `revision`, so check `finished()` too.
        let compacted = self.index_compacted.max(self.replica.compactions.finished());
        let is_wanted = self.replica.config.feature_gates.enabled(Gate::CompactHashCheck)
            || self.replica.store.size_in_use() <= ALWAYS_HASHED_BYTES_MAX
            || self.replica.store_size().has_room();
        if !is_wanted || compacted >= revision {
            return;
        }

        let previous = self.replica.compactions.finished();
        match self.replica.mvcc.hash_compaction(previous, revision, &|| self.pacer.pause()) {
            Ok(hash) => info!(
                hash = hash.hash,
                revision = hash.revision,
                "compact-revision" = hash.compact_revision,
                "storing new hash"
            ),
            // A snapshot was installed meanwhile.
            Err(RangeError::Compacted) => {}
            Err(error) => {
                warn!(%error, revision, "failed to hash the history of a compaction")
            }
        }
    }

    /// Syncs the store, saves a raft snapshot, and lets the log loop remove the segments before it.
    fn save_raft_snapshot(
        &self,
        metadata: raftpb::SnapshotMetadata,
        replicated: &Replicated,
        drops_all_entries: bool,
    ) {
        // After the snapshot, the log no longer replays the entries before it. So their effects must be
        // durable in the store first.
        match self.replica.store.sync_step() {
            Ok(()) => {}
            Err(SyncError::NoSpace(error)) => {
                warn!(
                    %error,
                    "cannot save a raft snapshot because the disk is full; log entries are kept until the \
                     next one"
                );
                return;
            }
            Err(error) => return self.failure.report("cannot write the store to disk", error),
        }

        // Changes that the leader sent instead of a snapshot may be obsolete, if this member has since
        // applied the same changes from the log.
        if let Err(error) = self.replica.received.remove_installed(&self.replica.store) {
            warn!(%error, "failed to remove received changes that are no longer needed");
        }

        assert!(
            self.replica.store.synced().applied_index >= metadata.index,
            "the log keeps what the store has not synced"
        );
        info!(
            "local-member-applied-index" = metadata.index,
            "snapshot-forced" = drops_all_entries,
            "triggering snapshot"
        );

        let cluster_version = replicated.versions.version().map(|version| version.to_string());
        let removed = replicated.membership.removed().map(|id| id.to_string());
        let data = v2store::encode(&replicated.members, removed, cluster_version.as_deref());
        let snapshot = raftpb::Snapshot { data: Some(data.into()), metadata: Some(metadata.clone()) };
        if let Err(error) = save_snapshot(&self.snaps, &snapshot, &self.replica.metrics) {
            warn!(
                %error,
                "failed to save a raft snapshot; log entries are kept until the next one"
            );
            return;
        }

        // The log's record puts the snapshot into effect, so it is written only after the file.
        self.log.push(LogWrite::Snapshot(metadata.clone()));
        let saved = if drops_all_entries { Input::SnapshotReplacesLog } else { Input::SnapshotDone };
        self.replica.raft.send(saved(metadata.clone()).into());
        info!("snapshot-index" = metadata.index, "snapshot-term" = metadata.term, "saved snapshot to disk");
    }
}
