//! Delays the stop of a member in a pod of the Helm chart, and removes the member if its pod was scaled away.
//!
//! Kubernetes stops such pods at once, but the cluster needs their votes to remove them. The chart tells them
//! apart from pods that restart: their `KEELSON_HOLD_URL` leads to the metrics port of a member, and that of
//! other pods leads nowhere.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dialer::Problem;
use http::Request;
use peer::{CallError, Client};
use replica::Replica;
use state_machine::{Member, MemberChange};

use crate::Context;
use crate::member_client::RESPONSE_BYTES_MAX;

/// Kubernetes takes a moment to update the rules of a service on every node.
const DRAIN: Duration = Duration::from_secs(5);
/// A member that has to leave stays through requests that reach a stopped pod.
const HOLD: Duration = Duration::from_secs(45);
/// The longest time for which a member waits to learn whether it has to leave.
const PATIENCE: Duration = Duration::from_secs(45);
/// Time for which all members must have been connected before one leaves.
const CONNECTED_FOR: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(250);

/// Runs between the signal to stop and the stop, while the member still serves.
pub async fn linger(replica: &Replica, context: &Context) {
    let Ok(url) = std::env::var("KEELSON_HOLD_URL") else {
        return;
    };
    let began = Instant::now();
    let mut until = began + DRAIN;
    while Instant::now() < until {
        match is_held(&url).await {
            Some(true) => {
                if replica.read_barrier().await.is_ok() && may_leave(replica) {
                    leave(replica, context).await;
                }
                until = until.max(Instant::now() + HOLD);
            }
            Some(false) => {}
            None => until = until.max((Instant::now() + DRAIN).min(began + PATIENCE)),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns `None` if the outcome shows neither, as after a timeout on a busy node.
async fn is_held(url: &str) -> Option<bool> {
    let request = Request::get("/livez").body(Bytes::new()).ok()?;
    // A connection that was kept would outlive a change of the service.
    let client = Client::new(None, DRAIN);
    match client.call(url, request, DRAIN, RESPONSE_BYTES_MAX).await {
        Ok(response) => (response.status() == 200).then_some(true),
        Err(CallError::Refused) => Some(false),
        // The chart was uninstalled.
        Err(error) if error.to_string().contains(&Problem::NoSuchHost.to_string()) => Some(false),
        Err(_) => None,
    }
}

/// Members leave one at a time, from the highest number down, and only while none is missing. So those that
/// stay always have a quorum.
fn may_leave(replica: &Replica) -> bool {
    let replicated = replica.status.replicated();
    let membership = &replicated.membership;
    let since = Instant::now().checked_sub(CONNECTED_FOR);
    let is_connected = |it: &Member| since.is_some_and(|since| replica.is_connected_since(it.id, since));
    let last = membership.members().max_by_key(|it| &it.name);
    last.is_some_and(|it| it.id == replica.id)
        && membership.members().all(is_connected)
        && membership.voters().any(|it| it.id != replica.id)
}

async fn leave(replica: &Replica, context: &Context) {
    tracing::info!("this member leaves the cluster, because its pod was scaled away");
    replica.transfer_leader_on_shutdown().await;
    let change = MemberChange::Remove(replica.id);
    match replica.change_members(&change).await {
        Ok(_) => (context.audit)(&change),
        Err(error) => tracing::info!(%error, "this member has not left the cluster yet"),
    }
}
