//! Background tasks of a member. Most of them propose requests, as a client would.

mod compaction;
mod leases;
mod quota;

use std::time::Duration;

use proto::etcdserverpb::InternalRaftRequest;
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use types::ErrorKind;

use crate::replica::Replica;

pub use self::compaction::compact;
pub use self::leases::{checkpoint_all, checkpoint_leases, expire_leases, lease_checkpoints};
pub use self::quota::warn_before_full;

/// Pause between two attempts to publish this member. An attempt may fail immediately.
const PUBLISH_PAUSE: Duration = Duration::from_millis(500);
/// Time that a removed member keeps running.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// Publishes the name and the client URLs of this member, unless the cluster knows them. Returns when this member
/// has applied everything that was committed before.
pub async fn publish(replica: Replica) {
    failpoint::hit_async("beforePublishing").await;
    let client_urls: Vec<String> = replica
        .config
        .advertise_client
        .iter()
        .map(|url| url.to_string())
        .collect();
    replica.status.wait_leader().await;
    let attributes = Attributes {
        name: replica.config.name.clone().into(),
        client_urls: client_urls.clone(),
    };
    let is_known = || {
        replica.status.replicated().members.iter().any(|member| {
            member.id == replica.id.0
                && member.name == replica.config.name
                && member.client_ur_ls == client_urls
        })
    };
    loop {
        let set = ClusterMemberAttrSetRequest {
            member_id: replica.id.0,
            member_attributes: Some(attributes.clone()),
        };
        let request = InternalRaftRequest {
            cluster_member_attr_set: Some(set),
            ..Default::default()
        };
        let published = match is_known() {
            true => replica.read_barrier().await.map(|()| is_known()),
            false => replica.propose(request).await.map(|_| true),
        };
        match published {
            Ok(true) => break,
            Ok(false) | Err(ErrorKind::LeaderChanged) => {}
            Err(ErrorKind::Stopped) => return,
            Err(error) => {
                tracing::warn!(error = %error, "failed to publish local member to cluster through raft");
                tokio::time::sleep(PUBLISH_PAUSE).await;
            }
        }
    }
    tracing::info!(
        "local-member-id" = %replica.id,
        "cluster-id" = %replica.cluster_id,
        "publish-timeout" = %types::go::duration(replica.request_timeout()),
        "published local member to cluster through raft"
    );
}

/// Waits until the log of this member has contradicted its leader's for a whole request timeout. Such a member does
/// not catch up, and may have the only copy of a write.
pub async fn wait_for_contradiction(replica: &Replica) {
    let mut was_contradicted = false;
    loop {
        let is_contradicted = replica.status.raft().contradicted;
        if is_contradicted && was_contradicted {
            return;
        }
        was_contradicted = is_contradicted;
        let pause = if is_contradicted {
            replica.request_timeout()
        } else {
            PUBLISH_PAUSE
        };
        tokio::time::sleep(pause).await;
    }
}

/// Waits until this member is removed from its cluster, and then a little longer, so that the other members
/// learn that it has applied the removal.
pub async fn wait_for_removal(replica: Replica) {
    replica.status.wait_removed().await;
    tracing::warn!(
        "local-member-id" = %replica.id,
        "cluster-id" = %replica.cluster_id,
        "the member has been permanently removed from the cluster"
    );
    tracing::warn!(
        "data-dir" = %replica.config.data_dir.display(),
        "data-dir used by this member must be removed"
    );
    tokio::time::sleep(REMOVAL_GRACE).await;
}
