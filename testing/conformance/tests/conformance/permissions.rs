//! Permissions in a cluster of one etcd member and one of ours.
//!
//! [`compare_random_requests`] makes random grants, revocations and writes, with ranges in any order, of
//! which many begin at the same key, and with more permissions in a role than Go sorts by insertion. All
//! requests go to the etcd member, because it accepts more of them than ours. After each one, both members
//! must have the same roles and the same revision.

use std::time::Duration;

use conformance::trial::{Trial, TrialResult};
use conformance::users::{ROLES, SHARED_KEY, USERS, grant, permission, with_users};
use grpc::etcdserverpb::auth_client::AuthClient;
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::lease_client::LeaseClient;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use testkit::grpc::{channel, with_timeout};
use testkit::login::User;
use testkit::slow_disk::AdjustableDisk;
use testkit::tools::Tools;
use testkit::{Cluster, ensure, eventually, seeds, text};
use tonic::{Code, Status};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("random_permissions_are_enforced_as_by_etcd", async |tools| {
            let rounds = seeds::rounds(2);
            let seed = seeds::seed();
            compare_random_requests(tools, rounds, seed).await
        })
        .with_etcd(),
        Trial::new("repeated_grant_replaces_the_permission", check_repeated_grant),
        Trial::new("lease_renewal_on_a_lagging_member_checks_new_keys", check_renewal_on_lagging_member),
        Trial::new("lease_renewal_needs_no_disk_of_its_follower", check_renewal_with_hanging_disk),
        Trial::new(
            "lease_renewal_with_the_jwt_of_root_outlasts_a_change_of_roles",
            check_renewal_with_old_jwt,
        ),
    ]
}

/// Requests per round.
const STEPS: usize = 150;

// The keys are few, so that many ranges begin at the same one.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "d/1", "e", "f", "g"];

/// Longer than a test runs.
const LEASE_TTL_SECS: i64 = 3600;

/// The numbers of the two members.
const ETCD: usize = 0;
const OURS: usize = 1;

/// Makes rounds of random requests, and compares the members.
pub(crate) async fn compare_random_requests(tools: &Tools, rounds: usize, seed: u64) -> TrialResult {
    let cluster = with_users(&[&tools.reference, &tools.ours]).await?;
    for round in 0..rounds as u64 {
        let mut requests = RandomRequests {
            cluster: &cluster,
            users: USERS.map(|name| User::new(name, "pw")),
            random: StdRng::seed_from_u64(seed + round),
            granted: Vec::new(),
        };
        requests.run().await.map_err(|error| format!("seed {}, {error}", seed + round))?;
        cluster.wait_for_equal_hashes().await?;
    }
    Ok(())
}

/// Grants one range twice, after another permission with the same first key. The second grant replaces the
/// first one; in etcd, the first one stays.
pub(crate) async fn check_repeated_grant(tools: &Tools) -> TrialResult {
    let cluster = with_users(&[&tools.ours]).await?;
    for (perm_type, key, end) in
        [(Type::Write, "foo", "fop"), (Type::Write, "foo", "foq"), (Type::Read, "foo", "foq")]
    {
        grant(&cluster, 0, ROLES[0], permission(perm_type, key, end)).await?;
    }
    let expected = [
        permission(Type::Readwrite, SHARED_KEY, ""),
        permission(Type::Write, "foo", "fop"),
        permission(Type::Read, "foo", "foq"),
    ];
    let granted = role(&cluster, 0, ROLES[0]).await?;
    assert_eq!(granted, expected);
    Ok(())
}

/// Renews a lease at a member that has not yet applied that a key was attached to it, which the user may not
/// write.
pub(crate) async fn check_renewal_on_lagging_member(tools: &Tools) -> TrialResult {
    /// Longer than the calls before the renewal take.
    const DELAY: Duration = Duration::from_millis(500);
    const LEASE: i64 = 7;
    let mut cluster = with_users(&tools.member_binaries(3)).await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    let refused = |status: Status| status.to_string();
    let lease = LeaseGrantRequest { id: LEASE, ttl: 600 };
    cluster[leader].lease_grant(lease).await.map_err(refused)?;
    let alice = User::new(USERS[0], "pw");
    renew(&cluster, follower, &alice, LEASE).await.map_err(refused)?;
    cluster.delay(leader, follower, DELAY)?;
    let put = PutRequest { key: "others".into(), lease: LEASE, ..PutRequest::default() };
    cluster[leader].put_with(put).await.map_err(refused)?;
    match renew(&cluster, follower, &alice, LEASE).await {
        Err(status) if status.code() == Code::PermissionDenied => Ok(()),
        other => panic!("not refused: {other:?}"),
    }
}

