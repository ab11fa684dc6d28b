//! Endpoints from the SRV records of a domain.

use client::srv::{self, Target};
use dialer::Dns;

use crate::failure::Failure;

/// Returns the endpoints in the SRV records of `domain`. Endpoints without TLS are skipped unless
/// `allows_plain` is set.
pub async fn endpoints(domain: &str, name: &str, allows_plain: bool) -> Result<Vec<String>, Failure> {
    let found = srv::members(&Dns::system(), domain, name)
        .await
        .map_err(|error| Failure::error(error.to_string()))?;
    let (good, plain): (Vec<_>, Vec<_>) = found.iter().partition(|target| target.is_secure || allows_plain);
    for target in plain {
        crate::notes::print(format!("ignoring discovered insecure endpoint {:?}", target.url()));
    }
    Ok(good.into_iter().map(Target::url).collect())
}
