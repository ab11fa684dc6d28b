//! Builds and checks the headers that all requests between members carry.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use parking_lot::Mutex;
use types::{ClusterId, MemberId};

use crate::Config;

pub(crate) const CLUSTER_ID: &str = "x-etcd-cluster-id";
pub(crate) const SERVER_VERSION: &str = "x-server-version";
pub(crate) const RAFT_TO: &str = "x-raft-to";
/// The header with the sender's member ID.
pub const SERVER_FROM: &str = "x-server-from";
const MIN_CLUSTER_VERSION: &str = "x-min-cluster-version";
const PEER_URLS: &str = "x-peerurls";
/// The header with the sender's lineage: the bootstrap or restore that its data descends from. etcd members
/// ignore it.
pub const LINEAGE_HEADER: &str = "x-keelson-history";

/// The oldest version that may be in the same cluster as this member.
const OLDEST: Version = Version(3, 0);
const OLDEST_TEXT: &str = "3.0.0";
/// The version that is assumed if a version header is missing.
const UNVERSIONED: Version = Version(2, 0);

pub(crate) const INCOMPATIBLE_VERSION: &str = "incompatible version";
pub(crate) const CLUSTER_MISMATCH: &str = "cluster ID mismatch";
/// The body of the 412 response to a member of another lineage, that is, whose data descends from another
/// bootstrap or restore.
pub const LINEAGE_MISMATCH: &str = "this member has another history";

/// The maximum number of sender URLs that are read from a request's headers.
const SENDER_URLS_MAX: usize = 16;

/// The minimum time between two log lines for the same sender and refusal reason.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of distinct refusals that are logged per `REFUSAL_LOG_INTERVAL`. Refusals are keyed by
/// text that the sender controls, so their number is otherwise unbounded.
const REFUSALS_MAX: usize = 32;

/// The recently logged refusals, kept to suppress duplicates: a member retries a refused request many times
/// per second.
#[derive(Default)]
pub(crate) struct LoggedRefusals(Mutex<HashMap<(String, &'static str), Instant>>);

impl LoggedRefusals {
    /// Whether to log that a request from `sender` was refused for `reason`. If so, records the refusal to
    /// suppress duplicates.
    fn is_due(&self, sender: &str, reason: &'static str, now: Instant) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, at| now.duration_since(*at) < REFUSAL_LOG_INTERVAL);
        let refusal = (sender.to_owned(), reason);
        let is_due = logged.len() < REFUSALS_MAX && !logged.contains_key(&refusal);
        if is_due {
            logged.insert(refusal, now);
        }
        is_due
    }
}

/// A major and minor version, which decide whether two members are compatible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Version(u64, u64);

impl Version {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        Some(Version(numbers.next()??, numbers.next()??))
    }

    fn of(headers: &HeaderMap, name: &str) -> Option<Self> {
        match text(headers, name) {
            "" => Some(UNVERSIONED),
            version => Version::parse(version),
        }
    }
}

/// A header's value; empty if the header is missing or not text.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).map(HeaderValue::to_str).and_then(Result::ok).unwrap_or_default()
}

/// The headers of every request that this member makes.
pub(crate) fn request_headers(config: &Config) -> HeaderMap {
    let mut headers = identity_headers(config.id, config.cluster_id, config.version);
    headers.extend(to_header((PEER_URLS, config.peer_urls.join(","))));
    headers
}

/// The request headers without the sender's URLs. Without URLs, the receiver does not try to connect to the
/// sender.
pub(crate) fn identity_headers(id: MemberId, cluster_id: ClusterId, version: &str) -> HeaderMap {
    let values = [
        (SERVER_FROM, id.to_string()),
        (SERVER_VERSION, version.to_owned()),
        (MIN_CLUSTER_VERSION, OLDEST_TEXT.to_owned()),
        (CLUSTER_ID, cluster_id.to_string()),
    ];
    values.into_iter().filter_map(to_header).collect()
}

