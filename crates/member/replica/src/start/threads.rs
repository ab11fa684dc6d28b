//! The last phase of a start: creates the loops, and gives each a thread. Also stops them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use auth::Tokens;
use cluster_policy::id_check::UnconfirmedMember;
use mvcc::Head;
use parking_lot::Mutex;
use settings::Gate;

use super::data::LoopData;
use super::error::StartError;
use crate::disk_pace::DiskMonitor;
use crate::loops::apply::{Applier, ApplyLoop, COMMITTED_MAX};
use crate::loops::log::{LogLoop, WRITES_MAX};
use crate::loops::maintenance::{MAINTENANCE_TASKS_MAX, MaintenanceLoop, disk_usage};
use crate::loops::sync::{self, SyncSignals};
use crate::loops::watch::WatchLoop;
use crate::loops::work::{Committed, LogWrite, MaintenanceTask};
use crate::loops::{Failure, spawn};
use crate::pacer::Pacer;
use crate::queue::Queue;
use crate::replica::Replica;

/// The queues and signals between the loops.
pub struct Channels {
    pub log: Arc<Queue<LogWrite>>,
    pub committed: Arc<Queue<Committed>>,
    maintenance: Arc<Queue<MaintenanceTask>>,
    sync: Arc<SyncSignals>,
    pub failure: Failure,
}

impl Default for Channels {
    fn default() -> Self {
        Channels {
            log: Arc::new(Queue::new(WRITES_MAX)),
            committed: Arc::new(Queue::new(COMMITTED_MAX)),
            maintenance: Arc::new(Queue::new(MAINTENANCE_TASKS_MAX)),
            sync: Arc::default(),
            failure: Failure::default(),
        }
    }
}

pub struct Loops {
    watch: WatchLoop,
    apply: Arc<ApplyLoop>,
    log: LogLoop,
    maintenance: MaintenanceLoop,
}

impl Loops {
    pub fn new(
        replica: &Replica,
        channels: &Channels,
        data: LoopData,
        watch: WatchLoop,
        tokens: Option<Arc<Mutex<Tokens>>>,
    ) -> Self {
        let LoopData {
            wal,
            snaps,
            machine,
            installer,
            conf_state,
            snapshot_index,
        } = data;
        let removed_log_files = wal.removed();
        channels.maintenance.push_unbounded(MaintenanceTask::PrepareLog);
        let applier = Applier {
            id: replica.id,
            cluster_id: replica.cluster_id,
            machine,
            head: Head::new(replica.mvcc.clone()),
            lessor: replica.lessor.clone(),
            tokens,
            conf_state,
            store: replica.store.clone(),
            sync: channels.sync.clone(),
            status: replica.status.clone(),
            pending: replica.pending.clone(),
            watches: replica.watches.clone(),
            raft: replica.raft.clone(),
            peers: replica.peers.clone(),
            lineages: replica.lineages.clone(),
            maintenance: channels.maintenance.clone(),
            compactions: replica.compactions.clone(),
            installer,
            state_hashes: replica.state_hashes.clone(),
            comparisons: replica.comparisons.clone(),
            snapshot_count: replica.config.snapshot_count,
            replay_bytes_max: replica.config.memory_limit.replay_bytes(),
            has_memory_limit: replica.config.memory_limit.0.is_some(),
            snapshot_index,
            bytes_since_snapshot: 0,
            started: replica.started,
            slow_apply: replica.config.warning_apply_duration,
            durations: BTreeMap::new(),
            metrics: replica.metrics.clone(),
            prefix_counts: replica.prefix_counts.clone(),
            failure: channels.failure.clone(),
        };
        let apply = Arc::new(ApplyLoop::new(channels.committed.clone(), applier));
        let log = LogLoop {
            queue: channels.log.clone(),
            wal,
            preparer: replica.log_preparer.clone(),
            snaps: snaps.clone(),
            snaps_max: replica.config.max_snapshots,
            has_received_snapshot: false,
            status: replica.status.clone(),
            raft: replica.raft.clone(),
            apply: apply.clone(),
            peers: replica.peers.clone(),
            maintenance: channels.maintenance.clone(),
            metrics: replica.metrics.clone(),
            failure: channels.failure.clone(),
        };
        let maintenance = MaintenanceLoop {
            queue: channels.maintenance.clone(),
            mvcc: replica.mvcc.clone(),
            store: replica.store.clone(),
            received: replica.received.clone(),
            snaps,
            preparer: replica.log_preparer.clone(),
            removed_log_files,
            status: replica.status.clone(),
            pacer: Pacer::new(&replica.status),
            disk: DiskMonitor::new(
                Instant::now(),
                replica.config.quota_backend_bytes,
                disk_usage(&replica.status, &replica.store),
            ),
            log: channels.log.clone(),
            raft: replica.raft.clone(),
            compactions: replica.compactions.clone(),
            needs_log_file: false,
            hashes_compactions: replica.config.feature_gates.enabled(Gate::CompactHashCheck),
            index_compacted: replica.compactions.finished(),
            metrics: replica.metrics.clone(),
            failure: channels.failure.clone(),
        };

        Loops {
            watch,
            apply,
            log,
            maintenance,
        }
    }

