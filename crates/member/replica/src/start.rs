//! Starts a member: opens the data directory, creates the loops and connects them. Also stops it.

mod identity;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use auth::Tokens;
use cluster_policy::lineage::Identity;
use cluster_policy::state_hash::StateHashes;
use disk::{Disk, RealDisk, Unsynced};
use initial_cluster::Bootstrap;
use mvcc::Head;
use parking_lot::Mutex;
use peer::Transport;
use thiserror::Error;
use tokio::runtime::Handle;
use types::{ClusterId, MemberId};

use crate::compactions::Compactions;
use crate::comparisons::Comparisons;
use crate::disk_pace::DiskMonitor;
use crate::gauges::register_gauges;
use crate::job_progress::JobProgress;
use crate::lineages::{self, Lineages};
use crate::loops::apply::{Applier, ApplyLoop, COMMITTED_MAX, Committed};
use crate::loops::log::{LogLoop, LogWrite, WRITES_MAX};
use crate::loops::maintenance::{MAINTENANCE_TASKS_MAX, MaintenanceLoop, MaintenanceTask, disk_usage};
use crate::loops::raft::{Outputs, RaftLoop};
use crate::loops::sync::{self, SyncSignals};
use crate::loops::watch as watch_loop;
use crate::loops::{Failure, spawn};
use crate::network_metrics::NetworkMetrics;
use crate::outgoing_transfers::OutgoingTransfers;
use crate::pacer::Pacer;
use crate::peer_receiver::PeerReceiver;
use crate::peers::Peers;
use crate::pending::PendingRequests;
use crate::prefix_counts::PrefixCounts;
use crate::queue::Queue;
use crate::replica::{Inner, Replica};
use crate::request_ids::{RequestIds, random_seed};
use crate::shared_status::SharedStatus;
use crate::snapshot_sender::SnapshotSender;
use cluster_policy::id_check::{LocalData, Progress, UnconfirmedMember};
use data_dir::{
    DataDir, Installer, LineageFiles, LoadStateError, LoadedState, StateOptions, Storage, StorageError,
    count_keys, load_state,
};
use metrics::Metrics;
use settings::{Config, GRPC_OVERHEAD_BYTES, Gate, VERSION};

/// The timeout for connecting to another member is the election timeout plus this.
const CONNECT_TIMEOUT_EXTRA: Duration = Duration::from_secs(1);

