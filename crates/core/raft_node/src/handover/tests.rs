//! The leader's decisions at their thresholds. The simulator tests them in whole clusters.

use proto::raftpb::Entry;
use types::Index;

use super::constants::{JUMBO_PING_BYTES, RESTART_PERIODS};
use super::probes::{Link, Report, Survey};
use super::*;

const PERIOD_MS: u64 = 1000;
const TICK_MS: u64 = 500;
const FAST_MS: u64 = 5;
const SLOW_MS: u64 = 200;

const LEADER: MemberId = MemberId(1);
const FOLLOWERS: [MemberId; 2] = [MemberId(2), MemberId(3)];
const LEADERSHIP: Leadership = Leadership { term: 2, leader: Some(LEADER), role: Role::Leader };

/// The leader of three voters. At each tick, it sends a heartbeat to each follower, and writes one entry.
struct Leader {
    monitor: HandoverMonitor,
    now_ms: u64,
    last: Index,
    committed: Index,
    /// The round trip to each follower, or `None` if that follower is silent.
    heartbeat_ms: [Option<u64>; 2],
    /// The time until each follower responds to an append.
    write_ms: [u64; 2],
    sync_ms: u64,
    are_appends_rejected: bool,
    /// The report of the first follower during a survey.
    report: Option<Report>,
}

impl Leader {
    fn new() -> Self {
        let config = HandoverConfig { busy_writes_per_second: 1, ..HandoverConfig::new(PERIOD_MS) };
        Leader::with_config(config)
    }

    fn with_config(config: HandoverConfig) -> Self {
        let mut monitor = HandoverMonitor::new(LEADER, config, TICK_MS);
        monitor.leadership_changed(0, LEADERSHIP);
        Leader {
            monitor,
            now_ms: 0,
            last: 1,
            committed: 1,
            heartbeat_ms: [Some(FAST_MS); 2],
            write_ms: [FAST_MS; 2],
            sync_ms: FAST_MS,
            are_appends_rejected: false,
            report: None,
        }
    }

    fn term(&mut self) -> &mut LeaderMonitor {
        self.monitor.leader.as_mut().unwrap()
    }

    fn tick(&mut self) -> Option<Handover> {
        self.now_ms += TICK_MS;
        self.monitor.tick(self.now_ms);
        if let Some(report) = self.report.clone() {
            self.term().reports.insert(FOLLOWERS[0], report);
        }
        let handover = self.decide();
        self.send_heartbeats();
        self.write();
        handover
    }

    fn decide(&mut self) -> Option<Handover> {
        let Leader { last, committed, .. } = *self;
        let status = consensus::Status {
            leadership: LEADERSHIP,
            committed,
            applied: committed,
            persisted: last,
            first: 1,
            last,
            transferring_to: None,
            vote: Some(LEADER),
        };
        let follower = FollowerProgress {
            matched: committed,
            next: last + 1,
            learner: false,
            recently_active: true,
            awaits_snapshot: false,
            is_probed: false,
        };
        let progress = FOLLOWERS.map(|id| (id, follower)).into();
        self.monitor.decide(self.now_ms, &Replication { status, progress: &progress })
    }

