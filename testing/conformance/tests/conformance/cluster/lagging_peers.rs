//! Members that learn the state of the cluster from a member that has not applied all entries yet.

use std::path::Path;

use conformance::trial::{TrialResult, relayed_network};
use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::*;
use testkit::tools::Tools;
use testkit::{Cluster, http};

/// A member is replaced at the same address, and starts with an empty directory. The first member that it
/// asks lags, and only knows the member that was removed.
pub(crate) async fn join_beside_lagging_member(binaries: [&Path; 5]) -> TrialResult {
    const LAGGING: usize = 0;
    const REPLACED: usize = 4;
    let mut cluster = Cluster::start_in(relayed_network()?, &binaries, &[]).await?;
    cluster.move_leader(1).await?;
    let removed = cluster[REPLACED].id();
    for number in 1..REPLACED {
        cluster.cut(number, LAGGING)?;
    }
    // The process goes on, but `cluster` sends no requests to it.
    cluster[LAGGING].set_serving(false);

    cluster.replace_member(REPLACED).await?;
    let added = cluster[REPLACED].id();
    let ports = cluster[LAGGING].ports;
    let list = http::request(ports.at(ports.peer), "GET", "/members", "").await;
    let list = String::from_utf8_lossy(&list?.body).into_owned();
    assert!(list.contains(&removed.to_string()), "the first member does not lag: {list}");
    assert!(!list.contains(&added.to_string()), "the first member does not lag: {list}");
    cluster.heal()?;
    cluster[LAGGING].set_serving(true);
    cluster.wait_for_equal_hashes().await?;
    Ok(())
}

/// A leader of etcd's that was killed no longer knows that its last entry is committed, but its database
/// contains it. Our member needs a snapshot, and the leader needs our member to commit anything.
pub(crate) async fn receive_snapshot_from_replaying_leader(tools: &Tools) -> TrialResult {
    const OURS: usize = 2;
    let binaries = [tools.reference.as_path(), &tools.reference, &tools.ours];
    let mut cluster = Cluster::start_in(
        relayed_network()?,
        &binaries,
        &["--snapshot-count=5", "--experimental-snapshot-catchup-entries=5"],
    )
    .await?;
    cluster.move_leader(0).await?;
    cluster[OURS].stop().await?;
    for number in 0..50 {
        cluster[0].put_eventually(&format!("before/{number}"), "").await?;
    }
    // For this request, etcd writes everything applied so far to its database.
    let stored =
        cluster[0].call(HashRequest {}, async |at, request| MaintenanceClient::new(at).hash(request).await);
    stored.await?;
    cluster[0].kill();
    cluster[1].kill();

    cluster[0].spawn()?;
    cluster[OURS].launch().await?;
    cluster[0].ready().await?;
    assert!(
        cluster[OURS].has_logged("the received database is newer than its snapshot"),
        "{}",
        cluster[OURS].log_end()
    );
    cluster[0].put_eventually("after", "").await?;
    cluster[1].launch().await?;
    cluster.wait_for_equal_hashes().await?;
    Ok(())
}

/// After a start, a member has only the data of the last entries. A follower that needs earlier ones gets a
/// snapshot.
pub(crate) async fn catch_up_from_restarted_leader(binaries: [&Path; 3]) -> TrialResult {
    const LAGGING: usize = 2;
    let mut cluster = Cluster::start_in(relayed_network()?, &binaries, &[]).await?;
    cluster[LAGGING].stop().await?;
    for number in 0..20 {
        cluster[0].put_eventually(&format!("large/{number}"), vec![number; 1 << 20]).await?;
    }
    for number in 0..LAGGING {
        cluster[number].kill();
    }
    cluster[0].spawn()?;
    cluster[1].launch().await?;
    cluster[LAGGING].launch().await?;
    cluster[0].put_eventually("after", "").await?;
    cluster.wait_for_equal_hashes().await?;
    assert_ne!(cluster[LAGGING].snapshots_received().await?, 0, "the follower got no snapshot");
    Ok(())
}
