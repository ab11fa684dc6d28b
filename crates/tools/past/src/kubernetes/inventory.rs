//! The objects of a namespace that an undo leaves to the controllers.

use std::collections::HashSet;

use kube_object::{Object, Owner};
use proto::mvccpb::KeyValue;

use super::{Namespace, Path};
use crate::{Error, State};

/// The owners that keep their pods running, by API version and kind. A Node stands for its kubelet.
const POD_CONTROLLERS: [(&str, &str); 5] = [
    ("apps/v1", "ReplicaSet"),
    ("apps/v1", "StatefulSet"),
    ("apps/v1", "DaemonSet"),
    ("v1", "ReplicationController"),
    ("v1", "Node"),
];

/// The label that names the controller of an EndpointSlice, and those that are part of Kubernetes.
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const SLICE_CONTROLLERS: [&str; 2] = [
    "endpointslice-controller.k8s.io",
    "endpointslicemirroring-controller.k8s.io",
];

pub struct Inventory {
    namespace: Namespace,
    /// The names of the services that are known to have a selector. A controller writes their Endpoints.
    selecting_services: HashSet<String>,
}

impl Inventory {
    /// Returns `None` unless the selection is a namespace.
    pub async fn of(state: &State) -> Result<Option<Inventory>, Error> {
        let Some(namespace) = state.selection().namespace().cloned() else {
            return Ok(None);
        };
        let services = format!("{}services/specs/{}/", namespace.prefix, namespace.name);
        let request = crate::Selection::prefix(services.as_bytes()).request();
        let selecting = |kv: KeyValue| {
            let service = kube_object::fields(&kv.value)?;
            let has_selector = !service["spec"]["selector"].as_object()?.is_empty();
            let name = service["metadata"]["name"].as_str()?;
            (has_selector && service["spec"]["type"] != "ExternalName").then(|| name.to_owned())
        };
        Ok(Some(Inventory {
            selecting_services: state
                .range(request)
                .await?
                .kvs
                .into_iter()
                .filter_map(selecting)
                .collect(),
            namespace,
        }))
    }

    /// Whether a controller is known to create this object again, or it is an event.
    pub fn is_recreated(&self, kv: &KeyValue) -> bool {
        let Some(path) = Path::parse(&self.namespace.prefix, &kv.key) else {
            return false;
        };
        let fields = || kube_object::fields(&kv.value).unwrap_or_default();
        let runs_pods = |owner: &Owner| match (owner.api_version.as_str(), owner.kind.as_str()) {
            ("batch/v1", "Job") => {
                !matches!(fields()["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
            }
            owner => POD_CONTROLLERS.contains(&owner),
        };
        match path.resource {
            "events" => true,
            "services/endpoints" => self.selecting_services.contains(path.name),
            "pods" => Object::stored(&kv.key, &kv.value).is_some_and(|pod| pod.owners.iter().any(runs_pods)),
            "endpointslices" => SLICE_CONTROLLERS
                .iter()
                .any(|it| fields()["metadata"]["labels"][MANAGED_BY] == *it),
            _ => false,
        }
    }
}
