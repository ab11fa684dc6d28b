//! The keys and objects of Kubernetes: which belong to a namespace, what they are called, and in which order they are put
//! back.
//!
//! | key below the prefix | object |
//! |---|---|
//! | `RESOURCE/[NAMESPACE/]NAME` | built in |
//! | `services/specs/NAMESPACE/NAME`, `services/endpoints/NAMESPACE/NAME` | a Service, and its Endpoints |
//! | `GROUP/RESOURCE/[NAMESPACE/]NAME`, with a dot in the group | custom |

mod inventory;
mod object;

pub(crate) use inventory::{Inventory, Stage};
use object::Object;

use crate::history::uncompacted_history;
use crate::{Change, Error, Moment, Period, Selection, Source, State, history};

/// The default of the API server's `--etcd-prefix`.
pub const DEFAULT_PREFIX: &str = "/registry";

/// Kinds that are recognized by their resource, for deletions and encrypted objects.
const KINDS: &str = "ConfigMap ControllerRevision CronJob DaemonSet Deployment EndpointSlice Event \
                     HorizontalPodAutoscaler Job Lease LimitRange Namespace PersistentVolume PersistentVolumeClaim Pod \
                     PodDisruptionBudget ReplicaSet ResourceQuota Role RoleBinding ClusterRole ClusterRoleBinding Secret \
                     ServiceAccount StatefulSet";

#[derive(Clone, Debug)]
pub struct Namespace {
    /// It begins and ends with `/`.
    prefix: String,
    name: String,
}

impl Namespace {
    /// `prefix` is the API server's `--etcd-prefix`. Returns `None` if Kubernetes does not allow the name.
    pub fn new(prefix: &str, name: &str) -> Option<Self> {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        (!name.is_empty() && name.bytes().all(is_allowed)).then(|| Namespace {
            prefix: format!("/{}/", prefix.trim_matches('/')).replace("//", "/"),
            name: name.to_owned(),
        })
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The key of the Namespace object.
    fn key(&self) -> String {
        format!("{}namespaces/{}", self.prefix, self.name)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        Path::parse(&self.prefix, key).is_some_and(|path| match path.namespace {
            Some(namespace) => namespace == self.name,
            None => path.resource == "namespaces" && path.name == self.name,
        })
    }

    /// The last moment before the latest deletion of the namespace began. It is the end of a backup that has the
    /// namespace, or of an archive that has the namespace and no deletion.
    pub async fn before_deletion(&self, source: &Source) -> Result<Moment, Error> {
        let selection = Selection::range(self.key(), "");
        if let Source::Cluster(client) = source {
            let recent = uncompacted_history(client, &selection).await?;
            if let Some(moment) = self.last_deletion(&recent.changes)? {
                return Ok(moment);
            }
        }
        let all = history(source, &selection, Period::default(), 0).await?;
        let is_alive = all
            .changes
            .last()
            .map(|last| self.is_alive_after(last))
            .transpose()?;
        match (source, self.last_deletion(&all.changes)?, is_alive) {
            (Source::Path(_), _, Some(true)) | (Source::Archive(_), None, Some(true)) => Ok(Moment::Latest),
            (_, Some(moment), _) => Ok(moment),
            _ => Err(Error::NoDeletion {
                namespace: self.name.clone(),
                warning: all.warning,
            }),
        }
    }

    /// The moment before the last of these changes that begins a deletion.
    fn last_deletion(&self, changes: &[Change]) -> Result<Option<Moment>, Error> {
        let alive = changes.iter().map(|change| self.is_alive_after(change));
        let alive = alive.collect::<Result<Vec<_>, _>>()?;
        let last_alive = alive.windows(2).rposition(|pair| pair == [true, false]);
        Ok(last_alive.map(|at| Moment::Revision(changes[at + 1].kv.mod_revision - 1)))
    }

    fn is_alive_after(&self, change: &Change) -> Result<bool, Error> {
        if change.is_deletion {
            return Ok(false);
        }
        let object = Object::parse(&change.kv.value);
        let object = object.ok_or_else(|| Error::OpaqueNamespace(self.name.clone()))?;
        Ok(!object.is_being_deleted)
    }
}

/// Whether the state is that of a namespace whose deletion has begun and not ended.
pub(crate) async fn is_terminating(state: &State) -> Result<bool, Error> {
    let Some(namespace) = state.selection().namespace() else {
        return Ok(false);
    };
    let found = state
        .range(Selection::range(namespace.key(), "").request())
        .await?;
    Ok(found.kvs.iter().any(|kv| is_being_deleted(&kv.value)))
}

pub fn is_being_deleted(value: &[u8]) -> bool {
    Object::parse(value).is_some_and(|object| object.is_being_deleted)
}

/// Returns kind and name, such as `Deployment shop/web`, if this is an object of Kubernetes. The value of a deleted key is
/// empty. The result is as untrusted as the key.
pub fn object_name(key: &[u8], value: &[u8]) -> Option<String> {
    let path = Path::parse("/registry/", key);
    let (kind, namespace, name) = match (stored_object(key, value), &path) {
        (Some(object), _) => (object.kind, object.namespace, object.name),
        (None, Some(path)) if value.is_empty() || object::is_encrypted(value) => {
            let kind = path.kind().or_else(|| path.group.map(|_| path.resource))?;
            (
                kind.into(),
                path.namespace.unwrap_or_default().into(),
                path.name.into(),
            )
        }
        _ => return None,
    };
    Some(match namespace.is_empty() {
        true => format!("{kind} {name}"),
        false => format!("{kind} {namespace}/{name}"),
    })
}

/// The fields of an object, one per line.
pub(crate) fn as_text(key: &[u8], value: &[u8]) -> Option<String> {
    stored_object(key, value).and_then(|_| object::as_text(value))
}

/// Other programs store manifests too, so JSON counts only under the key that the API server would give it.
fn stored_object(key: &[u8], value: &[u8]) -> Option<Object> {
    let object = Object::parse(value)?;
    let end = format!("/{}/{}", object.namespace, object.name).replace("//", "/");
    key.ends_with(end.as_bytes()).then_some(object)
}

/// The parts of an object's key.
struct Path<'a> {
    group: Option<&'a str>,
    /// For a custom resource, this has the group too.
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
        let contains = |name, key: &str| {
            Namespace::new("registry/", name)
                .unwrap()
                .contains(key.as_bytes())
        };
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
        assert_eq!(
            name("/registry/secrets/a/b", "k8s:enc:aescbc:v1:k:x").unwrap(),
            "Secret a/b"
        );
        assert_eq!(name("/registry/minions/n", "").unwrap(), "Node n");
        assert_eq!(name("/registry/x.io/ys/a/b", "").unwrap(), "x.io/ys a/b");
        assert_eq!(name("/registry/secrets/a/b", "text"), None);
        assert_eq!(name("/registry/mine/b", ""), None);
        assert_eq!(
            name("/copies/1", r#"{"kind":"Pod","metadata":{"name":"a"}}"#),
            None
        );
    }
}