async fn check_renewal_with_hanging_disk(tools: &Tools) -> TrialResult {
    const FOLLOWER: usize = 2;
    let disk = AdjustableDisk::new(tools)?;
    let cluster = with_users(&[&tools.ours, &tools.ours, &disk.binary]).await?;
    cluster.move_leader(0).await?;
    let id = eventually("a lease is granted", async || grant_lease(&cluster).await).await?;

    // A login needs the disk.
    let users = [User::root(), User::new(USERS[0], "pw")];
    for user in &users {
        let log_in = async || user.log_in(channel(cluster[FOLLOWER].address())).await.map_err(text);
        eventually("the user logs in", log_in).await?;
    }

    disk.set_delay(u32::MAX)?;
    eventually("the follower lags", async || {
        let put = PutRequest { key: SHARED_KEY.into(), lease: id, ..PutRequest::default() };
        cluster[0].put_with(put).await.map_err(text)?;
        ensure(cluster[FOLLOWER].has_logged("raft log does not finish"), "its disk works")
    })
    .await?;

    for user in &users {
        let renewal = async || renew(&cluster, FOLLOWER, user, id).await.map_err(text);
        assert_eq!(eventually("the lease is renewed", renewal).await?, LEASE_TTL_SECS);

        let inspection = async || {
            let request = user.request(LeaseTimeToLiveRequest { id, keys: true });
            let mut leases = LeaseClient::new(channel(cluster[FOLLOWER].address()));
            with_timeout(leases.lease_time_to_live(request)).await.map_err(text)
        };
        assert_eq!(eventually("the lease is inspected", inspection).await?.keys, [SHARED_KEY]);
    }
    Ok(())
}

async fn check_renewal_with_old_jwt(tools: &Tools) -> TrialResult {
    let mut cluster = with_users(&[&tools.ours]).await?;
    let key = cluster[0].directory().join("jwt.key");
    std::fs::write(&key, [b'k'; 32])?;
    cluster[0].stop().await?;
    cluster[0].add_flag(format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display()));
    cluster[0].launch().await?;

    let id = grant_lease(&cluster).await?;
    let root = User::root();
    root.log_in(channel(cluster[0].address())).await?;
    grant(&cluster, 0, ROLES[0], permission(Type::Read, "new", "")).await?;

    // `renew` would hide a refusal, because it logs in again.
    let request = root.request(tokio_stream::once(LeaseKeepAliveRequest { id }));
    let responses = LeaseClient::new(channel(cluster[0].address())).lease_keep_alive(request).await;
    let response = responses?.into_inner().message().await?;
    assert_eq!(response.map(|response| response.ttl), Some(LEASE_TTL_SECS));
    Ok(())
}

async fn grant_lease(cluster: &Cluster) -> Result<i64, String> {
    let lease = LeaseGrantRequest { id: 0, ttl: LEASE_TTL_SECS };
    cluster[0].lease_grant(lease).await.map(|lease| lease.id).map_err(|status| status.to_string())
}

async fn renew(cluster: &Cluster, number: usize, user: &User, id: i64) -> Result<i64, Status> {
    let renewal = LeaseKeepAliveRequest { id };
    let renewed = user.call(channel(cluster[number].address()), renewal, async |at, request| {
        let (metadata, extensions, renewal) = request.into_parts();
        let renewals = tonic::Request::from_parts(metadata, extensions, tokio_stream::once(renewal));
        let mut responses = LeaseClient::new(at).lease_keep_alive(renewals).await?.into_inner();
        let response = responses.message().await?;
        Ok(tonic::Response::new(response.map_or(0, |response| response.ttl)))
    });
    with_timeout(renewed).await
}

/// The permissions of a role, as a member returns them.
async fn role(cluster: &Cluster, number: usize, name: &str) -> Result<Vec<Permission>, String> {
    let role = AuthRoleGetRequest { role: name.into() };
    let response =
        cluster[number].call(role, async |at, request| AuthClient::new(at).role_get(request).await);
    let response = response.await;
    response.map(|role| role.perm).map_err(|status| format!("m{}: {status}", number + 1))
}

struct RandomRequests<'a> {
    cluster: &'a Cluster,
    users: [User; 3],
    random: StdRng,
    /// Permissions that were granted, and perhaps revoked again.
    granted: Vec<(&'static str, Permission)>,
}

