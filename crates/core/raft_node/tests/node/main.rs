//! Tests of `RaftNode` in simulated clusters.

mod batches;
mod cluster;
mod lost_proposals;
mod surveys;

use bytes::Bytes;
use consensus::Role;
use proto::raftpb::{ConfChangeType, Message, MessageType};
use raft_node::{BACKLOG_MAX, Effects, Input, Lessor, Payload, Proposal, ReadId, Status, URGENT_BACKLOG_MAX};
use types::{ErrorKind, MemberId};

use cluster::{Cluster, conf_change};

mod lone_voter {
    use super::*;

    #[test]
    fn lone_voter_leads_without_an_election_timeout() {
        let mut cluster = Cluster::new(1, 0);
        cluster.tick();
        assert_eq!(cluster.leader(), Some(1));
        assert!(cluster.at(1).node.status().lone_leader);
        assert_eq!(cluster.at(1).lessor, [Lessor::Promote]);
    }

    #[test]
    fn lone_voter_does_not_campaign_before_all_bootstrap_entries() {
        let mut cluster = Cluster::new(3, 0);
        cluster.at(1).machine_stopped = true;
        cluster.take(1);
        for entry in std::mem::take(&mut cluster.at(1).work) {
            let change = consensus::change_of(&entry).unwrap().unwrap();
            let applied = Input::Applied { index: entry.index, conf_changes: vec![(entry.index, change)] };
            cluster.step(1, applied);
            cluster.take(1);
            let status = cluster.at(1).node.status();
            assert_eq!((status.role, status.term), (Role::Follower, 1), "at {}", entry.index);
        }
        assert_eq!(cluster.at(1).node.conf_state().voters, [1, 2, 3]);
    }

    #[test]
    fn lone_leader_status_waits_for_entries_of_earlier_terms() {
        let mut cluster = Cluster::new(1, 0);
        cluster.at(1).machine_stopped = true;
        cluster.ticks(3);
        assert_eq!(cluster.leader(), None, "its own admission waits to be applied");
        cluster.at(1).machine_stopped = false;
        cluster.work(1);
        cluster.at(1).machine_stopped = true;
        cluster.settle();
        let status = cluster.at(1).node.status();
        assert!(status.role == Role::Leader && !status.lone_leader && status.committed > status.applied);
        assert!(cluster.at(1).lessor.is_empty());
        cluster.at(1).machine_stopped = false;
        cluster.work(1);
        let effects = cluster.at(1).node.take_effects();
        assert!(effects.status.lone_leader);
        assert_eq!(effects.lessor, Some(Lessor::Promote));
    }

    #[test]
    fn lone_voter_serves_reads_without_messages() {
        let (mut cluster, id) = Cluster::with_leader(1, 0);
        cluster.propose(id, 1);
        cluster.settle();
        let read = cluster.read(id);
        let effects = cluster.at(id).node.take_effects();
        assert_eq!(effects.reads, [(read, Ok(effects.status.applied))]);
        assert!(effects.send.is_empty());
    }

    #[test]
    fn lone_voter_lets_reads_wait_for_committed_entries() {
        let (mut cluster, id) = Cluster::with_leader(1, 0);
        cluster.at(id).machine_stopped = true;
        cluster.propose(id, 1);
        cluster.settle();
        let read = cluster.read(id);
        cluster.ticks(50);
        assert_eq!(cluster.outcome(id, read), None);
        cluster.at(id).machine_stopped = false;
        cluster.settle();
        cluster.work(id);
        cluster.settle();
        let applied = cluster.at(id).node.status().applied;
        assert_eq!(cluster.outcome(id, read), Some(Ok(applied)));
    }

    #[test]
    fn commit_index_is_written_on_request() {
        let (mut cluster, id) = Cluster::with_leader(1, 0);
        cluster.propose(id, 1);
        cluster.settle();
        assert!(!cluster.at(id).node.has_effects());
        cluster.step(id, Input::WriteCommit);
        let effects = cluster.at(id).node.take_effects();
        let written = effects.append.and_then(|append| append.hard_state);
        assert_eq!(written.map(|state| state.commit), Some(effects.status.committed));
    }

