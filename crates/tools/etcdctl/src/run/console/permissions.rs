//! Finds the keys that the user may read, so that a list can leave out the others. The cluster still checks each call.

use client::{Client, User};
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthRoleGetRequest, AuthUserGetRequest, RangeRequest};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use types::{ErrorKind, KeyRange};

use crate::failure::Failure;
use crate::ranges;
use crate::run::context::Context;

/// The name of `--user`, or else the common name of `--cert`.
pub fn user_name(context: &Context) -> Option<String> {
    match context.user().ok()? {
        Some(User::Password { name, .. }) => Some(name),
        Some(User::Token(_)) => None,
        None => {
            let der = CertificateDer::from_pem_file(&context.global.cert).ok()?;
            tls::Certificate::read(&der).ok()?.common_name
        }
    }
}

/// Ranges that contain all readable keys with the prefix, and no other keys with it.
pub async fn readable(client: &Client, user: Option<&str>, prefix: &[u8]) -> Result<Vec<KeyRange>, Failure> {
    // The permission is checked first, and a future revision is refused before any key is read.
    let probe = RangeRequest {
        revision: i64::MAX,
        count_only: true,
        serializable: true,
        ..ranges::under(prefix).into()
    };
    let denied = match client.range(probe).await {
        Err(error) if error.kind() == Some(ErrorKind::PermissionDenied) => error,
        _ => return Ok(vec![KeyRange::All]),
    };
    let Some(name) = user else {
        return Err(denied.into());
    };
    // Users may read their own roles.
    let request = AuthUserGetRequest { name: name.into() };
    let mut readable = Vec::new();
    for role in client.user_get(request).await.map_err(|_| denied)?.roles {
        let permissions = client.role_get(AuthRoleGetRequest { role }).await?.perm.into_iter();
        let to_read = permissions.filter(|permission| permission.perm_type() != Type::Write);
        readable.extend(to_read.map(|permission| KeyRange::from_wire(permission.key, permission.range_end)));
    }
    Ok(readable)
}
