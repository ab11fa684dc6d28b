//! The writes that put the selected keys of a cluster back to an earlier state.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use client::Client;
use proto::etcdserverpb::LeaseTimeToLiveRequest;
use proto::mvccpb::KeyValue;

use crate::execution::Limits;
use crate::kubernetes::Stage;
use crate::spool::{Spool, Writer};
use crate::{Diff, Difference, Error, Execution, Moment, Source, State, kubernetes};

/// Leases whose state is remembered. With more, some are looked up again.
const KNOWN_LEASES_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    /// Keys that exist now stay as they are.
    DeletedOnly,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Puts back a key that was deleted.
    Create,
    /// Puts back the earlier value and lease.
    Update,
    /// Deletes a key that did not exist.
    Delete,
    LeaveOut(Reason),
}

/// Why a key is not put back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    LeaseEnded,
    /// The key is a place in the queue of a lock or an election, whose session is alive. Putting it back would block the
    /// others, and deleting it would give the lock a second holder.
    Lock,
    /// Only an execution finds this reason.
    ChangedSincePlan,
    /// Only an execution finds this reason.
    TooLarge,
}

impl Reason {
    pub fn text(self) -> &'static str {
        match self {
            Reason::LeaseEnded => "its lease has ended",
            Reason::Lock => "it belongs to a lock or an election",
            Reason::ChangedSincePlan => "it has changed since the plan",
            Reason::TooLarge => "it is too large for a request",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub action: Action,
    pub key: Bytes,
    /// The value to put.
    pub value: Bytes,
    /// The lease to put the key with, or that of the key to delete.
    pub lease: i64,
    /// The revision of the key's last change when the plan was made; 0 if the key did not exist.
    pub guard: i64,
    /// Kind and name, if the key has an object of Kubernetes.
    pub object: Option<String>,
}

/// The numbers of keys in a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub create: u64,
    pub update: u64,
    pub delete: u64,
    pub left_out: u64,
    /// Objects that the controllers of Kubernetes create themselves. They have no steps.
    pub recreated: u64,
}

impl Summary {
    pub fn writes(&self) -> u64 {
        self.create + self.update + self.delete
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Plan {
    /// The revision of the cluster with which the earlier state was compared.
    pub revision: i64,
    pub summary: Summary,
    /// Whether all writes fit into one transaction, if the cluster has the default limits.
    pub is_atomic: bool,
    /// Whether the selection is a namespace of Kubernetes that is still being deleted.
    pub is_terminating: bool,
    /// The steps in the order of their execution, with a pause between two rounds.
    pub(crate) rounds: Vec<Vec<Spool>>,
}

impl Plan {
    /// Compares `target` with the current state of the cluster. Nothing is written.
    pub async fn new(client: &Client, target: &State, scope: Scope) -> Result<Plan, Error> {
        let now = State::open(
            &Source::Cluster(client.clone()),
            target.selection(),
            Moment::Latest,
        )
        .await?;
        let mut diff = Diff::new(target, &now).await?;
        let mut leases = Leases::default();
        let (mut stages, mut summary, mut bytes) = (BTreeMap::new(), Summary::default(), 0);
        while let Some(difference) = diff.next().await? {
            if scope == Scope::DeletedOnly && difference.after.is_some() {
                continue;
            }
            let lease = difference.before.as_ref().map_or(0, |kv| kv.lease);
            let step = step(difference, leases.has_ended(client, lease).await?);
            *match step.action {
                Action::Create => &mut summary.create,
                Action::Update => &mut summary.update,
                Action::Delete => &mut summary.delete,
                Action::LeaveOut(_) => &mut summary.left_out,
            } += 1;
            bytes += step.request_bytes();
            let stage = diff
                .inventory
                .as_ref()
                .map_or(Stage::Depth(0), |it| it.stage(&step.key));
            match stages.entry(stage) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(Writer::new()?),
            }
            .push(step)?;
        }
        summary.recreated = diff.recreated();
        let mut rounds: Vec<Vec<Spool>> = Vec::new();
        for (stage, steps) in stages {
            match rounds.last_mut().filter(|_| !stage.needs_pause()) {
                Some(round) => round.push(steps.finish()?),
                None => rounds.push(vec![steps.finish()?]),
            }
        }
        Ok(Plan {
            revision: now.revision,
            summary,
            is_atomic: rounds.len() <= 1 && Limits::DEFAULT.admit(summary.writes() as usize, bytes),
            is_terminating: kubernetes::is_terminating(&now).await?,
            rounds,
        })
    }

    /// All steps in the order of their execution: by key, except in a namespace of Kubernetes.
    pub fn steps(&self) -> impl Iterator<Item = Result<Step, Error>> + Send + Sync + use<> {
        let steps = self.rounds.concat().into_iter().flat_map(Spool::into_steps);
        steps.map(|step| Ok(step?))
    }

    /// Nothing is written before [`Execution::next`] is called.
    pub fn execute(&self, client: &Client) -> Execution {
        Execution::new(client, self)
    }
}

fn step(difference: Difference, has_lease_ended: bool) -> Step {
    let object = kubernetes::object_name(&difference.key, difference.value());
    let Difference { key, before, after } = difference;
    let action = match (&before, &after) {
        _ if has_lease_ended => Action::LeaveOut(Reason::LeaseEnded),
        _ if before.iter().chain(&after).any(is_lock) => Action::LeaveOut(Reason::Lock),
        (None, _) => Action::Delete,
        (_, None) => Action::Create,
        _ => Action::Update,
    };
    Step {
        action,
        key,
        lease: before.as_ref().or(after.as_ref()).map_or(0, |kv| kv.lease),
        value: match action {
            Action::Create | Action::Update => before.unwrap_or_default().value,
            Action::Delete | Action::LeaveOut(_) => Bytes::new(),
        },
        guard: after.map_or(0, |kv| kv.mod_revision),
        object,
    }
}

/// etcd's locks and elections name their keys after the lease.
fn is_lock(kv: &KeyValue) -> bool {
    kv.lease != 0 && kv.key.ends_with(format!("/{:x}", kv.lease).as_bytes())
}

/// Whether leases have ended, by their IDs.
#[derive(Default)]
struct Leases(HashMap<i64, bool>);

impl Leases {
    async fn has_ended(&mut self, client: &Client, id: i64) -> Result<bool, Error> {
        if id == 0 {
            return Ok(false);
        }
        if let Some(has_ended) = self.0.get(&id) {
            return Ok(*has_ended);
        }
        if self.0.len() == KNOWN_LEASES_MAX {
            self.0.clear();
        }
        let lease = client.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false });
        let has_ended = lease.await?.ttl < 0;
        self.0.insert(id, has_ended);
        Ok(has_ended)
    }
}