    #[test]
    fn lone_leader_status_begins_when_the_other_voter_is_removed() {
        let (mut cluster, leader) = Cluster::with_leader(2, 0);
        cluster.at(leader).machine_stopped = true;
        cluster.change(leader, conf_change(ConfChangeType::ConfChangeRemoveNode, leader % 2 + 1));
        cluster.settle();
        assert!(!cluster.at(leader).last_status.lone_leader);
        cluster.at(leader).machine_stopped = false;
        cluster.work(leader);
        cluster.take(leader);
        assert!(cluster.at(leader).last_status.lone_leader);
    }

    /// The status is published before the first message to the new voter, so that no read relies on it too
    /// long.
    #[test]
    fn lone_leader_status_ends_before_a_message_to_another_voter() {
        let (mut cluster, id) = Cluster::with_leader(1, 1);
        cluster.change(id, conf_change(ConfChangeType::ConfChangeAddNode, 2));
        for _ in 0..10 {
            while cluster.at(id).node.has_effects() {
                let effects: Effects = cluster.at(id).node.take_effects();
                let sends = effects.send.iter().any(|message| message.to == 2);
                assert!(!sends || !effects.status.lone_leader);
                if sends {
                    return;
                }
                let host = cluster.at(id);
                host.appends.extend(effects.append.map(|append| append.number));
                host.work.extend(effects.committed);
            }
            cluster.work(id);
        }
        panic!("it never sent a message to the new voter");
    }
}

mod reads {
    use super::*;

    /// A Go member that leads drops read-index requests that come before its first commit.
    #[test]
    fn read_request_is_repeated_after_a_new_leaders_first_commit() {
        let (mut cluster, old) = Cluster::with_leader(3, 0);
        let successor = old % 3 + 1;
        let follower = successor % 3 + 1;
        cluster.transfer(old, successor);
        while cluster.at(follower).node.status().leader != Some(MemberId(successor)) {
            for id in 1..=3 {
                cluster.take(id);
                cluster.work(id);
            }
            cluster.deliver();
        }
        let read = cluster.read(follower);
        cluster.take(follower);
        let before = cluster.network.len();
        cluster.network.retain(|message| message.r#type() != MessageType::MsgReadIndex);
        assert_eq!(cluster.network.len(), before - 1);
        cluster.settle();
        assert!(cluster.outcome(follower, read).is_some_and(|it| it.is_ok()));
    }

    #[test]
    fn reads_share_a_request_and_later_ones_wait_for_the_next() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let follower = leader % 3 + 1;
        cluster.sent.clear();
        let first: Vec<_> = (0..50).map(|_| cluster.read(follower)).collect();
        cluster.take(follower);
        let later: Vec<_> = (0..50).map(|_| cluster.read(follower)).collect();
        cluster.take(follower);
        assert_eq!(cluster.network.len(), 1);
        // The later reads have to see what is committed now, the first ones need not.
        cluster.propose(leader, 1);
        cluster.deliver();
        cluster.settle();
        assert_eq!(cluster.count_sent(MessageType::MsgReadIndex), 2);
        let committed = cluster.at(leader).node.status().committed;
        for read in first {
            assert!(cluster.outcome(follower, read).is_some_and(|it| it.is_ok()));
        }
        for read in later {
            assert_eq!(cluster.outcome(follower, read), Some(Ok(committed)));
        }
    }