fn to_header((name, value): (&'static str, String)) -> Option<(HeaderName, HeaderValue)> {
    let value = HeaderValue::try_from(value).ok()?;
    Some((HeaderName::from_static(name), value))
}

/// Checks that the sender of a request is in this cluster and has a compatible version. The error is the text
/// for the response.
pub(crate) fn check(
    config: &Config,
    headers: &HeaderMap,
    logged: &LoggedRefusals,
) -> Result<(), &'static str> {
    let remote = Version::of(headers, SERVER_VERSION);
    let oldest = Version::of(headers, MIN_CLUSTER_VERSION);
    let own = Version::parse(config.version);
    let fits = remote.is_some_and(|remote| remote >= OLDEST) && oldest.is_some() && oldest <= own;
    let result = match fits {
        false => Err(INCOMPATIBLE_VERSION),
        true if text(headers, CLUSTER_ID) != config.cluster_id.to_string() => Err(CLUSTER_MISMATCH),
        true => Ok(()),
    };
    if let Err(reason) = result
        && logged.is_due(text(headers, SERVER_FROM), reason, Instant::now())
    {
        tracing::warn!(
            "local-member-id" = %config.id,
            "local-member-cluster-id" = %config.cluster_id,
            "local-member-server-version" = config.version,
            "local-member-server-minimum-cluster-version" = OLDEST_TEXT,
            "remote-peer-server-name" = text(headers, SERVER_FROM),
            "remote-peer-server-version" = text(headers, SERVER_VERSION),
            "remote-peer-server-minimum-cluster-version" = text(headers, MIN_CLUSTER_VERSION),
            "remote-peer-cluster-id" = text(headers, CLUSTER_ID),
            error = reason,
            "refused a request on the peer port"
        );
    }
    result
}

/// Logs an error if the member at `url` has refused a request because it has another cluster ID. Tools search
/// for the level and the message, which are etcd's.
pub(crate) fn log_cluster_mismatch(
    config: &Config,
    url: &str,
    response: &Response<Bytes>,
    logged: &LoggedRefusals,
) {
    let is_mismatch = response.body().trim_ascii_end() == CLUSTER_MISMATCH.as_bytes();
    if is_mismatch && logged.is_due(url, CLUSTER_MISMATCH, Instant::now()) {
        tracing::error!(
            "remote-peer-url" = url,
            "remote-peer-cluster-id" = text(response.headers(), CLUSTER_ID),
            "local-member-cluster-id" = %config.cluster_id,
            cure = "the two members began with different --initial-cluster or --initial-cluster-token, or \
                    the address now belongs to another cluster. Run `etcdctl doctor` with the endpoints \
                    of both",
            "request sent was ignored due to cluster ID mismatch"
        );
    }
}

/// Parses a member ID in etcd's format, which is hexadecimal.
pub(crate) fn parse_id(text: &str) -> Option<MemberId> {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u64::from_str_radix(text, 16).ok().filter(|_| is_hex).map(MemberId)
}

/// The member that sent a request.
pub fn sender(headers: &HeaderMap) -> Option<MemberId> {
    parse_id(text(headers, SERVER_FROM))
}

/// The URLs at which the sender of a request can be reached.
pub(crate) fn sender_urls(headers: &HeaderMap) -> Vec<String> {
    text(headers, PEER_URLS)
        .split(',')
        .filter(|url| !url.is_empty())
        .take(SENDER_URLS_MAX)
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_logged_once_a_minute_for_each_sender_and_reason() {
        let logged = LoggedRefusals::default();
        let now = Instant::now();
        let is_due =
            |sender: &str, reason, seconds| logged.is_due(sender, reason, now + Duration::from_secs(seconds));
        assert!(is_due("1", CLUSTER_MISMATCH, 0));
        assert!(!is_due("1", CLUSTER_MISMATCH, 59));
        assert!(is_due("1", INCOMPATIBLE_VERSION, 59));
        assert!(is_due("2", CLUSTER_MISMATCH, 59));
        assert!(is_due("1", CLUSTER_MISMATCH, 60));
        let due = (0..1000).filter(|sender| is_due(&format!("from {sender}"), CLUSTER_MISMATCH, 200));
        assert_eq!(due.count(), REFUSALS_MAX);
    }
}
