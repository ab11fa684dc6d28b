//! Carries out a plan, one transaction at a time.
//!
//! A transaction compares the revision of each of its keys with that in the plan. If one differs, it writes nothing and
//! reads the revisions instead; the keys that have changed are left out, and the others are tried again. A transaction with
//! an unknown outcome is not repeated, because its keys may have been written and deleted since.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::time::Duration;

use client::Client;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, ResponseOp,
    TxnRequest,
};
use tonic::Code;
use types::ErrorKind;

use crate::error::is_kind;
use crate::spool::Spool;
use crate::{Action, Error, Plan, Reason, Step};

/// The most that the encoding adds to a step in a transaction.
const STEP_OVERHEAD_BYTES: usize = 80;

/// Time for the garbage collector of Kubernetes to see the objects of a round. It usually takes milliseconds.
const ROUND_PAUSE: Duration = Duration::from_secs(2);

/// The size of a transaction. It is halved when the cluster refuses one.
#[derive(Clone, Copy)]
pub struct Limits {
    steps: usize,
    bytes: usize,
}

impl Limits {
    /// Within the defaults of `--max-txn-ops` and `--max-request-bytes`.
    pub const DEFAULT: Limits = Limits {
        steps: 128,
        bytes: 1 << 20,
    };

    /// A single step is always tried.
    pub fn admit(self, steps: usize, bytes: usize) -> bool {
        steps <= 1 || (steps <= self.steps && bytes <= self.bytes)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Keys that were put or deleted.
    pub written: u64,
    /// Writes of the plan that were left out during the execution.
    pub left_out: u64,
    /// Transactions that have written.
    pub transactions: u64,
    /// A revision that has none of the writes. An undo to it takes them back.
    pub revision_before: i64,
    /// The revision of the last write; 0 before the first.
    pub revision: i64,
}

type Writes = Box<dyn Iterator<Item = io::Result<Step>> + Send + Sync>;

pub struct Execution {
    client: Client,
    /// The rest of the current round, and the later rounds.
    steps: Writes,
    rounds: VecDeque<Vec<Spool>>,
    /// Writes that were taken from `steps` and are not done.
    pending: VecDeque<Step>,
    limits: Limits,
    progress: Progress,
}

impl Execution {
    pub(crate) fn new(client: &Client, plan: &Plan) -> Self {
        let mut rounds = VecDeque::from(plan.rounds.clone());
        Execution {
            client: client.clone(),
            steps: writes(rounds.pop_front().unwrap_or_default()),
            rounds,
            pending: VecDeque::new(),
            limits: Limits::DEFAULT,
            progress: Progress {
                revision_before: plan.revision,
                ..Progress::default()
            },
        }
    }

    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Sends one transaction. Returns the writes that turned out to be impossible, each with [`Action::LeaveOut`], or
    /// `None` at the end of the plan. After an error, or if the future is dropped, a new plan has what remains to be done.
    pub async fn next(&mut self) -> Result<Option<Vec<Step>>, Error> {
        let (count, bytes) = loop {
            match self.fill()? {
                (0, _) if self.rounds.is_empty() => return Ok(None),
                (0, _) => tokio::time::sleep(ROUND_PAUSE).await,
                batch => break batch,
            }
            self.steps = writes(self.rounds.pop_front().unwrap_or_default());
        };
        let batch = &self.pending.make_contiguous()[..count];
        let reasons = match self.client.txn(transaction(batch)).await {
            Ok(response) if response.succeeded => {
                self.record_writes(count, response.header.map_or(0, |header| header.revision));
                return Ok(Some(Vec::new()));
            }
            Ok(response) => changed_keys(batch, &response.responses),
            Err(error) if is_kind(&error, ErrorKind::LeaseNotFound) => {
                ended_leases(&self.client, batch).await?
            }
            Err(error) if is_too_large(&error) && count == 1 => vec![Some(Reason::TooLarge)],
            Err(error) if is_too_large(&error) => {
                self.limits.bytes = bytes / 2;
                return Ok(Some(Vec::new()));
            }
            Err(error) if is_kind(&error, ErrorKind::TooManyOps) && count > 1 => {
                self.limits.steps = count / 2;
                return Ok(Some(Vec::new()));
            }
            Err(error) => return Err(error.into()),
        };
        match self.leave_out(reasons) {
            none if none.is_empty() => Err(Error::Read("a transaction has failed without a reason".into())),
            left_out => Ok(Some(left_out)),
        }
    }

