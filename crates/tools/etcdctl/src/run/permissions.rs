//! Finds the key ranges that the user may read, so that listings can omit all others. The cluster still
//! checks the permissions of each call.

use client::{Client, User};
use console_page::ranges_under;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthRoleGetRequest, AuthUserGetRequest, RangeRequest};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use types::{ErrorKind, KeyRange};
use undo::Selection;

use crate::failure::Failure;
use crate::ranges;
use crate::run::context::Context;

/// Returns the user name from `--user`, or else the common name in the certificate of `--cert`.
pub fn user_name(context: &Context) -> Option<String> {
    match context.user().ok()? {
        Some(User::Password { name, .. }) => Some(name),
        Some(User::Token(_)) => None,
        None => {
            let pem = tls::read_pem_file(context.global.cert.as_ref()).ok()?;
            let der = CertificateDer::from_pem_slice(&pem).ok()?;
            tls::Certificate::read(&der).ok()?.common_name
        }
    }
}

/// Returns ranges that, within `prefix`, cover exactly the keys that the user may read. The ranges may extend
/// beyond `prefix`.
pub async fn readable(client: &Client, user: Option<&str>, prefix: &[u8]) -> Result<Vec<KeyRange>, Failure> {
    // Test the permission cheaply by reading at a future revision: the server checks the permission first,
    // and then rejects the revision without reading any key.
    let probe = RangeRequest {
        revision: i64::MAX,
        count_only: true,
        serializable: true,
        ..ranges::under(prefix).into()
    };
    let denied = match client.range(probe).await {
        Err(error) if error.kind() == Some(ErrorKind::PermissionDenied) => error,
        // The next call would only wait for its timeout again.
        Err(error) if error.is_transient() || matches!(error, client::Error::Deadline(_)) => {
            return Err(error.into());
        }
        _ => return Ok(vec![KeyRange::All]),
    };
    let Some(name) = user else {
        return Err(denied.into());
    };
    // These calls need no root role: users may read their own roles.
    let request = AuthUserGetRequest { name: name.into() };
    let mut readable = Vec::new();
    for role in client.user_get(request).await.map_err(|_| denied)?.roles {
        let permissions = client.role_get(AuthRoleGetRequest { role }).await?.perm.into_iter();
        let to_read = permissions.filter(|permission| permission.perm_type() != Type::Write);
        readable.extend(to_read.map(|permission| KeyRange::from_wire(permission.key, permission.range_end)));
    }
    Ok(readable)
}

/// Returns the parts of `selection` that the user may read, in key order. Fails if there are none.
pub async fn readable_parts(
    client: &Client,
    user: Option<&str>,
    selection: &Selection,
) -> Result<Vec<Selection>, Failure> {
    let prefix = selection.common_prefix();
    let ranges = ranges_under(prefix, &readable(client, user, prefix).await?);
    let parts = Vec::from_iter(ranges.iter().filter_map(|range| selection.within(range)));
    if parts.is_empty() {
        return Err(ErrorKind::PermissionDenied.into());
    }
    Ok(parts)
}
