//! Carries out a plan, one transaction at a time.
//!
//! A transaction compares the `mod_revision` of each of its keys with the one in the plan. If any differs,
//! the transaction writes nothing and reads the revisions instead. Changed keys are then left out, and the
//! others are tried again. A transaction with an unknown outcome is not repeated, because its keys may have
//! been written and deleted since.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use client::Client;
use prefix_usage::quota;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, ResponseOp,
    TxnRequest, TxnResponse,
};
use tonic::Code;
use types::ErrorKind;

use crate::error::is_kind;
use crate::plan_file::{REFUSED, SENT};
use crate::{Allow, Content, Error, PlanFile, Reason, Step, UndoPlan, cluster};

/// The encoding adds at most this many bytes to a step in a transaction.
const STEP_OVERHEAD_BYTES: usize = 80;

/// The pause between two rounds of writes. Kubernetes' garbage collector must see the objects of one round
/// before the next round is written. It usually needs milliseconds, but the store does not show when it is
/// done, so the pause is generous.
const ROUND_PAUSE: Duration = Duration::from_secs(2);

/// The maximum size of a transaction. A limit is halved when the cluster refuses a transaction as too large.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    steps: usize,
    bytes: usize,
}

impl Limits {
    /// These limits are within the defaults of `--max-txn-ops` and `--max-request-bytes`.
    pub(crate) const DEFAULT: Limits = Limits { steps: 128, bytes: 1 << 20 };

