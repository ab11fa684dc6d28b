//! `etcdserverpb.Cluster`. Its response headers have no revision.
//!
//! Two kinds of rules protect membership changes. This file has those that depend on the current state of
//! connections and members: whether a quorum of started and connected members would remain. They prevent
//! mistakes, and `--strict-reconfig-check=false` disables them. The other rules depend only on the log, for
//! example whether a peer URL is already in use. The state machine checks them on all members when it applies
//! the change.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use auth::Identity;
use grpc::etcdserverpb::cluster_server;
use proto::etcdserverpb::{
    self, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse,
};
use state_machine::membership::member_id;
use state_machine::{Member, MemberChange, Outcome};
use tonic::{Request, Response, Status};
use types::{ErrorKind, MemberId};

use super::{status, unexpected_outcome};
use crate::access;
use crate::audit;
use crate::node::Node;
use cluster::leader_requests;
use cluster::learners::promote_learner;
use settings::Url;

/// Time for which a member must have been connected to count as healthy.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

pub struct Cluster(pub Node);

#[tonic::async_trait]
impl cluster_server::Cluster for Cluster {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let (head, request) = access::split(request);
        self.0.refuse_learner()?;
        if request.linearizable {
            self.0.read_barrier().await.map_err(status)?;
        }
        self.0.require_user(&head).await.map_err(status)?;
        let members = self.0.status.replicated().members.clone();
        Ok(Response::new(MemberListResponse {
            header: Some(self.0.header_without_revision()),
            members,
        }))
    }

    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let node = &self.0;
        let (head, request) = audit::split(request);
        node.admit(&head)?;
        let MemberAddRequest {
            peer_ur_ls,
            is_learner,
            promote_when_ready,
        } = request;
        let peer_urls = peer_urls(&peer_ur_ls).map_err(status)?;
        node.require_root(&head).await.map_err(status)?;
        may_add(node, is_learner).map_err(status)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let member = Member {
            id: member_id(&peer_urls, "", Some(now.as_secs())),
            peer_urls,
            is_learner,
            promote_when_ready: is_learner && promote_when_ready,
            ..Member::default()
        };
        let added = etcdserverpb::Member::from(&member);
        audit::describe(&head, &added);
        let members = change(node, MemberChange::Add(member)).await?;
        Ok(Response::new(MemberAddResponse {
            header: Some(node.header_without_revision()),
            member: Some(added),
            members,
        }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let (head, request) = audit::split(request);
        let node = &self.0;
        node.admit(&head)?;
        node.require_root(&head).await.map_err(status)?;
        let id = MemberId(request.id);
        may_remove(node, id).map_err(status)?;
        let members = change(node, MemberChange::Remove(id)).await?;
        Ok(Response::new(MemberRemoveResponse {
            header: Some(node.header_without_revision()),
            members,
        }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let node = &self.0;
        let (head, request) = audit::split(request);
        node.admit(&head)?;
        let MemberUpdateRequest { id, peer_ur_ls } = request;
        let update = MemberChange::Update {
            id: MemberId(id),
            peer_urls: peer_urls(&peer_ur_ls).map_err(status)?,
        };
        node.require_root(&head).await.map_err(status)?;
        let members = change(node, update).await?;
        Ok(Response::new(MemberUpdateResponse {
            header: Some(node.header_without_revision()),
            members,
        }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let (head, request) = audit::split(request);
        let node = &self.0;
        node.admit(&head)?;
        let id = MemberId(request.id);
        let identity = node.identify(&head).await.map_err(status)?;
        let members = match promote_here(node, &identity, id).await {
            // Only the leader knows how much of the log the learner has.
            Err(ErrorKind::NotLeader) => leader_requests::promote(node, access::token(&head), id).await,
            promoted => promoted,
        };
        Ok(Response::new(MemberPromoteResponse {
            header: Some(node.header_without_revision()),
            members: members.map_err(status)?,
        }))
    }
}

/// Promotes a learner. Works only on the leader.
///
/// # Errors
/// Those of [`Node::require_root`], `NotLeader` on other members, `MemberNotFound`, `MemberNotLearner`,
/// `LearnerNotReady`, `NotEnoughStarted`.
pub async fn promote_here(
    node: &Node,
    identity: &Identity,
    id: MemberId,
) -> Result<Vec<etcdserverpb::Member>, ErrorKind> {
    node.status.auth().require_root(identity)?;
    promote_learner(node, id).await
}

async fn change(node: &Node, change: MemberChange) -> Result<Vec<etcdserverpb::Member>, Status> {
    let done = node.change_members(&change).await.map_err(status)?;
    match done.outcome {
        Outcome::Members(members) => Ok(members),
        _ => Err(unexpected_outcome(done)),
    }
}

/// Checks the peer URLs of a request and sorts them, as etcd does. There must be at least one, and each must
/// have a host and a port but no path.
fn peer_urls(urls: &[String]) -> Result<Vec<String>, ErrorKind> {
    let parsed: Result<Vec<Url>, _> = urls.iter().map(|url| Url::parse(url)).collect();
    let mut urls: Vec<String> = match parsed {
        Ok(urls) if !urls.is_empty() => urls.iter().map(Url::to_string).collect(),
        _ => return Err(ErrorKind::MemberBadURLs),
    };
    urls.sort_unstable();
    Ok(urls)
}

fn may_add(node: &Node, is_learner: bool) -> Result<(), ErrorKind> {
    if !node.config.strict_reconfig_check {
        return Ok(());
    }
    let replicated = node.status.replicated();
    if !is_learner {
        replicated.membership.may_add_voter()?;
    }
    let voters = replicated.membership.voters().count();
    // The new member counts as unhealthy. A cluster of one can always grow.
    let quorum = quorum(voters + 1);
    match voters == 1 || healthy(node) >= quorum {
        true => Ok(()),
        false => Err(ErrorKind::Unhealthy),
    }
}

fn may_remove(node: &Node, id: MemberId) -> Result<(), ErrorKind> {
    if !node.config.strict_reconfig_check {
        return Ok(());
    }
    let replicated = node.status.replicated();
    let membership = &replicated.membership;
    match membership.get(id) {
        // The state machine returns the error.
        None => return Ok(()),
        Some(member) if member.is_learner => return Ok(()),
        Some(_) => membership.may_remove(id)?,
    }
    if !node.is_connected_since(id, Instant::now()) {
        return Ok(());
    }
    // The member is healthy, so removing it leaves one healthy member less.
    let left = membership.voters().count() - 1;
    match healthy(node) > quorum(left) {
        true => Ok(()),
        false => Err(ErrorKind::Unhealthy),
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The number of voters that have been connected for a while, including this member.
fn healthy(node: &Node) -> usize {
    match Instant::now().checked_sub(HEALTHY_AFTER) {
        Some(since) => node.connected_since(since),
        None => 1,
    }
}