#[derive(Debug, Error)]
pub enum StartError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    LoadState(#[from] LoadStateError),
    #[error(transparent)]
    Raft(#[from] consensus::RestoreError),
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

impl StartError {
    /// Whether the state of another member would let this one start.
    pub fn needs_another_store(&self) -> bool {
        match self {
            StartError::Storage(error) => error.needs_another_store(),
            StartError::LoadState(error) => error.needs_another_store(),
            StartError::Raft(_) | StartError::Thread(_) => false,
        }
    }
}

/// A started member.
pub struct Running {
    pub replica: Replica,
    /// Reports when a loop has failed.
    pub failure: Failure,
    /// Set if another member has to confirm the ID of this one first. Until [`Replica::take_part`] is called,
    /// this member ignores all messages.
    pub unconfirmed: Option<UnconfirmedMember>,
    log: Arc<Queue<LogWrite>>,
    committed: Arc<Queue<Committed>>,
    maintenance: Arc<Queue<MaintenanceTask>>,
    sync: Arc<SyncSignals>,
    clock_thread: JoinHandle<()>,
    log_thread: JoinHandle<()>,
    apply_thread: JoinHandle<()>,
    watch_thread: JoinHandle<()>,
    maintenance_thread: JoinHandle<()>,
    sync_thread: JoinHandle<()>,
}

/// What [`start`] needs besides the configuration.
pub struct StartOptions {
    pub metrics: Arc<Metrics>,
    /// The number of connection runtimes.
    pub runtimes: usize,
    /// The runtime for connections to other members.
    pub peer_runtime: Handle,
    /// For small requests to other members.
    pub client: peer::Client,
    /// For connections to other members.
    pub tls: Option<tls::Client>,
    /// The tokens of signed-in users. `None` with JWT, which members do not have to store.
    pub tokens: Option<Arc<Mutex<Tokens>>>,
    /// The initial cluster, if there is no data yet.
    pub bootstrap: Option<Bootstrap>,
}

/// Opens the data directory and starts the loops.
pub fn start(config: Arc<Config>, options: StartOptions) -> Result<Running, StartError> {
    let StartOptions {
        metrics,
        runtimes,
        peer_runtime,
        client,
        tls,
        tokens,
        bootstrap,
    } = options;
    let started = Instant::now();
    let disk: Arc<dyn Disk> = match config.fsync {
        true => Arc::new(RealDisk),
        false => Arc::new(Unsynced(RealDisk)),
    };
    let dir = data_dir_of(&config);
    let storage_options = data_dir::Options {
        wal_files_max: config.max_wal_files,
        force_new_cluster: config.force_new_cluster,
        ..data_dir::Options::default()
    };
    let Storage {
        disk,
        id,
        cluster_id,
        wal,
        snaps,
        store,
        received,
        recovered,
        restored,
    } = Storage::open(disk, &dir, storage_options, bootstrap.as_ref(), SystemTime::now())?;
    if config.archive.is_some() {
        // The end of the archive is not known yet.
        store.hold(0, 0);
    }
    // Restored members that have as many keys may still differ, and must then form no cluster.
    let restored_digest = state_transfer::restored_digest(&recovered.tables);
    let mvcc = recovered.mvcc;
    let state_options = StateOptions {
        election_timeout_ms: config.election_timeout.as_millis() as u64,
        request_timeout_ms: config.request_timeout().as_millis() as u64,
        learners_max: config.max_learners,
    };
    let LoadedState {
        machine,
        lessor,
        commit,
    } = load_state(state_options, &store, &mvcc, recovered.tables, recovered.commit)?;
    let commit_at_start = restored.hard_state.commit;
    let last_logged = restored
        .entries
        .last()
        .map_or(restored.snapshot.index, |it| it.index);
    let last_index_at_start = last_logged.max(commit.applied_index);
    let lessor = Arc::new(Mutex::new(lessor));

    let failure = Failure::default();
    let status = Arc::new(SharedStatus::default());
    status.set_applied(commit.applied_index);
    let pending = PendingRequests::new(runtimes);
    let log = Arc::new(Queue::<LogWrite>::new(WRITES_MAX));
    let committed = Arc::new(Queue::new(COMMITTED_MAX));
    let maintenance = Arc::new(Queue::<MaintenanceTask>::new(MAINTENANCE_TASKS_MAX));
    let sync = Arc::new(SyncSignals::default());
    let compactions = Arc::new(Compactions::new(commit.compact_revision));
    let state_hashes = Arc::new(Mutex::new(StateHashes::new(commit.applied_index)));
    let comparisons = Arc::new(Comparisons::default());
    let ids = RequestIds::new(random_seed());
    let prefix_counts = Arc::new(PrefixCounts::default());

    let identity = watch::HeaderFields {
        cluster_id: cluster_id.0,
        member_id: id.0,
        raft_term: restored.hard_state.term,
    };
    let (watch_loop, watches) = watch_loop::new(
        identity,
        watch_options(&config, ids.next()),
        mvcc.clone(),
        runtimes,
        metrics.clone(),
        failure.clone(),
    );

    register_gauges(&metrics, &mvcc, &store, &pending, &watches);
    metrics.set_id(id);
    let keys = count_keys(&mvcc).map_err(LoadStateError::from)?;
    metrics.debugging_mvcc_keys_total.set(keys);

    let files = LineageFiles::new(disk.clone(), &dir);
    let joined = bootstrap.as_ref().map(|it| it.lineage);
    if let Some(lineage) = joined.and_then(Identity::lineage) {
        files.save(&lineage).map_err(StorageError::Lineage)?;
    }
    let facts = identity::Facts {
        id,
        restored: &restored,
        membership: machine.membership(),
        revision: commit.revision,
        keys: keys ^ restored_digest,
        stored: files.of_store(),
        recorded: files.founding(),
        joined,
    };
    let (lineage, founding) = (facts.identity(), facts.founding());
    if facts.stored.is_none() {
        files.save_founding(founding).map_err(StorageError::Lineage)?;
    }
    let unconfirmed = facts.unconfirmed_data(&config).map(|data| UnconfirmedMember {
        progress: facts.progress(),
        ..unconfirmed_member(&config, id, cluster_id, data)
    });
    let sources = lineages::Sources {
        files,
        status: status.clone(),
        mvcc: mvcc.clone(),
        lessor: lessor.clone(),
        metrics: metrics.clone(),
        founds_alone: founding.is_some_and(|it| it.founders == 1),
        began_empty: lineage.is_founding() || restored.entries.is_empty() && commit.applied_index == 0,
    };
    let lineages = Arc::new(Lineages::new(lineage, sources));

    let snap_dir = dir.snapshots();
    let receiver = Arc::new(PeerReceiver::new(
        status.clone(),
        lineages.clone(),
        disk.clone(),
        snap_dir.clone(),
        received.clone(),
        store.clone(),
    ));
    let transport = Transport::new(
        peer_config(&config, id, cluster_id, tls, disk.clone()),
        peer_runtime.clone(),
        receiver.clone(),
        Arc::new(NetworkMetrics::new(metrics.clone(), id)),
    );
    let transfers = OutgoingTransfers::default();
    let snapshots = SnapshotSender::new(
        store.clone(),
        compactions.clone(),
        transfers.clone(),
        lineages.clone(),
    );
    let peers = Arc::new(Peers::new(
        id,
        transport,
        client,
        snapshots,
        receiver,
        peer_runtime,
    ));
    if let Some(bootstrap) = &bootstrap {
        peers.add_members(&bootstrap.members);
    }

    let preparer = wal.preparer();
    let removed_log_files = wal.removed();
    maintenance.push_unbounded(MaintenanceTask::PrepareLog);
    let snapshot_index = restored.snapshot.index;
    let conf_state = restored.conf_state.clone();
    let seed = unix_ms() ^ id.0;
    let raft = RaftLoop::new(
        &config,
        id,
        restored,
        machine.membership().removed().collect(),
        seed,
        started,
        Outputs {
            log: log.clone(),
            committed: committed.clone(),
            status: status.clone(),
            pending: pending.clone(),
            lessor: lessor.clone(),
            watches: watches.clone(),
            peers: peers.clone(),
            metrics: metrics.clone(),
        },
    )?;
    status.set_auth(machine.auth().clone());
    let applier = Applier {
        id,
        cluster_id,
        machine,
        head: Head::new(mvcc.clone()),
        lessor: lessor.clone(),
        tokens,
        conf_state,
        store: store.clone(),
        sync: sync.clone(),
        status: status.clone(),
        pending: pending.clone(),
        watches: watches.clone(),
        raft: raft.clone(),
        peers: peers.clone(),
        lineages: lineages.clone(),
        maintenance: maintenance.clone(),
        compactions: compactions.clone(),
        installer: Installer {
            disk,
            snap_dir,
            received: received.clone(),
            options: state_options,
        },
        state_hashes: state_hashes.clone(),
        comparisons: comparisons.clone(),
        snapshot_count: config.snapshot_count,
        snapshot_index,
        bytes_since_snapshot: 0,
        started,
        slow_apply: config.slow_apply,
        durations: BTreeMap::new(),
        metrics: metrics.clone(),
        prefix_counts: prefix_counts.clone(),
        failure: failure.clone(),
    };
    let apply_loop = Arc::new(ApplyLoop::new(committed.clone(), applier));
    let log_loop = LogLoop {
        queue: log.clone(),
        wal,
        preparer: preparer.clone(),
        snaps: snaps.clone(),
        snaps_max: config.max_snapshot_files,
        has_received_snapshot: false,
        status: status.clone(),
        raft: raft.clone(),
        apply: apply_loop.clone(),
        peers: peers.clone(),
        maintenance: maintenance.clone(),
        metrics: metrics.clone(),
        failure: failure.clone(),
    };
    let maintenance_loop = MaintenanceLoop {
        queue: maintenance.clone(),
        mvcc: mvcc.clone(),
        store: store.clone(),
        received: received.clone(),
        snaps,
        preparer: preparer.clone(),
        removed_log_files,
        status: status.clone(),
        pacer: Pacer::new(&status),
        disk: DiskMonitor::new(Instant::now(), config.quota_bytes, disk_usage(&status, &store)),
        log: log.clone(),
        raft: raft.clone(),
        compactions: compactions.clone(),
        needs_log_file: false,
        hashes_compactions: config.gates.enabled(Gate::CompactHashCheck),
        index_compacted: compactions.finished(),
        metrics: metrics.clone(),
        failure: failure.clone(),
    };

    let thread = |name: &str, body: Box<dyn FnOnce() + Send>| spawn(name, body).map_err(StartError::Thread);
    let sync_thread = {
        let (store, sync, metrics, failure) = (store.clone(), sync.clone(), metrics.clone(), failure.clone());
        thread(
            "store-sync",
            Box::new(move || sync::run(store, sync, metrics, failure)),
        )?
    };
    let clock_thread = {
        let raft = raft.clone();
        thread("clock", Box::new(move || raft.run_clock()))?
    };
    let replica = Replica::new(Inner {
        config,
        id,
        cluster_id,
        status,
        mvcc,
        store,
        log_preparer: preparer,
        received,
        transfers,
        lessor,
        pending,
        raft,
        peers,
        lineages,
        joined_members: bootstrap
            .filter(|it| !it.is_new_cluster)
            .map_or_else(Vec::new, |it| it.members),
        watches,
        metrics,
        prefix_counts,
        compactions,
        defragmentation: JobProgress::default(),
        defragmentation_lock: Arc::default(),
        state_hashes,
        comparisons,
        ids,
        process: random_seed(),
        may_have_published: false.into(),
        commit_at_start,
        last_index_at_start,
        started,
    });
    let running = Running {
        replica,
        failure,
        unconfirmed,
        log,
        committed,
        maintenance,
        sync,
        watch_thread: thread("watch", Box::new(move || watch_loop.run()))?,
        maintenance_thread: thread("maintenance", Box::new(move || maintenance_loop.run()))?,
        apply_thread: thread("apply", Box::new(move || apply_loop.run()))?,
        log_thread: thread("raft-log", Box::new(move || log_loop.run()))?,
        clock_thread,
        sync_thread,
    };
    if running.unconfirmed.is_none() {
        running.replica.take_part();
    }
    Ok(running)
}

/// `chance` is a random number, which spreads the notifications of different members over time.
fn watch_options(config: &Config, chance: u64) -> watch::Options {
    let progress_ms = config.watch_progress_interval.as_millis() as u64;
    watch::Options {
        limits: watch::Limits {
            fragment_bytes: config.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES),
            ..Default::default()
        },
        ..Default::default()
    }
    .with_progress_interval(progress_ms, chance)
}

fn peer_config(
    config: &Config,
    id: MemberId,
    cluster_id: ClusterId,
    tls: Option<tls::Client>,
    disk: Arc<dyn Disk>,
) -> peer::Config {
    peer::Config {
        id,
        cluster_id,
        peer_urls: config.advertise_peer.iter().map(ToString::to_string).collect(),
        version: VERSION,
        tls,
        connect_timeout: config.election_timeout + CONNECT_TIMEOUT_EXTRA,
        source_ip: config.peer_source_ip(),
        read_timeout: config.peer_read_timeout,
        write_timeout: config.peer_write_timeout,
        disk,
    }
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
        self.sync.begin_stop();
        self.replica.raft.close();
        join("clock", self.clock_thread);
        self.log.close();
        join("raft-log", self.log_thread);
        self.committed.close();
        join("apply", self.apply_thread);
        self.replica.watches.close();
        join("watch", self.watch_thread);
        self.maintenance.close();
        join("maintenance", self.maintenance_thread);
        self.sync.close();
        join("store-sync", self.sync_thread);
    }
}

fn unix_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// The member in this configuration, before its log has taken part in raft.
pub fn unconfirmed_member(
    config: &Config,
    id: MemberId,
    cluster_id: ClusterId,
    data: LocalData,
) -> UnconfirmedMember {
    UnconfirmedMember {
        id,
        cluster_id,
        name: config.name.clone(),
        peer_urls: config.advertise_peer.iter().map(ToString::to_string).collect(),
        data,
        progress: Progress::None,
    }
}

/// The data directory in this configuration.
pub fn data_dir_of(config: &Config) -> DataDir {
    DataDir::new(&config.data_dir, config.wal_dir.as_deref())
}
