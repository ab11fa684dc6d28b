//! Finds out whether the cluster responds to a progress request only after the events that precede it.
//!
//! Old releases of etcd respond at once. A follower that relied on such a response would skip events.

use std::time::Duration;

use client::Client;
use futures_util::future::join_all;
use proto::etcdserverpb::StatusRequest;
use tokio::sync::Mutex;
use tokio::time::Instant;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// If a member runs an old release, its version is checked again after this time, since it may be upgraded.
const OLD_RELEASE_TTL: Duration = Duration::from_secs(10);

/// The latest result, and when it was found.
#[derive(Default)]
pub(super) struct ProgressOrder(Mutex<Option<(bool, Instant)>>);

impl ProgressOrder {
    /// Returns `None` as long as no member has responded.
    pub(super) async fn is_reliable(&self, client: &Client) -> Option<bool> {
        let mut latest = self.0.lock().await;
        if latest.is_none_or(|(is_reliable, at)| !is_reliable && at.elapsed() >= OLD_RELEASE_TTL) {
            let endpoints = client.endpoints();
            let results = join_all(endpoints.iter().map(|endpoint| ask_member(client, endpoint))).await;
            let result = results.into_iter().flatten().reduce(|all, one| all && one);
            let previous = latest.map(|(is_reliable, _)| is_reliable);
            *latest = result.or(previous).map(|is_reliable| (is_reliable, Instant::now()));
        }
        latest.map(|(is_reliable, _)| is_reliable)
    }
}

/// Returns `None` if the member does not respond.
async fn ask_member(client: &Client, endpoint: &str) -> Option<bool> {
    let member = client.at(endpoint).ok()?.with_timeout(STATUS_TIMEOUT);
    match member.status(StatusRequest::default()).await {
        Ok(status) => Some(orders_progress(&status.version)),
        // The old releases show their status to every caller.
        Err(error) if error.kind() == Some(types::ErrorKind::PermissionDenied) => Some(true),
        Err(_) => None,
    }
}

fn orders_progress(version: &str) -> bool {
    let numbers = Vec::from_iter(version.split(['.', '-']).map_while(|part| part.parse::<u32>().ok()));
    match numbers[..] {
        [3, 4, patch, ..] => patch >= 25,
        [3, 5, patch, ..] => patch >= 8,
        [major, minor, ..] => (major, minor) >= (3, 6),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_trusted_only_from_releases_that_order_it() {
        for version in ["3.4.25", "3.5.8", "3.6.0", "3.7.0-rc.0", "4.0.0"] {
            assert!(orders_progress(version), "{version}");
        }
        for version in ["3.3.27", "3.4.23", "3.5.0", "3.5.7", "", "unknown"] {
            assert!(!orders_progress(version), "{version}");
        }
    }
}
