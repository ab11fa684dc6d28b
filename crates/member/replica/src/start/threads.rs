//! The last phase of a start: creates the loops, and gives each a thread. Also stops them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Instant;

use auth::Tokens;
use cluster_policy::id_check::UnconfirmedMember;
use mvcc::Head;
use parking_lot::Mutex;

use super::data::LoopData;
use super::error::StartError;
use crate::disk_pace::DiskMonitor;
use crate::loops::Failure;
use crate::loops::apply::{Applier, ApplyLoop, COMMITTED_MAX};
use crate::loops::log::{LogLoop, WRITES_MAX};
use crate::loops::maintenance::{MAINTENANCE_TASKS_MAX, MaintenanceLoop, disk_usage};
use crate::loops::sync::{self, SyncSignals};
use crate::loops::watch::WatchLoop;
use crate::loops::work::{Committed, LogWrite, MaintenanceTask};
use crate::pacer::Pacer;
use crate::queue::Queue;
use crate::replica::Replica;

/// The queues and signals between the loops.
pub(crate) struct Channels {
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

/// Creates the loops, and starts their threads.
pub(crate) fn run(
    replica: Arc<Replica>,
    channels: Channels,
    data: LoopData,
    watch: WatchLoop,
    tokens: Option<Arc<Mutex<Tokens>>>,
    unconfirmed: Option<UnconfirmedMember>,
) -> Result<Running, StartError> {
    channels.maintenance.push_unbounded(MaintenanceTask::PrepareLog);
    let applier = Applier {
        replica: replica.clone(),
        machine: data.machine,
        head: Head::new(replica.mvcc.clone()),
        tokens,
        conf_state: data.conf_state,
        sync: channels.sync.clone(),
        maintenance: channels.maintenance.clone(),
        installer: data.installer,
        snapshot_index: data.snapshot_index,
        bytes_since_snapshot: 0,
        durations: BTreeMap::new(),
        failure: channels.failure.clone(),
    };
    let apply = Arc::new(ApplyLoop::new(channels.committed.clone(), applier));
    let maintenance = MaintenanceLoop {
        replica: replica.clone(),
        queue: channels.maintenance.clone(),
        snaps: data.snaps.clone(),
        removed_log_files: data.wal.removed(),
        pacer: Pacer::new(&replica.status),
        disk: DiskMonitor::new(Instant::now(), replica.config.quota_backend_bytes, disk_usage(&replica)),
        log: channels.log.clone(),
        needs_log_file: false,
        index_compacted: replica.compactions.finished(),
        failure: channels.failure.clone(),
    };
    let log = LogLoop {
        replica: replica.clone(),
        queue: channels.log.clone(),
        wal: data.wal,
        snaps: data.snaps,
        has_received_snapshot: false,
        apply: apply.clone(),
        maintenance: channels.maintenance.clone(),
        failure: channels.failure.clone(),
    };

    let (store, metrics, raft) = (replica.store.clone(), replica.metrics.clone(), replica.raft.clone());
    let (signals, failure) = (channels.sync.clone(), channels.failure.clone());
    Ok(Running {
        sync_thread: spawn("store-sync", move || sync::run(store, signals, metrics, failure))?,
        clock_thread: spawn("clock", move || raft.run_clock())?,
        watch_thread: spawn("watch", move || watch.run())?,
        maintenance_thread: spawn("maintenance", move || maintenance.run())?,
        apply_thread: spawn("apply", move || apply.run())?,
        log_thread: spawn("raft-log", move || log.run())?,
        failure: channels.failure.clone(),
        replica,
        unconfirmed,
        channels,
    })
}

fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, StartError> {
    Builder::new().name(name.to_owned()).spawn(body).map_err(StartError::Thread)
}

pub struct Running {
    pub replica: Arc<Replica>,
    /// Reports when a loop has failed.
    pub failure: Failure,
    /// Set if a peer must confirm this member's ID before it takes part in raft. The member ignores all
    /// messages until [`Replica::take_part`] is called.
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
