//! The process of one member: what it opens at the start, and the state of its loops.
//!
//! In the real server each loop has a thread. Here a loop is a queue and a flag, and the cluster calls it at
//! the scheduled time. The loops call production code.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::Waker;

use consensus::{Append, Restored};
use disk::{Disk, SimDisk};
use lease::Lessor;
use mvcc::{Change, Cursor, Head, KvRef, Mvcc, Wait};
use parking_lot::Mutex;
use prost::Message as _;
use proto::raftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use proto::storepb::Commit;
use proto::{etcdserverpb, walpb};
use raft_node::{RaftNode, ReadId};
use state_machine::Machine;
use state_machine::membership::bootstrap_entries;
use state_machine::quota::RoomTimer;
use store::{Store, Tables};
use types::{KeyRange, LeaseId, MemberId};
use wal::{Preparer, SnapDir, Wal};
use watch::{Hub, Identity, Opener};

use crate::check::log::Mirror;
use crate::plan::Plan;
use crate::transfer;

/// The directory of a member's files.
pub const MEMBER: &str = "/data/member";

/// Learners that a cluster may have.
pub const LEARNERS_MAX: usize = 2;

/// The error that has ended a process. Only a failure of its disk does that.
#[derive(Debug)]
pub struct ProcessError(pub String);

impl ProcessError {
    /// Whether the disk was full.
    pub fn is_full(&self) -> bool {
        self.0.contains("StorageFull")
    }
}

/// Ignores the error if the disk is full, because the server would just retry later.
pub fn unless_full(result: Result<(), ProcessError>) -> Result<(), ProcessError> {
    result.or_else(|error| if error.is_full() { Ok(()) } else { Err(error) })
}

/// Returns a function that makes an error out of another one. `what` says what has failed.
pub fn failed<E: std::fmt::Debug>(what: &'static str) -> impl Fn(E) -> ProcessError {
    move |error| ProcessError(format!("{what}: {error:?}"))
}

/// A task for the log loop.
pub enum Write {
    /// Write this append, and report it as persisted.
    Append(Append),
    /// Record a durable snapshot, and remove what is not needed any more.
    Snapshot(SnapshotMetadata),
}

/// A task for the apply loop.
pub enum Work {
    Apply(Entry),
    /// Replace the state by that of a snapshot.
    Install(Snapshot),
}

/// A notification for the watch hub.
pub enum News {
    /// These changes, up to this revision, were published.
    Published(i64, Vec<Change>),
    /// History up to this revision was compacted.
    Compacted(i64),
}

/// A task for the housekeeping loop.
pub enum Chore {
    /// Remove compacted history from the index.
    Compact(Cursor),
    RaftSnapshot,
}

/// The state machine and its data.
pub struct Data {
    pub store: Arc<Store>,
    pub mvcc: Arc<Mvcc>,
    /// Creates new revisions.
    pub head: Head,
    pub machine: Machine,
    pub lessor: Mutex<Lessor>,
    /// The configuration as of the last applied entry.
    pub conf_state: ConfState,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Former members.
    pub removed: Vec<MemberId>,
}

pub struct Process {
    /// The number of this process among those of its host, starting at 1.
    pub number: u64,
    pub started_us: u64,
    pub node: RaftNode,
    pub wal: Wal,
    /// Prepares segments for the log.
    pub preparer: Preparer,
    pub snaps: SnapDir,
    /// The queue of the log loop.
    pub writes: VecDeque<Write>,
    /// The current write of the log loop.
    pub writing: Option<Vec<Write>>,
    /// The log with all appends that were handed out.
    pub log: Mirror,
    pub data: Data,
    /// The queue of the apply loop.
    pub work: VecDeque<Work>,
    /// Whether the apply loop is running.
    pub is_applying: bool,
    /// Whether a sync of the store is scheduled.
    pub is_dirty: bool,
    /// The queue of the housekeeping loop.
    pub chores: VecDeque<Chore>,
    /// The index of the last raft snapshot.
    pub snapshot_index: u64,
    /// As the leader: for how long all members have had room in their stores.
    pub room: RoomTimer,
    pub hub: Hub,
    /// Opens new watch streams.
    pub opener: Opener,
    /// The queue of the watch hub.
    pub feed: VecDeque<News>,
    /// The hub did not get the changes up to this revision, because a snapshot has replaced the state; 0 if
    /// it got all.
    pub lost: i64,
    /// The IDs of client requests that wait until their entry is applied, each with the time when it began.
    pub pending: BTreeMap<u64, u64>,
    /// Client requests that wait for a read index.
    pub pending_reads: BTreeMap<ReadId, u64>,
    /// The status in the last effects.
    pub status: raft_node::Status,
    /// The number of times that effects were taken.
    pub rounds: u64,
}

/// The arguments of [`Process::open`].
pub struct Start<'a> {
    pub plan: &'a Plan,
    pub id: u64,
    /// The first members of the cluster, if this is one of them.
    pub first: &'a [state_machine::Member],
    /// The number of this process among those of its host.
    pub number: u64,
    pub seed: u64,
    pub now_us: u64,
}

