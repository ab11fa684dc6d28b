//! Promotes learners that have caught up, if that was requested when they were added.
//!
//! The request is the field `promote_when_ready` in the learner's record. All Keelson members store it, so a
//! new leader can continue. etcd members drop the field. While an etcd member leads, the Keelson members send
//! it the same request as `etcdctl member promote` does. etcd refuses that request if authentication is
//! enabled.

use std::sync::Arc;
use std::time::Duration;

use cluster_policy::promotion::{is_ready, learner_to_promote};
use futures_util::future::BoxFuture;
use proto::etcdserverpb;
use replica::Replica;
use state_machine::{MemberChange, Outcome};
use types::{ErrorKind, MemberId};

use crate::full_disk::store_size_of;
use crate::member_client::Unanswered;
use crate::{Context, leader_requests};

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two requests to a leader that runs etcd.
const GO_LEADER_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn promote_when_ready(replica: Arc<Replica>, context: Context) {
    loop {
        tasks::next_period(INTERVAL).await;
        let replicated = replica.status.replicated();
        let mut learners = replicated.membership.members().filter(|member| member.promote_when_ready);
        let Some(learner) = learners.next().map(|learner| learner.id) else {
            continue;
        };

        let promoted = if replica.status.raft().leads {
            promote_next(&replica).await
        } else if is_led_by_go(&replica).await {
            let promoted = leader_requests::promote(&replica, None, learner).await;
            tokio::time::sleep(GO_LEADER_INTERVAL).await;
            promoted.map(|_| Some(learner))
        } else {
            continue;
        };

        match promoted {
            Ok(Some(learner)) => {
                (context.audit)(&MemberChange::Promote(learner));
                tracing::info!("member-id" = %learner, "promoted a learner that has caught up");
            }
            Ok(None) | Err(ErrorKind::LearnerNotReady | ErrorKind::NotLeader) => {}
            // Another member has promoted or removed the learner first.
            Err(ErrorKind::MemberNotLearner | ErrorKind::MemberNotFound) => {}
            Err(error) => tracing::warn!(error = %error, "failed to promote a learner; will try again"),
        }
    }
}

/// As the leader, promotes a learner that has caught up.
async fn promote_next(replica: &Replica) -> Result<Option<MemberId>, ErrorKind> {
    let progress = replica.raft_group().progress().await?;
    let own = progress.get(&replica.id).ok_or(ErrorKind::NotLeader)?;
    let matched = |id| Some(progress.get(&id).filter(|it| it.recently_active)?.matched);
    let replicated = replica.status.replicated();
    let Some(learner) = learner_to_promote(&replicated.membership, own.matched, matched) else {
        return Ok(None);
    };
    promote_learner(replica, learner).await.map(|_| Some(learner))
}

async fn is_led_by_go(replica: &Replica) -> bool {
    let replicated = replica.status.replicated();
    let Some(leader) = replica.leader().and_then(|id| replicated.membership.get(id)) else {
        return false;
    };
    store_size_of(replica, leader).await == Err(Unanswered::NoSuchPath)
}

/// Promotes a learner. Works only on the leader.
///
/// # Errors
/// `NotLeader` on other members, `MemberNotFound`, `MemberNotLearner`, `LearnerNotReady`, `NotEnoughStarted`.
pub fn promote_learner(
    replica: &Replica,
    id: MemberId,
) -> BoxFuture<'_, Result<Vec<etcdserverpb::Member>, ErrorKind>> {
    Box::pin(async move {
        let promoted = promote(replica, id).await;
        match promoted {
            Ok(_) => replica.metrics.server_learner_promote_successes.inc(),
            Err(ErrorKind::NotLeader) => {}
            Err(error) => replica
                .metrics
                .server_learner_promote_failures
                .with(&[leader_requests::promotion_text(error)])
                .inc(),
        }
        promoted
    })
}

async fn promote(replica: &Replica, id: MemberId) -> Result<Vec<etcdserverpb::Member>, ErrorKind> {
    let progress = replica.raft_group().progress().await?;
    let own = progress.get(&replica.id).ok_or(ErrorKind::NotLeader)?;

    if replica.status.replicated().membership.get(id).is_none() {
        // A follower can acknowledge the addition of a member before the leader has applied it.
        replica.reads().barrier().await?;
    }
    let replicated = replica.status.replicated();
    match replicated.membership.get(id) {
        None => return Err(ErrorKind::MemberNotFound),
        Some(member) if !member.is_learner => return Err(ErrorKind::MemberNotLearner),
        Some(_) => {}
    }

    let learned = progress.get(&id).map_or(0, |learner| learner.matched);
    if !is_ready(learned, own.matched) {
        return Err(ErrorKind::LearnerNotReady);
    }
    if replica.config.strict_reconfig_check {
        replicated.membership.may_promote()?;
    }

    match replica.proposals().change_members(&MemberChange::Promote(id)).await?.outcome {
        Outcome::Members(members) => Ok(members),
        _ => Err(ErrorKind::ProposalDropped),
    }
}
