use super::*;

/// etcd issue 14370: a cluster of one acknowledged writes before they were on disk.
#[test]
fn commit_on_lone_voter_waits_for_its_disk() {
    let mut cluster = Cluster::new(1, 0, 1);
    let id = cluster.elect();
    let before = committed(&mut cluster, id);
    cluster.propose(id);
    cluster.take(id);
    cluster.propose(id);
    cluster.take(id);
    assert_eq!(committed(&mut cluster, id), before);
    cluster.persist(id);
    assert_eq!(committed(&mut cluster, id), before + 1);
    cluster.take(id);
    assert_eq!(cluster.committed().len() as u64, before + 1);
}

#[test]
fn replication_does_not_wait_for_the_leaders_disk() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    cluster.propose(leader);
    let effects = cluster.raft(leader).take_effects();
    let append = effects.append.expect("the proposal is to be written");
    assert_eq!(append.entries.len(), 1);
    assert!(append.must_sync && append.send_after.is_empty());
    assert_eq!(effects.send.len(), 2);
}

#[test]
fn entries_committed_by_followers_wait_for_the_leaders_disk() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let before = committed(&mut cluster, leader);
    cluster.propose(leader);
    cluster.take(leader);
    let effects = |cluster: &mut Cluster| cluster.raft(leader).take_effects();
    for follower in cluster.ids().into_iter().filter(|id| *id != leader) {
        deliver_all(&mut cluster, MessageType::MsgApp);
        cluster.take(follower);
        cluster.persist(follower);
    }
    deliver_all(&mut cluster, MessageType::MsgAppResp);
    assert_eq!(committed(&mut cluster, leader), before + 1);
    assert!(effects(&mut cluster).committed.is_empty());
    cluster.persist(leader);
    assert_eq!(effects(&mut cluster).committed.len(), 1);
}

#[test]
fn acknowledgements_wait_for_disk_but_heartbeat_responses_do_not() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    cluster.propose(leader);
    cluster.take(leader);
    deliver_all(&mut cluster, MessageType::MsgApp);
    cluster.tick(leader);
    cluster.take(leader);
    deliver_all(&mut cluster, MessageType::MsgHeartbeat);
    cluster.take(follower);
    assert_eq!(sent(&cluster, MessageType::MsgAppResp), 0);
    assert_eq!(sent(&cluster, MessageType::MsgHeartbeatResp), 1);
    cluster.persist(follower);
    assert_eq!(sent(&cluster, MessageType::MsgAppResp), 1);
}

#[test]
fn votes_are_requested_and_given_after_disk_writes() {
    let mut cluster = Cluster::new(3, 0, 1);
    cluster.settle();
    cluster.raft(1).campaign();
    cluster.take(1);
    deliver_all(&mut cluster, MessageType::MsgPreVote);
    cluster.ids().into_iter().for_each(|id| cluster.take(id));
    deliver_all(&mut cluster, MessageType::MsgPreVoteResp);
    cluster.take(1);
    assert_eq!(cluster.raft(1).status().leadership.role, Role::Candidate);
    assert_eq!(sent(&cluster, MessageType::MsgVote), 0);
    cluster.persist(1);
    assert_eq!(sent(&cluster, MessageType::MsgVote), 2);
    deliver_all(&mut cluster, MessageType::MsgVote);
    cluster.take(2);
    assert_eq!(sent(&cluster, MessageType::MsgVoteResp), 0);
    cluster.persist(2);
    assert_eq!(sent(&cluster, MessageType::MsgVoteResp), 1);
}

#[test]
fn acknowledgements_are_reduced_to_the_last_one() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    for _ in 0..3 {
        cluster.propose(leader);
        cluster.take(leader);
    }
    let last = cluster.raft(leader).status().last;
    cluster.network.retain(|message| message.to == follower);
    for _ in 0..3 {
        cluster.deliver(0);
    }
    let effects = cluster.raft(follower).take_effects();
    let append = effects.append.expect("entries to write");
    assert_eq!(append.entries.len(), 3);
    assert_eq!(append.send_after.len(), 1);
    assert_eq!(append.send_after[0].index, last);
}

