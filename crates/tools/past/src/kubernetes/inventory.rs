//! The relations between the objects of a namespace.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use proto::mvccpb::KeyValue;

use super::object::{self, Object};
use super::{Namespace, Path};
use crate::{Error, State};

/// Owners are followed up to this depth, which also ends a cycle.
const OWNER_DEPTH_MAX: u32 = 8;

/// Keys are put back in the order of their stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Namespace,
    /// The objects that controllers would add to an empty namespace.
    Defaults,
    /// Objects with this many owners above them. The garbage collector deletes a dependent that precedes its owner.
    Depth(u32),
}

impl Stage {
    /// Whether the garbage collector must have seen the earlier stages. It watches each kind separately. If it sees a
    /// dependent first, it examines the owner, and deletes it if that has an owner itself which it remembers as deleted.
    pub fn needs_pause(self) -> bool {
        self >= Stage::Depth(2)
    }
}

pub struct Inventory {
    namespace: Namespace,
    /// The number of owners above each key that has any.
    depths: HashMap<Bytes, u32>,
    /// The names of services without a selector. Their endpoints are written by users.
    manual_services: HashSet<String>,
}

impl Inventory {
    /// Returns `None` unless the selection is a namespace.
    pub async fn of(state: &State) -> Result<Option<Inventory>, Error> {
        let Some(namespace) = state.selection().namespace() else {
            return Ok(None);
        };
        let mut inventory = Inventory {
            namespace: namespace.clone(),
            depths: HashMap::new(),
            manual_services: HashSet::new(),
        };
        let mut dependents = Vec::new();
        let mut pages = state.pages(false);
        while let Some(page) = pages.next().await? {
            for kv in page.kvs {
                let Some(object) = Object::parse(&kv.value).filter(|_| !inventory.is_recreated(&kv)) else {
                    continue;
                };
                if object::is_service_without_selector(&kv.value) {
                    inventory.manual_services.insert(object.name.clone());
                }
                if !object.owners.is_empty() {
                    dependents.push((Bytes::copy_from_slice(&kv.key), object));
                }
            }
        }
        inventory.depths = depths(&dependents);
        Ok(Some(inventory))
    }

    /// Whether controllers create this object again, or it only reports on others.
    pub fn is_recreated(&self, kv: &KeyValue) -> bool {
        let Some(path) = Path::parse(&self.namespace.prefix, &kv.key) else {
            return false;
        };
        match path.resource {
            "events" => true,
            "services/endpoints" => !self.manual_services.contains(path.name),
            "pods" | "endpointslices" => Object::parse(&kv.value).is_none_or(|it| !it.owners.is_empty()),
            _ => false,
        }
    }

    pub fn stage(&self, key: &[u8]) -> Stage {
        match Path::parse(&self.namespace.prefix, key).map(|path| (path.resource, path.name)) {
            Some(("namespaces", _)) => Stage::Namespace,
            Some(("serviceaccounts", "default") | ("configmaps", "kube-root-ca.crt")) => Stage::Defaults,
            _ => Stage::Depth(*self.depths.get(key).unwrap_or(&0)),
        }
    }
}

fn depths(dependents: &[(Bytes, Object)]) -> HashMap<Bytes, u32> {
    let mut by_uid: HashMap<&str, u32> = HashMap::new();
    for _ in 0..OWNER_DEPTH_MAX {
        for (_, object) in dependents {
            let owners = object.owners.iter().filter_map(|uid| by_uid.get(uid.as_str()));
            let depth = owners.max().map_or(1, |above| above + 1);
            by_uid.insert(&object.uid, depth.min(OWNER_DEPTH_MAX));
        }
    }
    let depth = |(key, object): &(Bytes, Object)| (key.clone(), by_uid[object.uid.as_str()]);
    dependents.iter().map(depth).collect()
}