impl RandomRequests<'_> {
    async fn run(&mut self) -> Result<(), String> {
        for step in 0..STEPS {
            let done = match self.random.random_range(0..10) {
                0..4 => self.grant().await,
                4 => self.revoke().await,
                5 => self.read().await,
                _ => self.write().await,
            };
            done.map_err(|error| format!("step {step}: {error}"))?;
        }
        for (role, permission) in std::mem::take(&mut self.granted) {
            // The permission may already be revoked.
            let _ = self.revoke_permission(role, &permission).await;
        }
        Ok(())
    }

    /// A random range. The end may be before the key. Most ranges have an end.
    fn range(&mut self) -> (&'static str, &'static str) {
        let key = KEYS.choose(&mut self.random).copied().unwrap_or("a");
        let end = match self.random.random_range(0..8) {
            0 => "",
            1 => "\0",
            _ => KEYS.choose(&mut self.random).copied().unwrap_or("a"),
        };
        (key, end)
    }

    async fn grant(&mut self) -> Result<(), String> {
        let types = [Type::Read, Type::Write, Type::Readwrite];
        let perm_type = types.choose(&mut self.random).copied().unwrap_or(Type::Read);
        let role = ROLES[usize::from(self.random.random_ratio(1, 5))];
        let (key, end) = self.range();
        let permission = permission(perm_type, key, end);
        let outcome = grant(self.cluster, ETCD, role, permission.clone()).await;
        self.granted.push((role, permission.clone()));
        self.compare_role(role, &format!("grant of {permission:?} to {role}: {outcome:?}")).await
    }

    async fn revoke(&mut self) -> Result<(), String> {
        let Some((role, permission)) = self.granted.choose(&mut self.random).cloned() else {
            return Ok(());
        };
        let outcome = self.revoke_permission(role, &permission).await;
        self.compare_role(role, &format!("revocation of {permission:?}: {outcome:?}")).await
    }

    async fn revoke_permission(&self, role: &str, permission: &Permission) -> Result<(), Status> {
        let revocation = AuthRoleRevokePermissionRequest {
            role: role.into(),
            key: permission.key.clone(),
            range_end: permission.range_end.clone(),
        };
        let revoked = self.cluster[ETCD]
            .call(revocation, async |at, request| AuthClient::new(at).role_revoke_permission(request).await);
        revoked.await.map(drop)
    }

    async fn compare_role(&self, name: &str, after: &str) -> Result<(), String> {
        let real = role(self.cluster, ETCD, name).await?;
        let ours = role(self.cluster, OURS, name).await?;
        if real == ours { Ok(()) } else { Err(format!("{after}\n  - {real:?}\n  + {ours:?}")) }
    }

    /// Reads a range. Each member checks the permission itself.
    async fn read(&mut self) -> Result<(), String> {
        let (key, end) = self.range();
        let user = self.random.random_range(0..USERS.len());
        let read = RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() };
        let mut responses = Vec::new();
        for number in [ETCD, OURS] {
            let member = channel(self.cluster[number].address());
            let response = self.users[user]
                .call(member, read.clone(), async |at, request| KvClient::new(at).range(request).await);
            let response = with_timeout(response).await;
            responses.push(response.map(|response| response.kvs).map_err(|status| status.code()));
        }
        if responses[ETCD] == responses[OURS] {
            Ok(())
        } else {
            Err(self.describe_difference(user, &format!("{read:?}: {responses:?}")).await)
        }
    }

    /// Makes a transaction that writes only if the user has permission.
    async fn write(&mut self) -> Result<(), String> {
        let user = self.random.random_range(0..USERS.len());
        let mut txn = TxnRequest::default();
        if self.random.random_ratio(1, 4) {
            let (key, end) = self.range();
            txn.compare.push(Compare { key: key.into(), range_end: end.into(), ..Compare::default() });
        }
        let (key, end) = self.range();
        let other = if self.random.random() {
            request_op::Request::RequestRange(RangeRequest {
                key: key.into(),
                range_end: end.into(),
                ..RangeRequest::default()
            })
        } else {
            request_op::Request::RequestDeleteRange(DeleteRangeRequest {
                key: key.into(),
                range_end: end.into(),
                prev_kv: self.random.random(),
            })
        };
        let put =
            request_op::Request::RequestPut(PutRequest { key: SHARED_KEY.into(), ..PutRequest::default() });
        let ops = [other, put].map(|request| RequestOp { request: Some(request) });
        txn.success = ops.to_vec();
        txn.failure = ops.to_vec();
        let member = channel(self.cluster[ETCD].address());
        let outcome = self.users[user]
            .call(member, txn.clone(), async |at, request| KvClient::new(at).txn(request).await);
        let outcome = with_timeout(outcome).await.map(drop).map_err(|status| status.code());
        let real = self.revision(ETCD).await?;
        let ours = self.revision(OURS).await?;
        if real == ours {
            Ok(())
        } else {
            Err(self.describe_difference(user, &format!("{txn:?}: {outcome:?}")).await)
        }
    }

    /// A member's revision after a linearizable read.
    async fn revision(&self, number: usize) -> Result<i64, String> {
        let read = RangeRequest { key: SHARED_KEY.into(), ..RangeRequest::default() };
        let response = self.cluster[number].range(read).await.map_err(|status| status.to_string())?;
        Ok(response.header.unwrap_or_default().revision)
    }

    async fn describe_difference(&self, user: usize, what: &str) -> String {
        let mut roles = Vec::new();
        for name in ROLES {
            roles.push((name, role(self.cluster, ETCD, name).await));
        }
        format!("{} asks for {what}, with roles {roles:?}", USERS[user])
    }
}
