use super::*;

fn read_index_of(cluster: &mut Cluster, id: u64, read_id: u64) -> Option<u64> {
    let read_states = &cluster.node(id).read_states;
    read_states.iter().find(|(id, _)| *id == read_id).map(|(_, index)| *index)
}

#[test]
fn read_index_on_lone_voter_needs_no_messages() {
    let mut cluster = Cluster::new(1, 0, 1);
    let id = cluster.elect();
    cluster.propose(id);
    cluster.settle();
    let read_id = cluster.read(id);
    cluster.take(id);
    let committed = committed(&mut cluster, id);
    assert_eq!(read_index_of(&mut cluster, id, read_id), Some(committed));
}

#[test]
fn read_index_is_the_leaders_commit_index() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    cluster.propose(leader);
    cluster.settle();
    let committed = committed(&mut cluster, leader);
    for id in cluster.ids() {
        let read_id = cluster.read(id);
        cluster.settle();
        assert_eq!(read_index_of(&mut cluster, id, read_id), Some(committed));
    }
}

/// etcd issue 7331: before its first commit, a new leader does not know everything that was committed
/// before.
#[test]
fn read_index_is_served_with_the_first_commit_of_a_new_leader() {
    let mut cluster = Cluster::new(3, 0, 1);
    cluster.run_until("any member leads", |cluster| cluster.leader().is_some());
    let old = cluster.elect();
    cluster.propose(old);
    cluster.settle();
    let leader = old % 3 + 1;
    cluster.raft(old).transfer_leader(MemberId(leader));
    while cluster.leader() != Some(leader) {
        for id in cluster.ids() {
            cluster.take(id);
            cluster.persist(id);
        }
        deliver_all(&mut cluster, MessageType::MsgTimeoutNow);
        deliver_all(&mut cluster, MessageType::MsgVote);
        deliver_all(&mut cluster, MessageType::MsgVoteResp);
    }
    cluster.take(leader);
    deliver_all(&mut cluster, MessageType::MsgApp);
    let follower = leader % 3 + 1;
    let read_ids = [(leader, cluster.read(leader)), (follower, cluster.read(follower))];
    cluster.take(follower);
    deliver_all(&mut cluster, MessageType::MsgReadIndex);
    cluster.take(leader);
    assert_eq!(sent(&cluster, MessageType::MsgHeartbeat), 0);
    cluster.settle();
    for (id, read_id) in read_ids {
        assert!(read_index_of(&mut cluster, id, read_id).is_some(), "member {id}");
    }
}

/// etcd issue 20418: a process that was stopped must not serve reads from an old state.
#[test]
fn read_index_is_never_stale_after_the_leader_was_paused() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, 0, seed);
        let old = cluster.elect();
        // The heartbeats for this request are answered, but the paused leader has not received the
        // responses yet.
        let mut asked = vec![cluster.read(old)];
        cluster.take(old);
        deliver_all(&mut cluster, MessageType::MsgHeartbeat);
        cluster.ids().into_iter().for_each(|id| cluster.take(id));
        let (late, rest) = std::mem::take(&mut cluster.network).into_iter().partition(|it| it.to == old);
        cluster.network = rest;
        cluster.node(old).paused = true;
        cluster.run_until("another leader", |cluster| cluster.leader().is_some_and(|id| id != old));
        let leader = cluster.leader().expect("there is one");
        cluster.propose(leader);
        cluster.settle();
        cluster.node(old).paused = false;
        // It resumes, still believes that it leads, and gets another request.
        asked.push(cluster.read(old));
        cluster.take(old);
        let heartbeats = std::mem::replace(&mut cluster.network, late);
        while !cluster.network.is_empty() {
            cluster.deliver(0);
        }
        cluster.take(old);
        // The old heartbeat responses confirm only the old request.
        assert_eq!(read_index_of(&mut cluster, old, asked[1]), None);
        cluster.network.extend(heartbeats);
        cluster.recover();
        assert_eq!(read_index_of(&mut cluster, old, asked[1]), None);
        let again = cluster.read(old);
        cluster.settle();
        assert!(read_index_of(&mut cluster, old, again).is_some());
    }
}

