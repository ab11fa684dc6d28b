//! Which member leads after the leader has hung, or its process has ended.

use conformance::trial::{Trial, TrialResult};
use testkit::tools::Tools;
use testkit::{Cluster, ensure, eventually, text};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("frozen_leader_is_replaced_and_catches_up", freeze_leader),
        Trial::new(
            "member_with_a_longer_election_timeout_does_not_succeed_the_leader",
            kill_leader_beside_distant_member,
        ),
    ]
}

async fn freeze_leader(tools: &Tools) -> TrialResult {
    let cluster = Cluster::start(&tools.member_binaries(3), &[]).await?;
    let old_leader = cluster.leader().await?;

    cluster[old_leader].freeze()?;
    let new_leader = cluster.leader().await?;
    cluster[new_leader].put_eventually("key", "value").await?;

    cluster[old_leader].thaw()?;
    let read = async || cluster[old_leader].get("key").await.map_err(text);
    assert_eq!(eventually("the old leader reads", read).await?.as_deref(), Some("value"));
    Ok(())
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
        let status = async |number: usize| cluster[number].status().await.map_err(text);
        ensure(status(near).await?.raft_applied_index == status(leader).await?.raft_index, "it lags")
    })
    .await?;

    cluster[leader].kill();
    assert_eq!(cluster.leader().await?, near, "the distant member leads");
    Ok(())
}
