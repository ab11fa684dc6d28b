//! The order in which objects are put back.

use std::collections::HashMap;

use super::{CLAIM, DEFINITION, NAMESPACE, Versions};
use crate::Step;

/// Owners are followed up to this depth, which also ends a cycle.
const OWNER_DEPTH_MAX: u32 = 8;

/// Keys are put back in the order of their stages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Namespaces and definitions, which other objects need.
    Container,
    /// The objects that controllers would create if they were missing, such as the claims of a StatefulSet.
    Defaults,
    #[default]
    Ordinary,
    /// Objects with this many owners above them. The garbage collector deletes a dependent that precedes its
    /// owner.
    Dependent(u32),
}

impl Stage {
    /// Whether the garbage collector must have seen the earlier stages. It watches each kind separately. If
    /// it sees a dependent first, it examines the owner, and deletes it if that has an owner itself which it
    /// remembers as deleted.
    pub fn needs_pause(self) -> bool {
        self >= Stage::Dependent(2)
    }
}

#[derive(Default)]
pub struct Order {
    stages: HashMap<u64, Stage>,
    dependents: Vec<Dependent>,
}

struct Dependent {
    step: u64,
    uid: String,
    owners: Vec<String>,
}

impl Order {
    pub fn add(&mut self, step: &Step, versions: &Versions) {
        if step.reason.is_some() || step.wanted.is_none() {
            return;
        }
        let stage = match versions.kind.as_str() {
            NAMESPACE | DEFINITION => Some(Stage::Container),
            "ServiceAccount" if step.key.ends_with(b"/default") => Some(Stage::Defaults),
            "ConfigMap" if step.key.ends_with(b"/kube-root-ca.crt") => Some(Stage::Defaults),
            CLAIM if versions.wanted.as_ref().is_none_or(|it| it.owners.is_empty()) => Some(Stage::Defaults),
            _ => None,
        };
        self.stages.extend(stage.map(|stage| (step.number, stage)));
        if let Some(object) = versions.wanted.as_ref().filter(|it| !it.owners.is_empty()) {
            self.dependents.push(Dependent {
                step: step.number,
                uid: object.uid.clone(),
                owners: object.owners.iter().map(|owner| owner.uid.clone()).collect(),
            });
        }
    }

    /// The stages other than the ordinary one, by the numbers of their steps.
    pub fn stages(mut self) -> HashMap<u64, Stage> {
        let mut depths: HashMap<&str, u32> = HashMap::new();
        for _ in 0..OWNER_DEPTH_MAX {
            for Dependent { uid, owners, .. } in &self.dependents {
                let above = owners.iter().filter_map(|uid| depths.get(uid.as_str())).max();
                depths.insert(uid, above.map_or(1, |above| above + 1).min(OWNER_DEPTH_MAX));
            }
        }
        for Dependent { step, uid, .. } in &self.dependents {
            self.stages
                .entry(*step)
                .or_insert(Stage::Dependent(depths[uid.as_str()]));
        }
        self.stages
    }
}
