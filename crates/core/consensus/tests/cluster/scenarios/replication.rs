use super::*;

#[test]
fn lagging_member_catches_up_after_two_snapshots() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let away = leader % 3 + 1;
    cluster.node(away).paused = true;
    let snapshot = |cluster: &mut Cluster| {
        for _ in 0..20 {
            cluster.propose(leader);
            cluster.settle();
        }
        cluster.flush(leader);
        cluster.compact(leader, 5);
    };
    snapshot(&mut cluster);
    let status = cluster.raft(leader).status();
    assert_eq!(status.last - status.first + 1, 5, "the catch-up entries are kept");
    cluster.node(away).paused = false;
    // Two snapshots arrive before the first is on disk or installed (etcd issue 18055).
    for round in 1.. {
        cluster.tick(leader);
        cluster.take(leader);
        deliver_all(&mut cluster, MessageType::MsgHeartbeat);
        deliver_all(&mut cluster, MessageType::MsgApp);
        if sent(&cluster, MessageType::MsgSnap) > 0 {
            break;
        }
        cluster.take(away);
        deliver_all(&mut cluster, MessageType::MsgHeartbeatResp);
        deliver_all(&mut cluster, MessageType::MsgAppResp);
        assert!(round < 50, "no snapshot was sent");
    }
    deliver_all(&mut cluster, MessageType::MsgSnap);
    cluster.take(away);
    cluster.network.clear();
    let first = cluster.raft(away).status().last;
    cluster.cut.insert((leader.min(away), leader.max(away)));
    snapshot(&mut cluster);
    cluster.cut.clear();
    let second = cluster.snapshot_message(leader, away);
    let index = cluster.node(leader).machine.applied;
    cluster.raft(away).step(second).expect("a snapshot");
    assert!(index > first);
    // No election can happen in this state, however long the disk takes.
    for _ in 0..100 {
        cluster.tick(away);
    }
    cluster.raft(away).campaign();
    cluster.take(away);
    assert_eq!(cluster.raft(away).status().leadership.role, Role::Follower);
    cluster.recover();
    assert!(cluster.node(away).machine.applied >= index);
}

#[test]
fn compaction_after_the_applied_index_is_ignored() {
    let mut cluster = Cluster::new(1, 0, 1);
    let id = cluster.elect();
    cluster.propose(id);
    cluster.take(id);
    cluster.persist(id);
    let before = cluster.raft(id).status();
    assert!(before.applied < before.committed);
    let metadata = SnapshotMetadata {
        index: before.committed,
        term: before.leadership.term,
        conf_state: Some(cluster.raft(id).conf_state()),
    };
    cluster.raft(id).compact(metadata, 0);
    assert_eq!(cluster.raft(id).status(), before);
}

#[test]
fn replication_limits_unacknowledged_bytes_per_follower() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let silent = leader % 3 + 1;
    let block = Bytes::from(vec![0; 1 << 20]);
    let mut under_way = 0;
    for _ in 0..200 {
        cluster.raft(leader).propose(vec![block.clone()]).expect("it leads");
        cluster.take(leader);
        under_way +=
            cluster.network.iter().filter(|it| it.to == silent).map(|it| it.entries.len()).sum::<usize>();
        cluster.network.clear();
        cluster.trace.clear();
    }
    assert!((64..=66).contains(&under_way), "{under_way} MiB");
    // When the follower responds again, it gets the entries in portions, one after the other.
    for round in 0..200 {
        cluster.tick(leader);
        for id in [leader, silent] {
            cluster.take(id);
            cluster.persist(id);
            cluster.persist(id);
        }
        let bytes: usize =
            cluster.network.iter().filter(|it| it.to == silent).map(|it| it.entries.len()).sum();
        assert!(bytes <= 66, "{bytes} MiB at once");
        cluster.network.retain(|it| [it.from, it.to].iter().all(|id| [leader, silent].contains(id)));
        cluster.deliver_in_order();
        if cluster.raft(silent).status().last == cluster.raft(leader).status().last {
            return;
        }
        assert!(round < 199, "the follower never got everything");
    }
}

#[test]
fn forwarded_proposals_are_split_into_messages_of_limited_size() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    let block = Bytes::from(vec![0; 300 << 10]);
    cluster.raft(follower).propose(vec![block; 10]).expect("there is a leader");
    cluster.take(follower);
    assert_eq!(sent(&cluster, MessageType::MsgProp), 4);
    let before = committed(&mut cluster, leader);
    cluster.settle();
    assert_eq!(committed(&mut cluster, leader), before + 10);
}

