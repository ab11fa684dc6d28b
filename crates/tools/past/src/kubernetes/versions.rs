//! The present and the wanted version of an object, and the harm that writing the wanted one can do.

use std::ops::Range;

use kube_object::{Object, Owner};
use serde_json::Value;

use super::{CLAIM, DEFINITION, NAMESPACE, Path, VOLUME, has_only_new_status};
use crate::{Content, Reason, Step};

pub struct Versions {
    /// Empty if the object can't be read and its key does not show it.
    pub kind: String,
    /// `None` if it is to be deleted, or can't be read.
    pub wanted: Option<Object>,
    /// `None` if it does not exist, or can't be read.
    pub found: Option<Object>,
    /// Whether the garbage collector would delete a claim after the step.
    pub releases_claim: bool,
    /// Whether a StatefulSet may lose replicas, and delete their claims.
    pub drops_claims: bool,
    is_deleted: bool,
    /// Whether a version is encrypted, or has an encoding such as CBOR.
    is_unreadable: bool,
}

impl Versions {
    /// `None` if the step is not about an object of Kubernetes.
    pub fn of(prefix: &str, step: &Step) -> Option<Versions> {
        let read = |content: &Option<Content>| Object::stored(&step.key, &content.as_ref()?.value);
        let (wanted, found) = (read(&step.wanted), read(&step.found));
        let path = Path::parse(prefix, &step.key);
        let is_opaque = |content: &Option<Content>, object: &Option<Object>| {
            let is_stored = |it: &Content| path.is_some() || kube_object::is_encrypted(&it.value);
            object.is_none() && content.as_ref().is_some_and(is_stored)
        };
        let is_unreadable = is_opaque(&step.wanted, &wanted) || is_opaque(&step.found, &found);
        let kind = match found.as_ref().or(wanted.as_ref()) {
            Some(object) => &object.kind,
            None if is_unreadable => path.and_then(|it| it.kind()).unwrap_or_default(),
            None => return None,
        };
        Some(Versions {
            kind: kind.to_owned(),
            releases_claim: false,
            drops_claims: kind == "StatefulSet" && drops_claims(step, is_unreadable),
            is_deleted: step.wanted.is_none(),
            is_unreadable,
            wanted,
            found,
        })
    }

    /// Leaves to the controllers what they own: the status of an object that still exists, and the owner that
    /// a StatefulSet gives its claims. Without that owner, a claim can be written before the set would create
    /// an empty one.
    pub fn leave_to_controllers(&mut self, step: &mut Step) {
        let (Some(content), Some(wanted)) = (&step.wanted, &self.wanted) else {
            return;
        };
        let is_of_set =
            matches!(&wanted.owners[..], [it] if it.kind == "StatefulSet" && it.api_version == "apps/v1");
        let value = match &step.found {
            None if self.kind == CLAIM && is_of_set => kube_object::without_owners(&content.value),
            Some(now) if self.keeps_status() => {
                if has_only_new_status(&step.key, &step.wanted, &step.found) {
                    step.reason = Some(Reason::Status);
                    return;
                }
                kube_object::with_status_of(&content.value, &now.value)
            }
            _ => None,
        };
        if let Some((value, content)) = value.zip(step.wanted.as_mut()) {
            self.wanted = Object::stored(&step.key, &value);
            content.value = value.into();
        }
    }

    /// Whether both versions are of the same object. `None` unless both can be read.
    fn is_same(&self) -> Option<bool> {
        Some(self.wanted.as_ref()?.uid == self.found.as_ref()?.uid)
    }

    fn stops_deletion(&self) -> bool {
        self.is_same() == Some(true) && self.found.iter().any(|it| it.is_being_deleted)
    }

    /// The status of an object whose deletion is stopped would go on saying that it is deleted.
    fn keeps_status(&self) -> bool {
        self.is_same() == Some(true) && !self.stops_deletion()
    }

    /// The object that the step deletes, or replaces by another of the same name.
    pub fn removed(&self) -> Option<&Object> {
        self.found
            .as_ref()
            .filter(|_| self.is_deleted || self.is_same() == Some(false))
    }

    /// The object that the step gives an earlier owner. If that is gone, the garbage collector deletes the
    /// object.
    pub fn adopted(&self) -> Option<&Object> {
        let (wanted, found) = self.wanted.as_ref().zip(self.found.as_ref())?;
        let is_new = |owner: &Owner| found.owners.iter().all(|it| it.uid != owner.uid);
        wanted.owners.iter().any(is_new).then_some(found)
    }

    /// The key of the first pod that a StatefulSet would delete with its claims when it comes back, as after
    /// `--cascade=orphan`.
    pub fn surplus_pod(&self, prefix: &str, step: &Step) -> Option<String> {
        let is_new_set = self.kind == "StatefulSet" && step.found.is_none();
        let set = self.wanted.as_ref().filter(|_| is_new_set)?;
        let end = kept_ordinals(step)?.end;
        Some(format!("{prefix}pods/{}/{}-{end}", set.namespace, set.name))
    }

    /// `is_in_namespace` says that the object was selected only as a part of its namespace.
    pub fn harm(&self, step: &Step, is_in_namespace: bool) -> impl Iterator<Item = Reason> + use<> {
        let kind = self.kind.as_str();
        let skips_cleanup = self.removed().is_some_and(|it| it.has_finalizers)
            || self.is_deleted && (self.is_unreadable || [NAMESPACE, DEFINITION].contains(&kind));
        let is_storage = [CLAIM, VOLUME].contains(&kind);
        let stops_deletion = self.stops_deletion();
        let is_unreadable_pod = kind == "Pod" && self.is_unreadable && is_in_namespace;
        let reasons = [
            (kind == "Lease", Reason::KubernetesLease),
            // An older version may be unbound, or have the policy Delete.
            (
                is_storage && step.found.is_some() && !stops_deletion,
                Reason::Volume,
            ),
            (self.releases_claim || self.drops_claims, Reason::Volume),
            (is_unreadable_pod, Reason::EncryptedPod),
            (!self.keeps_status() && may_repeat_work(kind, step), Reason::Job),
            (skips_cleanup && !is_storage, Reason::Finalizer),
            (
                self.wanted.iter().any(|it| it.is_being_deleted) && !stops_deletion,
                Reason::BeingDeleted,
            ),
        ];
        reasons
            .into_iter()
            .filter_map(|(holds, reason)| holds.then_some(reason))
    }
}

/// Whether the earlier status lets a controller start work. Nothing shows whether a Job that is gone has
/// finished.
fn may_repeat_work(kind: &str, step: &Step) -> bool {
    let is_end = |it: &Value| it["status"] == "True" && (it["type"] == "Complete" || it["type"] == "Failed");
    let has_ended = |job: Value| {
        job["status"]["conditions"]
            .as_array()
            .is_some_and(|it| it.iter().any(is_end))
    };
    step.wanted.as_ref().is_some_and(|wanted| match kind {
        "Job" => !kube_object::fields(&wanted.value).is_some_and(has_ended),
        _ => kind == "CronJob" && step.found.is_some(),
    })
}

fn drops_claims(step: &Step, is_unreadable: bool) -> bool {
    let Some(found) = step.found.as_ref().filter(|_| step.wanted.is_some()) else {
        return false;
    };
    let now = ordinals(&kube_object::fields(&found.value).unwrap_or_default());
    let drops = |kept: Range<i64>| !now.is_empty() && (now.start < kept.start || now.end > kept.end);
    is_unreadable || kept_ordinals(step).is_some_and(drops)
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
