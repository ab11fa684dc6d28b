//! Who leads, and whether writes succeed, while a member works badly. All times are virtual.

use super::*;
use crate::impairment::Impairment::*;

/// Member 1 is the faulty one, so this client uses a healthy member.
const CLIENT: Writer = Writer { host: 2, value_bytes: 3000, pause_ms: 200 };
const PATRONI: Writer = Writer { host: 2, value_bytes: 200, pause_ms: 3000 };

/// Checks that member 1 loses its leadership within 15 seconds, and that writes never stop for more than 6.
fn assert_leader_is_replaced(members: u64, writer: Writer, impairment: Impairment, links: Links) {
    let case = format!("{impairment:?} on {links:?} of {members} members");
    let mut scenario = Scenario::new(members, members);
    scenario.impair(1, impairment, links);

    let during = scenario.run(&[writer], 15_000);
    assert!(scenario.leader().is_some_and(|leader| leader != 1), "{case}: the leader stays");
    assert!(during.gap_ms <= 6000, "{case}: {during:?}");

    let leader = scenario.leader();
    let after = scenario.run(&[writer], 5000);
    assert!(after.failed == 0 && after.gap_ms < 60, "{case}: {after:?}");
    assert_eq!(scenario.leader(), leader, "{case}");
    scenario.finish();
}

/// Checks that member 1 still leads after `disturb`, and 20 seconds of writes.
fn assert_leader_stays(case: &str, writers: &[Writer], disturb: impl FnOnce(&mut Scenario)) {
    let mut scenario = Scenario::new(1, 3);
    disturb(&mut scenario);
    scenario.run(writers, 20_000);
    assert_eq!((scenario.handovers(), scenario.leader()), (0, Some(1)), "{case}");
    scenario.finish();
}

#[test]
fn slow_leader_hands_over() {
    let impairments = [Delay(15), Delay(450), Loss(15), Bandwidth(400), Mtu(1400), Starved(20), Starved(3)];
    for impairment in impairments.into_iter().chain([Disk(100)]) {
        assert_leader_is_replaced(3, CLIENT, impairment, Links::All);
    }
}

#[test]
fn slow_leader_hands_over_if_one_direction_is_impaired() {
    for links in [Links::Outgoing, Links::Incoming] {
        for impairment in [Delay(100), Bandwidth(200), Mtu(1400)] {
            assert_leader_is_replaced(3, CLIENT, impairment, links);
        }
    }
}

#[test]
fn slow_leader_hands_over_if_one_link_is_impaired() {
    for impairment in [Cut, Delay(100), Mtu(1400)] {
        assert_leader_is_replaced(3, CLIENT, impairment, Links::With(2));
    }
}

#[test]
fn slow_leader_of_five_hands_over() {
    assert_leader_is_replaced(5, CLIENT, Delay(50), Links::All);
    assert_leader_is_replaced(5, CLIENT, Cut, Links::With(2));
}

#[test]
fn slow_leader_hands_over_with_few_small_writes() {
    for impairment in [Delay(150), Starved(3), Disk(100)] {
        assert_leader_is_replaced(3, PATRONI, impairment, Links::All);
    }
}

#[test]
fn slow_leader_hands_over_with_values_that_are_larger_than_a_ping() {
    let writer = Writer { value_bytes: 100_000, ..CLIENT };
    assert_leader_is_replaced(3, writer, Bandwidth(2000), Links::Outgoing);
}

#[test]
fn slow_leader_hands_over_although_a_client_repeats_a_large_list() {
    for (bytes, interval_ms) in [(600 << 10, 1000), (1500 << 10, 1000), (10 << 20, 5000)] {
        for impairment in [Delay(100), Disk(100)] {
            let mut scenario = Scenario::new(1, 3);
            scenario.impair(1, impairment, Links::All);
            for _ in 0..15_000 / interval_ms {
                scenario.serve_large_read(1, bytes);
                scenario.run(&[CLIENT], interval_ms);
            }
            assert_eq!(scenario.handovers(), 1, "{impairment:?} with lists of {bytes} bytes");
        }
    }
}

