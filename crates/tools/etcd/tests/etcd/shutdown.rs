//! The shutdown of a leader.

use testkit::Cluster;

use crate::json_cluster::{leader_first, ours};

#[tokio::test]
async fn leader_does_not_wait_for_a_successor_that_has_stopped_too() {
    // The election timeout also limits the transfer, and the successor must be killed within that limit.
    let cluster = Cluster::start(&[ours(); 2], &["--election-timeout=5000"]).await.unwrap();
    let [mut leader, mut successor] = leader_first(cluster).await;

    // The successor is still connected when the transfer begins, and ends without having responded.
    successor.freeze().unwrap();
    leader.terminate().unwrap();
    leader.wait_for_log(&["leadership transfer starting"]).await.unwrap();
    successor.kill();

    leader.wait_for_exit().await.unwrap();
    assert!(leader.has_logged("abandoned the leadership transfer"), "{}", leader.log_end());
    assert!(!leader.has_logged("failed to transfer leadership"), "{}", leader.log_end());
}
