//! The handle through which request handlers use this member.

use std::ops::Deref;
use std::sync::Arc;

use cluster_policy::lineage::{Identity, Origin};
use consensus::{Progress, Role};
use logging::QueuedLog;
use mvcc::RangeError;
use replica::Replica;
use tonic::Status;
use types::{ErrorKind, MemberId};

use crate::access::passwords::Passwords;
use crate::access::{Head, TokenProvider};
use crate::admission::large_reads::LargeReads;
use crate::admission::response_memory::ResponseMemory;
use crate::admission::write_limit::WriteLimit;
use crate::archiver::Archiver;
use crate::http::{RaftProgress, RaftStatus};
use crate::insight::Insight;
use crate::rpc::status;
use crate::times::Times;
use cluster::refetch::OrderSlot;
use cluster::waiting::Waiting;

/// This member, for request handlers. Cheap to clone.
#[derive(Clone)]
pub struct Node(Arc<Inner>);

pub struct Inner {
    pub replica: Replica,
    pub tokens: TokenProvider,
    pub passwords: Passwords,
    pub response_memory: ResponseMemory,
    pub large_reads: LargeReads,
    pub writes: WriteLimit,
    pub insight: Insight,
    pub times: Times,
    pub archiver: Option<Archiver>,
    pub waiting: Waiting,
    pub refetch_order: OrderSlot,
    pub audit_log: Option<Arc<QueuedLog>>,
    /// Whether this member started before it had seen its cluster founded, and without a backup.
    pub is_founder: bool,
}

impl Deref for Node {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl Deref for Inner {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        &self.replica
    }
}

/// Checks that come first in most handlers.
impl Node {
    pub fn new(
        replica: Replica,
        tokens: TokenProvider,
        large_reads: LargeReads,
        waiting: Waiting,
        audit_log: Option<Arc<QueuedLog>>,
    ) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let passwords = Passwords::new(replica.config.bcrypt_cost, cores);
        let writes = WriteLimit::new(replica.request_timeout());
        Node(Arc::new(Inner {
            times: Times::open(&replica.config),
            archiver: replica.config.archive.clone().map(Archiver::new),
            is_founder: replica.lineages.identity() == Identity::Founding(Origin::Nothing),
            replica,
            tokens,
            passwords,
            response_memory: ResponseMemory::default(),
            large_reads,
            writes,
            insight: Insight::default(),
            waiting,
            refetch_order: OrderSlot::default(),
            audit_log,
        }))
    }

    /// Checks a call that learners reject. It also fails if the client requires a leader and there is none.
    pub fn admit(&self, head: &Head) -> Result<(), Status> {
        self.refuse_learner()?;
        self.admit_on_learner(head)
    }

    /// Like [`admit`](Self::admit), for calls that learners serve too.
    pub fn admit_on_learner(&self, head: &Head) -> Result<(), Status> {
        match Self::requires_leader(head) && self.leader().is_none() {
            true => Err(status(ErrorKind::NoLeader)),
            false => Ok(()),
        }
    }

    /// Whether the client wants an error instead of a response from a member without a leader.
    pub fn requires_leader(head: &Head) -> bool {
        let insists = head.metadata().get("hasleader");
        insists.is_some_and(|value| value == "true")
    }

    pub fn refuse_learner(&self) -> Result<(), Status> {
        match self.is_learner() {
            true => Err(status(ErrorKind::NotSupportedForLearner)),
            false => Ok(()),
        }
    }

    /// Rejects a write that would exceed the store's quota.
    pub async fn check_quota(&self, cost: u64) -> Result<(), Status> {
        self.replica.check_quota(cost).await.map_err(status)
    }

    /// The status for a failed read. If a value can't be read, the member's data files are damaged. The read
    /// then fails instead of returning wrong data, and the log says so.
    pub fn range_failed(&self, error: RangeError) -> Status {
        match error.kind() {
            Some(kind) => status(kind),
            None => {
                tracing::error!(error = %error, "cannot read a value; the data files of this member are damaged");
                status(ErrorKind::Corrupt)
            }
        }
    }

    /// The state of raft, with etcd's names. `None` while the member stops.
    pub async fn raft_status(&self) -> Option<RaftStatus> {
        let (status, progress) = self.replica.raft_status().await?;
        let id = |id: Option<MemberId>| id.unwrap_or_default().to_string();
        let progress = progress.into_iter().map(|(id, progress)| {
            let state = match progress {
                Progress {
                    awaits_snapshot: true,
                    ..
                } => "StateSnapshot",
                Progress { is_probed: true, .. } => "StateProbe",
                _ => "StateReplicate",
            };
            let (matched, next) = (progress.matched, progress.next);
            (id.to_string(), RaftProgress { matched, next, state })
        });
        Some(RaftStatus {
            id: self.id.to_string(),
            term: status.leadership.term,
            vote: id(status.vote),
            commit: status.committed,
            lead: id(status.leadership.leader),
            state: match status.leadership.role {
                Role::Follower => "StateFollower",
                Role::PreCandidate => "StatePreCandidate",
                Role::Candidate => "StateCandidate",
                Role::Leader => "StateLeader",
            },
            applied: status.applied,
            progress: progress.collect(),
            transferee: id(status.transferring_to),
        })
    }
}
