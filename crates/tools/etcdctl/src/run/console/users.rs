//! Serves the page's request for users and roles. The cluster lists them only to root.

use client::Client;
use console_page::{Accounts, Query};
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest, AuthUserListRequest,
};

use super::CALLS_MAX;
use crate::failure::Failure;

/// Each of these calls adds an entry to the raft log, so the page does not poll this request.
pub async fn accounts(client: &Client, query: &Query) -> Result<Accounts, Failure> {
    let is_enabled = client.auth_status(AuthStatusRequest {}).await?.enabled;
    let users = client.user_list(AuthUserListRequest {}).await?.users;
    let roles = client.role_list(AuthRoleListRequest {}).await?.roles;
    let mut accounts = Accounts::new(is_enabled, query.bytes("key")?);

    let calls = users.iter().map(|name| client.user_get(AuthUserGetRequest { name: name.clone() }));
    let found: Vec<_> = stream::iter(calls).buffered(CALLS_MAX).try_collect().await?;
    for (name, user) in users.iter().zip(found) {
        accounts.add_user(name.as_bytes(), &user.roles);
    }

    let calls = roles.iter().map(|role| client.role_get(AuthRoleGetRequest { role: role.clone() }));
    let found: Vec<_> = stream::iter(calls).buffered(CALLS_MAX).try_collect().await?;
    for (name, role) in roles.iter().zip(found) {
        accounts.add_role(name.as_bytes(), &role.perm);
    }
    Ok(accounts)
}