    pub fn run(
        self,
        replica: Arc<Replica>,
        channels: Channels,
        unconfirmed: Option<UnconfirmedMember>,
    ) -> Result<Running, StartError> {
        let Loops {
            watch,
            apply,
            log,
            maintenance,
        } = self;
        let thread =
            |name: &str, body: Box<dyn FnOnce() + Send>| spawn(name, body).map_err(StartError::Thread);
        let (store, metrics, raft) = (
            replica.store.clone(),
            replica.metrics.clone(),
            replica.raft.clone(),
        );
        let (signals, failure) = (channels.sync.clone(), channels.failure.clone());
        Ok(Running {
            sync_thread: thread(
                "store-sync",
                Box::new(move || sync::run(store, signals, metrics, failure)),
            )?,
            clock_thread: thread("clock", Box::new(move || raft.run_clock()))?,
            watch_thread: thread("watch", Box::new(move || watch.run()))?,
            maintenance_thread: thread("maintenance", Box::new(move || maintenance.run()))?,
            apply_thread: thread("apply", Box::new(move || apply.run()))?,
            log_thread: thread("raft-log", Box::new(move || log.run()))?,
            failure: channels.failure.clone(),
            replica,
            unconfirmed,
            channels,
        })
    }
}

/// A started member.
pub struct Running {
    pub replica: Arc<Replica>,
    /// Reports when a loop has failed.
    pub failure: Failure,
    /// Set if another member has to confirm the ID of this one first. Until [`Replica::take_part`] is called,
    /// this member ignores all messages.
    pub unconfirmed: Option<UnconfirmedMember>,
    channels: Channels,
    clock_thread: JoinHandle<()>,
    log_thread: JoinHandle<()>,
    apply_thread: JoinHandle<()>,
    watch_thread: JoinHandle<()>,
    maintenance_thread: JoinHandle<()>,
    sync_thread: JoinHandle<()>,
}

impl Running {
    /// Stops the loops in the order in which data passes through them, so that each one finishes its queue.
    /// In the end, everything is synced.
    pub fn stop(self) {
        let join = |name: &str, thread: JoinHandle<()>| {
            if thread.join().is_err() {
                tracing::error!(name, "an event loop has panicked");
            }
        };
        self.channels.sync.begin_stop();
        self.replica.raft.close();
        join("clock", self.clock_thread);
        self.channels.log.close();
        join("raft-log", self.log_thread);
        self.channels.committed.close();
        join("apply", self.apply_thread);
        self.replica.watches.close();
        join("watch", self.watch_thread);
        self.channels.maintenance.close();
        join("maintenance", self.maintenance_thread);
        self.channels.sync.close();
        join("store-sync", self.sync_thread);
    }
}