/// The result of [`Process::open`].
pub struct Opened {
    pub process: Process,
    /// The log as it was read from the disk.
    pub found: Mirror,
}

pub fn store_options(plan: &Plan, replay_from: u64) -> store::Options {
    store::Options {
        replay_from,
        segment_bytes_min: plan.store_segment_bytes,
        segment_bytes_max: 4 * plan.store_segment_bytes,
        compression: true,
        index_checkpoint_min: 2 * plan.store_segment_bytes,
        tail_bytes: plan.store_segment_bytes,
        // Half of the most that a full disk has left.
        disk_reserve: 8 << 10,
    }
}

/// The description of one of the first members.
pub fn description(id: u64) -> state_machine::Member {
    state_machine::Member {
        id: MemberId(id),
        peer_urls: vec![format!("http://m{id}:2380")],
        ..Default::default()
    }
}

impl Process {
    /// Opens a member's disk and starts its process.
    pub fn open(disk: &SimDisk, start: &Start<'_>) -> Result<Opened, ProcessError> {
        let sim = disk;
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let member_dir = Path::new(MEMBER);
        disk.create_dir_all(member_dir)
            .map_err(failed("making the folder"))?;
        disk.sync_dir(Path::new("/data"))
            .map_err(failed("syncing the folder"))?;
        let snaps = SnapDir::open(disk.clone(), &member_dir.join("snap")).map_err(failed("snapshots"))?;
        let (wal, replay, saved) = open_log(&disk, start, &snaps)?;
        let snapshot = transfer::metadata(&saved);
        let found = Mirror::found(
            (snapshot.index, snapshot.term),
            &replay.entries,
            replay.hard_state,
        );

        let data = Data::open(&disk, start.plan, &saved)?;
        let last = replay.entries.last().map_or(snapshot.index, |entry| entry.index);
        assert!(
            data.applied <= last,
            "the store of {} is ahead of its log: {} > {last}",
            start.id,
            data.applied
        );
        let restored = Restored {
            hard_state: replay.hard_state,
            snapshot: snapshot.clone(),
            entries: replay.entries,
            applied: data.applied,
            conf_state: data.conf_state.clone(),
        };
        let raft = consensus::Config::new(MemberId(start.id), 10, start.seed);
        let config = raft_node::Config {
            request_timeout_ms: 1000,
            snapshot_catchup_entries: start.plan.catch_up,
            disk_comparison: start.plan.disk_comparison,
            removed: data.removed.iter().copied().collect(),
            ..raft_node::Config::new(raft, start.plan.tick_ms)
        };
        let node = RaftNode::new(config, restored).map_err(failed("restoring the member"))?;
        let hub = new_hub(start.id, &data.mvcc);
        let process = Process {
            number: start.number,
            started_us: start.now_us,
            status: node.status(),
            node,
            preparer: wal.preparer(),
            wal,
            snaps,
            writes: VecDeque::new(),
            writing: None,
            log: found.clone(),
            snapshot_index: snapshot.index,
            room: RoomTimer::default(),
            work: VecDeque::new(),
            is_applying: false,
            is_dirty: false,
            chores: VecDeque::new(),
            opener: hub.opener(),
            hub,
            feed: VecDeque::new(),
            lost: 0,
            pending: BTreeMap::new(),
            pending_reads: BTreeMap::new(),
            rounds: 0,
            data,
        };
        Ok(Opened { process, found })
    }

    /// Time since the start of the process.
    pub fn now_ms(&self, now_us: u64) -> u64 {
        (now_us - self.started_us) / 1000
    }

    /// Replaces the state by that of a snapshot that was received.
    pub fn install(&mut self, disk: &SimDisk, snapshot: &Snapshot) -> Result<(), ProcessError> {
        let data = &mut self.data;
        assert!(!data.lessor.lock().is_primary(), "a leader is sent no snapshot");
        let index = transfer::metadata(snapshot).index;
        let disk: &Arc<dyn Disk> = &(Arc::new(disk.clone()) as _);
        let (commit, tables) = transfer::load(disk, snapshot, &data.store, &data.mvcc)?;
        assert_eq!(commit.applied_index, index, "the state is that of its entry");
        let (revision, compacted) = (commit.revision, commit.compact_revision);
        *data = Data::revive(data.store.clone(), data.mvcc.clone(), commit, tables)?;
        transfer::clear(disk, index, &data.store)?;
        self.lost = self.lost.max(revision);
        self.feed.push_back(News::Compacted(compacted));
        self.snapshot_index = index;
        Ok(())
    }

    /// The compact revision up to which history is removed from the index; -1 while a compaction is in
    /// progress.
    pub fn compacted(&self) -> i64 {
        match self.chores.iter().any(|chore| matches!(chore, Chore::Compact(_))) {
            true => -1,
            false => self.data.mvcc.compacted(),
        }
    }
}

