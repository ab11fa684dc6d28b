//! The reasons for which a step is left out, and the words with which the caller asks for it anyway.

use crate::{Content, Step};

/// Why a key is not put back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    LeaseEnded,
    /// The key is a place in the queue of a lock or an election. Putting it back would block the others, and
    /// deleting it would give the lock a second holder.
    Lock,
    /// The program that renews the key's lease believes that the key is its own, as a leader does.
    Held,
    KubernetesLease,
    Volume,
    /// The step removes an object without the cleanup that its controller would do first.
    Finalizer,
    BeingDeleted,
    EncryptedPod,
    /// The step would give a Job or a CronJob an earlier status.
    Job,
    Status,
    ChangedSincePlan,
    ChangedSinceUndo,
    /// The step's transaction has no known outcome.
    InDoubt,
    TooLarge,
    /// A put with a lease needs the permission for all its keys.
    SharedLease,
}

/// A kind of step or source that an undo uses only on request: a value of `--allow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Allow {
    WithoutLease,
    Held,
    KubernetesLeases,
    Volumes,
    Finalizers,
    BeingDeleted,
    EncryptedPods,
    Jobs,
    Changed,
    Unguarded,
    OtherCluster,
}

/// Each reason in the order of its declaration, with its name, its text, and the word that overrides it.
const REASONS: [(Reason, &str, &str, Option<Allow>); 15] = [
    (
        Reason::LeaseEnded,
        "lease_ended",
        "its lease has ended",
        Some(Allow::WithoutLease),
    ),
    (Reason::Lock, "lock", "it belongs to a lock or an election", None),
    (Reason::Held, "held", "a live lease holds it", Some(Allow::Held)),
    (
        Reason::KubernetesLease,
        "kubernetes_lease",
        "it says who leads or is alive",
        Some(Allow::KubernetesLeases),
    ),
    (
        Reason::Volume,
        "volume",
        "its disk could be destroyed",
        Some(Allow::Volumes),
    ),
    (
        Reason::Finalizer,
        "finalizer",
        "its finalizers would not run",
        Some(Allow::Finalizers),
    ),
    (
        Reason::BeingDeleted,
        "being_deleted",
        "it was being deleted then",
        Some(Allow::BeingDeleted),
    ),
    (
        Reason::EncryptedPod,
        "encrypted_pod",
        "it is encrypted, so its controller is not known",
        Some(Allow::EncryptedPods),
    ),
    (
        Reason::Job,
        "job",
        "work that has finished since could run again",
        Some(Allow::Jobs),
    ),
    (
        Reason::Status,
        "status",
        "only its status differs, which its controller owns",
        None,
    ),
    (
        Reason::ChangedSincePlan,
        "changed",
        "it has changed since the plan",
        None,
    ),
    (
        Reason::ChangedSinceUndo,
        "changed_since_undo",
        "it has changed since the undo",
        Some(Allow::Changed),
    ),
    (
        Reason::InDoubt,
        "in_doubt",
        "it is not known whether the undo has written it",
        Some(Allow::Changed),
    ),
    (
        Reason::TooLarge,
        "too_large",
        "it is too large for a request",
        Some(Allow::Unguarded),
    ),
    (
        Reason::SharedLease,
        "shared_lease",
        "its lease also holds a key that the user may not write",
        None,
    ),
];

/// Likewise with the name and the text.
const ALLOWS: [(Allow, &str, &str); 11] = [
    (
        Allow::WithoutLease,
        "without-lease",
        "writes keys whose lease has ended; they never expire then",
    ),
    (
        Allow::Held,
        "held",
        "writes keys that a live lease holds; two programs may both act as leader then",
    ),
    (
        Allow::KubernetesLeases,
        "kubernetes-leases",
        "writes Leases; two controllers may both act as leader then",
    ),
    (
        Allow::Volumes,
        "volumes",
        "changes or deletes claims and volumes, and deletes their owners; a provisioner may destroy their disks for good",
    ),
    (
        Allow::Finalizers,
        "finalizers",
        "removes namespaces, definitions, and objects that have finalizers or cannot be read; nothing cleans up after them",
    ),
    (
        Allow::BeingDeleted,
        "being-deleted",
        "writes objects that were being deleted; Kubernetes deletes them again",
    ),
    (
        Allow::EncryptedPods,
        "encrypted-pods",
        "writes encrypted pods; that is needed only for those without a controller",
    ),
    (
        Allow::Jobs,
        "jobs",
        "writes Jobs and CronJobs with their earlier status; their work may run twice",
    ),
    (
        Allow::Changed,
        "changed",
        "writes keys that have or may have changed since the undo; those changes are overwritten",
    ),
    (
        Allow::Unguarded,
        "unguarded",
        "writes a value that fits into a request only without its guard; a write at the same instant is overwritten",
    ),
    (
        Allow::OtherCluster,
        "other-cluster",
        "uses a source or a plan of another cluster",
    ),
];

impl Reason {
    pub fn parse(name: &str) -> Option<Reason> {
        Some(REASONS.iter().find(|it| it.1 == name)?.0)
    }

    /// The name in the output for scripts and in the file of a plan.
    pub fn name(self) -> &'static str {
        REASONS[self as usize].1
    }

    pub fn text(self) -> &'static str {
        REASONS[self as usize].2
    }

    pub fn overridden_by(self) -> Option<Allow> {
        REASONS[self as usize].3
    }
}

impl Allow {
    pub fn all() -> impl Iterator<Item = Allow> {
        ALLOWS.iter().map(|it| it.0)
    }

    pub fn parse(name: &str) -> Option<Allow> {
        Allow::all().find(|allow| allow.name() == name)
    }

    pub fn name(self) -> &'static str {
        ALLOWS[self as usize].1
    }

    /// Describes the steps that are allowed, and their risk.
    pub fn text(self) -> &'static str {
        ALLOWS[self as usize].2
    }
}

/// The reasons that come from leases.
pub(crate) fn of_leases(step: &Step, has_lease_ended: bool) -> impl Iterator<Item = Reason> + use<> {
    // etcd's locks and elections name their keys after the lease.
    let is_lock = |it: &Content| it.lease != 0 && step.key.ends_with(format!("/{:x}", it.lease).as_bytes());
    let reasons = [
        has_lease_ended.then_some(Reason::LeaseEnded),
        step.wanted
            .iter()
            .chain(&step.found)
            .any(is_lock)
            .then_some(Reason::Lock),
        // A key is deleted with its lease, so the lease of an existing one is alive.
        step.found
            .as_ref()
            .is_some_and(|it| it.lease != 0)
            .then_some(Reason::Held),
    ];
    reasons.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_and_allowances_are_in_the_order_of_their_declarations() {
        assert!(
            REASONS
                .iter()
                .map(|it| it.0 as usize)
                .eq(0..=Reason::SharedLease as usize)
        );
        assert!(
            Allow::all()
                .map(|it| it as usize)
                .eq(0..=Allow::OtherCluster as usize)
        );
    }
}
