//! The objects and requests of a Kubernetes cluster, as functions of its number of nodes.
//!
//! "Recorded" is etcd's debug log of `cargo xtask kubernetes`, with Kubernetes 1.34, 20 nodes and 100 pods.
//! Its pods and nodes are smaller than most real ones, and its kubelets write fewer events.
//!
//! | number | source |
//! |---|---|
//! | 30 pods per node | "Considerations for large clusters": 5,000 nodes and 150,000 pods |
//! | a node writes its lease every 10 s, and its status every 5 min | the kubelet's defaults |
//! | 10 pods per second replaced at 5,000 nodes | SIG Scalability's SLOs: 20 creations and deletions |
//! | the requests of a replacement, the sizes of values, 50 pods per deployment | recorded |
//! | events last an hour, and 1,000 share a lease | `--event-ttl`, `defaultLeaseMaxObjectCount` |
//! | an API server at each member | kubeadm's stacked topology |
//! | 56 watches per API server, each with its own connection; none for events | recorded |
//! | lists in pages of 10,000 keys | recorded; `storageWatchListPageSize` |
//! | each API server reads each resource's revision, and counts the events, once a minute | recorded |
//!
//! All rates per node stay the same beyond 5,000 nodes. Services, secrets and custom resources are missing,
//! and so are the requests of users and operators, and transactions that lose a race.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::RangeRequest;

pub(crate) const PODS_PER_NODE: u64 = 30;
pub(crate) const PODS_PER_DEPLOYMENT: u64 = 50;
pub(crate) const EVENT_TTL_SECS: u64 = 3_600;
pub(crate) const EVENTS_PER_LEASE: u64 = 1_000;
pub(crate) const WATCHES: usize = 56;
pub(crate) const PAGE_KEYS: i64 = 10_000;
/// Nodes are added in groups of this size, whose events share a lease.
pub(crate) const GROUP_NODES: u64 = 50;
/// The time between two requests of a replacement. It is not recorded, and does not change any rate.
pub(crate) const REQUEST_GAP: Duration = Duration::from_millis(50);
const NAMESPACES: u64 = 50;
/// Each node has one of its pods replaced in this time.
const REPLACEMENT_SECS: u64 = 500;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resource {
    Lease,
    Node,
    Pod,
    Deployment,
    ReplicaSet,
    Event,
}

impl Resource {
    pub(crate) const ALL: [Self; 6] =
        [Self::Lease, Self::Node, Self::Pod, Self::Deployment, Self::ReplicaSet, Self::Event];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Lease => "leases",
            Self::Node => "minions",
            Self::Pod => "pods",
            Self::Deployment => "deployments",
            Self::ReplicaSet => "replicasets",
            Self::Event => "events",
        }
    }

    pub(crate) fn value_len(self) -> usize {
        match self {
            Self::Lease => 305,
            Self::Node => 2_940,
            Self::Pod => 3_070,
            Self::Deployment => 2_670,
            Self::ReplicaSet => 2_500,
            Self::Event => 540,
        }
    }

    /// The number of objects that a group of nodes has.
    pub(crate) fn per_group(self) -> u64 {
        let is_event = |request: &&Request| matches!(request, Request::CreateEvent);
        let events = REPLACEMENT.iter().filter(is_event).count() as u64;
        match self {
            Self::Lease | Self::Node => GROUP_NODES,
            Self::Pod => GROUP_NODES * PODS_PER_NODE,
            Self::Deployment | Self::ReplicaSet => GROUP_NODES * PODS_PER_NODE / PODS_PER_DEPLOYMENT,
            Self::Event => GROUP_NODES * events * EVENT_TTL_SECS / REPLACEMENT_SECS,
        }
    }

    /// The key of an object. The order of the keys is unrelated to the order of their creation.
    pub(crate) fn key(self, number: u64) -> Bytes {
        let (name, hash) = (self.name(), types::random::nth(0, number));
        let namespace = hash % NAMESPACES;
        Bytes::from(match self {
            Self::Lease => format!("/registry/{name}/kube-node-lease/node-{hash:016x}"),
            Self::Node => format!("/registry/{name}/node-{hash:016x}"),
            _ => format!("/registry/{name}/team-{namespace}/app-{hash:016x}"),
        })
    }
}

/// A request for all objects of the resource with this name.
pub(crate) fn all_of(name: &str) -> RangeRequest {
    RangeRequest {
        key: format!("/registry/{name}/").into(),
        range_end: format!("/registry/{name}0").into(),
        ..Default::default()
    }
}

/// A request of a replacement. Each write is a transaction that compares the mod revision.
#[derive(Clone, Copy)]
pub(crate) enum Request {
    /// Creates or updates the pod, with a value of this length.
    WritePod(usize),
    ReadPod,
    DeletePod,
    /// Turns from the new pod to the one that it replaces.
    SelectOldPod,
    CreateEvent,
    /// Writes the status of an owner. This was recorded less than once per pod, and is rounded up.
    UpdateOwner(Resource),
}

/// A pod is created, bound and started. Then another is marked for deletion, stopped and deleted.
pub(crate) const REPLACEMENT: [Request; 14] = [
    Request::WritePod(2_200),
    Request::WritePod(2_250),
    Request::CreateEvent,
    Request::ReadPod,
    Request::WritePod(3_070),
    Request::CreateEvent,
    Request::UpdateOwner(Resource::ReplicaSet),
    Request::UpdateOwner(Resource::Deployment),
    Request::SelectOldPod,
    Request::ReadPod,
    Request::WritePod(3_080),
    Request::ReadPod,
    Request::WritePod(3_080),
    Request::DeletePod,
];

/// A recurring part of the load.
#[derive(Clone, Copy)]
pub(crate) enum Activity {
    Update(Resource),
    ReplacePod,
    ReadRevision,
    CountEvents,
}

/// Each activity, and how often it begins per second.
pub(crate) fn rates(nodes: u64, api_servers: usize) -> [(Activity, f64); 5] {
    let (nodes, polls) = (nodes as f64, api_servers as f64 / 60.0);
    [
        (Activity::Update(Resource::Lease), nodes / 10.0),
        (Activity::Update(Resource::Node), nodes / 300.0),
        (Activity::ReplacePod, nodes / REPLACEMENT_SECS as f64),
        (Activity::ReadRevision, polls * WATCHES as f64),
        (Activity::CountEvents, polls),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_of_5000_nodes_has_the_published_pods_and_churn() {
        assert_eq!(Resource::Pod.per_group() * (5_000 / GROUP_NODES), 150_000);
        assert!(matches!(rates(5_000, 3)[2], (Activity::ReplacePod, 10.0)));
    }

    #[test]
    fn kubernetes_keys_are_in_the_range_of_their_resource_alone() {
        for owner in Resource::ALL {
            for other in Resource::ALL {
                let range = all_of(other.name());
                assert_eq!((range.key..range.range_end).contains(&owner.key(7)), owner == other);
            }
        }
    }
}