/// Otherwise it could lead the same term twice, and a learner could have entries from the first time.
#[test]
fn leader_sends_nothing_until_its_term_is_durable() {
    let mut cluster = Cluster::new(1, 1, 1);
    let leader = cluster.elect();
    cluster.change(leader, &conf_change(ConfChangeType::ConfChangeAddLearnerNode, 2, b""));
    cluster.run_until("the learner learns", |cluster| cluster.node(2).machine.applied >= 3);
    cluster.flush(leader);
    cluster.crash(leader);
    cluster.start(leader);
    cluster.raft(leader).campaign();
    cluster.propose(leader);
    cluster.take(leader);
    assert_eq!(cluster.raft(leader).status().leadership.role, Role::Leader);
    cluster.tick(leader);
    cluster.take(leader);
    assert!(cluster.network.is_empty());
    while cluster.network.is_empty() {
        cluster.persist(leader);
    }
    assert!(sent(&cluster, MessageType::MsgApp) > 0);
    cluster.propose(leader);
    cluster.settle();
    cluster.recover();
}

#[test]
fn election_waits_for_pending_disk_writes() {
    let mut cluster = Cluster::new(1, 0, 1);
    let id = cluster.elect();
    let term = cluster.raft(id).status().leadership.term;
    cluster.propose(id);
    cluster.take(id);
    // A removed member that does not know about its removal ends the leadership.
    let stray = Message {
        r#type: MessageType::MsgAppResp as i32,
        to: id,
        from: 7,
        term: term + 5,
        ..Message::default()
    };
    assert_eq!(cluster.raft(id).step(stray), Err(StepError::UnknownMember(7)));
    let vote = Message {
        r#type: MessageType::MsgVote as i32,
        to: id,
        from: 7,
        term: term + 5,
        context: Some(Bytes::from_static(b"CampaignTransfer")),
        ..Message::default()
    };
    assert_eq!(cluster.raft(id).step(vote), Ok(()));
    cluster.take(id);
    for _ in 0..100 {
        cluster.tick(id);
    }
    cluster.raft(id).campaign();
    assert_eq!(cluster.raft(id).status().leadership.role, Role::Follower);
    cluster.elect();
}

#[test]
fn timeout_now_waits_for_pending_disk_writes() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let successor = leader % 3 + 1;
    cluster.propose(leader);
    cluster.take(leader);
    deliver_all(&mut cluster, MessageType::MsgApp);
    cluster.take(successor);
    let now = Message {
        r#type: MessageType::MsgTimeoutNow as i32,
        to: successor,
        from: leader,
        term: cluster.raft(leader).status().leadership.term,
        ..Message::default()
    };
    assert_eq!(cluster.raft(successor).step(now), Ok(()));
    assert_eq!(cluster.raft(successor).status().leadership.role, Role::Follower);
    cluster.persist(successor);
    assert_eq!(cluster.raft(successor).status().leadership.role, Role::Candidate);
}

#[test]
fn commit_index_is_written_with_the_next_append_or_tick() {
    let mut cluster = Cluster::new(1, 0, 1);
    let id = cluster.elect();
    let written_commit = |cluster: &mut Cluster| {
        let append = cluster.raft(id).take_effects().append?;
        cluster.raft(id).persisted(append.number);
        Some(append.hard_state?.commit)
    };
    cluster.settle();
    cluster.propose(id);
    written_commit(&mut cluster);
    let first = committed(&mut cluster, id);
    assert_eq!(written_commit(&mut cluster), None);
    cluster.propose(id);
    assert_eq!(written_commit(&mut cluster), Some(first));
    assert_eq!(written_commit(&mut cluster), None);
    cluster.tick(id);
    assert!(cluster.raft(id).has_effects());
    assert_eq!(written_commit(&mut cluster), Some(first + 1));
    cluster.tick(id);
    assert!(!cluster.raft(id).has_effects());
}

#[test]
fn commit_index_of_a_configuration_change_is_written_at_once() {
    let mut cluster = Cluster::new(1, 1, 1);
    let id = cluster.elect();
    cluster.change(id, &conf_change(ConfChangeType::ConfChangeAddLearnerNode, 2, b""));
    cluster.take(id);
    cluster.persist(id);
    let effects = cluster.raft(id).take_effects();
    let written = effects.append.and_then(|append| append.hard_state);
    assert_eq!(written.map(|state| state.commit), Some(effects.committed[0].index));
}
