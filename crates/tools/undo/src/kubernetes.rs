//! Kubernetes keys and objects: which belong to a namespace, what they are called, and in which order an undo
//! restores them.
//!
//! | key below the prefix | object |
//! |---|---|
//! | `RESOURCE/[NAMESPACE/]NAME` | built in |
//! | `services/specs/NAMESPACE/NAME`, `services/endpoints/NAMESPACE/NAME` | a Service, and its Endpoints |
//! | `GROUP/RESOURCE/[NAMESPACE/]NAME`, with a dot in the group | custom |

mod claim_owners;
mod deletions;
mod namespace;
mod order;
mod review;
mod versions;

pub(crate) use claim_owners::ClaimOwners;
pub use deletions::Deletions;
use kube_object::Object;
pub(crate) use order::Order;
use proto::mvccpb::KeyValue;
pub(crate) use review::Review;
use serde_json::Value;
pub(crate) use versions::Versions;

use crate::{Content, Error, KeyState, Note};
pub use namespace::Namespace;

/// The default of the API server's `--etcd-prefix`.
pub const DEFAULT_PREFIX: &str = "/registry";

const NAMESPACE: &str = "Namespace";
const DEFINITION: &str = "CustomResourceDefinition";
const CLAIM: &str = "PersistentVolumeClaim";
const VOLUME: &str = "PersistentVolume";
const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// Resources that change all the time, and only report on the cluster.
const ROUTINE: [&str; 4] = ["events", "leases", "masterleases", "peerserverleases"];
/// Resources whose objects controllers delete in their ordinary work.
const SHORT_LIVED: &str =
    "pods endpointslices services/endpoints replicasets jobs controllerrevisions ipaddresses";

/// The kinds that can be derived from the resource in the key. Deletions and encrypted objects need that,
/// because they have no readable value.
const KINDS: &str = "ConfigMap ControllerRevision CronJob DaemonSet Deployment EndpointSlice Event \
                     HorizontalPodAutoscaler Job Lease LimitRange Namespace PersistentVolume \
                     PersistentVolumeClaim Pod PodDisruptionBudget ReplicaSet ResourceQuota Role RoleBinding \
                     ClusterRole ClusterRoleBinding Secret ServiceAccount StatefulSet";

pub(crate) fn with_slashes(prefix: &str) -> String {
    format!("/{}/", prefix.trim_matches('/')).replace("//", "/")
}

/// Whether `key` changes all the time in routine operation: an event, a lease that is renewed every few
/// seconds, or the API servers' compaction key.
pub fn is_routine(prefix: &str, key: &[u8]) -> bool {
    key == b"compact_rev_key"
        || Path::parse(&with_slashes(prefix), key).is_some_and(|path| ROUTINE.contains(&path.resource))
}

/// Whether the deletion of this key is most likely a controller's ordinary work.
pub fn is_short_lived(prefix: &str, key: &[u8]) -> bool {
    Path::parse(&with_slashes(prefix), key)
        .is_some_and(|path| SHORT_LIVED.split(' ').chain(ROUTINE).any(|it| it == path.resource))
}

/// Whether an undo of a namespace skips this object, because the object only reflects what runs now. That
/// holds for events, and for pods and endpoints that a built-in controller has marked as its own.
pub(crate) fn is_recreated(prefix: &str, kv: &KeyValue) -> bool {
    match Path::parse(prefix, &kv.key).map(|it| it.resource) {
        Some("events") => true,
        Some("pods" | "endpointslices") => {
            let mut owners = Object::stored(&kv.key, &kv.value).into_iter().flat_map(|it| it.owners);
            // Only built-in controllers count. An API group with a dot belongs to a third-party operator,
            // which may not recreate its pods.
            owners.any(|it| it.controller && !it.api_version.contains('.'))
        }
        // Endpoints have no owner. Their controller sets a label, or before Kubernetes 1.33 an annotation.
        Some("services/endpoints") => {
            let metadata = &kube_object::fields(&kv.value).unwrap_or_default()["metadata"];
            metadata["labels"]["endpoints.kubernetes.io/managed-by"] == "endpoint-controller"
                || metadata["annotations"]["endpoints.kubernetes.io/last-change-trigger-time"].is_string()
        }
        _ => false,
    }
}

/// Returns a note if `state` selects a namespace that is still being deleted.
pub(crate) async fn terminating(state: &KeyState) -> Result<Option<Note>, Error> {
    let Some(namespace) = state.selection().namespace() else {
        return Ok(None);
    };
    let found = state.get(namespace.key().into()).await?;
    let text = "The namespace is still being deleted, so its controller may delete objects again. If it \
                does, repeat the undo.";
    Ok(found.filter(|kv| is_being_deleted(&kv.key, &kv.value)).map(|_| Note::new("terminating", text, &[])))
}

pub fn is_being_deleted(key: &[u8], value: &[u8]) -> bool {
    Object::stored(key, value).is_some_and(|object| object.is_being_deleted)
}