#[test]
fn leader_that_cannot_commit_steps_down_and_is_not_elected_again() {
    for seed in 0..5 {
        let mut scenario = Scenario::new(seed, 3);
        scenario.impair(1, Mtu(1400), Links::All);
        let writers = [Writer { host: 1, ..CLIENT }, Writer { value_bytes: 10, ..CLIENT }];
        scenario.run(&writers, 6000);
        assert_eq!(scenario.cluster.counts.stepped_down, 1, "seed {seed}");
        assert!(scenario.leader().is_some_and(|leader| leader != 1), "seed {seed}");
        assert!(scenario.run(&[CLIENT], 2000).gap_ms < 60, "seed {seed}");
        scenario.finish();
    }
}

/// The successor's acknowledgement takes longer than the election timeout, so no transfer can finish.
#[test]
fn slow_leader_steps_down_if_its_transfer_does_not_finish() {
    let mut scenario = Scenario::new(1, 3);
    // The delay grows in steps, because a sudden gap between heartbeats would cause an election.
    for delay_ms in [300, 600, 900] {
        scenario.impair(1, Delay(delay_ms), Links::All);
        scenario.run(&[], 1000);
    }
    let writers = Vec::from_iter((0..10).map(|n| Writer { host: 1, value_bytes: 10, pause_ms: 150 * n }));
    scenario.run(&writers, 12_000);
    assert_eq!(scenario.cluster.counts.stepped_down, 1);
    assert!(scenario.leader().is_some_and(|leader| leader != 1));
    scenario.finish();
}

#[test]
fn failed_transfer_does_not_make_the_leader_step_down_at_a_later_fault() {
    let mut scenario = Scenario::new(1, 3);
    for delay_ms in [300, 600, 900] {
        scenario.impair(1, Delay(delay_ms), Links::All);
        scenario.run(&[], 1000);
    }
    let writers = Vec::from_iter((0..10).map(|n| Writer { host: 1, value_bytes: 10, pause_ms: 150 * n }));
    for _ in 0..100 {
        if scenario.handovers() == 0 {
            scenario.run(&writers, 100);
        }
    }
    // The fault ends too late for this transfer. Large reads hide what is left of it, so the leader stays.
    scenario.serve_large_read(1, u64::MAX);
    scenario.run(&writers, 1200);
    scenario.heal();
    scenario.run(&[], 1000);
    scenario.serve_large_read(1, u64::MAX);
    scenario.run(&[CLIENT], 20_000);
    assert_eq!((scenario.handovers(), scenario.leader()), (1, Some(1)));

    scenario.impair(1, Delay(100), Links::All);
    scenario.run(&[CLIENT], 15_000);
    assert_eq!((scenario.handovers(), scenario.cluster.counts.stepped_down), (2, 0));
    scenario.finish();
}

#[test]
fn leader_that_cannot_commit_stays_if_the_others_cannot_either() {
    let writers = [Writer { host: 1, ..CLIENT }];
    assert_leader_stays("all links lose large messages", &writers, |scenario| {
        (1..=3).for_each(|id| scenario.impair(id, Mtu(1400), Links::All));
    });
    assert_leader_stays("the other disks hang", &writers, |scenario| {
        (2..=3).for_each(|id| scenario.impair(id, Disk(10_000), Links::All));
    });
    assert_leader_stays("the others do not reach each other", &writers, |scenario| {
        scenario.impair(1, Mtu(1400), Links::All);
        scenario.impair(2, Cut, Links::With(3));
    });
}

/// A member times only some of its appends. These disks hang in the append that follows a timed one.
#[test]
fn leader_stays_if_the_other_disks_hang_just_after_a_write() {
    let once = [Writer { host: 1, value_bytes: 10, pause_ms: 60_000 }];
    assert_leader_stays("hanging disks", &once, |scenario| {
        scenario.run(&once, 20);
        (2..=3).for_each(|id| scenario.impair(id, Disk(25_000), Links::All));
    });
}

#[test]
fn leader_stays_if_all_members_are_equally_slow() {
    for impairment in [Delay(30), Delay(300), Loss(3), Bandwidth(200), Disk(100), Disk(700), Disk(1500)] {
        assert_leader_stays(&format!("{impairment:?}"), &[CLIENT], |scenario| {
            (1..=3).for_each(|id| scenario.impair(id, impairment, Links::All));
        });
    }
}

