//! [`Replica`], the handle of a running member.

mod propose;
mod raft_group;
mod read;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use auth::Principal;
use cluster_policy::full_disk::DiskSpace;
use cluster_policy::quota::StoreSize;
use cluster_policy::state_hash::StateHashes;
use lease::Lessor;
use metrics::Metrics;
use mvcc::Mvcc;
use parking_lot::Mutex;
use proto::etcdserverpb::{AlarmMember, ResponseHeader};
use settings::{Config, MemoryLimit};
use state_machine::Member;
use types::{ClusterId, ErrorKind, Index, LeaseId, MemberId};

use crate::compactions::Compactions;
use crate::comparisons::Comparisons;
use crate::job_progress::JobProgress;
use crate::lineages::Lineages;
use crate::loops::raft::{Command, RaftLoop};
use crate::loops::watch::{Request, WatchHandle};
use crate::outgoing_transfers::OutgoingTransfers;
use crate::pacer::Pacer;
use crate::peers::Peers;
use crate::pending::{BACKLOG, PendingRequests};
use crate::prefix_counts::PrefixCounts;
use crate::queue::Refused;
use crate::request_ids::RequestIds;
use crate::shared_status::SharedStatus;

pub use propose::{Proposer, Witness, alarm_request};

/// This member, for request handlers and background tasks.
pub struct Replica {
    pub config: Arc<Config>,
    pub id: MemberId,
    pub cluster_id: ClusterId,
    pub status: Arc<SharedStatus>,
    /// Handlers only read keys through this. The apply loop writes them.
    pub mvcc: Arc<Mvcc>,
    /// The files with the keys.
    pub store: Arc<store::Store>,
    /// It prepares the raft log's next segment, and knows how much space the log has left.
    pub log_preparer: wal::Preparer,
    /// Changes that another member is sending because this one lags.
    pub received: Arc<state_transfer::Received>,
    /// Data transfers to lagging and new members.
    pub transfers: OutgoingTransfers,
    pub lessor: Arc<Mutex<Lessor>>,
    /// Proposals whose result is awaited.
    pub pending: Arc<PendingRequests>,
    /// For proposals and other commands to raft.
    pub raft: Arc<RaftLoop>,
    pub peers: Arc<Peers>,
    pub lineages: Arc<Lineages>,
    /// The members that the cluster reported, if this process has joined it.
    pub joined_members: Vec<Member>,
    pub watches: WatchHandle,
    pub metrics: Arc<Metrics>,
    pub prefix_counts: Arc<PrefixCounts>,
    pub compactions: Arc<Compactions>,
    /// The progress of a running defragmentation.
    pub defragmentation: JobProgress,
    /// Held during a defragmentation. As in etcd, a second request waits until the first one is finished.
    pub defragmentation_lock: Arc<tokio::sync::Mutex<()>>,
    /// Running hashes of the applied entries, to be compared with those of other members.
    pub state_hashes: Arc<Mutex<StateHashes>>,
    pub comparisons: Arc<Comparisons>,
    pub ids: RequestIds,
    /// A random number that identifies this process, so that it can recognize a response that comes from
    /// itself.
    pub process: u64,
    /// This is set just before this process first proposes its name and client URLs.
    pub may_have_published: AtomicBool,
    /// The commit index that the log had when the process started.
    pub commit_at_start: Index,
    /// The revision at which this member has last caught up: after its start, a snapshot, or a lag.
    pub backlog_end: AtomicI64,
    /// When the process started. Lease times count from here.
    pub started: Instant,
}

impl Replica {
    /// Makes this member take part in raft: it receives the messages of other members, and may campaign.
    pub fn take_part(&self) {
        let raft = Arc::downgrade(&self.raft);
        self.peers.take_part(Box::new(move |input| {
            let raft = raft.upgrade().ok_or(peer::Refused)?;
            raft.submit(input.into()).map_err(|_| peer::Refused)
        }));
        self.raft.send(Command::TakePart);
    }

    /// Marks the current revision as the end of a backlog. The revisions up to it arrived faster than this
    /// member could compress them, which the quota check allows for.
    pub(crate) fn end_backlog(&self) {
        self.backlog_end.store(self.mvcc.current(), Ordering::Relaxed);
    }

    /// The timeout of a request. Two elections fit into it.
    pub fn request_timeout(&self) -> Duration {
        self.config.request_timeout()
    }

