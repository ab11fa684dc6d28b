//! Serves the page's request for users and roles. The cluster lists them only to root.

use client::Client;
use console_page::{Accounts, Query};
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest, AuthUserListRequest,
};
use serde::Serialize;

use super::CALLS_MAX;
use crate::failure::Failure;

#[derive(Serialize)]
pub struct VersionedAccounts {
    version: String,
    /// `None` if the page has this version already. Reading the accounts takes a call for each user and role.
    #[serde(flatten)]
    accounts: Option<Accounts>,
}

pub async fn accounts(client: &Client, query: &Query) -> Result<VersionedAccounts, Failure> {
    // The version is read first, so that a change during the other calls causes another read.
    let status = client.auth_status(AuthStatusRequest {}).await?;
    let version = format!("{}-{}", status.auth_revision, status.enabled);
    let is_known = query.text("version") == version;
    let accounts = if is_known { None } else { Some(read(client, query, status.enabled).await?) };
    Ok(VersionedAccounts { version, accounts })
}

async fn read(client: &Client, query: &Query, is_enabled: bool) -> Result<Accounts, Failure> {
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
