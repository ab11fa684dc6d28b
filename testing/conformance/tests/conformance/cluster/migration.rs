//! Migrates a cluster of etcd to Keelson and back, member by member, while clients continue.
//!
//! After each step, all members have the same hash, the history is compacted, and other data is unchanged
//! (see [`KeptData`]). Clients only have to repeat calls: those that write and watch (see
//! [`conformance::load`]), and one with leases (see [`LeaseHolder`]). Authentication is enabled, so the
//! clients have to log in again when the member that created their tokens is replaced.
//!
//! Keelson opens the data directory of etcd. For the way back, the cluster is downgraded to the version of
//! the real etcd, and each data directory is converted.

use conformance::cluster::faults;
use conformance::cluster::kept_data::KeptData;
use conformance::cluster::lease_holder::LeaseHolder;
use conformance::load::{Load, Report};
use conformance::trial::TrialResult;
use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::*;
use testkit::command::convert_to_etcd;
use testkit::tools::{MINOR_VERSIONS, Tools};
use testkit::{Cluster, eventually, http};

/// Writes between two steps.
const WRITES_PER_STEP: usize = 100;

/// Migrates a cluster with this number of members.
pub(crate) async fn migrate_and_back(tools: &Tools, members: usize, seed: u64) -> TrialResult<Report> {
    let etcd_version = tools.reference_minor()?;
    let binaries = vec![&*tools.reference; members];
    let mut cluster = Cluster::start(&binaries, &faults::flags()).await?;
    cluster.leader().await?;
    let mut kept_data = KeptData::create(tools, &cluster).await?;
    let load = Load::start(&cluster.addresses(), seed);
    let lease_holder = LeaseHolder::start(cluster.addresses());
    let to_keelson = (0..members).map(|number| (number, &*tools.ours));
    let to_etcd = (0..members).map(|number| (number, &*tools.reference));
    for (step, (number, binary)) in to_keelson.chain(to_etcd).enumerate() {
        if step == members && tools.ours_is_keelson() {
            downgrade(&cluster, etcd_version).await?;
        }
        let step = async {
            load.wait_for_writes(WRITES_PER_STEP).await?;
            cluster[number].stop().await?;
            if binary == tools.reference && tools.ours_is_keelson() {
                convert_to_etcd(tools, &cluster[number].data_dir(), Some(etcd_version)).await?;
            }
            cluster[number].set_binary(binary);
            cluster[number].launch().await?;
            compact(&cluster, load.watched_revision()).await?;
            cluster.wait_for_equal_hashes_under_load().await?;
            kept_data.check(tools, &cluster, number).await
        };
        let step: Result<(), String> = step.await;
        step.map_err(|error| format!("m{} becomes {}: {error}", number + 1, binary.display()))?;
    }
    if let Some(odd) = versions(&cluster).await?.into_iter().find(|v| v != etcd_version) {
        panic!("the cluster is at version {odd} in the end");
    }
    lease_holder.finish().await?;
    let report = load.finish().await?;
    cluster.wait_for_equal_hashes().await?;
    Ok(report)
}

/// Downgrades the cluster from our version, one minor version at a time.
async fn downgrade(cluster: &Cluster, target: &str) -> TrialResult {
    for version in MINOR_VERSIONS.into_iter().rev().skip(1).filter(|it| *it >= target) {
        eventually("a downgrade begins", async || {
            let request =
                DowngradeRequest { action: DowngradeAction::Enable.into(), version: version.into() };
            let begun = cluster[0]
                .call(request, async |at, request| MaintenanceClient::new(at).downgrade(request).await);
            begun.await.map(drop).map_err(|status| status.to_string())
        })
        .await?;
        eventually("all members act at the version", async || {
            let versions = versions(cluster).await?;
            if versions.iter().all(|at| at == version) {
                Ok(())
            } else {
                Err(format!("{versions:?}, not {version}"))
            }
        })
        .await?;
    }
    Ok(())
}

/// The cluster version, as each running member reports it.
async fn versions(cluster: &Cluster) -> Result<Vec<String>, String> {
    let mut versions = Vec::new();
    for number in cluster.running() {
        let response = http::request(cluster[number].address(), "GET", "/version", "").await;
        let body = response.map_err(|error| error.to_string())?.body;
        let versions_of_member: serde_json::Value =
            serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        let version = versions_of_member["etcdcluster"].as_str().unwrap_or_default();
        versions.push(version.trim_end_matches(".0").to_owned());
    }
    Ok(versions)
}

async fn compact(cluster: &Cluster, revision: i64) -> Result<(), String> {
    eventually("the history is compacted", async || {
        let request = CompactionRequest { revision, physical: true };
        match cluster[0].compact(request).await {
            Ok(_) => Ok(()),
            // An earlier attempt has succeeded, but its response was lost.
            Err(status) if status.message().contains("has been compacted") => Ok(()),
            Err(status) => Err(status.to_string()),
        }
    })
    .await
}
