use super::*;

#[test]
fn election_starts_at_once_when_the_leader_process_has_ended() {
    let mut cluster = Cluster::new(3, 0, 23);
    let leader = cluster.elect();
    cluster.settle();
    cluster.crash(leader);
    for id in cluster.ids() {
        if id != leader {
            cluster.raft(id).leader_lost(MemberId(leader));
        }
    }
    // No tick, so no election timeout.
    cluster.settle();
    let next = cluster.leader().expect("the first in line was elected");
    assert_ne!(next, leader);
}

#[test]
fn early_election_is_left_to_a_preferred_voter_that_survives() {
    for prefers_survivor in [true, false] {
        let mut cluster = Cluster::new(3, 0, 23);
        let leader = cluster.elect();
        cluster.settle();
        let survivors = Vec::from_iter(cluster.ids().into_iter().filter(|id| *id != leader));
        let preferred = if prefers_survivor { survivors[1] } else { leader };
        cluster.raft(survivors[0]).prefer(vec![MemberId(preferred)]);

        cluster.crash(leader);
        survivors.iter().for_each(|id| cluster.raft(*id).leader_lost(MemberId(leader)));
        cluster.settle();
        survivors.iter().for_each(|id| cluster.tick(*id));
        cluster.settle();

        assert_eq!(cluster.leader(), Some(survivors[usize::from(prefers_survivor)]));
    }
}

#[test]
fn pre_vote_fails_while_others_still_reach_the_leader() {
    let mut cluster = Cluster::new(3, 0, 24);
    let leader = cluster.elect();
    cluster.settle();
    let term = cluster.raft(leader).status().leadership.term;
    let other = cluster.ids().into_iter().find(|id| *id != leader).expect("there are three");
    cluster.raft(other).leader_lost(MemberId(leader));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.raft(leader).status().leadership.term, term);
}

#[test]
fn leadership_transfer_elects_the_chosen_member() {
    let mut cluster = Cluster::new(3, 0, 1);
    for _ in 0..6 {
        let leader = cluster.elect();
        let successor = leader % 3 + 1;
        cluster.propose(leader);
        cluster.raft(leader).transfer_leader(MemberId(successor));
        assert_eq!(cluster.raft(leader).can_propose(), Err(ProposeError::Transferring));
        cluster.settle();
        assert_eq!(cluster.leader(), Some(successor));
    }
}

#[test]
fn reconnected_member_does_not_disturb_the_leader() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    let term = cluster.raft(leader).status().leadership.term;
    let lost = leader % 3 + 1;
    for other in cluster.ids() {
        cluster.cut.insert((lost.min(other), lost.max(other)));
    }
    for _ in 0..100 {
        cluster.settle();
        cluster.ids().into_iter().for_each(|id| cluster.tick(id));
    }
    assert_eq!(cluster.raft(lost).status().leadership.role, Role::PreCandidate);
    assert_eq!(cluster.raft(lost).can_propose(), Err(ProposeError::NoLeader));
    cluster.cut.clear();
    cluster.recover();
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.raft(lost).status().leadership.term, term);
}

#[test]
fn leader_without_quorum_steps_down() {
    let mut cluster = Cluster::new(3, 0, 1);
    let leader = cluster.elect();
    for other in cluster.ids() {
        cluster.cut.insert((leader.min(other), leader.max(other)));
    }
    for _ in 0..25 {
        cluster.settle();
        cluster.tick(leader);
    }
    let leadership = cluster.raft(leader).status().leadership;
    assert_ne!(leadership.role, Role::Leader);
    assert_eq!(leadership.leader, None);
}

#[test]
fn election_timeouts_are_determined_by_the_seed() {
    let ticks_to_campaign = |seed: u64| {
        let mut ticks = Vec::new();
        let mut cluster = Cluster::new(3, 0, seed);
        cluster.settle();
        let leadership = |cluster: &mut Cluster| cluster.raft(1).status().leadership;
        for _ in 0..20 {
            let before = leadership(&mut cluster);
            let mut count = 0;
            while leadership(&mut cluster) == before {
                cluster.tick(1);
                count += 1;
            }
            ticks.push(count);
            // A leader of the next term sends one heartbeat.
            let beat = Message {
                r#type: MessageType::MsgHeartbeat as i32,
                to: 1,
                from: 2,
                term: before.term + 1,
                ..Message::default()
            };
            cluster.raft(1).step(beat).expect("a heartbeat");
            cluster.settle();
        }
        ticks
    };
    let ticks = ticks_to_campaign(7);
    assert_eq!(ticks, ticks_to_campaign(7));
    assert_ne!(ticks, ticks_to_campaign(8));
    assert!(ticks.iter().all(|ticks| (10..20).contains(ticks)), "{ticks:?}");
    assert!(ticks.iter().max().unwrap() - ticks.iter().min().unwrap() >= 5, "{ticks:?}");
}
