//! Delays the stop of a member in a pod of the Helm chart, and removes the member if its pod was scaled away.
//!
//! Kubernetes stops such pods at once, but the cluster needs their votes to remove them. The chart tells them
//! apart from pods that restart: their `KEELSON_HOLD_URL` leads to the metrics port of a member, and that of
//! other pods leads nowhere.

use std::time::{Duration, Instant};

use bytes::Bytes;
use replica::Replica;
use state_machine::{Member, MemberChange};

use crate::Context;
use crate::member_client::MemberClient;

/// Kubernetes takes a moment to update the rules of a service on every node.
const DRAIN: Duration = Duration::from_secs(5);
/// A member that has to leave stays through an election, and through requests that reach a stopped pod.
const HOLD: Duration = Duration::from_secs(20);
/// Time for which all members must have been connected before one leaves.
const CONNECTED_FOR: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(250);

/// Runs between the signal to stop and the stop, while the member still serves.
pub async fn linger(replica: &Replica, context: &Context) {
    let Ok(url) = std::env::var("KEELSON_HOLD_URL") else {
        return;
    };
    let (urls, mut until) = ([url], Instant::now() + DRAIN);
    while Instant::now() < until {
        // A connection that was kept would outlive a change of the service.
        let client = MemberClient::new(replica.cluster_id, peer::Client::new(None, DRAIN));
        let response = client.get(&urls, "/readyz", Bytes::new()).await;
        if response.is_ok_and(|(status, _)| status == 200) && replica.read_barrier().await.is_ok() {
            until = Instant::now() + HOLD;
            if may_leave(replica) {
                leave(replica, context).await;
            }
        }
        tokio::time::sleep(PAUSE).await;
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