    /// Returns the current memory limit, which decides what is refused. Buffers are sized by the limit that
    /// was in effect at the start.
    pub fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit(Some(self.metrics.memory_limit.get() as u64).filter(|bytes| *bytes > 0))
    }

    pub fn set_memory_limit(&self, limit: MemoryLimit) {
        self.metrics.memory_limit.set(limit.0.unwrap_or(0) as i64);
        self.watches.send(Request::RevisionBytesMax(limit.copied_response_bytes_max() as usize));
    }

    /// A snapshot of the store for a long job. Reading it pauses while clients write.
    pub fn paced_snapshot(&self) -> Result<store::Snapshot, store::SyncError> {
        let pacer = Pacer::new(&self.status);
        Ok(self.store.snapshot()?.with_pauses(move || pacer.pause()))
    }

    /// Milliseconds since the process started, which is the time that leases use.
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// A response header. Revision 0 stands for the current revision.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        let revision = if revision == 0 { self.mvcc.current() } else { revision };
        ResponseHeader { revision, ..self.header_without_revision() }
    }

    /// The response header of services that do not return a revision.
    pub fn header_without_revision(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id.0,
            member_id: self.id.0,
            revision: 0,
            raft_term: self.status.raft().term,
        }
    }

    /// The active alarms of all members.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        self.status.replicated().alarms.clone()
    }

    /// The size of this member's store, and its quota.
    pub fn store_size(&self) -> StoreSize {
        StoreSize {
            bytes: self.store.size(),
            quota_bytes: self.config.quota_backend_bytes,
            is_disk_full: self.status.is_disk_full(),
        }
    }

    /// Measures the member's disks. This may block if a file system hangs.
    pub fn disk_space(&self) -> DiskSpace {
        DiskSpace {
            store_bytes: self.store.size(),
            free_bytes: self.store.free_bytes(),
            logged_bytes: self.status.logged_bytes(),
            appendable_bytes: self.log_preparer.appendable_bytes(),
        }
    }

    /// Returns the members of the cluster. A member that has just joined uses the list that the cluster
    /// reported, until its own log has caught up.
    pub fn members(&self) -> Vec<Member> {
        let membership = &self.status.replicated().membership;
        let is_in_log = membership.get(self.id).is_some() || membership.is_removed(self.id);
        if is_in_log || self.joined_members.is_empty() {
            membership.members().cloned().collect()
        } else {
            self.joined_members.clone()
        }
    }

    pub fn other_members(&self) -> Vec<Member> {
        let mut members = self.members();
        members.retain(|member| member.id != self.id);
        members
    }

    /// The current leader, which may be this member.
    pub fn leader(&self) -> Option<MemberId> {
        self.status.raft().leader
    }

    pub fn is_learner(&self) -> bool {
        self.status.raft().learner
    }

    /// The cluster version, such as `3.7.0`.
    pub fn cluster_version(&self) -> Option<String> {
        Some(self.status.replicated().versions.version()?.to_string())
    }

    /// The version of the stored data, such as `3.7.0`.
    pub fn storage_version(&self) -> Option<String> {
        Some(self.status.replicated().versions.storage()?.to_string())
    }

    /// A positive ID for a lease whose client did not choose one. This member knows no other lease with it.
    pub fn new_lease_id(&self) -> LeaseId {
        let lessor = self.lessor.lock();
        loop {
            let id = LeaseId((self.ids.next() & i64::MAX as u64) as i64);
            if id.0 != 0 && lessor.get(id).is_none() {
                return id;
            }
        }
    }

    /// The identity for requests that this member proposes itself.
    pub fn root(&self) -> Principal {
        if self.status.auth_enabled() {
            self.status.auth().identity(auth::ROOT)
        } else {
            Principal::default()
        }
    }

    fn submit(&self, command: Command) -> Result<(), ErrorKind> {
        match self.raft.submit(command) {
            Ok(()) => Ok(()),
            Err(Refused::Full) => Err(backlog_is_full()),
            Err(Refused::Closed) => Err(ErrorKind::Stopped),
        }
    }
}

/// Logs that raft has more requests than it can take, and returns the error for the next one.
fn backlog_is_full() -> ErrorKind {
    BACKLOG.reached(None);
    ErrorKind::TooManyRequests
}
