//! Simulated clusters of raft nodes, with and without faults.

mod fuzz;
mod harness;
mod scenarios;

use harness::Cluster;

#[test]
fn cluster_recovers_from_random_faults() {
    for seed in 0..25 {
        let mut cluster = Cluster::new(3, 0, seed);
        for _ in 0..15_000 {
            cluster.run_random_events(false);
        }
        cluster.recover();
    }
}

#[test]
fn cluster_recovers_from_faults_during_membership_changes() {
    for seed in 100..125 {
        let mut cluster = Cluster::new(3, 2, seed);
        for _ in 0..15_000 {
            cluster.run_random_events(true);
        }
        cluster.recover();
    }
}

#[test]
fn cluster_events_are_determined_by_the_seed() {
    let events = |seed| {
        let mut cluster = Cluster::new(3, 1, seed);
        for _ in 0..10_000 {
            cluster.run_random_events(true);
        }
        cluster.recover();
        cluster.trace
    };
    assert!(events(1) == events(1), "two runs of one seed differ");
    assert!(events(1) != events(2));
}
