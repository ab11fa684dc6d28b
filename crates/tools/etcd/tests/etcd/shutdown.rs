//! The shutdown of a leader.

use testkit::{ensure, eventually};

use crate::json_cluster::{NO_TOKEN, members, put_leader_first, start};

#[tokio::test]
async fn leader_does_not_wait_for_a_successor_that_has_stopped_too() {
    // The election timeout also limits the transfer, and the successor must be killed within that limit.
    let mut servers = members(&["--election-timeout=5000"]);
    start(&mut servers).await;
    put_leader_first(&mut servers, NO_TOKEN).await;
    let [mut leader, mut successor] = servers;

    // The successor is still connected when the transfer begins, and ends without having responded.
    successor.freeze().unwrap();
    leader.terminate().unwrap();
    let has_begun = async || ensure(leader.has_logged("leadership transfer starting"), &leader.log_end());
    eventually("the transfer begins", has_begun).await.unwrap();
    successor.kill();

    leader.wait_for_exit().await.unwrap();
    assert!(leader.has_logged("abandoned the leadership transfer"), "{}", leader.log_end());
    assert!(!leader.has_logged("failed to transfer leadership"), "{}", leader.log_end());
}
