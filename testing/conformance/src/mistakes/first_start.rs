//! Finds the moments at which a first start is interrupted, and checks the member's ID afterwards.

use std::time::{Duration, Instant};

use serde_json::Value;
use testkit::http;
use tokio::time::{sleep, timeout};

use super::site::{POLL_INTERVAL, Site, TIMEOUT};
use super::step::Member;

/// The first entries follow the first vote within milliseconds.
const VOTE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Waits until any member has received a vote. Go's etcd does not report that, so nothing waits for it.
pub(crate) async fn wait_for_vote(site: &Site) -> Result<(), String> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        for machine in &site.machines {
            let request = http::request(machine.ports.at(machine.ports.peer), "GET", "/keelson/contacts", "");
            let Ok(Ok(response)) = timeout(POLL_INTERVAL, request).await else { continue };
            let contacts: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            if machine.settings.is_go || contacts["relied_on"].get(0).is_some() {
                return Ok(());
            }
        }
        sleep(VOTE_POLL_INTERVAL).await;
    }
    Err("no member gets a vote".into())
}

/// Waits until the first member lists the client URLs of `member`.
pub(crate) async fn wait_for_publication(site: &Site, member: Member) -> Result<(), String> {
    let deadline = Instant::now() + TIMEOUT;
    let url = site[member].ports.peer_url();
    while Instant::now() < deadline {
        let listed = site.member_list(Member(0)).await.unwrap_or_default().members;
        if listed.iter().any(|it| it.peer_ur_ls.contains(&url) && !it.client_ur_ls.is_empty()) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!("{member} does not publish its client URLs"))
}

pub(crate) fn check_id(site: &Site, member: Member, is_kept: bool) -> Result<(), String> {
    let is_replaced = site[member].all_logs().iter().any(|line| line.contains("has lost its data"));
    match (is_kept, is_replaced) {
        (true, true) => Err(format!("{member} has taken its intact data for lost")),
        (false, false) => Err(format!("{member} serves under the ID that it had before it was wiped")),
        _ => Ok(()),
    }
}
