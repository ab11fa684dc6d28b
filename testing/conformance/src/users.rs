//! A cluster with users and roles.

use std::path::Path;

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::*;
use testkit::Cluster;
use tonic::Status;

use crate::trial::{TrialResult, relayed_network};

pub const ROLES: [&str; 2] = ["many", "few"];

pub const USERS: [&str; 3] = ["alice", "bob", "carol"];

/// A key that all users may write. It is before all others.
pub const SHARED_KEY: &str = "0";

/// With this flag, logins are fast.
const FLAGS: [&str; 1] = ["--bcrypt-cost=4"];

/// Starts a cluster with authentication enabled. The first two users have the first role, the last two the
/// second.
pub async fn with_users(binaries: &[&Path]) -> TrialResult<Cluster> {
    let cluster = Cluster::start_in(relayed_network()?, binaries, &FLAGS).await?;
    cluster.leader().await?;
    let created = async {
        for name in USERS.into_iter().chain(["root"]) {
            let user = AuthUserAddRequest {
                name: name.into(),
                password: "pw".into(),
                ..AuthUserAddRequest::default()
            };
            cluster[0].user_add(user).await?;
        }
        for role in ROLES {
            let role = AuthRoleAddRequest { name: role.into() };
            cluster[0].role_add(role).await?;
        }
        let holders = [
            ("root", "root"),
            (USERS[0], ROLES[0]),
            (USERS[1], ROLES[0]),
            (USERS[1], ROLES[1]),
            (USERS[2], ROLES[1]),
        ];
        for (user, role) in holders {
            let grant = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
            cluster[0].user_grant_role(grant).await?;
        }
        cluster[0].auth_enable(AuthEnableRequest {}).await
    };
    created.await.map_err(|status: Status| status.to_string())?;
    for role in ROLES {
        let granted = grant(&cluster, 0, role, permission(Type::Readwrite, SHARED_KEY, ""));
        granted.await.map_err(|status| status.to_string())?;
    }
    Ok(cluster)
}

pub fn permission(perm_type: Type, key: &str, end: &str) -> Permission {
    Permission { perm_type: perm_type.into(), key: key.to_owned().into(), range_end: end.to_owned().into() }
}

pub async fn grant(cluster: &Cluster, number: usize, role: &str, perm: Permission) -> Result<(), Status> {
    let grant = AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) };
    cluster[number].role_grant_permission(grant).await.map(drop)
}
