use super::*;

fn propose_and_wait(cluster: &mut Cluster, at: u64, change: &ConfChange) {
    let before = cluster.committed().len();
    assert!(cluster.change(at, change));
    cluster.run_until("the change is applied everywhere", |cluster| {
        let known = cluster.committed().len();
        let mut ids = cluster.ids().into_iter();
        known > before && ids.all(|id| cluster.node(id).machine.applied >= 4)
    });
    cluster.settle();
}

/// Adds a learner, updates it, promotes it, updates it as a voter and removes it, each through a follower
/// that forwards the change. With raft-rs's numbers for the types, an update would add a learner.
#[test]
fn conf_changes_forwarded_by_followers_keep_bytes_and_meaning() {
    let mut cluster = Cluster::new(3, 1, 1);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    use ConfChangeType::*;
    let steps: [(_, &'static [u8], &[u64], &[u64]); 5] = [
        (ConfChangeAddLearnerNode, b"{\"name\":\"new\"}", &[1, 2, 3], &[4]),
        (ConfChangeUpdateNode, b"{\"peerURLs\":[\"http://a\"]}", &[1, 2, 3], &[4]),
        (ConfChangeAddNode, b"{\"isPromote\":true}", &[1, 2, 3, 4], &[]),
        (ConfChangeUpdateNode, b"{\"peerURLs\":[\"http://b\"]}", &[1, 2, 3, 4], &[]),
        (ConfChangeRemoveNode, b"", &[1, 2, 3], &[]),
    ];
    for (kind, context, voters, learners) in steps {
        let change = conf_change(kind, 4, context);
        let data = match &change {
            ConfChange::V1(change) => prost::Message::encode_to_vec(change),
            ConfChange::V2(_) => unreachable!(),
        };
        assert!(cluster.change(follower, &change));
        cluster.settle();
        let entry = cluster.committed().last().expect("it is committed").clone();
        assert_eq!(entry.r#type, EntryType::EntryConfChange as i32);
        assert_eq!(entry.data.as_deref(), Some(&data[..]), "{kind:?}");
        let decoded = change_of(&entry).expect("a change").expect("a valid one");
        assert_eq!(decoded.context.unwrap_or_default(), context);
        assert_eq!(decoded.changes[0].r#type, kind as i32);
        let expected = ConfState { voters: voters.into(), learners: learners.into(), ..ConfState::default() };
        for id in [1, 2, 3] {
            assert_eq!(cluster.raft(id).conf_state(), expected, "{kind:?} at {id}");
            assert_eq!(cluster.node(id).machine.conf, expected);
        }
        if kind != ConfChangeRemoveNode {
            cluster.run_until("the new member catches up", |cluster| {
                cluster.node(4).machine.applied == cluster.committed().len() as u64
            });
            assert_eq!(cluster.raft(4).conf_state(), expected);
            assert_eq!(cluster.raft(4).is_voter(), voters.contains(&4));
        }
    }
}

#[test]
fn conf_change_waits_until_the_previous_one_is_applied() {
    let mut cluster = Cluster::new(3, 2, 1);
    let leader = cluster.elect();
    let add = |id| conf_change(ConfChangeType::ConfChangeAddLearnerNode, id, b"");
    cluster.change(leader, &add(4));
    cluster.change(leader % 3 + 1, &add(5));
    cluster.settle();
    let last = cluster.committed().iter().rev().take(2);
    assert_eq!(last.map(|entry| entry.r#type).collect::<Vec<_>>(), [1, 1]);
    assert_eq!(cluster.raft(leader).conf_state().learners, [4, 5]);
}

/// The log of a new leader may hold a change that it has not applied, so it may not append another one
/// yet. It keeps the request until then.
#[test]
fn conf_change_waits_until_a_new_leader_has_applied_its_log() {
    let mut cluster = Cluster::new(3, 1, 1);
    let old = cluster.elect();
    let new = old % 3 + 1;
    cluster.propose(old);
    for _ in 0..20 {
        cluster.step_with_stopped_machine(new);
    }
    cluster.raft(old).transfer_leader(MemberId(new));
    for _ in 0..20 {
        cluster.step_with_stopped_machine(new);
    }
    assert_eq!(cluster.leader(), Some(new));
    cluster.change(new, &conf_change(ConfChangeType::ConfChangeAddLearnerNode, 4, b""));
    for _ in 0..20 {
        cluster.step_with_stopped_machine(new);
    }
    assert!(cluster.raft(old).conf_state().learners.is_empty());
    cluster.settle();
    assert_eq!(cluster.raft(old).conf_state().learners, [4]);
}

#[test]
fn removed_leader_steps_down_and_the_cluster_continues() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    cluster.change(leader, &conf_change(ConfChangeType::ConfChangeRemoveNode, leader, b""));
    // More of its entries are on their way when it applies its removal.
    cluster.propose(leader);
    cluster.propose(leader);
    cluster.run_until("another leader", |cluster| cluster.leader().is_some_and(|id| id != leader));
    assert!(!cluster.raft(leader).is_voter());
    assert_eq!(cluster.raft(leader).can_propose(), Err(ProposeError::NoLeader));
    cluster.recover();
}

#[test]
fn follower_sends_nothing_until_a_committed_conf_change_is_applied() {
    let mut cluster = Cluster::new(3, 1, 1);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    cluster.propose(leader);
    cluster.change(leader, &conf_change(ConfChangeType::ConfChangeAddLearnerNode, 4, b""));
    for _ in 0..10 {
        cluster.step_with_stopped_machine(follower);
    }
    let silent = |cluster: &Cluster| cluster.network.iter().all(|message| message.from != follower);
    cluster.propose(leader);
    cluster.tick(leader);
    cluster.take(leader);
    deliver_all(&mut cluster, MessageType::MsgApp);
    deliver_all(&mut cluster, MessageType::MsgHeartbeat);
    for _ in 0..2 {
        cluster.take(follower);
        cluster.persist(follower);
    }
    assert!(silent(&cluster));
    // The state machine first applies the entry before the change, then the change.
    cluster.apply(follower);
    cluster.take(follower);
    assert!(silent(&cluster));
    cluster.apply(follower);
    cluster.take(follower);
    assert!(sent(&cluster, MessageType::MsgAppResp) > 0);
    cluster.recover();
}

/// The snapshot has the later configuration. The state machine gets that one when it installs the
/// snapshot.
#[test]
fn conf_change_before_an_installed_snapshot_is_ignored() {
    let mut cluster = Cluster::new(3, 1, 1);
    let leader = cluster.elect();
    let slow = leader % 3 + 1;
    let before = cluster.committed().len() as u64;
    cluster.change(leader, &conf_change(ConfChangeType::ConfChangeAddLearnerNode, 4, b""));
    for _ in 0..10 {
        cluster.step_with_stopped_machine(slow);
    }
    assert!(cluster.committed().len() as u64 > before, "the change is work for the machines now");
    cluster.node(slow).paused = true;
    cluster.change(leader, &conf_change(ConfChangeType::ConfChangeAddNode, 4, b""));
    cluster.run_until("the learner is promoted", |cluster| {
        cluster.raft(leader).conf_state().voters == [1, 2, 3, 4]
    });
    cluster.node(slow).paused = false;
    let snapshot = cluster.snapshot_message(leader, slow);
    cluster.raft(slow).step(snapshot).expect("a snapshot");
    assert_eq!(cluster.raft(slow).conf_state().voters, [1, 2, 3, 4]);
    // The state machine still has to apply the old entry, which adds member 4 as a learner.
    cluster.apply(slow);
    assert_eq!(cluster.node(slow).machine.applied, before + 1);
    assert_eq!(cluster.node(slow).machine.conf.learners, [4]);
    assert_eq!(cluster.raft(slow).conf_state().voters, [1, 2, 3, 4]);
    cluster.recover();
    assert_eq!(cluster.node(slow).machine.conf.voters, [1, 2, 3, 4]);
}

#[test]
fn joint_configuration_is_entered_and_left_for_several_changes() {
    let mut cluster = Cluster::new(3, 2, 1);
    let leader = cluster.elect();
    let single = |kind: ConfChangeType, node_id| ConfChangeSingle { r#type: kind as i32, node_id };
    let gone = leader % 3 + 1;
    let change = ConfChange::V2(ConfChangeV2 {
        transition: ConfChangeTransition::Auto as i32,
        changes: vec![
            single(ConfChangeType::ConfChangeAddNode, 4),
            single(ConfChangeType::ConfChangeAddLearnerNode, 5),
            single(ConfChangeType::ConfChangeRemoveNode, gone),
        ],
        context: None,
    });
    propose_and_wait(&mut cluster, leader, &change);
    cluster.run_until("the joint configuration is left", |cluster| {
        let conf = cluster.raft(leader).conf_state();
        conf.voters_outgoing.is_empty() && conf.learners == [5]
    });
    let conf = cluster.raft(leader).conf_state();
    assert!(conf.voters.contains(&4) && !conf.voters.contains(&gone) && conf.voters.len() == 3);
}
