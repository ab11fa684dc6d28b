//! Logs changes of the membership, with etcd's messages and fields.

use logging::fields::json;
use state_machine::Membership;
use tracing::info;
use types::{ClusterId, MemberId};

pub(crate) fn log_changes(cluster: ClusterId, local: MemberId, before: &Membership, now: &Membership) {
    // The first membership after a start is not a change.
    if before.members().next().is_none() {
        return;
    }
    for removed in before.members().filter(|member| now.get(member.id).is_none()) {
        info!(
            "cluster-id" = %cluster,
            "local-member-id" = %local,
            "removed-remote-peer-id" = %removed.id,
            "removed-remote-peer-urls" = json(&removed.peer_urls),
            "removed-remote-peer-is-learner" = removed.is_learner,
            "removed member"
        );
    }
    for member in now.members() {
        let Some(earlier) = before.get(member.id) else {
            info!(
                "cluster-id" = %cluster,
                "local-member-id" = %local,
                "added-peer-id" = %member.id,
                "added-peer-peer-urls" = json(&member.peer_urls),
                "added-peer-is-learner" = member.is_learner,
                "added member"
            );
            continue;
        };
        if earlier.peer_urls != member.peer_urls {
            info!(
                "cluster-id" = %cluster,
                "local-member-id" = %local,
                "updated-remote-peer-id" = %member.id,
                "updated-remote-peer-urls" = json(&member.peer_urls),
                "updated member"
            );
        }
        if earlier.is_learner && !member.is_learner {
            info!(
                "cluster-id" = %cluster,
                "local-member-id" = %local,
                "promoted-member-id" = %member.id,
                "promote member"
            );
        }
    }
}