    #[test]
    fn read_request_is_repeated_after_half_a_second_with_a_new_id() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let follower = leader % 3 + 1;
        let read = cluster.read(follower);
        cluster.take(follower);
        let lost = cluster.network.pop().expect("the request");
        cluster.network.clear();
        cluster.ticks(4);
        assert_eq!(cluster.outcome(follower, read), None);
        cluster.sent.clear();
        cluster.tick();
        assert!(cluster.outcome(follower, read).is_some_and(|it| it.is_ok()));
        let is_read_request = |message: &&Message| message.r#type() == MessageType::MsgReadIndex;
        let again = cluster.sent.iter().find(is_read_request).expect("a second request");
        assert_ne!(again.entries[0].data, lost.entries[0].data);
    }

    #[test]
    fn reads_time_out_after_seven_seconds_without_leader() {
        let mut cluster = Cluster::new(3, 0);
        cluster.cut.extend([1, 2, 3]);
        cluster.settle();
        let read = cluster.read(1);
        cluster.ticks(69);
        assert_eq!(cluster.outcome(1, read), None);
        cluster.ticks(1);
        assert_eq!(cluster.outcome(1, read), Some(Err(ErrorKind::Timeout)));
    }

    #[test]
    fn reads_time_out_and_are_limited_while_nothing_is_applied() {
        const PENDING_READS_MAX: usize = 1 << 16;
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        cluster.at(leader).machine_stopped = true;
        cluster.propose(leader, 1);
        cluster.settle();
        let first = cluster.read(leader);
        cluster.settle();
        for _ in 1..PENDING_READS_MAX {
            cluster.read(leader);
        }
        cluster.settle();
        assert_eq!(cluster.outcome(leader, first), None);
        let refused = cluster.read(leader);
        cluster.settle();
        assert_eq!(cluster.outcome(leader, refused), Some(Err(ErrorKind::TooManyRequests)));
        cluster.ticks(70);
        assert_eq!(cluster.outcome(leader, first), Some(Err(ErrorKind::Timeout)));
        let admitted = cluster.read(leader);
        cluster.at(leader).machine_stopped = false;
        cluster.settle();
        assert!(cluster.outcome(leader, admitted).is_some_and(|outcome| outcome.is_ok()));
    }

    #[test]
    fn reads_wait_until_there_is_a_leader() {
        let mut cluster = Cluster::new(3, 0);
        cluster.settle();
        let reads: Vec<_> = (1..=3).map(|id| (id, cluster.read(id))).collect();
        while cluster.leader().is_none() {
            cluster.tick();
        }
        cluster.ticks(2);
        for (id, read) in reads {
            assert!(cluster.outcome(id, read).is_some_and(|it| it.is_ok()), "member {id}");
        }
    }

    #[test]
    fn reads_fail_when_the_leader_changes_but_later_ones_succeed() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let follower = leader % 3 + 1;
        cluster.cut.insert(leader);
        let asked = cluster.read(follower);
        cluster.take(follower);
        let later = cluster.read(follower);
        while cluster.leader() == Some(leader) || cluster.leader().is_none() {
            cluster.tick();
        }
        cluster.ticks(3);
        assert_eq!(cluster.outcome(follower, asked), Some(Err(ErrorKind::LeaderChanged)));
        assert!(cluster.outcome(follower, later).is_some_and(|it| it.is_ok()));
    }

    /// A leader that is cut off cannot confirm that it leads. Its reads fail when it learns about the new
    /// leader.
    #[test]
    fn reads_on_a_disconnected_leader_fail_once_it_was_replaced() {
        let (mut cluster, old) = Cluster::with_leader(3, 0);
        cluster.cut.insert(old);
        let asked = cluster.read(old);
        cluster.take(old);
        let other = old % 3 + 1;
        while cluster.at(other).node.status().leader.is_none_or(|id| id.0 == old) {
            cluster.tick();
        }
        let leader = cluster.at(other).node.status().leader.expect("there is one").0;
        cluster.propose(leader, 1);
        cluster.settle();
        assert_eq!(cluster.outcome(old, asked), None);
        cluster.cut.clear();
        cluster.ticks(3);
        assert_eq!(cluster.outcome(old, asked), Some(Err(ErrorKind::LeaderChanged)));
        let again = cluster.read(old);
        cluster.ticks(1);
        let committed = cluster.at(leader).node.status().committed;
        assert_eq!(cluster.outcome(old, again), Some(Ok(committed)));
    }

    #[test]
    fn read_request_is_repeated_when_the_same_leader_reappears() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let follower = leader % 3 + 1;
        cluster.cut.insert(follower);
        let read = cluster.read(follower);
        while cluster.at(follower).node.status().leader.is_some() {
            cluster.tick();
        }
        cluster.cut.clear();
        while cluster.at(follower).node.status().leader.is_none() {
            assert_eq!(cluster.outcome(follower, read), None);
            cluster.tick();
        }
        assert!(cluster.outcome(follower, read).is_some_and(|it| it.is_ok()));
    }
}