/// Whether the key holds a Secret. If the value can't be read, the key's path decides.
pub fn is_secret(key: &[u8], value: &[u8]) -> bool {
    let has_key = || !value.is_empty() && key.starts_with(b"/registry/secrets/");
    Object::stored(key, value).map_or_else(has_key, |object| object.kind == "Secret")
}

/// Decodes the Kubernetes object in `content`. Returns null if there is no content, or it can't be decoded.
fn fields_of(content: &Option<Content>) -> Value {
    content.as_ref().and_then(|it| kube_object::fields(&it.value)).unwrap_or_default()
}

/// Whether only the status of an object has changed. A controller's update of the status is not a conflict.
pub(crate) fn has_only_new_status(key: &[u8], before: &Option<Content>, now: &Option<Content>) -> bool {
    let both = before.as_ref().zip(now.as_ref());
    both.is_some_and(|(before, now)| kube_object::differ_only_in_status(key, [&before.value, &now.value]))
}

/// Returns kind and name, such as `Deployment shop/web`, if the key holds a Kubernetes object. For a deleted
/// key, pass an empty `value`. The result is as untrusted as the key.
pub fn object_name(key: &[u8], value: &[u8]) -> Option<String> {
    let path = Path::parse("/registry/", key);
    let (kind, namespace, name) = match (Object::stored(key, value), &path) {
        (Some(object), _) => (object.kind, object.namespace, object.name),
        (None, Some(path)) if value.is_empty() || kube_object::is_transformed(value) => {
            let kind = path.kind().or_else(|| path.group.map(|_| path.resource))?;
            (kind.into(), path.namespace.unwrap_or_default().into(), path.name.into())
        }
        _ => return None,
    };
    let separator = if namespace.is_empty() { "" } else { "/" };
    Some(format!("{kind} {namespace}{separator}{name}"))
}

/// The parts of an object's key.
struct Path<'a> {
    group: Option<&'a str>,
    /// For a custom resource, this includes the group.
    resource: &'a str,
    namespace: Option<&'a str>,
    name: &'a str,
}

impl<'a> Path<'a> {
    fn parse(prefix: &str, key: &'a [u8]) -> Option<Self> {
        let path = str::from_utf8(key).ok()?.strip_prefix(prefix)?;
        let (first, mut rest) = path.split_once('/')?;
        let group = first.contains('.').then_some(first);
        if group.is_some() || first == "services" {
            rest = rest.split_once('/')?.1;
        }
        let (namespace, name) = match rest.split_once('/') {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, rest),
        };
        (!name.contains('/')).then(|| Path {
            group,
            resource: &path[..path.len() - rest.len() - 1],
            namespace,
            name,
        })
    }

    fn kind(&self) -> Option<&'static str> {
        match self.resource {
            "services/specs" => Some("Service"),
            "services/endpoints" => Some("Endpoints"),
            DEFINITIONS => Some(DEFINITION),
            "minions" => Some("Node"),
            "ingress" => Some("Ingress"),
            "networkpolicies" => Some("NetworkPolicy"),
            plural => {
                let singular = plural.strip_suffix('s')?;
                KINDS.split(' ').find(|kind| kind.eq_ignore_ascii_case(singular))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_namespace_has_only_its_own_keys() {
        let contains = |name, key: &str| Namespace::new("registry/", name).unwrap().contains(key.as_bytes());
        for key in [
            "/registry/namespaces/shop",
            "/registry/pods/shop/a",
            "/registry/services/specs/shop/a",
            "/registry/example.com/widgets/shop/a",
        ] {
            assert!(contains("shop", key), "{key}");
        }
        for (name, key) in [
            ("shop", "/registry/namespaces/shop2"),
            ("shop", "/registry/pods/other/shop"),
            ("shop", "/registry/clusterroles/shop"),
            ("shop", "/registry/example.com/shop/global"),
            ("shop", "/registry/example.com/namespaces/shop"),
            ("shop", "/registry2/pods/shop/a"),
            ("specs", "/registry/services/specs/shop/a"),
        ] {
            assert!(!contains(name, key), "{key}");
        }
        assert!(Namespace::new(DEFAULT_PREFIX, "a/b").is_none());
    }

    #[test]
    fn kubernetes_objects_without_a_readable_value_are_named_by_their_keys() {
        let name = |key: &str, value: &str| object_name(key.as_bytes(), value.as_bytes());
        assert_eq!(name("/registry/secrets/a/b", "k8s:enc:aescbc:v1:k:x").unwrap(), "Secret a/b");
        assert_eq!(name("/registry/minions/n", "").unwrap(), "Node n");
        assert_eq!(name("/registry/x.io/ys/a/b", "").unwrap(), "x.io/ys a/b");
        assert_eq!(name("/registry/secrets/a/b", "text"), None);
        assert_eq!(name("/registry/mine/b", ""), None);
        assert_eq!(name("/copies/1", r#"{"kind":"Pod","metadata":{"name":"a"}}"#), None);
    }
}
