//! `etcdserverpb.Cluster`. Its response headers have no revision.
//!
//! Two kinds of rules protect membership changes. This file checks that a quorum of started and connected
//! members would remain. That check prevents mistakes, and `--strict-reconfig-check=false` disables it. The
//! other rules, such as that a peer URL must be unused, depend only on the log. The state machine checks them
//! on all members when it applies the change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use call_middleware::access::{self, Access, JsonOverTls};
use call_middleware::{audit, status};
use cluster::forwarding::leader_requests;
use cluster::membership::learners::promote_learner;
use cluster::probes::client_tls::ClientTls;
use connections::grpc::Reply;
use proto::etcdserverpb::{
    self, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse,
};
use replica::Replica;
use settings::Url;
use state_machine::membership::member_id;
use state_machine::{Member, MemberChange, Outcome};
use tonic::{Request, Response, Status};
use types::{ErrorKind, MemberId, quorum};

use crate::responses::unexpected_outcome;

/// Time for which a member must have been connected to count as healthy.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

/// The gRPC metadata key with which a `MemberList` request only checks that the member completes reads. The
/// response is empty, so the caller needs no login, and does not count as refused.
const CHECK_KEY: &str = "keelson-endpoint-check";

pub(crate) struct Cluster {
    pub replica: Arc<Replica>,
    pub access: Arc<Access>,
    pub client_tls: Arc<ClientTls>,
    /// Whether a change that may cost the quorum is refused.
    pub checks_quorum: bool,
}

impl Cluster {
    pub(crate) async fn member_list(&self, request: Request<MemberListRequest>) -> Reply<MemberListResponse> {
        let (head, request) = access::split(request);
        self.access.refuse_learner()?;
        if request.linearizable {
            self.replica.reads().barrier().await.map_err(status)?;
        }
        if head.metadata().contains_key(CHECK_KEY) {
            return Ok(Response::new(MemberListResponse::default()));
        }
        self.access.may_see_members(&head).await.map_err(status)?;
        let mut members = self.replica.status.replicated().members.clone();
        // gRPC callers get the list as it is, so that `etcdctl doctor` can report the plain URLs.
        if self.replica.status.auth_enabled() && head.extensions().get::<JsonOverTls>().is_some() {
            self.client_tls.prefer_https(&mut members).await;
        }
        Ok(Response::new(MemberListResponse {
            header: Some(self.replica.header_without_revision()),
            members,
        }))
    }

    pub(crate) async fn member_add(&self, request: Request<MemberAddRequest>) -> Reply<MemberAddResponse> {
        let (head, request) = access::split(request);
        self.access.admit(&head)?;
        let MemberAddRequest { peer_ur_ls, is_learner, promote_when_ready } = request;
        let peer_urls = peer_urls(&peer_ur_ls).map_err(status)?;
        self.access.require_root(&head).await.map_err(status)?;
        if self.checks_quorum {
            may_add(&self.replica, is_learner).map_err(status)?;
        }

        // etcd uses whole seconds. A member that is added, removed and added again within one second would
        // then get its removed ID, which the cluster refuses.
        let micros = tasks::unix_time().as_micros() as u64;
        let member = Member {
            id: member_id(&peer_urls, "", Some(micros)),
            peer_urls,
            is_learner,
            promote_when_ready: is_learner && promote_when_ready,
            ..Member::default()
        };
        let added = etcdserverpb::Member::from(&member);
        audit::describe(&head, &added);

        let members = change(&self.replica, MemberChange::Add(member)).await?;
        Ok(Response::new(MemberAddResponse {
            header: Some(self.replica.header_without_revision()),
            member: Some(added),
            members,
        }))
    }

    pub(crate) async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Reply<MemberRemoveResponse> {
        let id = MemberId(request.into_inner().id);
        if self.checks_quorum {
            may_remove(&self.replica, id).map_err(status)?;
        }
        let members = change(&self.replica, MemberChange::Remove(id)).await?;
        Ok(Response::new(MemberRemoveResponse {
            header: Some(self.replica.header_without_revision()),
            members,
        }))
    }

    pub(crate) async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Reply<MemberUpdateResponse> {
        let (head, request) = access::split(request);
        self.access.admit(&head)?;
        let MemberUpdateRequest { id, peer_ur_ls } = request;
        let update =
            MemberChange::Update { id: MemberId(id), peer_urls: peer_urls(&peer_ur_ls).map_err(status)? };
        self.access.require_root(&head).await.map_err(status)?;
        let members = change(&self.replica, update).await?;
        Ok(Response::new(MemberUpdateResponse {
            header: Some(self.replica.header_without_revision()),
            members,
        }))
    }

    pub(crate) async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Reply<MemberPromoteResponse> {
        let (head, request) = access::split(request);
        let id = MemberId(request.id);
        let members = match promote_learner(&self.replica, id).await {
            // Only the leader knows how much of the log the learner has.
            Err(ErrorKind::NotLeader) => {
                leader_requests::promote(&self.replica, access::token(&head), id).await
            }
            promoted => promoted,
        };
        Ok(Response::new(MemberPromoteResponse {
            header: Some(self.replica.header_without_revision()),
            members: members.map_err(status)?,
        }))
    }
}

async fn change(replica: &Replica, change: MemberChange) -> Result<Vec<etcdserverpb::Member>, Status> {
    let done = replica.proposals().change_members(&change).await.map_err(status)?;
    match done.outcome {
        Outcome::Members(members) => Ok(members),
        _ => Err(unexpected_outcome()),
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

fn may_add(replica: &Replica, is_learner: bool) -> Result<(), ErrorKind> {
    let replicated = replica.status.replicated();
    if !is_learner {
        replicated.membership.may_add_voter()?;
    }
    let voters = replicated.membership.voters().count();
    // The new member counts as unhealthy. A cluster of one can always grow.
    let quorum = quorum(voters + 1);
    if voters == 1 || healthy(replica) >= quorum { Ok(()) } else { Err(ErrorKind::Unhealthy) }
}

fn may_remove(replica: &Replica, id: MemberId) -> Result<(), ErrorKind> {
    let replicated = replica.status.replicated();
    let membership = &replicated.membership;
    match membership.get(id) {
        // The state machine returns the error for an unknown member.
        None => return Ok(()),
        Some(member) if member.is_learner => return Ok(()),
        Some(_) => membership.may_remove(id)?,
    }
    if !replica.raft_group().is_connected_since(id, Instant::now()) {
        return Ok(());
    }
    // The member to remove is connected, so it counts in `healthy`. The others must form a quorum without it.
    let left = membership.voters().count() - 1;
    if healthy(replica) > quorum(left) { Ok(()) } else { Err(ErrorKind::Unhealthy) }
}

/// The number of voters that have been connected for at least `HEALTHY_AFTER`, including this member.
fn healthy(replica: &Replica) -> usize {
    match Instant::now().checked_sub(HEALTHY_AFTER) {
        Some(since) => replica.raft_group().connected_since(since),
        None => 1,
    }
}
