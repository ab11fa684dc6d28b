//! Creates the user `root` with [`Config::root_password`](settings::Config::root_password) and enables
//! authentication, as a part of bootstrapping a cluster. The member serves no client before that.
//!
//! Each step proposes the log entry that the equivalent `etcdctl` command would. All bootstrap members may
//! run the steps concurrently, so a step that another member has already done is not an error.
//!
//! Invariants: a cluster that has been used is never changed, and authentication is enabled only for a `root`
//! with the given password.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use auth::{Auth, Principal, ROOT};
use disk::{Disk, RealDisk};
use futures_util::future::LocalBoxFuture;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, InternalRaftRequest,
};
use replica::{Proposer, Replica, Witness};
use settings::Password;
use tracing::warn;
use types::{ErrorKind, Revision};

use crate::access::Access;
use crate::audit::{Audit, AuditRecord, Subject};
use crate::status;

/// The pause after a failed attempt, during which the cluster may elect a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Three of the steps increase the auth revision: adding the user, adding the role, and granting it.
const AUTH_CHANGES: u64 = 3;

/// The parts of a member that create the first user.
pub struct FirstUser {
    pub replica: Arc<Replica>,
    pub access: Arc<Access>,
    pub audit: Audit,
    /// Whether this process started while its cluster was still being bootstrapped, and not from a backup.
    pub is_bootstrap_member: bool,
}

/// Returns the path of the marker file, which exists from the bootstrap until `root` is created. For a member
/// that restarts after publishing its name and client URLs, the marker is the only sign that `root` is still
/// to be created.
fn marker(first: &FirstUser) -> PathBuf {
    first.replica.config.member_dir().join("first-user.pending")
}

fn is_pending(first: &FirstUser) -> bool {
    RealDisk.exists(&marker(first)).unwrap_or(false)
}

/// The root password is missing after an interrupted bootstrap. The path is that of the marker file.
#[derive(Debug, thiserror::Error)]
#[error(
    "the bootstrap of this cluster was interrupted before user root was created; set a valid \
     ETCD_ROOT_PASSWORD or ETCD_ROOT_PASSWORD_FILE again. To serve without authentication, unset both and \
     delete {0} if it exists"
)]
pub struct PasswordMissing(PathBuf);

/// Refuses to start if the bootstrap was interrupted and the password is no longer set, because the member
/// would then serve every client without authentication.
pub fn check(first: &FirstUser) -> Result<(), PasswordMissing> {
    let config = &first.replica.config;
    let is_due = is_pending(first) || first.is_bootstrap_member && config.is_root_password_invalid;
    if !is_due || config.root_password.is_some() || config.leaves_root_to_script {
        return Ok(());
    }
    Err(PasswordMissing(marker(first)))
}

/// Writes the marker file if this member has to create `root`. Must be called before the member publishes its
/// name and client URLs.
pub fn begin(first: &FirstUser) {
    let is_due = first.is_bootstrap_member
        && first.replica.config.root_password.is_some()
        && !first.replica.config.leaves_root_to_script;
    if is_due && let Err(error) = disk::replace_file(&RealDisk, &marker(first), &[]) {
        warn!(%error, "cannot record that user root has to be created");
    }
}

/// Creates `root` if that is due, and returns once clients may be served. The member must have caught up.
pub fn create(first: &FirstUser) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        let Some(password) = &first.replica.config.root_password else {
            return;
        };
        let is_pending = is_pending(first);
        if (first.is_bootstrap_member || is_pending) && !first.replica.config.leaves_root_to_script {
            while let Err(error) = attempt(first, password).await {
                match error {
                    ErrorKind::Stopped => return,
                    // Another bootstrap member has enabled authentication between two steps.
                    ErrorKind::UserEmpty => {}
                    error => {
                        warn!(%error, "failed to create user root; retrying");
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                }
            }
        }
        if is_pending && let Err(error) = RealDisk.remove(&marker(first)) {
            warn!(%error, "cannot remove first-user.pending");
        }
        if is_password_unused(&first.replica) {
            warn!(
                cure = "it takes effect only when a cluster is bootstrapped. Unset it, or run `etcdctl user \
                    add root` and `etcdctl auth enable`",
                "ETCD_ROOT_PASSWORD is set, but authentication is disabled"
            );
        }
    })
}

/// Whether a root password is configured while authentication is off. An operator may then wrongly believe
/// that the cluster is protected.
pub fn is_password_unused(replica: &Replica) -> bool {
    replica.config.root_password.is_some() && !replica.status.auth_enabled()
}

async fn attempt(first: &FirstUser, password: &Password) -> Result<(), ErrorKind> {
    first.replica.reads().barrier().await?;
    let auth_changes = first.replica.status.auth().revision() - Auth::default().revision();
    let is_used = first.replica.mvcc.current() > Revision::FIRST || !first.replica.leases().view().is_empty();
    if is_used || auth_changes > AUTH_CHANGES || first.replica.status.auth_enabled() {
        return Ok(());
    }
    if auth_changes == 0 {
        let user = AuthUserAddRequest {
            name: ROOT.into(),
            hashed_password: auth::hash_in_request(&first.access.passwords.hash(password.0.clone()).await?),
            ..Default::default()
        };
        propose(first, "UserAdd", user, |entry| &mut entry.auth_user_add).await?;
    }
    if !is_password_of_root(first, password).await {
        return Ok(());
    }
    let role = AuthRoleAddRequest { name: ROOT.into() };
    propose(first, "RoleAdd", role, |entry| &mut entry.auth_role_add).await?;
    let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    propose(first, "UserGrantRole", grant, |entry| &mut entry.auth_user_grant_role).await?;
    propose(first, "AuthEnable", AuthEnableRequest {}, |entry| &mut entry.auth_enable).await?;
    tracing::info!("created user root and enabled authentication");
    Ok(())
}

async fn is_password_of_root(first: &FirstUser, password: &Password) -> bool {
    let Some(hash) = first.replica.status.auth().password_hash(ROOT) else {
        return false;
    };
    let password = password.clone();
    let verify = move || auth::password::verify(password.0.as_bytes(), &hash);
    tasks::run_blocking(verify).await.unwrap_or(false)
}

/// Proposes `request` and writes an audit line for it. `field` selects the request's field in the log entry.
async fn propose<R: Subject>(
    first: &FirstUser,
    method: &'static str,
    request: R,
    field: fn(&mut InternalRaftRequest) -> &mut Option<R>,
) -> Result<(), ErrorKind> {
    let record = AuditRecord::of_member(&first.audit, method);
    if let Some(record) = &record {
        record.describe(&request);
    }
    let mut entry = InternalRaftRequest::default();
    *field(&mut entry) = Some(request);
    let witness = record.as_ref().map(|record| record as &dyn Witness);
    let result = first
        .replica
        .proposals()
        .propose_as(Proposer::user(Principal::default(), witness), entry)
        .await
        .map(drop);
    if let Some(record) = &record {
        record.end_with(&result.map_err(status));
    }
    match result {
        Err(ErrorKind::UserAlreadyExist | ErrorKind::RoleAlreadyExist) => Ok(()),
        result => result,
    }
}