#[test]
fn read_index_requests_with_equal_ids_are_confirmed_separately() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    let own_id = Bytes::from_static(b"its own!");
    for _ in 0..2 {
        let request = Message {
            r#type: MessageType::MsgReadIndex as i32,
            to: leader,
            from: follower,
            entries: vec![Entry { data: Some(own_id.clone()), ..Entry::default() }],
            ..Message::default()
        };
        cluster.raft(leader).step(request).expect("a request");
    }
    cluster.take(leader);
    let request_ids: std::collections::BTreeSet<_> =
        cluster.network.iter().filter_map(|message| message.context.clone()).collect();
    assert_eq!(request_ids.len(), 2, "each request has an ID of its own");
    assert!(request_ids.iter().all(|it| *it != own_id));
    deliver_all(&mut cluster, MessageType::MsgHeartbeat);
    cluster.take(follower);
    deliver_all(&mut cluster, MessageType::MsgHeartbeatResp);
    cluster.take(leader);
    let responses = cluster.network.iter().filter(|it| it.r#type() == MessageType::MsgReadIndexResp);
    let given: Vec<_> = responses.map(|it| it.entries[0].data.clone()).collect();
    assert_eq!(given, [Some(own_id.clone()), Some(own_id)], "the responses have the follower's ID");
}

#[test]
fn read_index_is_discarded_when_the_leader_changes() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    let read_id = cluster.read(leader);
    cluster.take(leader);
    deliver_all(&mut cluster, MessageType::MsgHeartbeat);
    cluster.take(follower);
    deliver_all(&mut cluster, MessageType::MsgHeartbeatResp);
    assert!(cluster.raft(leader).has_effects(), "the response is there");
    let beat = Message {
        r#type: MessageType::MsgHeartbeat as i32,
        to: leader,
        from: follower,
        term: cluster.raft(leader).status().leadership.term + 1,
        ..Message::default()
    };
    cluster.raft(leader).step(beat).expect("a heartbeat");
    cluster.take(leader);
    assert_eq!(read_index_of(&mut cluster, leader, read_id), None);
}

#[test]
fn read_index_request_fails_without_leader() {
    let mut cluster = Cluster::new(3, 0, 1);
    cluster.settle();
    assert!(!cluster.raft(1).read_index(1));
}

/// Returns the numbers of responses and of heartbeats that a follower's request causes at once.
fn reaction_to_read(cluster: &mut Cluster, follower: u64, edit: impl Fn(&mut Message)) -> (usize, usize) {
    cluster.settle();
    let leader = cluster.leader().expect("one was elected");
    cluster.read(follower);
    cluster.take(follower);
    cluster.network.iter_mut().for_each(edit);
    deliver_all(cluster, MessageType::MsgReadIndex);
    cluster.take(leader);
    (sent(cluster, MessageType::MsgReadIndexResp), sent(cluster, MessageType::MsgHeartbeat))
}

#[test]
fn read_index_needs_no_heartbeats_if_follower_and_leader_are_a_majority() {
    for (voters, reaction) in [(2, (1, 0)), (3, (1, 0)), (4, (0, 3)), (5, (0, 4))] {
        let mut cluster = Cluster::new(voters, 0, 1);
        let follower = cluster.elect() % voters + 1;
        assert_eq!(reaction_to_read(&mut cluster, follower, |_| {}), reaction);
    }
}

#[test]
fn read_index_of_a_learner_needs_heartbeats() {
    let mut cluster = Cluster::new(3, 1, 1);
    let leader = cluster.elect();
    cluster.change(leader, &conf_change(ConfChangeType::ConfChangeAddLearnerNode, 4, b""));
    cluster.run_until("the learner follows", |cluster| cluster.raft(4).conf_state().learners == [4]);
    assert_eq!(reaction_to_read(&mut cluster, 4, |_| {}), (0, 3));
}

#[test]
fn read_index_with_an_id_of_go_or_of_another_term_needs_heartbeats() {
    let ids = |term: u64| [vec![], (term - 1).to_be_bytes().to_vec(), (term + 1).to_be_bytes().to_vec()];
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    for end in ids(cluster.raft(leader).status().leadership.term) {
        let edit =
            |request: &mut Message| request.entries[0].data = Some([&[7; 8][..], &end].concat().into());
        assert_eq!(reaction_to_read(&mut cluster, leader % 3 + 1, edit), (0, 2));
    }
}
