//! Finds the TLS settings that keep members from connecting to each other.
//!
//! Raft hides such a mistake at first, because two members work together as long as one can call the other.
//! So a rolling restart with wrong settings may look healthy until its last step.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri};
use peer::CallError;
use settings::{Config, Url};
use state_machine::Member;
use tls::PeerMismatch;

use crate::replica::Replica;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: usize = 4 << 10;

/// A member that this one can't call because of TLS.
pub struct FailedHandshake {
    pub member: Member,
    pub mismatch: PeerMismatch,
    pub error: String,
}

/// Calls the members to which this one is not connected, and returns those that fail because of TLS.
pub async fn failed_handshakes(replica: &Replica) -> Vec<FailedHandshake> {
    let is_unconnected =
        |member: &Member| member.id != replica.id && replica.peers.active_since(member.id).is_none();
    let probes = replica.members().into_iter().filter(is_unconnected).map(|member| probe(replica, member));
    tasks::join_all(probes).await.into_iter().flatten().collect()
}

async fn probe(replica: &Replica, member: Member) -> Option<FailedHandshake> {
    let mut errors = Vec::new();
    for url in &member.peer_urls {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static("/version");
        match replica.peers.client().call(url, request, PROBE_TIMEOUT, RESPONSE_BYTES_MAX).await {
            Ok(_) => return None,
            Err(CallError::Broken(error)) => errors.push(error),
            Err(_) => {}
        }
    }
    let error = errors.join("; ");
    Some(FailedHandshake { mismatch: PeerMismatch::from_description(&error)?, member, error })
}

/// If this member does not listen with the scheme with which the others call it, returns the peer URLs that
/// would fit its listeners, separated by commas.
pub fn urls_for_own_scheme(replica: &Replica) -> Option<String> {
    // While the log is replayed, the member list may be from before `member update`.
    if !replica.has_replayed() {
        return None;
    }
    let members = replica.members();
    let own = members.iter().find(|member| member.id == replica.id && members.len() > 1)?;
    corrected_urls(&replica.config, &initial_cluster::peer_urls(own))
}

fn corrected_urls(config: &Config, listed: &[Url]) -> Option<String> {
    let has = |urls: &[Url], is_tls: bool| urls.iter().any(|url| url.scheme().is_tls() == is_tls);
    let advertised = &config.initial_advertise_peer_urls;
    let is_served = |url: &Url| {
        let is_tls = url.scheme().is_tls();
        // A member that advertises TLS may be behind a proxy that ends it.
        has(&config.listen_peer_urls, is_tls) || is_tls && has(advertised, true)
    };
    if listed.is_empty() || listed.iter().any(is_served) {
        return None;
    }

    let suffix = if has(&config.listen_peer_urls, true) { "s" } else { "" };
    let corrected = advertised.iter().map(|url| {
        let scheme = if url.scheme().is_unix() { "unix" } else { "http" };
        format!("{scheme}{suffix}://{}", url.address())
    });
    Some(Vec::from_iter(corrected).join(","))
}

/// A mismatch that may explain why this member has no leader.
pub(crate) async fn mismatch(replica: &Replica) -> Option<PeerMismatch> {
    if urls_for_own_scheme(replica).is_some() {
        return Some(PeerMismatch::Scheme);
    }
    failed_handshakes(replica).await.first().map(|failed| failed.mismatch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_scheme_is_reported_only_if_no_listed_url_is_served() {
        let urls = |schemes: &str| {
            Vec::from_iter(schemes.split(',').map(|scheme| Url::parse(&format!("{scheme}://a:1")).unwrap()))
        };
        for (listed, listened, advertised, corrected) in [
            ("http", "https", "https", Some("https://a:1")),
            ("http", "https", "http", Some("https://a:1")),
            ("https", "http", "http", Some("http://a:1")),
            ("http", "http,https", "https", None),
            ("https", "http,https", "http", None),
            ("http,https", "https", "https", None),
            ("https", "http", "https", None),
        ] {
            let config = Config {
                listen_peer_urls: urls(listened),
                initial_advertise_peer_urls: urls(advertised),
                ..Config::default()
            };
            assert_eq!(corrected_urls(&config, &urls(listed)).as_deref(), corrected, "{listed} {listened}");
        }
    }
}