    fn send_heartbeats(&mut self) {
        for (id, round_trip_ms) in FOLLOWERS.into_iter().zip(self.heartbeat_ms) {
            let mut heartbeat =
                Message { r#type: MessageType::MsgHeartbeat as i32, to: id.0, ..Message::default() };
            self.monitor.sending(self.now_ms, &mut heartbeat);
            if let Some(round_trip_ms) = round_trip_ms {
                self.receive(round_trip_ms, response(MessageType::MsgHeartbeatResp, id, heartbeat.index));
            }
        }
    }

    fn write(&mut self) {
        self.last += 1;
        let entry = Entry { index: self.last, data: Some("request".into()), ..Entry::default() };
        let append = Append { number: self.last, entries: vec![entry], ..Append::default() };
        self.monitor.appending(self.now_ms, &append);
        self.monitor.local.persisted(self.now_ms + self.sync_ms, append.number);

        for (id, write_ms) in FOLLOWERS.into_iter().zip(self.write_ms) {
            let response = response(MessageType::MsgAppResp, id, self.last);
            self.receive(write_ms, Message { reject: self.are_appends_rejected, ..response });
        }
        if !self.are_appends_rejected {
            self.committed = self.last;
        }
    }

    fn receive(&mut self, delay_ms: u64, message: Message) {
        self.monitor.receiving(self.now_ms + delay_ms, LEADERSHIP.term, &message);
    }

    /// Runs until the first handover, for at most this many periods.
    fn handover_within(&mut self, periods: u64) -> Option<Handover> {
        (0..periods * PERIOD_MS / TICK_MS).find_map(|_| self.tick())
    }

    /// Runs until the leader asks all voters to ping each other, for at most this many periods.
    fn full_survey_within(&mut self, periods: u64) -> Option<Survey> {
        (0..periods * PERIOD_MS / TICK_MS).find_map(|_| {
            assert_eq!(self.tick(), None);
            self.monitor.prober.outbox.drain(..).find_map(|message| match Probe::of(&message) {
                Some(Probe::Survey(survey)) if survey.voters.len() == 3 => Some(survey),
                _ => None,
            })
        })
    }
}

fn response(kind: MessageType, from: MemberId, index: Index) -> Message {
    Message { r#type: kind as i32, from: from.0, term: LEADERSHIP.term, index, ..Message::default() }
}

#[test]
fn slow_disk_causes_a_handover_only_if_the_followers_are_a_fast_quorum_without_it() {
    for (write_ms, successor) in [([FAST_MS + 1, FAST_MS], Some(FOLLOWERS[1])), ([FAST_MS, SLOW_MS], None)] {
        let mut leader = Leader { sync_ms: SLOW_MS, write_ms, ..Leader::new() };
        let symptom = Symptom::Slow { local_ms: SLOW_MS, successor_ms: FAST_MS };
        let expected = successor.map(|to| Handover::new(to, HandoverCause::SlowDisk, symptom));
        assert_eq!(leader.handover_within(30), expected);
    }
}

#[test]
fn reason_to_stay_prevents_a_handover_and_does_not_count_toward_the_limit() {
    let config = HandoverConfig { compares_disks: false, ..Leader::new().monitor.config };
    let mut leader = Leader { sync_ms: SLOW_MS, ..Leader::with_config(config) };

    assert_eq!(leader.handover_within(30), None);
    assert_eq!(leader.term().stay.unwrap().reason, StayReason::DisksIgnored);
    assert_eq!(leader.monitor.limit.recovery_ms(leader.now_ms), 0);
}

#[test]
fn cut_link_causes_a_transfer_after_four_periods_and_a_step_down_if_that_is_stuck() {
    let [reaching, cut] = FOLLOWERS;
    let link = Link { to: cut.0, works: Some(true), hears_no_leader: true, ..Link::default() };
    let report = Some(Report { links: vec![link], ..Report::default() });
    let mut leader = Leader { heartbeat_ms: [Some(FAST_MS), None], report, ..Leader::new() };
    let transfer = Handover::new(reaching, HandoverCause::LinkTo(cut), Symptom::Outage);

    assert_eq!(leader.handover_within(4), None);
    assert_eq!(leader.tick(), Some(transfer));
    assert_eq!(leader.handover_within(1), None);
    assert_eq!(leader.handover_within(1), Some(Handover { steps_down: true, ..transfer }));
}

#[test]
fn stalled_commit_is_surveyed_with_jumbo_pings_and_its_rejections_are_not_timed() {
    let mut leader = Leader::new();
    assert_eq!(leader.full_survey_within(30), None);

    leader.are_appends_rejected = true;
    leader.write_ms = [1; 2];
    assert_eq!(leader.full_survey_within(2), None);
    assert_eq!(leader.full_survey_within(1).unwrap().padding_bytes, JUMBO_PING_BYTES);
    assert_eq!(leader.term().voters.write_ms(), Some(FAST_MS));
}

#[test]
fn slow_quorum_is_not_surveyed_while_a_silent_follower_may_be_restarting() {
    let mut leader = Leader { heartbeat_ms: [Some(SLOW_MS), None], ..Leader::new() };
    assert_eq!(leader.full_survey_within(RESTART_PERIODS), None);
    assert!(leader.full_survey_within(1).is_some());
}

#[test]
fn chosen_leader_accepts_slow_links_until_they_have_been_fast() {
    let mut leader = Leader { heartbeat_ms: [Some(SLOW_MS); 2], ..Leader::new() };
    leader.monitor.transferring(0, LEADER, true);
    assert_eq!(leader.full_survey_within(30), None);

    leader.heartbeat_ms = [Some(FAST_MS); 2];
    assert_eq!(leader.full_survey_within(10), None);
    leader.heartbeat_ms = [Some(SLOW_MS); 2];
    assert!(leader.full_survey_within(10).is_some());
}