#[test]
fn leader_stays_if_clients_overload_every_member() {
    for (clients, value_bytes, kbit) in [(9, 10_000, 1000), (1, 100_000, 2000), (9, 100_000, 4000)] {
        let writers =
            Vec::from_iter((0..clients).map(|n| Writer { host: n % 3 + 1, value_bytes, pause_ms: 0 }));
        assert_leader_stays(&format!("{clients} clients write {value_bytes} bytes"), &writers, |scenario| {
            (1..=3).for_each(|id| scenario.impair(id, Bandwidth(kbit), Links::All));
        });
    }
}

#[test]
fn leader_stays_if_a_follower_is_slow() {
    let writers = [CLIENT, Writer { host: 3, ..CLIENT }];
    let impairments =
        [Delay(450), Loss(5), Loss(40), Bandwidth(100), Mtu(1400), Starved(20), Disk(1000), Cut];
    for impairment in impairments {
        assert_leader_stays(&format!("{impairment:?}"), &writers, |it| it.impair(3, impairment, Links::All));
    }
    for links in [Links::Outgoing, Links::Incoming] {
        assert_leader_stays(&format!("{links:?}"), &writers, |it| it.impair(3, Mtu(1400), links));
    }
}

#[test]
fn leader_stays_if_a_follower_restarts() {
    assert_leader_stays("restart", &[CLIENT], |scenario| {
        scenario.kill(3);
        scenario.run(&[CLIENT], 6000);
        scenario.heal();
    });
}

#[test]
fn leader_stays_while_a_follower_receives_a_snapshot() {
    let mut scenario = Scenario::with_plan(1, 3, |plan| (plan.snapshot_count, plan.catch_up) = (10, 5));
    scenario.kill(3);
    scenario.run(&[CLIENT], 6000);
    scenario.heal();
    scenario.impair(3, Bandwidth(100), Links::All);
    scenario.run(&[CLIENT], 20_000);
    assert!(scenario.cluster.counts.raft_snapshots > 0);
    assert_eq!((scenario.handovers(), scenario.leader()), (0, Some(1)));
    scenario.finish();
}

#[test]
fn leader_stays_through_short_cuts_while_it_serves_large_reads() {
    let mut scenario = Scenario::new(1, 3);
    for second in 0..60 {
        match second % 10 {
            0 => scenario.impair(1, Cut, Links::With(3)),
            2 => scenario.heal(),
            _ => {}
        }
        scenario.serve_large_read(1, 10 << 20);
        scenario.run(&[CLIENT], 1000);
    }
    assert_eq!((scenario.handovers(), scenario.leader()), (0, Some(1)));
    scenario.finish();
}

/// The backup or list occupies the leader's link or disk, and would do the same to a successor.
#[test]
fn leader_stays_while_it_serves_large_reads() {
    for (impairment, links) in [(Delay(100), Links::Outgoing), (Disk(100), Links::All)] {
        let mut scenario = Scenario::new(1, 3);
        scenario.impair(1, impairment, links);
        for _ in 0..20 {
            scenario.serve_large_read(1, 10 << 20);
            scenario.run(&[CLIENT], 1000);
        }
        assert_eq!((scenario.handovers(), scenario.leader()), (0, Some(1)), "{impairment:?}");

        scenario.run(&[CLIENT], 15_000);
        assert_eq!(scenario.handovers(), 1, "{impairment:?} remains after the reads");
        scenario.finish();
    }
}

#[test]
fn leader_stays_if_the_fault_lasts_two_seconds() {
    let faults = [Delay(450), Bandwidth(200), Starved(3), Disk(500)].map(|it| (it, Links::All));
    for (impairment, links) in faults.into_iter().chain([(Cut, Links::With(2))]) {
        assert_leader_stays(&format!("{impairment:?}"), &[CLIENT], |scenario| {
            scenario.impair(1, impairment, links);
            scenario.run(&[CLIENT], 2000);
            scenario.heal();
        });
    }
}

