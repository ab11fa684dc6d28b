//! The present and the wanted version of an object, and the harm that writing the wanted one can do.

use std::ops::Range;

use kube_object::{Object, Owner};
use serde_json::Value;

use super::{CLAIM, DEFINITION, NAMESPACE, Path, VOLUME};
use crate::{Content, Reason, Step};

pub struct Versions {
    /// Empty if the object is encrypted and its key does not show it.
    pub kind: String,
    /// `None` if it is to be deleted, or is encrypted.
    pub wanted: Option<Object>,
    /// `None` if it does not exist, or is encrypted.
    pub found: Option<Object>,
    /// Whether the garbage collector would delete a claim after the step.
    pub releases_claim: bool,
    /// Whether a StatefulSet may lose replicas, and delete their claims.
    pub drops_claims: bool,
    exists: bool,
    is_deleted: bool,
    is_encrypted: bool,
}

impl Versions {
    /// `None` if the step is not about an object of Kubernetes.
    pub fn of(prefix: &str, step: &Step) -> Option<Versions> {
        let read = |content: &Option<Content>| Object::stored(&step.key, &content.as_ref()?.value);
        let (wanted, found) = (read(&step.wanted), read(&step.found));
        let mut contents = step.wanted.iter().chain(&step.found);
        let is_encrypted = contents.any(|it| kube_object::is_encrypted(&it.value));
        let kind = match found.as_ref().or(wanted.as_ref()) {
            Some(object) => &object.kind,
            None if is_encrypted => Path::parse(prefix, &step.key)
                .and_then(|it| it.kind())
                .unwrap_or_default(),
            None => return None,
        };
        Some(Versions {
            kind: kind.to_owned(),
            releases_claim: false,
            drops_claims: kind == "StatefulSet" && drops_claims(step, is_encrypted),
            exists: step.found.is_some(),
            is_deleted: step.wanted.is_none(),
            is_encrypted,
            wanted,
            found,
        })
    }

    /// The object that the step deletes, or replaces by another of the same name.
    pub fn removed(&self) -> Option<&Object> {
        let is_replaced = |found: &Object| self.wanted.as_ref().is_some_and(|wanted| wanted.uid != found.uid);
        self.found
            .as_ref()
            .filter(|found| self.is_deleted || is_replaced(found))
    }

    /// The object that the step gives an earlier owner. If that is gone, the garbage collector deletes the object.
    pub fn adopted(&self) -> Option<&Object> {
        let (wanted, found) = self.wanted.as_ref().zip(self.found.as_ref())?;
        let is_new = |owner: &Owner| found.owners.iter().all(|it| it.uid != owner.uid);
        wanted.owners.iter().any(is_new).then_some(found)
    }

    /// The key of the first pod that a StatefulSet would delete with its claims when it comes back, as after `--cascade=orphan`.
    pub fn surplus_pod(&self, prefix: &str, step: &Step) -> Option<String> {
        let is_new_set = self.kind == "StatefulSet" && !self.exists;
        let set = self.wanted.as_ref().filter(|_| is_new_set)?;
        let end = kept_ordinals(step)?.end;
        Some(format!("{prefix}pods/{}/{}-{end}", set.namespace, set.name))
    }

    /// `is_in_namespace` says that the object was selected only as a part of its namespace.
    pub fn harm(&self, is_in_namespace: bool) -> impl Iterator<Item = Reason> + use<> {
        let (kind, wanted, found) = (self.kind.as_str(), self.wanted.as_ref(), self.found.as_ref());
        let is_same = wanted.zip(found).map(|(wanted, found)| wanted.uid == found.uid);
        let is_being_deleted = found.is_some_and(|it| it.is_being_deleted);
        let has_finalizers = found.is_some_and(|it| it.has_finalizers);
        let skips_cleanup = if self.is_deleted {
            has_finalizers || self.is_encrypted || [NAMESPACE, DEFINITION].contains(&kind)
        } else {
            has_finalizers && is_same == Some(false)
        };
        let is_storage = [CLAIM, VOLUME].contains(&kind);
        let stops_deletion = is_being_deleted && is_same == Some(true);
        let is_unreadable_pod = kind == "Pod" && self.is_encrypted && is_in_namespace;
        let reasons = [
            (kind == "Lease", Reason::KubernetesLease),
            // An older version may be unbound, or have the policy Delete.
            (is_storage && self.exists && !stops_deletion, Reason::Volume),
            (self.releases_claim || self.drops_claims, Reason::Volume),
            (is_unreadable_pod, Reason::EncryptedPod),
            (skips_cleanup && !is_storage, Reason::Finalizer),
            (
                wanted.is_some_and(|it| it.is_being_deleted) && !stops_deletion,
                Reason::BeingDeleted,
            ),
        ];
        reasons
            .into_iter()
            .filter_map(|(holds, reason)| holds.then_some(reason))
    }
}

fn drops_claims(step: &Step, is_encrypted: bool) -> bool {
    let Some(found) = step.found.as_ref().filter(|_| step.wanted.is_some()) else {
        return false;
    };
    let now = ordinals(&kube_object::fields(&found.value).unwrap_or_default());
    let drops = |kept: Range<i64>| !now.is_empty() && (now.start < kept.start || now.end > kept.end);
    is_encrypted || kept_ordinals(step).is_some_and(drops)
}

/// The ordinals of the wanted StatefulSet, if it deletes the claims of other pods.
fn kept_ordinals(step: &Step) -> Option<Range<i64>> {
    let set = kube_object::fields(&step.wanted.as_ref()?.value)?;
    (set["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete").then(|| ordinals(&set))
}

fn ordinals(set: &Value) -> Range<i64> {
    let start = set["spec"]["ordinals"]["start"].as_i64().unwrap_or(0);
    start..start.saturating_add(set["spec"]["replicas"].as_i64().unwrap_or(1))
}
