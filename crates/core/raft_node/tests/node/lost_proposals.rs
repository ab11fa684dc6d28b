//! Proposals that were lost together with their leader.

use super::cluster::Cluster;

/// The proposals among 1 to 9 that a member reports as lost, if they began before now.
fn lost(cluster: &mut Cluster, id: u64) -> Vec<u64> {
    let reports = std::mem::take(&mut cluster.at(id).lost);
    let is_lost = |number: &u64| reports.iter().any(|report| report.contains(*number, 0));
    (1..=9).filter(is_lost).collect()
}

#[test]
fn lost_proposals_are_reported_with_the_first_entry_of_the_next_leader() {
    let (mut cluster, old) = Cluster::with_leader(3, 0);
    let follower = old % 3 + 1;
    lost(&mut cluster, follower);
    cluster.cut.insert(old);
    cluster.propose(follower, 1);
    cluster.settle();
    cluster.cut.extend([1, 2, 3]);
    while cluster.at(follower).node.status().leader.is_some() {
        cluster.tick();
    }
    // This one waits for the next leader.
    cluster.propose(follower, 2);
    assert_eq!(lost(&mut cluster, follower), []);
    cluster.cut.retain(|id| *id == old);
    while cluster.at(follower).node.status().leader.is_none() {
        cluster.tick();
    }
    cluster.ticks(2);
    assert_eq!(cluster.times_applied(follower, 2), 1);
    assert_eq!(cluster.times_applied(follower, 1), 0);
    let reported = lost(&mut cluster, follower);
    assert!(reported.contains(&1) && !reported.contains(&2), "{reported:?}");
}

#[test]
fn lost_proposals_of_a_former_leader_are_reported_when_it_is_back() {
    let (mut cluster, old) = Cluster::with_leader(3, 0);
    let other = old % 3 + 1;
    lost(&mut cluster, old);
    cluster.cut.insert(old);
    cluster.propose(old, 1);
    cluster.settle();
    while cluster.leader() == Some(old) || cluster.leader().is_none() {
        cluster.tick();
    }
    cluster.ticks(3);
    assert_eq!(lost(&mut cluster, old), []);
    cluster.cut.clear();
    cluster.ticks(3);
    assert!(lost(&mut cluster, old).contains(&1));
    assert_eq!(cluster.times_applied(other, 1), 0);
}

#[test]
fn lost_proposals_are_not_reported_while_the_leader_stays() {
    let (mut cluster, leader) = Cluster::with_leader(3, 0);
    let follower = leader % 3 + 1;
    lost(&mut cluster, follower);
    cluster.cut.insert(follower);
    cluster.propose(follower, 1);
    while cluster.at(follower).node.status().leader.is_some() {
        cluster.tick();
    }
    cluster.cut.clear();
    cluster.ticks(3);
    assert_eq!(cluster.at(follower).node.status().leader.map(|id| id.0), Some(leader));
    assert_eq!(lost(&mut cluster, follower), []);
}