mod proposals {
    use super::*;

    fn request(id: u64, bytes: usize, urgent: bool) -> Proposal {
        Proposal {
            id,
            began_ms: 0,
            payload: Payload::Request(Bytes::from(vec![b'x'; bytes])),
            urgent,
            only_in: None,
        }
    }

    #[test]
    fn proposals_for_one_term_are_refused_by_any_other_leader() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let term = cluster.at(leader).node.status().term;
        let revoke = |id| Proposal { only_in: Some(term), ..request(id, 1, true) };
        let follower = (1..=3).find(|id| *id != leader).expect("there are three");
        cluster.step(leader, Input::Propose(vec![revoke(1)]));
        cluster.step(follower, Input::Propose(vec![revoke(2)]));
        cluster.settle();
        assert_eq!(cluster.at(leader).refused, []);
        assert_eq!(cluster.at(follower).refused, [(2, ErrorKind::NotPrimary)]);

        // Another member leads by the time the proposal is passed to raft.
        cluster.transfer(leader, follower);
        cluster.settle();
        assert_eq!(cluster.leader(), Some(follower));
        cluster.step(leader, Input::Propose(vec![revoke(3)]));
        cluster.settle();
        assert_eq!(cluster.at(leader).refused, [(3, ErrorKind::NotPrimary)]);
        for id in 1..=3 {
            let entries = cluster.at(id).applied.iter();
            let revokes = entries.filter(|entry| entry.data.as_deref() == Some(b"x"));
            assert_eq!(revokes.count(), 1);
        }
    }

    #[test]
    fn proposals_go_to_the_log_as_one_batch() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let before = cluster.at(leader).append_count;
        (0..100).for_each(|number| cluster.propose(leader, number));
        cluster.take(leader);
        assert_eq!(cluster.at(leader).append_count, before + 1);
        assert_eq!(cluster.network.len(), 2, "one message to each follower");
        cluster.settle();
        for id in 1..=3 {
            assert!((0..100).all(|number| cluster.times_applied(id, number) == 1));
        }
    }

    #[test]
    fn proposals_wait_until_there_is_a_leader() {
        let mut cluster = Cluster::new(3, 0);
        cluster.settle();
        for id in 1..=3 {
            cluster.propose(id, id);
        }
        while cluster.leader().is_none() {
            cluster.tick();
        }
        cluster.ticks(2);
        for number in 1..=3 {
            assert_eq!(cluster.times_applied(1, number), 1);
        }
    }

    #[test]
    fn proposals_time_out_after_seven_seconds_without_leader() {
        let mut cluster = Cluster::new(3, 0);
        cluster.cut.extend([1, 2, 3]);
        cluster.settle();
        cluster.propose(1, 1);
        cluster.ticks(69);
        assert_eq!(cluster.at(1).refused, []);
        cluster.ticks(1);
        assert_eq!(cluster.at(1).refused, [(1, ErrorKind::ContextDeadlineExceeded)]);
    }

    #[test]
    fn proposals_that_wait_for_a_leader_are_limited() {
        let mut cluster = Cluster::new(3, 0);
        cluster.cut.extend([1, 2, 3]);
        cluster.settle();
        let many = (0..6000).map(|id| request(id, 1, false)).collect();
        cluster.step(1, Input::Propose(many));
        cluster.take(1);
        assert_eq!(cluster.at(1).refused.len(), 1000);
        assert_eq!(cluster.at(1).refused[0], (5000, ErrorKind::TooManyRequests));
        let large = (0..100).map(|id| request(id, 1 << 20, false)).collect();
        cluster.step(2, Input::Propose(large));
        cluster.take(2);
        assert_eq!(cluster.at(2).refused.len(), 36);
    }

    #[test]
    fn proposals_passed_to_a_leader_no_longer_count_as_waiting() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let follower = leader % 3 + 1;
        for round in 0..3 {
            cluster.cut.insert(follower);
            while cluster.at(follower).node.status().leader.is_some() {
                cluster.tick();
            }
            let large = (0..40).map(|id| request(round * 100 + id, 1 << 20, false)).collect();
            cluster.step(follower, Input::Propose(large));
            cluster.cut.clear();
            cluster.ticks(30);
            assert_eq!(cluster.at(follower).refused, []);
        }
    }

    #[test]
    fn proposals_and_conf_changes_keep_their_order() {
        let (mut cluster, leader) = Cluster::with_leader(1, 1);
        let before = cluster.at(leader).applied.len();
        cluster.propose(leader, 1);
        cluster.change(leader, conf_change(ConfChangeType::ConfChangeAddLearnerNode, 2));
        cluster.propose(leader, 2);
        cluster.settle();
        cluster.work(leader);
        let types = cluster.at(leader).applied[before..].iter().map(|entry| entry.r#type);
        assert_eq!(types.collect::<Vec<_>>(), [0, 1, 0]);
    }

    #[test]
    fn proposals_during_a_leadership_transfer_are_applied_once() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let successor = leader % 3 + 1;
        let transfer = cluster.transfer(leader, successor);
        (0..10).for_each(|number| cluster.propose(leader, number));
        cluster.ticks(3);
        assert_eq!(cluster.at(leader).transfers, [(transfer, Ok(()))]);
        assert_eq!(cluster.at(leader).refused, []);
        for id in 1..=3 {
            assert!((0..10).all(|number| cluster.times_applied(id, number) == 1));
        }
    }

    #[test]
    fn proposals_are_refused_at_the_backlog_limit_urgent_ones_last() {
        let (mut cluster, leader) = Cluster::with_leader(1, 0);
        cluster.at(leader).machine_stopped = true;
        let batch = |from: u64, count: u64| (from..from + count).map(|id| request(id, 1, false)).collect();
        cluster.step(leader, Input::Propose(batch(0, BACKLOG_MAX)));
        cluster.settle();
        cluster.step(leader, Input::Propose(batch(10_000, 1)));
        cluster.settle();
        assert_eq!(cluster.at(leader).refused, [], "at the limit");
        cluster.step(leader, Input::Propose(batch(10_001, 1)));
        cluster.settle();
        assert_eq!(cluster.at(leader).refused, [(10_001, ErrorKind::TooManyRequests)]);
        let urgent = (20_000..20_000 + URGENT_BACKLOG_MAX - BACKLOG_MAX).map(|id| request(id, 1, true));
        cluster.step(leader, Input::Propose(urgent.collect()));
        cluster.settle();
        cluster.step(leader, Input::Propose(vec![request(40_000, 1, true)]));
        cluster.settle();
        assert_eq!(cluster.at(leader).refused[1..], [(40_000, ErrorKind::TooManyRequests)]);
        cluster.at(leader).machine_stopped = false;
        cluster.work(leader);
        cluster.step(leader, Input::Propose(batch(50_000, 1)));
        cluster.settle();
        assert_eq!(cluster.at(leader).refused.len(), 2, "proposals are accepted again");
    }

    #[test]
    fn timeout_error_names_the_cause() {
        let status = |leader: u64, since| Status {
            leader: Some(MemberId(leader)),
            leader_since_ms: Some(since),
            ..Status::default()
        };
        let timeout = |status: Status, started, connected| status.timeout(started, 1000, connected);
        assert_eq!(timeout(status(1, 10_000), 9_000, true), ErrorKind::TimeoutDueToLeaderFail);
        assert_eq!(timeout(status(1, 10_000), 8_000, true), ErrorKind::Timeout);
        assert_eq!(timeout(status(1, 10_000), 10_000, true), ErrorKind::Timeout);
        assert_eq!(timeout(status(1, 10_000), 11_000, false), ErrorKind::TimeoutDueToConnectionLost);
        assert_eq!(timeout(Status::default(), 11_000, false), ErrorKind::Timeout);
    }
}