    /// Returns the number of pending steps for the next transaction, and their size.
    fn fill(&mut self) -> Result<(usize, usize), Error> {
        let (mut count, mut bytes) = (0, 0);
        loop {
            if count == self.pending.len() {
                self.pending.extend(self.steps.next().transpose()?);
            }
            match self.pending.get(count).map(Step::request_bytes) {
                Some(more) if self.limits.admit(count + 1, bytes + more) => {
                    (count, bytes) = (count + 1, bytes + more);
                }
                _ => return Ok((count, bytes)),
            }
        }
    }

    fn record_writes(&mut self, count: usize, revision: i64) {
        self.pending.drain(..count);
        if self.progress.transactions == 0 {
            self.progress.revision_before = revision - 1;
        }
        self.progress.written += count as u64;
        self.progress.transactions += 1;
        self.progress.revision = revision;
    }

    /// Removes those of the first pending steps that have a reason.
    fn leave_out(&mut self, reasons: Vec<Option<Reason>>) -> Vec<Step> {
        let (mut reasons, mut left_out) = (reasons.into_iter(), Vec::new());
        self.pending.retain(|step| {
            let action = reasons.next().flatten().map(Action::LeaveOut);
            left_out.extend(action.map(|action| Step {
                action,
                ..step.clone()
            }));
            action.is_none()
        });
        self.progress.left_out += left_out.len() as u64;
        left_out
    }
}

impl Step {
    /// A transaction has the key three times.
    pub(crate) fn request_bytes(&self) -> usize {
        match self.action {
            Action::LeaveOut(_) => 0,
            _ => 3 * self.key.len() + self.value.len() + STEP_OVERHEAD_BYTES,
        }
    }
}

fn writes(round: Vec<Spool>) -> Writes {
    let is_left_out = |step: &Step| matches!(step.action, Action::LeaveOut(_));
    let steps = round.into_iter().flat_map(Spool::into_steps);
    Box::new(steps.filter(move |step| !step.as_ref().is_ok_and(is_left_out)))
}

fn transaction(steps: &[Step]) -> TxnRequest {
    let guard = |step: &Step| Compare {
        key: step.key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(step.guard)),
        ..Default::default()
    };
    let write = |step: &Step| match step.action {
        Action::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
            key: step.key.clone(),
            ..Default::default()
        }),
        _ => Request::RequestPut(PutRequest {
            key: step.key.clone(),
            value: step.value.clone(),
            lease: step.lease,
            ..Default::default()
        }),
    };
    let read = |step: &Step| {
        Request::RequestRange(RangeRequest {
            key: step.key.clone(),
            keys_only: true,
            ..Default::default()
        })
    };
    let operation = |request| RequestOp {
        request: Some(request),
    };
    TxnRequest {
        compare: steps.iter().map(guard).collect(),
        success: steps.iter().map(write).map(operation).collect(),
        failure: steps.iter().map(read).map(operation).collect(),
    }
}

fn changed_keys(steps: &[Step], reads: &[ResponseOp]) -> Vec<Option<Reason>> {
    let reason = |(step, read): (&Step, &ResponseOp)| {
        let Some(Response::ResponseRange(read)) = &read.response else {
            return None;
        };
        let revision = read.kvs.first().map_or(0, |kv| kv.mod_revision);
        (revision != step.guard).then_some(Reason::ChangedSincePlan)
    };
    steps.iter().zip(reads).map(reason).collect()
}

async fn ended_leases(client: &Client, steps: &[Step]) -> Result<Vec<Option<Reason>>, Error> {
    let lease = |step: &Step| (step.action != Action::Delete && step.lease != 0).then_some(step.lease);
    let mut ended = Vec::new();
    for id in steps.iter().filter_map(lease).collect::<BTreeSet<_>>() {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        if client.lease_time_to_live(request).await?.ttl < 0 {
            ended.push(id);
        }
    }
    let reason = |step| {
        lease(step)
            .filter(|id| ended.contains(id))
            .map(|_| Reason::LeaseEnded)
    };
    Ok(steps.iter().map(reason).collect())
}

/// Whether the client, gRPC or the server has refused a request because of its size.
fn is_too_large(error: &client::Error) -> bool {
    match error {
        client::Error::TooLarge { .. } => true,
        client::Error::Server { code, message } if *code == Code::ResourceExhausted => {
            message.contains("larger than max")
        }
        _ => is_kind(error, ErrorKind::RequestTooLarge),
    }
}