impl Data {
    /// Opens the store. Loads the snapshot at the start of the log if the store is older.
    fn open(disk: &Arc<dyn Disk>, plan: &Plan, snapshot: &Snapshot) -> Result<Data, ProcessError> {
        let index = transfer::metadata(snapshot).index;
        let has_arrived = disk
            .exists(&snapshot_db::received(&transfer::snap_dir(), index))
            .and_then(|has_database| Ok(has_database || transfer::received(disk).has(index)?))
            .map_err(failed("looking for a snapshot"))?;
        let options = store_options(plan, if has_arrived { 0 } else { index + 1 });
        let (store, recovered) =
            Store::open(disk.clone(), transfer::store_dir(), options).map_err(failed("opening the store"))?;
        let (mut commit, mut tables) = (recovered.commit, recovered.tables);
        if commit.applied_index < index {
            (commit, tables) = transfer::load(disk, snapshot, &store, &recovered.mvcc)?;
        }
        let cleared = snapshot_db::remove_incomplete(&**disk, &transfer::snap_dir());
        cleared.map_err(failed("removing what was arriving"))?;
        transfer::clear(disk, u64::MAX, &store)?;
        Data::revive(store, recovered.mvcc, commit, tables)
    }

    /// Restores the state machine and the leases from the stored tables and keys.
    fn revive(
        store: Arc<Store>,
        mvcc: Arc<Mvcc>,
        commit: Commit,
        tables: Tables,
    ) -> Result<Data, ProcessError> {
        let mut lessor = Lessor::new(lease::Config {
            min_ttl_secs: 1,
            revoke_retry_ms: 1000,
        });
        let rows = tables.into_iter();
        let rows =
            rows.flat_map(|(table, rows)| rows.into_iter().map(move |(key, value)| (table, key, value)));
        let machine = Machine::restore(
            state_machine::Config {
                learners_max: LEARNERS_MAX,
            },
            &mut lessor,
            rows,
        )
        .map_err(failed("reading the tables"))?;
        reattach(&mvcc, &mut lessor)?;
        Ok(Data {
            removed: machine.membership().removed().collect(),
            head: Head::new(mvcc.clone()),
            store,
            mvcc,
            machine,
            lessor: Mutex::new(lessor),
            conf_state: commit.conf_state.unwrap_or_default(),
            applied: commit.applied_index,
        })
    }
}

fn new_hub(id: u64, mvcc: &Mvcc) -> Hub {
    let identity = Identity {
        cluster_id: 1,
        member_id: id,
        raft_term: 0,
    };
    let options = watch::Options {
        limits: watch::Limits {
            outbox_frames: 4,
            catch_up_revisions: 5,
            ..watch::Limits::default()
        },
        progress_interval_ms: 100,
    };
    Hub::new(
        identity,
        mvcc.current(),
        mvcc.compacted(),
        options,
        Waker::noop().clone(),
    )
}

fn open_log(
    disk: &Arc<dyn Disk>,
    start: &Start<'_>,
    snaps: &SnapDir,
) -> Result<(Wal, wal::Replay, Snapshot), ProcessError> {
    let dir: PathBuf = Path::new(MEMBER).join("wal");
    let options = wal::Options {
        segment_bytes: start.plan.wal_segment_bytes,
        files_max: 2,
    };
    if !Wal::exists(&**disk, &dir).map_err(failed("looking for the log"))? {
        let metadata = etcdserverpb::Metadata {
            node_id: start.id,
            cluster_id: 1,
        };
        Wal::create(disk.clone(), &dir, &metadata.encode_to_vec(), options)
            .map_err(failed("making the log"))?;
    }
    let valid = Wal::snapshots(&**disk, &dir).map_err(failed("looking for snapshots"))?;
    let loaded = snaps.load_newest(&valid).map_err(failed("reading snapshots"))?;
    let saved = loaded.snapshot.unwrap_or_default();
    let snapshot = transfer::metadata(&saved);
    let from = walpb::Snapshot {
        index: snapshot.index,
        term: snapshot.term,
        conf_state: None,
    };
    let (mut wal, mut replay) =
        Wal::open(disk.clone(), &dir, &from, options).map_err(failed("opening the log"))?;
    if snapshot.index == 0 && replay.entries.is_empty() && !start.first.is_empty() {
        replay.entries = bootstrap_entries(start.first);
        replay.hard_state = HardState {
            term: 1,
            vote: 0,
            commit: replay.entries.len() as u64,
        };
        wal.append(&replay.entries, Some(&replay.hard_state));
        wal.sync().map_err(failed("writing the first entries"))?;
    }
    Ok((wal, replay, saved))
}

/// Attaches all stored keys to their leases.
fn reattach(mvcc: &Arc<Mvcc>, lessor: &mut Lessor) -> Result<(), ProcessError> {
    let view = mvcc.view();
    let mut cursor = Cursor::default();
    while !cursor.is_done() {
        let chunk = view.chunk(&KeyRange::All, false, &mut cursor, 100, Wait::Yes);
        for kv in chunk.map_err(failed("reading keys with leases"))? {
            let kv = KvRef::parse(&kv).expect("what is stored are key-value pairs");
            if kv.lease != 0 {
                state_machine::attach(lessor, kv.key(), LeaseId(kv.lease));
            }
        }
    }
    Ok(())
}