mod leadership {
    use super::*;

    #[test]
    fn lessor_is_promoted_only_after_earlier_terms_are_applied() {
        let (mut cluster, old) = Cluster::with_leader(3, 0);
        let successor = old % 3 + 1;
        assert_eq!(cluster.at(old).lessor, [Lessor::Promote]);
        cluster.at(successor).machine_stopped = true;
        cluster.transfer(old, successor);
        cluster.ticks(3);
        assert_eq!(cluster.leader(), Some(successor));
        assert_eq!(cluster.at(old).lessor, [Lessor::Promote, Lessor::Demote]);
        assert_eq!(cluster.at(successor).lessor, [], "it has not applied what was committed before it");
        cluster.at(successor).machine_stopped = false;
        cluster.work(successor);
        cluster.settle();
        assert_eq!(cluster.at(successor).lessor, [Lessor::Promote]);
        cluster.transfer(successor, old);
        cluster.ticks(3);
        assert_eq!(cluster.at(successor).lessor, [Lessor::Promote, Lessor::Demote]);
        assert_eq!(cluster.at(old).lessor, [Lessor::Promote, Lessor::Demote, Lessor::Promote]);
    }

    #[test]
    fn leadership_transfer_needs_a_leader_and_a_voter() {
        let (mut cluster, leader) = Cluster::with_leader(3, 1);
        cluster.change(leader, conf_change(ConfChangeType::ConfChangeAddLearnerNode, 4));
        cluster.ticks(3);
        let follower = leader % 3 + 1;
        let outcome = |cluster: &mut Cluster, at: u64, to: u64| {
            let transfer = cluster.transfer(at, to);
            cluster.settle();
            let outcome = cluster.at(at).transfers.iter().find(|(of, _)| *of == transfer);
            outcome.map(|(_, outcome)| *outcome)
        };
        assert_eq!(outcome(&mut cluster, follower, leader), Some(Err(ErrorKind::NotLeader)));
        assert_eq!(outcome(&mut cluster, leader, 9), Some(Err(ErrorKind::BadLeaderTransferee)));
        assert_eq!(outcome(&mut cluster, leader, 4), Some(Err(ErrorKind::BadLeaderTransferee)));
        assert_eq!(outcome(&mut cluster, leader, leader), Some(Ok(())));
        cluster.cut.insert(follower);
        assert_eq!(outcome(&mut cluster, leader, follower), None);
        cluster.ticks(69);
        assert_eq!(cluster.at(leader).transfers.len(), 3);
        cluster.ticks(1);
        assert_eq!(cluster.at(leader).transfers[3].1, Err(ErrorKind::LeaderTransferTimeout));
        cluster.propose(leader, 1);
        cluster.settle();
        assert_eq!(cluster.times_applied(leader, 1), 1, "it goes on leading");
    }