    /// Whether a transaction with `steps` writes and `bytes` bytes may be sent. A single step is always
    /// tried, however large.
    pub(crate) fn admit(self, steps: usize, bytes: usize) -> bool {
        steps <= 1 || (steps <= self.steps && bytes <= self.bytes)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UndoProgress {
    /// The number of keys that were put or deleted.
    pub written: u64,
    /// The number of planned writes that were skipped during the execution.
    pub left_out: u64,
    /// The number of transactions that have succeeded.
    pub transactions: u64,
    /// Whether a transaction was sent whose outcome is not known.
    pub is_in_doubt: bool,
    /// The revision of the cluster before the first write.
    pub revision_before: Option<i64>,
}

pub struct Execution {
    client: Client,
    plan: UndoPlan,
    file: PlanFile,
    steps: Box<dyn Iterator<Item = Result<Step, Error>> + Send + Sync>,
    /// Writes that were taken from `steps` and are not done yet.
    pending: VecDeque<Step>,
    /// The `Step::round` of the last transaction. A new round begins with a pause.
    round: u32,
    limits: Limits,
    progress: UndoProgress,
}

impl UndoPlan {
    /// Prepares the execution. `file` is the result of [`save`](Self::save). Nothing is written before
    /// [`Execution::next`] is called.
    pub fn execute(&self, client: &Client, file: PlanFile) -> Execution {
        let is_left_out = |step: &Step| step.reason.is_some();
        Execution {
            client: client.clone(),
            plan: self.clone(),
            file,
            steps: Box::new(self.steps().filter(move |step| !step.as_ref().is_ok_and(is_left_out))),
            pending: VecDeque::new(),
            round: 0,
            limits: Limits::DEFAULT,
            progress: UndoProgress::default(),
        }
    }
}

impl Execution {
    pub fn progress(&self) -> UndoProgress {
        self.progress
    }

    /// Sends one transaction. Returns the writes that turned out to be impossible, each with its reason, or
    /// `None` at the end of the plan. After an error, or if the future is dropped, use
    /// [`PlanFile::continued`] to plan the remaining writes.
    pub async fn next(&mut self) -> Result<Option<Vec<Step>>, Error> {
        let (count, bytes) = self.fill()?;
        let batch = &self.pending.make_contiguous()[..count];
        let Some(round) = batch.first().map(|step| step.round) else {
            return Ok(None);
        };
        if std::mem::replace(&mut self.round, round) != round {
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        self.file.note(batch, SENT)?;
        self.progress.is_in_doubt = true;
        let client = &self.client;
        let result = match (client.txn(transaction(batch)).await, batch) {
            (Err(error), [step]) if is_too_large(&error) && self.plan.header.allows(Allow::Unguarded) => {
                put_unguarded(client, step).await
            }
            (result, _) => result,
        };
        let revision = match &result {
            Ok(response) if response.succeeded => response.header.map_or(SENT, |header| header.revision),
            Ok(_) => REFUSED,
            Err(error) if has_no_effect(client, error, batch).await => REFUSED,
            Err(error) => return Err(explained(error.clone())),
        };
        self.progress.is_in_doubt = false;
        if revision != REFUSED {
            self.progress.written += count as u64;
            self.progress.transactions += 1;
            self.progress.revision_before.get_or_insert(revision - 1);
        }
        self.file.note(batch, revision)?;
        let reasons = match result {
            Ok(response) if response.succeeded => {
                self.pending.drain(..count);
                return Ok(Some(Vec::new()));
            }
            Ok(response) => {
                let prefix = &self.plan.header.kubernetes_prefix;
                batch
                    .iter()
                    .enumerate()
                    .map(|(index, step)| {
                        has_changed(step, response.responses.get(index)).then(|| step.conflict(prefix))
                    })
                    .collect()
            }
            Err(error) if is_kind(&error, ErrorKind::LeaseNotFound) => ended_leases(client, batch).await?,
            Err(error) if is_too_large(&error) && count == 1 => vec![Some(Reason::TooLarge)],
            Err(error) if is_too_large(&error) => {
                self.limits.bytes = bytes / 2;
                return Ok(Some(Vec::new()));
            }
            Err(error) if is_kind(&error, ErrorKind::TooManyOps) && count > 1 => {
                self.limits.steps = count / 2;
                return Ok(Some(Vec::new()));
            }
            Err(error) if is_kind(&error, ErrorKind::PermissionDenied) => {
                let reasons = shared_leases(client, batch).await?;
                Some(reasons).filter(|it| it.iter().any(Option::is_some)).ok_or(error)?
            }
            Err(error) => return Err(explained(error)),
        };
        match self.leave_out(reasons) {
            none if none.is_empty() => Err(Error::Read("a transaction has failed without a reason".into())),
            left_out => Ok(Some(left_out)),
        }
    }

    /// Refills `pending`, and returns the count and byte size of the steps for the next transaction. A
    /// Kubernetes owner and its dependents are split only if they exceed a whole transaction.
    fn fill(&mut self) -> Result<(usize, usize), Error> {
        let (mut count, mut bytes, mut before_family) = (0, 0, None);
        loop {
            if count == self.pending.len() {
                self.pending.extend(self.steps.next().transpose()?);
            }
            let Some(next) = self.pending.get(count).filter(|it| it.round == self.pending[0].round) else {
                return Ok((count, bytes));
            };
            if count > 0 && !self.plan.dependents.contains(&next.number) {
                before_family = Some((count, bytes));
            }
            if !self.limits.admit(count + 1, bytes + next.request_bytes()) {
                return Ok(before_family.unwrap_or((count, bytes)));
            }
            (count, bytes) = (count + 1, bytes + next.request_bytes());
        }
    }

    /// Removes and returns the pending steps that must be left out. `reasons[i]` belongs to `pending[i]`;
    /// steps without a reason stay.
    fn leave_out(&mut self, reasons: Vec<Option<Reason>>) -> Vec<Step> {
        let (mut reasons, mut left_out) = (reasons.into_iter(), Vec::new());
        self.pending.retain(|step| {
            let reason = reasons.next().flatten();
            left_out.extend(reason.map(|_| Step { reason, ..step.clone() }));
            reason.is_none()
        });
        self.progress.left_out += left_out.len() as u64;
        left_out
    }
}

impl Step {
    /// Estimates the step's bytes in a transaction. The key counts three times: in the comparison, the write
    /// and the read.
    pub(crate) fn request_bytes(&self) -> usize {
        match self.reason {
            Some(_) => 0,
            None => {
                3 * self.key.len() + self.wanted.as_ref().map_or(0, |it| it.value.len()) + STEP_OVERHEAD_BYTES
            }
        }
    }

    fn put(&self) -> Option<PutRequest> {
        self.wanted.as_ref().map(|wanted| PutRequest {
            key: self.key.clone(),
            value: wanted.value.clone(),
            lease: wanted.lease,
            ..Default::default()
        })
    }
}

/// Builds a transaction that writes `steps` if none of their keys has changed. Its failure branch reads the
/// keys to show which have changed. A single step needs no such read, which leaves more room for the value.
fn transaction(steps: &[Step]) -> TxnRequest {
    let guard = |step: &Step| Compare {
        key: step.key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(step.guard)),
        ..Default::default()
    };
    let write = |step: &Step| match step.put() {
        Some(put) => Request::RequestPut(put),
        None => {
            Request::RequestDeleteRange(DeleteRangeRequest { key: step.key.clone(), ..Default::default() })
        }
    };
    let read = |step: &Step| {
        Request::RequestRange(RangeRequest { key: step.key.clone(), keys_only: true, ..Default::default() })
    };
    let operation = |request| RequestOp { request: Some(request) };
    TxnRequest {
        compare: steps.iter().map(guard).collect(),
        success: steps.iter().map(write).map(operation).collect(),
        failure: steps.iter().filter(|_| steps.len() > 1).map(read).map(operation).collect(),
    }
}

/// Checks that the key is unchanged and puts the value in two separate calls, for a value too large for a
/// transaction.
async fn put_unguarded(client: &Client, step: &Step) -> Result<TxnResponse, client::Error> {
    let mut response = TxnResponse::default();
    if let Some(put) = step.put()
        && is_unchanged(client, step).await
    {
        (response.header, response.succeeded) = (client.put(put).await?.header, true);
    }
    Ok(response)
}

async fn is_unchanged(client: &Client, step: &Step) -> bool {
    let now = cluster::current(client, step.key.clone()).await;
    now.is_ok_and(|now| now.map_or(0, |kv| kv.mod_revision) == step.guard)
}

/// Whether `error` proves that the transaction with `steps` wrote nothing.
async fn has_no_effect(client: &Client, error: &client::Error, steps: &[Step]) -> bool {
    let refusals = [ErrorKind::LeaseNotFound, ErrorKind::TooManyOps, ErrorKind::PermissionDenied];
    is_too_large(error)
        || exceeds_prefix_quota(error)
        || refusals.into_iter().any(|kind| is_kind(error, kind))
        || (is_kind(error, ErrorKind::NoSpace) && !may_have_filled_store(client, steps).await)
}

fn exceeds_prefix_quota(error: &client::Error) -> bool {
    matches!(error, client::Error::Server { message, .. } if message.starts_with(quota::EXCEEDED))
}

/// Whether a transaction that failed with NOSPACE may have been applied anyway: etcd applies the transaction
/// that fills its store, and then returns that error. A transaction is atomic, so any key without its new
/// content proves that nothing was applied.
async fn may_have_filled_store(client: &Client, steps: &[Step]) -> bool {
    for step in steps {
        let now = cluster::current(client, step.key.clone()).await;
        if now.is_ok_and(|now| now.map(Content::from) != step.wanted) {
            return false;
        }
    }
    steps.iter().any(|step| step.wanted.is_some())
}

/// Replaces the client's NOSPACE error, whose usual advice is to compact. That would destroy the history that
/// an undo needs.
fn explained(error: client::Error) -> Error {
    if is_kind(&error, ErrorKind::NoSpace) { Error::NoSpace } else { error.into() }
}

/// Finds the steps that are denied only because of their leases. Fails if a step is denied for its key.
///
/// Each step is tested with a transaction whose comparison is always false. Such a transaction writes
/// nothing, but the server still checks the permissions for both branches.
async fn shared_leases(client: &Client, steps: &[Step]) -> Result<Vec<Option<Reason>>, Error> {
    let is_denied = async |step: &Step, lease| {
        let value = "".into();
        let probe = Step {
            guard: -1,
            wanted: step.wanted.as_ref().map(|_| Content { value, lease }),
            ..step.clone()
        };
        client.txn(transaction(&[probe])).await.is_err_and(|it| is_kind(&it, ErrorKind::PermissionDenied))
    };
    let mut reasons = Vec::new();
    for step in steps {
        if is_denied(step, 0).await {
            return Err(Error::Denied(step.key.clone()));
        }
        reasons
            .push((step.lease() != 0 && is_denied(step, step.lease()).await).then_some(Reason::SharedLease));
    }
    Ok(reasons)
}

/// Whether the step's key has changed, according to `read` from a failed transaction. A single-step
/// transaction has no read, because only its one key can have caused the failure.
fn has_changed(step: &Step, read: Option<&ResponseOp>) -> bool {
    match read.and_then(|it| it.response.as_ref()) {
        Some(Response::ResponseRange(read)) => read.kvs.first().map_or(0, |kv| kv.mod_revision) != step.guard,
        _ => true,
    }
}

async fn ended_leases(client: &Client, steps: &[Step]) -> Result<Vec<Option<Reason>>, Error> {
    let lease = |step: &Step| step.wanted.as_ref().map(|it| it.lease).filter(|id| *id != 0);
    let mut ended = Vec::new();
    for id in steps.iter().filter_map(lease).collect::<BTreeSet<_>>() {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        if client.lease_time_to_live(request).await?.ttl < 0 {
            ended.push(id);
        }
    }
    Ok(steps
        .iter()
        .map(|step| lease(step).filter(|id| ended.contains(id)).map(|_| Reason::LeaseEnded))
        .collect())
}

/// Whether the client, gRPC or the server has refused a request because of its size.
fn is_too_large(error: &client::Error) -> bool {
    match error {
        client::Error::TooLarge { .. } => true,
        client::Error::Server { code, .. } if *code == Code::ResourceExhausted => {
            error.is_message_too_large()
        }
        _ => is_kind(error, ErrorKind::RequestTooLarge),
    }
}
