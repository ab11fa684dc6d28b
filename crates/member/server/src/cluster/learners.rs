//! Promotes learners that have caught up, if that was requested when they were added.
//!
//! The request is a part of the learner's record, which all Keelson members store. So any of them continues
//! when the leader changes. Members in Go drop it. While one of these leads, the others ask it to promote the
//! learner, as they do for `etcdctl member promote`; with authentication enabled, it refuses.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use state_machine::promotion::learner_to_promote;
use types::{ErrorKind, MemberId};

use super::full_disk::STORE_SIZE_PATH;
use super::leader_requests;
use super::member_client::MemberClient;
use crate::node::Node;
use crate::rpc::promote_learner;

/// Pause between two looks at the learners.
const INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two requests to a leader in Go.
const GO_LEADER_INTERVAL: Duration = Duration::from_secs(5);

pub async fn promote_when_ready(node: Node, client: MemberClient) {
    loop {
        tasks::next_period(INTERVAL).await;
        let replicated = node.status.replicated();
        let mut learners = replicated
            .membership
            .members()
            .filter(|member| member.promote_when_ready);
        let Some(learner) = learners.next().map(|learner| learner.id) else {
            continue;
        };
        let promoted = match node.status.raft().leads {
            true => promote_next(&node).await,
            false if is_led_by_go(&node, &client).await => {
                let promoted = leader_requests::promote(&node, None, learner).await;
                tokio::time::sleep(GO_LEADER_INTERVAL).await;
                promoted.map(|_| Some(learner))
            }
            false => Ok(None),
        };
        match promoted {
            Ok(Some(learner)) => {
                tracing::info!("member-id" = %learner, "promoted a learner that has caught up");
            }
            Ok(None) | Err(ErrorKind::LearnerNotReady | ErrorKind::NotLeader) => {}
            // Another member was faster.
            Err(ErrorKind::MemberNotLearner | ErrorKind::MemberNotFound) => {}
            Err(error) => tracing::warn!(error = %error, "failed to promote a learner; will try again"),
        }
    }
}

/// As the leader, promotes a learner that has caught up.
async fn promote_next(node: &Node) -> Result<Option<MemberId>, ErrorKind> {
    let progress = node.progress().await?;
    let Some(own) = progress.get(&node.id) else {
        return Err(ErrorKind::NotLeader);
    };
    let matched = |id| {
        let progress = progress.get(&id).filter(|progress| progress.recently_active)?;
        Some(progress.matched)
    };
    let replicated = node.status.replicated();
    let Some(learner) = learner_to_promote(&replicated.membership, own.matched, matched) else {
        return Ok(None);
    };
    promote_learner(node, learner).await.map(|_| Some(learner))
}

async fn is_led_by_go(node: &Node, client: &MemberClient) -> bool {
    let replicated = node.status.replicated();
    let Some(leader) = node.leader().and_then(|id| replicated.membership.get(id)) else {
        return false;
    };
    let response = client.get(&leader.peer_urls, STORE_SIZE_PATH, Bytes::new()).await;
    matches!(response, Ok((StatusCode::NOT_FOUND, _)))
}