    #[test]
    fn leader_since_ms_is_when_the_leader_became_known() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let since = cluster.at(leader).node.status().leader_since_ms.expect("a leader");
        cluster.ticks(50);
        assert_eq!(cluster.at(leader).node.status().leader_since_ms, Some(since));
        let successor = leader % 3 + 1;
        cluster.transfer(leader, successor);
        cluster.ticks(2);
        assert!(cluster.at(leader).node.status().leader_since_ms.expect("a leader") > since);
    }
}

mod membership {
    use super::*;

    #[test]
    fn removed_member_gets_no_messages() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let gone = leader % 3 + 1;
        cluster.cut.insert(gone);
        cluster.change(leader, conf_change(ConfChangeType::ConfChangeRemoveNode, gone));
        cluster.ticks(3);
        // The removed member does not know about its removal, and campaigns. So does the follower that is
        // left.
        cluster.cut.clear();
        cluster.cut.insert(leader);
        cluster.sent.clear();
        cluster.ticks(50);
        let campaigns =
            |message: &Message| message.r#type() == MessageType::MsgPreVote && message.from == gone;
        assert!(cluster.sent.iter().any(campaigns));
        assert!(cluster.sent.iter().all(|message| message.to != gone), "no member responds");
    }

    #[test]
    fn snapshot_installation_updates_the_removed_members() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let follower = leader % 3 + 1;
        let other = follower % 3 + 1;
        cluster.step(follower, Input::Installed { index: 0, removed: vec![MemberId(other)] });
        let term = cluster.at(follower).node.status().term;
        for kind in [MessageType::MsgPreVote, MessageType::MsgVote] {
            let vote = Message {
                r#type: kind as i32,
                to: follower,
                from: other,
                term: term + 1,
                index: 1,
                log_term: 1,
                context: Some(Bytes::from_static(b"CampaignTransfer")),
                ..Message::default()
            };
            cluster.step(follower, Input::Message(vote));
            cluster.take(follower);
            assert!(cluster.network.is_empty(), "no response, neither at once nor after the disk write");
        }
    }

    #[test]
    fn snapshot_is_sent_to_a_member_that_lags_too_far() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let away = leader % 3 + 1;
        cluster.cut.insert(away);
        for number in 0..6000 {
            cluster.propose(leader, number);
            if number % 1000 == 0 {
                cluster.settle();
            }
        }
        cluster.settle();
        let metadata = cluster.snapshot_of(leader);
        cluster.step(leader, Input::SnapshotDone(metadata));
        let log = cluster.at(leader).node.consensus().status();
        assert_eq!(log.last - log.first + 1, 5000, "the catch-up entries are kept");
        cluster.cut.clear();
        cluster.ticks(30);
        let applied = cluster.at(leader).node.status().applied;
        assert_eq!(cluster.at(away).node.status().applied, applied);
        assert!(cluster.sent.iter().any(|message| message.r#type() == MessageType::MsgSnap));
    }

    #[test]
    fn snapshot_cuts_keeps_older_entries_from_being_sent() {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        let away = leader % 3 + 1;
        cluster.cut.insert(away);
        cluster.propose(leader, 1);
        cluster.settle();
        let metadata = cluster.snapshot_of(leader);
        let index = metadata.index;
        cluster.step(leader, Input::SnapshotReplacesLog(metadata));
        cluster.sent.clear();
        cluster.cut.clear();
        cluster.ticks(30);
        let applied = cluster.at(leader).node.status().applied;
        assert_eq!(cluster.at(away).node.status().applied, applied);
        let entries = cluster.sent.iter().flat_map(|message| &message.entries);
        assert!(entries.map(|entry| entry.index).all(|sent| sent > index));
    }
}

