//! Learns from the other members the identity of this member's lineage, which is the cluster's descent from
//! one bootstrap or restore. [`cluster_policy::lineage`] has the rules.

use std::sync::Arc;
use std::time::Duration;

use cluster_policy::id_check::PeerReport;
use cluster_policy::lineage::{self, LineageIdentity, Origin};
use futures_util::future::LocalBoxFuture;
use replica::{Replica, background};

use crate::reports::{RUNNING_TIMEOUT, ReportQuery};

/// The first and the longest pause between two attempts to learn the identity. A cluster with etcd members
/// may never get one.
const LEARN_PAUSE_MIN: Duration = Duration::from_millis(500);
const LEARN_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs until this member knows the identity of its lineage. Call it only after the member has caught up.
pub fn learn_identity(replica: &Arc<Replica>) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        let mut pause = LEARN_PAUSE_MIN;
        while replica.lineages.identity() == LineageIdentity::Unknown {
            query_members(replica).await;
            pause = match tokio::time::timeout(pause, replica.lineages.wait_for_entry()).await {
                Ok(()) => LEARN_PAUSE_MIN,
                Err(_) => (2 * pause).min(LEARN_PAUSE_MAX),
            };
        }
    })
}

/// Adopts the identity that the other members have, or proposes one if none of them has any.
async fn query_members(replica: &Arc<Replica>) {
    if replica.reads().barrier().await.is_err() {
        return;
    }

    let began = replica.lineages.begin_query();
    let others = replica.other_members();
    let urls: Vec<String> = others.iter().flat_map(|member| member.peer_urls.clone()).collect();
    let mut reports = ReportQuery::of(replica, RUNNING_TIMEOUT, true).send(&urls).await.reports;

    let lists_this = |report: &PeerReport| report.members.iter().any(|member| member.id == replica.id);
    reports
        .retain(|report| report.is_current && report.cluster_id == replica.cluster_id && lists_this(report));

    let has_none = |urls: &[String]| {
        let mut reports = reports.iter().filter(|report| urls.contains(&report.url));
        reports.any(|report| report.lineage == Some(LineageIdentity::Unknown))
    };
    if let Some(lineage) = lineage::agreed(reports.iter().filter_map(|report| report.lineage)) {
        let replica = replica.clone();
        let adopt = move || replica.peers.reconnect(&replica.lineages.adopt(lineage));
        // This fails only while the server is stopping.
        let _ = tasks::run_blocking(adopt).await;
    } else if others.iter().all(|member| has_none(&member.peer_urls)) && replica.lineages.found_none(began) {
        // An error is ignored, because the next attempt proposes an identity again.
        let _ = background::propose_publication(replica, Some(Origin::Earlier)).await;
    }
}