/// The leader has acknowledgements for all entries, and no new write makes it send anything. The test runs
/// once with a leader that has noticed the member's restart, and once without.
#[test]
fn member_with_an_older_copy_of_its_disk_catches_up_without_a_write() {
    for is_noticed in [false, true] {
        catch_up_from_older_copy(is_noticed);
    }
}

fn catch_up_from_older_copy(is_noticed: bool) {
    let (mut cluster, leader, member) = cluster_with_older_copy();
    if is_noticed {
        cluster.raft(leader).report_unreachable(MemberId(member));
    }
    let last = cluster.raft(leader).status().last;
    cluster.run_until("the member has all entries", |cluster| cluster.node(member).machine.applied == last);
}

/// The leader writes its first appends to the stream of the member's former process.
#[test]
fn member_with_an_older_copy_of_its_disk_catches_up_after_lost_appends() {
    let (mut cluster, leader, member) = cluster_with_older_copy();
    let is_append = |message: &Message| message.r#type() == MessageType::MsgApp;
    let mut lost = 0;
    for _ in 0..8 {
        cluster.tick(leader);
        cluster.take(leader);
        cluster.take(member);
        lost += cluster.network.extract_if(.., |message| is_append(message)).count();
        cluster.deliver_in_order();
    }
    assert!(lost > 0, "the leader has sent no append");
    cluster.take(leader);
    cluster.network.retain(|message| !is_append(message));

    let last = cluster.raft(leader).status().last;
    cluster.run_until("the member has all entries", |cluster| cluster.node(member).machine.applied == last);
}

/// Returns a cluster, its leader, and a member that has lost entries which it has acknowledged.
fn cluster_with_older_copy() -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let member = leader % 3 + 1;
    cluster.flush(member);
    let older = (cluster.node(member).disk.clone(), cluster.node(member).flushed.clone());
    for _ in 0..5 {
        cluster.propose(leader);
        cluster.settle();
    }
    cluster.roll_back(member, older);
    assert!(cluster.raft(member).status().last < cluster.raft(leader).status().last);
    (cluster, leader, member)
}

/// etcd 3.6 and later react to a rejection by sending the same message again at once.
#[test]
fn member_with_lost_entries_responds_only_to_heartbeats_of_the_same_leader() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let member = leader % 3 + 1;
    let status = cluster.raft(leader).status();
    let heartbeat = Message {
        r#type: MessageType::MsgHeartbeat as i32,
        to: member,
        from: leader,
        term: status.leadership.term,
        commit: status.last + 5,
        ..Message::default()
    };
    let append = Message {
        r#type: MessageType::MsgApp as i32,
        index: status.last + 5,
        log_term: status.leadership.term,
        ..heartbeat.clone()
    };
    let beyond = Err(StepError::BeyondLog { index: status.last + 5, last: status.last });
    let raft = cluster.raft(member);
    assert_eq!(raft.step(heartbeat.clone()), beyond);
    let mut responses = raft.take_effects().send;
    assert!(responses.iter().all(|response| response.reject || response.index == status.last + 5));
    let response = responses.pop().expect("a response");
    assert!(response.reject && (response.index, response.reject_hint) == (status.last + 5, status.last));
    assert_eq!(raft.step(append.clone()), beyond);
    assert!(!raft.has_effects());
    assert_eq!(raft.step(heartbeat), beyond);
    assert!(raft.take_effects().send.iter().all(|response| response.reject), "it acknowledges again at once");

    // The next leader has no acknowledgements, and has to find out where this log ends.
    let term = status.leadership.term + 1;
    raft.step(Message { term, ..append }).expect("a new leader");
    let response = raft.take_effects().append.and_then(|append| append.send_after.into_iter().next());
    assert!(response.is_some_and(|response| response.reject && response.reject_hint == status.last));
}

#[test]
fn new_commit_index_is_not_acknowledged_and_a_lost_acknowledgement_is_repeated() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let unheard = leader % 3 + 1;
    let followers_respond = |cluster: &mut Cluster| {
        cluster.take(leader);
        cluster.persist(leader);
        deliver_all(cluster, MessageType::MsgApp);
        for follower in [unheard, unheard % 3 + 1] {
            cluster.take(follower);
            cluster.persist(follower);
        }
    };
    cluster.settle();
    cluster.propose(leader);
    followers_respond(&mut cluster);
    cluster.network.retain(|message| message.from != unheard);
    deliver_all(&mut cluster, MessageType::MsgAppResp);
    followers_respond(&mut cluster);
    let last = cluster.raft(leader).status().last;
    assert_eq!(committed(&mut cluster, unheard), last);
    assert_eq!(cluster.network, []);

    cluster.tick(leader);
    cluster.settle();
    assert_eq!(cluster.raft(leader).progress()[&MemberId(unheard)].matched, last);
}
