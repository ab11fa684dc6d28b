//! Discovery settings: where a new cluster finds its members if `--initial-cluster` does not list them.

use std::time::Duration;

use settings::{Credentials, Discovery, DiscoverySettings, DiscoveryTls, Trust};

use super::tls::{identity, trust};
use super::{Invalid, positive, warn_adjusted};
use crate::flags::Flags;

/// The timeout that stands in for "no timeout", which a `--discovery-*` timeout flag expresses as 0.
pub(super) const DISCOVERY_TIME_MAX: Duration = Duration::from_hours(1);

/// The source of the member list: DNS records or a discovery service. `None` if neither is configured.
pub(super) fn discovery(flags: &Flags) -> Result<Option<Discovery>, Invalid> {
    if !flags.discovery_srv.is_empty() {
        return Ok(Some(Discovery::Srv {
            domain: flags.discovery_srv.clone(),
            service_name: flags.discovery_srv_name.clone(),
        }));
    }
    if flags.discovery_endpoints.is_empty() {
        return Ok(None);
    }
    let limit = |time| positive(time).unwrap_or(DISCOVERY_TIME_MAX);
    Ok(Some(Discovery::Service(DiscoverySettings {
        endpoints: endpoints(flags).map(str::to_owned).collect(),
        token: flags.discovery_token.clone(),
        dial_timeout: limit(flags.discovery_dial_timeout),
        request_timeout: limit(flags.discovery_request_timeout),
        keepalive_interval: positive(flags.discovery_keepalive_time),
        keepalive_timeout: limit(flags.discovery_keepalive_timeout),
        tls: discovery_tls(flags)?,
        credentials: discovery_credentials(flags),
    })))
}

pub(super) fn endpoints(flags: &Flags) -> impl Iterator<Item = &str> {
    flags.discovery_endpoints.split(',').map(str::trim)
}

/// TLS is used if any of the certificate flags is set, whatever `--discovery-insecure-transport` says.
fn discovery_tls(flags: &Flags) -> Result<Option<DiscoveryTls>, Invalid> {
    let (cert, key) = (&flags.discovery_cert, &flags.discovery_key);
    if cert.is_empty() != key.is_empty() {
        return Err(Invalid::DiscoveryKeyPair { key: key.clone(), cert: cert.clone() });
    }
    let trust =
        if flags.discovery_insecure_skip_tls_verify { Trust::Anyone } else { trust(&flags.discovery_cacert) };
    let identity = identity(cert, key);
    let wanted = !flags.discovery_insecure_transport || identity.is_some() || trust != Trust::System;
    Ok(wanted.then_some(DiscoveryTls { identity, trust }))
}

/// Returns the credentials from `--discovery-user` and `--discovery-password`, or from
/// `--discovery-user=user:password`.
fn discovery_credentials(flags: &Flags) -> Option<Credentials> {
    let (user, password) = match (flags.discovery_user.as_str(), flags.discovery_password.as_str()) {
        (user, "") => user.split_once(':').unwrap_or((user, "")),
        both => both,
    };
    if !user.is_empty() && password.is_empty() {
        warn_adjusted("discovery-user", "it is ignored without a password");
        return None;
    }
    (!user.is_empty()).then(|| Credentials { user: user.to_owned(), password: password.to_owned() })
}