#[test]
fn leader_that_an_operator_chose_stays_until_it_is_clearly_worse() {
    for (impairment, links) in [(Delay(30), Links::All), (Disk(60), Links::All), (Cut, Links::With(2))] {
        let mut scenario = Scenario::new(1, 3);
        scenario.move_leader(3);
        scenario.impair(1, impairment, links);
        scenario.run(&[CLIENT], 2000);
        scenario.move_leader(1);
        scenario.run(&[Writer { host: 3, ..CLIENT }], 20_000);
        assert_eq!((scenario.handovers(), scenario.leader()), (0, Some(1)), "{impairment:?}");

        scenario.impair(1, Delay(300), Links::All);
        scenario.run(&[CLIENT], 15_000);
        assert_eq!(scenario.handovers(), 1, "{impairment:?}");
        scenario.finish();
    }
}

#[test]
fn slow_syncs_at_an_operators_choice_do_not_excuse_a_later_fault() {
    for impairment in [Delay(50), Disk(100)] {
        let mut scenario = Scenario::new(1, 3);
        scenario.move_leader(3);
        scenario.run(&[CLIENT], 500);
        (2..=3).for_each(|id| scenario.impair(id, Disk(100), Links::All));
        scenario.move_leader(1);
        scenario.run(&[], 2000);
        scenario.heal();

        scenario.impair(1, impairment, Links::All);
        scenario.run(&[CLIENT], 15_000);
        assert_eq!(scenario.handovers(), 1, "{impairment:?}");
    }
}

#[test]
fn member_that_is_down_at_an_operators_choice_does_not_excuse_a_later_fault() {
    for impairment in [Cut, Delay(100)] {
        let mut scenario = Scenario::new(1, 3);
        scenario.move_leader(3);
        scenario.kill(2);
        scenario.move_leader(1);
        scenario.run(&[], 3000);
        scenario.heal();
        scenario.run(&[CLIENT], 3000);

        scenario.impair(1, impairment, Links::With(2));
        scenario.run(&[CLIENT], 15_000);
        assert_eq!((scenario.handovers(), scenario.leader()), (1, Some(3)), "{impairment:?}");
    }
}

#[test]
fn handovers_are_limited_for_the_whole_cluster() {
    let mut scenario = Scenario::new(1, 3);
    let mut impair_leader = |impairment, links: fn(u64) -> Links| {
        let leader = scenario.leader().unwrap();
        scenario.impair(leader, impairment, links(leader));
        scenario.run(&[], 12_000);
        scenario.heal();
        scenario.run(&[], 2000);
        scenario.handovers()
    };
    assert_eq!([(); 4].map(|()| impair_leader(Delay(100), |_| Links::All)), [1, 2, 3, 3]);
    assert_eq!(impair_leader(Cut, |leader| Links::With(leader % 3 + 1)), 4, "an outage still counts");
}

#[test]
fn handovers_for_briefly_hanging_disks_are_limited_too() {
    let mut scenario = Scenario::new(1, 3);
    let mut hang_leaders_disk = |delay_ms| {
        scenario.impair(scenario.leader().unwrap(), Disk(delay_ms), Links::All);
        scenario.run(&[Writer { pause_ms: 60_000, ..CLIENT }], delay_ms);
        scenario.heal();
        scenario.run(&[CLIENT], 2 * delay_ms);
        scenario.handovers()
    };
    assert_eq!([1500; 8].map(&mut hang_leaders_disk), [1, 2, 3, 4, 5, 6, 6, 6]);
    assert_eq!(hang_leaders_disk(9000), 7, "a disk that stays silent always counts");
}

#[test]
fn idle_cluster_sends_only_heartbeats() {
    let heartbeats_and_responses = 10 * 2 * 2;
    let mut scenario = Scenario::new(1, 3);
    let messages_in_ten_seconds = |scenario: &mut Scenario| {
        let before = scenario.messages();
        scenario.run(&[], 10_000);
        scenario.messages() - before
    };
    assert_eq!(messages_in_ten_seconds(&mut scenario), 10 * heartbeats_and_responses);

    // Distant members are surveyed once, and then left alone.
    (1..=3).for_each(|id| scenario.impair(id, Delay(30), Links::All));
    assert!(messages_in_ten_seconds(&mut scenario) > 11 * heartbeats_and_responses);
    scenario.run(&[], 4000);
    assert_eq!(messages_in_ten_seconds(&mut scenario), 10 * heartbeats_and_responses);
}