#[test]
fn stop_fails_pending_and_later_requests() {
    let mut cluster = Cluster::new(3, 0);
    cluster.cut.extend([1, 2, 3]);
    cluster.settle();
    cluster.propose(1, 1);
    let before = cluster.read(1);
    cluster.step(1, Input::Stop);
    cluster.propose(1, 2);
    let after = cluster.read(1);
    let transfer = cluster.transfer(1, 2);
    cluster.take(1);
    assert_eq!(cluster.outcome(1, before), Some(Err(ErrorKind::Stopped)));
    assert_eq!(cluster.outcome(1, after), Some(Err(ErrorKind::Stopped)));
    assert_eq!(cluster.at(1).refused, [(1, ErrorKind::Stopped), (2, ErrorKind::Stopped)]);
    assert_eq!(cluster.at(1).transfers, [(transfer, Err(ErrorKind::Stopped))]);
}

#[test]
fn invalid_messages_are_reported_and_ignored() {
    let (mut cluster, leader) = Cluster::with_leader(3, 0);
    let strange = Message { r#type: 99, to: leader, from: 2, ..Message::default() };
    cluster.step(leader, Input::Message(strange));
    let effects = cluster.at(leader).node.take_effects();
    assert_eq!(effects.ignored.len(), 1);
    assert_eq!(effects.ignored[0].0, MemberId(2));
    let read = ReadId(1);
    cluster.step(leader, Input::ReadIndex { id: read });
    cluster.settle();
    assert!(cluster.outcome(leader, read).is_some_and(|it| it.is_ok()));
}

#[test]
fn leader_with_a_hanging_disk_transfers_its_leadership() {
    let (mut cluster, leader) = Cluster::with_leader(3, 0);
    cluster.at(leader).disk_stopped = true;
    cluster.propose(leader, 1);
    cluster.ticks(9);
    assert_eq!(cluster.leader(), Some(leader), "a slow disk is no reason");
    cluster.ticks(3);
    let next = cluster.leader().expect("another one leads");
    assert_ne!(next, leader);
    cluster.propose(next, 2);
    cluster.ticks(1);
    assert_eq!(cluster.times_applied(next, 2), 1);
    cluster.at(leader).disk_stopped = false;
    cluster.ticks(2);
    assert_eq!(cluster.times_applied(leader, 1), 1);
    assert_eq!(cluster.times_applied(leader, 2), 1);
}

#[test]
fn leader_with_a_hanging_disk_keeps_its_leadership_if_all_disks_hang() {
    let (mut cluster, leader) = Cluster::with_leader(3, 0);
    let term = cluster.at(leader).node.status().term;
    (1..=3).for_each(|id| cluster.at(id).disk_stopped = true);
    cluster.propose(leader, 1);
    for _ in 0..40 {
        cluster.tick();
        assert_eq!(cluster.at(leader).node.consensus().status().transferring_to, None);
    }
    (1..=3).for_each(|id| cluster.at(id).disk_stopped = false);
    cluster.ticks(30);
    assert_eq!(cluster.at(leader).node.status().term, term);
    assert_eq!(cluster.times_applied(leader, 1), 1);
}

#[test]
fn leader_with_a_hanging_store_transfers_its_leadership() {
    let (mut cluster, leader) = Cluster::with_leader(3, 0);
    cluster.at(leader).machine_stopped = true;
    cluster.ticks(100);
    cluster.propose(leader, 1);
    cluster.ticks(60);
    assert_eq!(cluster.leader(), Some(leader), "one entry may take long");
    cluster.ticks(15);
    assert!(cluster.leader().is_some_and(|next| next != leader));
}

#[test]
fn leadership_reaches_the_only_member_whose_store_does_not_hang() {
    for healthy in 1..=3 {
        let (mut cluster, leader) = Cluster::with_leader(3, 0);
        (1..=3).for_each(|id| cluster.at(id).machine_stopped = id != healthy);
        cluster.propose(leader, 1);
        cluster.ticks(300);
        assert_eq!(cluster.leader(), Some(healthy));
    }
}

#[test]
fn lone_leader_with_a_hanging_disk_keeps_its_leadership() {
    let (mut cluster, leader) = Cluster::with_leader(1, 0);
    cluster.at(leader).disk_stopped = true;
    cluster.propose(leader, 1);
    cluster.ticks(30);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.at(leader).disk_stopped = false;
    cluster.ticks(1);
    assert_eq!(cluster.times_applied(leader, 1), 1);
}

#[test]
fn stall_is_reported_while_the_own_disk_hangs() {
    let (mut cluster, leader) = Cluster::with_leader(1, 0);
    // This writes the last commit index.
    cluster.tick();
    cluster.at(leader).disk_stopped = true;
    cluster.ticks(100);
    assert_eq!(cluster.at(leader).last_status.stall, None, "nothing is written");
    cluster.propose(leader, 1);
    cluster.ticks(60);
    assert_eq!(cluster.at(leader).last_status.stall, None, "no write has timed out");
    cluster.ticks(15);
    assert_eq!(cluster.at(leader).last_status.stall, Some(raft_node::Stall::OwnLog));
    cluster.at(leader).disk_stopped = false;
    cluster.ticks(2);
    assert_eq!(cluster.at(leader).last_status.stall, None);
}

#[test]
fn stall_is_reported_by_a_leader_while_the_disks_of_a_majority_hang() {
    let (mut cluster, leader) = Cluster::with_leader(3, 0);
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    cluster.at(followers[0]).disk_stopped = true;
    for number in 1..100 {
        cluster.propose(leader, number);
        cluster.tick();
    }
    assert_eq!(cluster.at(leader).last_status.stall, None, "a quorum still writes");
    cluster.at(followers[1]).disk_stopped = true;
    cluster.propose(leader, 100);
    cluster.ticks(75);
    assert_eq!(cluster.at(leader).last_status.stall, Some(raft_node::Stall::Quorum));
    cluster.at(followers[1]).disk_stopped = false;
    cluster.ticks(2);
    assert_eq!(cluster.at(leader).last_status.stall, None);
}
