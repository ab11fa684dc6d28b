//! Which member leads after the leader's process has ended.

use conformance::trial::{Trial, TrialResult};
use testkit::tools::Tools;
use testkit::{Cluster, ensure, eventually};

pub(crate) fn trials() -> [Trial; 1] {
    [Trial::new(
        "member_with_a_longer_election_timeout_does_not_succeed_the_leader",
        kill_leader_beside_distant_member,
    )]
}

async fn kill_leader_beside_distant_member(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start(&tools.member_binaries(3), &[]).await?;

    // Among equal members, the one with the lowest ID campaigns first.
    let mut numbers = [0, 1, 2];
    numbers.sort_by_key(|number| cluster[*number].id());
    let [distant, near, leader] = numbers;
    cluster[distant].stop().await?;
    cluster[distant].add_flag("--election-timeout=50000");
    cluster[distant].launch().await?;
    cluster.move_leader(leader).await?;

    let both = format!(r#""voters":"{:x},{:x}""#, cluster[near].id(), cluster[leader].id());
    eventually("the timeouts are known, and the near member could win", async || {
        ensure(cluster[distant].has_logged(&both), &cluster[distant].log_end())?;
        let status = async |number: usize| cluster[number].status().await.map_err(|status| status.to_string());
        ensure(status(near).await?.raft_applied_index == status(leader).await?.raft_index, "it lags")
    })
    .await?;

    cluster[leader].kill();
    assert_eq!(cluster.leader().await?, near, "the distant member leads");
    Ok(())
}
