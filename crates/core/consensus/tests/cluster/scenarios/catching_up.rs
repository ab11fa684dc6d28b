//! A follower gets a snapshot while the leader goes on writing and compacting its log.

use super::*;

const CATCH_UP: u64 = 5;

/// A cluster with a follower that is cut off, and for which a snapshot is on its way.
struct Transfer {
    cluster: Cluster,
    leader: u64,
    follower: u64,
    snapshot: Message,
}

impl Transfer {
    fn begin() -> Transfer {
        let mut cluster = Cluster::new(3, 0, 1);
        let leader = cluster.elect();
        let mut transfer =
            Transfer { cluster, leader, follower: leader % 3 + 1, snapshot: Message::default() };
        transfer.write_and_compact(CATCH_UP);
        transfer.snapshot = transfer.reconnect().expect("the follower needs a snapshot");
        transfer
    }

    /// Writes without the follower. Returns the number of entries that the leader keeps.
    fn write_and_compact(&mut self, catch_up: u64) -> u64 {
        let (cluster, leader, follower) = (&mut self.cluster, self.leader, self.follower);
        cluster.cut.insert((leader.min(follower), leader.max(follower)));
        for _ in 0..20 {
            cluster.propose(leader);
            cluster.settle();
        }
        cluster.flush(leader);
        cluster.compact(leader, catch_up);
        let status = cluster.raft(leader).status();
        status.last + 1 - status.first
    }

    /// Exchanges messages with the follower. Stops at a snapshot, and returns it without delivering it.
    fn reconnect(&mut self) -> Option<Message> {
        let cluster = &mut self.cluster;
        cluster.cut.clear();
        for _ in 0..20 {
            cluster.tick(self.leader);
            for id in 1..=3 {
                cluster.take(id);
                cluster.persist(id);
                cluster.apply(id);
            }
            let is_snapshot = |message: &Message| message.r#type() == MessageType::MsgSnap;
            if let Some(at) = cluster.network.iter().position(is_snapshot) {
                return Some(cluster.network.remove(at));
            }
            cluster.deliver_in_order();
        }
        None
    }

    /// Delivers the snapshot. The follower's acknowledgement is lost.
    fn arrive(&mut self) {
        let (cluster, follower) = (&mut self.cluster, self.follower);
        cluster.raft(follower).step(self.snapshot.clone()).expect("a snapshot");
        cluster.settle();
        cluster.raft(self.leader).report_snapshot(MemberId(follower), true);
    }

    fn assert_catches_up_from_the_log(&mut self) {
        assert_eq!(self.reconnect(), None);
        self.cluster.settle();
        let last = self.cluster.raft(self.leader).status().last;
        assert_eq!(self.cluster.node(self.follower).machine.applied, last);
    }
}

#[test]
fn follower_catches_up_after_one_snapshot_under_steady_writes() {
    let mut transfer = Transfer::begin();
    assert_eq!(transfer.write_and_compact(CATCH_UP), 20);
    assert_eq!(transfer.write_and_compact(CATCH_UP), 40);
    transfer.arrive();
    assert_eq!(transfer.write_and_compact(CATCH_UP), 60);
    transfer.assert_catches_up_from_the_log();
    assert_eq!(transfer.write_and_compact(CATCH_UP), CATCH_UP);
}

#[test]
fn follower_that_is_silent_after_its_snapshot_keeps_no_entries() {
    let mut transfer = Transfer::begin();
    transfer.write_and_compact(CATCH_UP);
    transfer.arrive();
    assert_eq!(transfer.write_and_compact(CATCH_UP), 40);
    for _ in 0..100 {
        transfer.cluster.tick(transfer.leader);
        transfer.cluster.settle();
    }
    assert_eq!(transfer.write_and_compact(CATCH_UP), CATCH_UP);
}

#[test]
fn failed_snapshot_keeps_no_entries() {
    let mut transfer = Transfer::begin();
    let leader = transfer.cluster.raft(transfer.leader);
    leader.report_snapshot(MemberId(transfer.follower), false);
    assert_eq!(transfer.write_and_compact(CATCH_UP), CATCH_UP);
}

#[test]
fn long_transfer_that_ends_with_a_newer_state_needs_no_second_snapshot() {
    let mut transfer = Transfer::begin();
    assert_eq!(transfer.write_and_compact(0), 0);
    transfer.snapshot = transfer.cluster.snapshot_message(transfer.leader, transfer.follower);
    transfer.write_and_compact(CATCH_UP);
    transfer.arrive();
    transfer.assert_catches_up_from_the_log();
}

#[test]
fn large_entries_are_trimmed_early_without_a_memory_limit() {
    let mut cluster = Cluster::new(1, 0, 1);
    let id = cluster.elect();
    let data = bytes::Bytes::from(vec![0; 17 << 20]);
    for is_trimmed in [false, true] {
        cluster.raft(id).propose(vec![data.clone()]).unwrap();
        cluster.settle();
        cluster.raft(id).trim_log(0);
        let status = cluster.raft(id).status();
        assert_eq!(status.first > status.last, is_trimmed);
    }
}

#[test]
fn log_in_memory_is_trimmed_without_a_saved_snapshot() {
    let mut cluster = Cluster::new(1, 0, 1);
    let id = cluster.elect();
    let mut most = 0;
    for _ in 0..350 {
        cluster.propose(id);
        cluster.settle();
        cluster.raft(id).trim_log(20);
        let status = cluster.raft(id).status();
        let kept = status.last + 1 - status.first;
        assert!(kept >= status.last.min(20));
        most = most.max(kept);
    }
    assert_eq!(most, 119);

    // A snapshot that was saved meanwhile is older than the last trim.
    let status = cluster.raft(id).status();
    let saved = proto::raftpb::SnapshotMetadata { index: status.first + 5, ..Default::default() };
    cluster.raft(id).compact(saved, 0);
    assert_eq!(cluster.raft(id).status().first, status.first + 6);
    cluster.raft(id).check();
}
