//! `etcdserverpb.Lease`.

use std::pin::Pin;
use std::sync::Arc;

use auth::Identity;
use bytes::Bytes;
use grpc::etcdserverpb::lease_server;
use proto::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use proto::otlp::any_value::Value;
use state_machine::{Outcome, check};
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};
use types::{ErrorKind, KeyRange, LeaseId};

use super::require_leader::RequireLeader;
use super::{count_failure, status, unexpected_outcome};
use crate::access::{self, Head};
use crate::admission::fair_pool::{Kind, Requester};
use crate::admission::write_coalescing;
use crate::audit;
use crate::node::Node;
use crate::traces;
use cluster::leader_requests;
use replica::pending::{Done, ProposalResult};

pub struct Leases(pub Node);

#[tonic::async_trait]
impl lease_server::Lease for Leases {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        let node = &self.0;
        let (head, mut grant) = audit::split(request);
        node.admit(&head)?;
        node.check_quota(check::LEASE_COST_BYTES).await?;
        let identity = node.require_user(&head).await.map_err(status)?;
        let requester = || Requester::new(Kind::LeaseGrant, &identity, &head, None);
        let _write = node.writes.begin(false, requester).await.map_err(status)?;
        let is_chosen = grant.id != 0;
        loop {
            if !is_chosen {
                grant.id = node.new_lease_id().0;
            }
            match propose_grant(node, &head, identity.clone(), grant).await {
                // Another request has just used the same random ID.
                Err(ErrorKind::LeaseExist) if !is_chosen => {}
                Ok(Done {
                    outcome: Outcome::LeaseGrant(lease),
                    revision,
                    ..
                }) => {
                    return Ok(Response::new(LeaseGrantResponse {
                        header: Some(node.header(revision)),
                        id: lease.id.0,
                        ttl: lease.ttl_secs,
                        error: String::new(),
                    }));
                }
                Ok(other) => return Err(unexpected_outcome(other)),
                Err(error) => return Err(status(error)),
            }
        }
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let (head, request) = audit::split(request);
        let node = &self.0;
        node.admit(&head)?;
        let identity = node.require_user(&head).await.map_err(status)?;
        let requester = || Requester::new(Kind::LeaseRevoke, &identity, &head, None);
        let _write = node.writes.begin(true, requester).await.map_err(status)?;
        let mut span = traces::begin_span(&head, "lease_revoke", || [("id", Value::IntValue(request.id))]);
        let revoke = InternalRaftRequest {
            lease_revoke: Some(request),
            ..Default::default()
        };
        let done = span
            .record_proposal(node.propose_witnessed(identity, revoke, audit::witness(&head)))
            .await
            .map_err(status)?;
        Ok(Response::new(LeaseRevokeResponse {
            header: Some(node.header(done.revision)),
        }))
    }

    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (head, renewals) = access::split(request);
        self.0.admit(&head)?;
        let caller = Arc::new((self.0.clone(), head));
        let renewer = caller.clone();
        let responses = renewals.then(move |renewal| {
            let renewer = renewer.clone();
            async move {
                let (node, head) = &*renewer;
                let renewal = renewal.inspect_err(|error| count_failure(node, "lease-keepalive", error))?;
                keep_alive(node, head, renewal.id).await
            }
        });
        let (node, head) = &*caller;
        Ok(Response::new(Box::pin(RequireLeader::new(
            node,
            head,
            Box::pin(responses),
        ))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let node = &self.0;
        let (head, request) = access::split(request);
        node.admit(&head)?;
        if request.keys && node.status.auth_enabled() {
            node.read_barrier().await.map_err(status)?;
        }
        let identity = node.require_user(&head).await.map_err(status)?;
        let response = leader_requests::time_to_live(node, request)
            .await
            .map_err(status)?;
        // Check the keys in the leader's response, because this member may lag and not know all of them.
        may_see(node, &identity, &response.keys).map_err(status)?;
        Ok(Response::new(LeaseTimeToLiveResponse {
            header: Some(node.header(0)),
            ..response
        }))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        let (head, _) = access::split(request);
        let node = &self.0;
        node.admit(&head)?;
        let identity = node.require_user(&head).await.map_err(status)?;
        let leases = node.lessor.lock().list();
        may_list(node, &identity, &leases).map_err(status)?;
        let leases = leases.into_iter().map(|id| LeaseStatus { id: id.0 }).collect();
        Ok(Response::new(LeaseLeasesResponse {
            header: Some(node.header(0)),
            leases,
        }))
    }
}

async fn propose_grant(
    node: &Node,
    head: &Head,
    identity: Identity,
    grant: LeaseGrantRequest,
) -> ProposalResult {
    let mut span = traces::begin_span(head, "lease_grant", || {
        [
            ("id", Value::IntValue(grant.id)),
            ("ttl", Value::IntValue(grant.ttl)),
        ]
    });
    let grant = InternalRaftRequest {
        lease_grant: Some(grant),
        ..Default::default()
    };
    span.record_proposal(node.propose_witnessed(identity, grant, audit::witness(head)))
        .await
}

/// Checks that the caller may write all keys of a lease, which is the condition for renewing it.
///
/// A follower catches up first, because it may lag for any time and not know the latest keys and permissions. The leader
/// does so only before it refuses: while it is slow to apply, the lease could expire.
async fn may_renew(node: &Node, head: &Head, id: LeaseId) -> Result<(), ErrorKind> {
    if !node.status.auth_enabled() || node.status.raft().leads && may_write_keys(node, head, id).await.is_ok()
    {
        return Ok(());
    }
    node.read_barrier().await?;
    may_write_keys(node, head, id).await
}

async fn may_write_keys(node: &Node, head: &Head, id: LeaseId) -> Result<(), ErrorKind> {
    let identity = node.require_user(head).await?;
    node.caller(&node.status.auth(), &identity)
        .may_write_keys_of(id)?;
    node.check_auth_revision(&identity)
}

/// Checks that the caller may read these keys of a lease.
fn may_see(node: &Node, identity: &Identity, keys: &[Bytes]) -> Result<(), ErrorKind> {
    for key in keys {
        node.may_read(identity, &KeyRange::One(key.clone()))?;
    }
    match keys.is_empty() {
        true => Ok(()),
        false => node.check_auth_revision(identity),
    }
}

/// Checks that the caller may read all keys of these leases, which is the condition for listing them.
fn may_list(node: &Node, identity: &Identity, leases: &[LeaseId]) -> Result<(), ErrorKind> {
    if !node.status.auth_enabled() {
        return Ok(());
    }
    let auth = node.status.auth();
    let caller = node.caller(&auth, identity);
    leases.iter().try_for_each(|id| caller.may_read_keys_of(*id))?;
    node.check_auth_revision(identity)
}

/// Renews a lease once. If the lease does not exist, or no longer, the response has TTL 0 and the stream
/// continues.
async fn keep_alive(node: &Node, head: &Head, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
    let _span = traces::begin_span(head, "lease_renew", || [("id", Value::IntValue(id))]);
    write_coalescing::count_read();
    may_renew(node, head, LeaseId(id)).await.map_err(status)?;
    let ttl = match leader_requests::renew(node, LeaseId(id)).await {
        Ok(ttl) => ttl,
        Err(ErrorKind::LeaseNotFound) => 0,
        Err(error) => return Err(status(error)),
    };
    Ok(LeaseKeepAliveResponse {
        header: Some(node.header(0)),
        id,
        ttl,
    })
}
