//! Decides, during one term of a leader, when it surveys the voters, and whether it hands over or stays.

use std::collections::BTreeMap;

use types::MemberId;

use super::constants::{
    CLIENT_PERIODS, DISK_WRITES, JUMBO_PING_BYTES, LONG_OUTAGE_PERIODS, OUTAGE_SURVEY_PERIODS, PING_BYTES,
    REST_MS, RESTART_PERIODS,
};
use super::limit::Limit;
use super::local::LocalTimes;
use super::probes::{Probe, Prober, Report, Survey};
use super::rule::Results;
use super::samples::{Samples, nth_lowest, percentile};
use super::voters::{Follower, Voters};
use super::{Handover, HandoverCause, HandoverConfig, Replication, Stay, StayReason, Symptom};

/// A handover to a better voter, and the reason against it, if there is one.
struct Verdict {
    handover: Handover,
    reason_to_stay: Option<StayReason>,
}

/// The times in which a quorum responds to the leader. A time is `None` if it was not measured.
#[derive(Clone, Copy, Default)]
struct QuorumTimes {
    heartbeat_ms: Option<u64>,
    write_ms: Option<u64>,
}

/// A survey of slow links that is under way.
struct SlowSurvey {
    ends_ms: u64,
    times_at_start: QuorumTimes,
}

/// The times at which the last survey of slow links has caused no handover.
#[derive(Default)]
struct Surveyed {
    times: QuorumTimes,
    /// Before this moment, only clearly slower times start another survey.
    accepted_until_ms: u64,
}

/// A handover that this leader has begun. As it still leads, the handover has not succeeded yet.
struct Attempt {
    began_ms: u64,
    handover: Handover,
}

/// The best times of a leader since an operator chose it.
#[derive(Default)]
struct OperatorsChoice {
    quorum: QuorumTimes,
    sync_ms: Option<u64>,
}

pub(crate) struct LeaderMonitor {
    id: MemberId,
    config: HandoverConfig,
    since_ms: u64,
    pub voters: Voters,
    /// The latest report of each voter in the present survey.
    pub(super) reports: BTreeMap<MemberId, Report>,
    choice: Option<OperatorsChoice>,
    slow_survey: Option<SlowSurvey>,
    slow_surveys: Limit,
    surveyed: Surveyed,
    outage_survey_until_ms: u64,
    next_request_ms: u64,
    attempt: Option<Attempt>,
    /// Set while a better voter is known.
    pub stay: Option<Stay>,
}

impl LeaderMonitor {
    pub(super) fn new(id: MemberId, config: HandoverConfig, now_ms: u64, is_chosen: bool) -> Self {
        LeaderMonitor {
            id,
            config,
            since_ms: now_ms,
            voters: Voters::new(config, now_ms),
            reports: BTreeMap::new(),
            choice: is_chosen.then(OperatorsChoice::default),
            slow_survey: None,
            slow_surveys: Limit::default(),
            surveyed: Surveyed::default(),
            outage_survey_until_ms: 0,
            next_request_ms: 0,
            attempt: None,
            stay: None,
        }
    }

    /// Returns the handover that is due, and counts it in `limit`.
    pub(super) fn decide(
        &mut self,
        now_ms: u64,
        replication: &Replication<'_>,
        local: &mut LocalTimes,
        prober: &mut Prober,
        limit: &mut Limit,
    ) -> Option<Handover> {
        if self.attempt.is_some() {
            return self.complete_attempt(now_ms, replication);
        }
        if self.voters.has_bulk_traffic(now_ms) {
            // A backup slows down the disk, and would do the same on a successor.
            local.syncs = Default::default();
        }

        let times =
            QuorumTimes { heartbeat_ms: self.voters.heartbeat_ms(now_ms), write_ms: self.voters.write_ms() };
        self.follow_operators_choice(now_ms, times, local);
        self.start_surveys(now_ms, times);
        self.request_reports(now_ms, local, prober);
        self.stay = self.stay.filter(|stay| self.persists(now_ms, stay.rejected.cause, times));
        if replication.status.transferring_to.is_some() {
            return None;
        }

        // A reason to stay in spite of one fault must not hide another fault.
        let verdicts = [
            self.judge_outage(now_ms),
            self.judge_links(now_ms, times, local),
            self.judge_disk(now_ms, local),
        ];
        for Verdict { handover, reason_to_stay } in verdicts.into_iter().flatten() {
            let is_outage = handover.symptom == Symptom::Outage;
            if reason_to_stay.is_none() && limit.admit(now_ms, is_outage) {
                self.attempt = Some(Attempt { began_ms: now_ms, handover });
                self.stay = None;
                self.outage_survey_until_ms = 0;
                local.syncs = Default::default();
                return Some(handover);
            }
            let reason =
                reason_to_stay.unwrap_or(StayReason::Limit { until_ms: limit.allowed_from_ms(is_outage) });
            self.stay = Some(Stay { rejected: handover, reason });
        }
        None
    }

    /// A transfer waits until the successor has the whole log, which a very slow leader may never achieve.
    /// Stepping down then completes the same handover, so the limit does not apply again.
    fn complete_attempt(&mut self, now_ms: u64, replication: &Replication<'_>) -> Option<Handover> {
        let patience_ms = self.config.patience_ms();
        let handover = self.attempt.take_if(|attempt| now_ms - attempt.began_ms >= patience_ms)?.handover;
        let responds = self.voters.followers.get(&handover.to)?.silent_ms(now_ms) < self.config.period_ms;
        let is_overruled = replication.status.transferring_to.is_some_and(|to| to != handover.to);
        // Only a survey shows that the successor can be elected without this member.
        let was_surveyed = handover.cause != HandoverCause::SlowDisk;
        (responds && was_surveyed && !is_overruled).then_some(Handover { steps_down: true, ..handover })
    }

    /// An operator who moves the leadership to a slow member accepts the times that it has at that moment.
    /// When the times improve, the accepted ones are lowered, so that a later slowdown counts as a new fault.
    fn follow_operators_choice(&mut self, now_ms: u64, times: QuorumTimes, local: &LocalTimes) {
        let Some(choice) = &mut self.choice else { return };
        choice.sync_ms = choice.sync_ms.into_iter().chain(local.syncs.latest(1)).min();
        if now_ms - self.since_ms >= self.config.patience_ms() {
            choice.quorum = choice.quorum.lowest(times);
        }
    }

    fn start_surveys(&mut self, now_ms: u64, times: QuorumTimes) {
        let config = self.config;
        let surveyed = if now_ms < self.surveyed.accepted_until_ms {
            self.surveyed.times
        } else {
            QuorumTimes::default()
        };
        let chosen = self.choice.as_ref().map(|choice| choice.quorum).unwrap_or_default();
        let is_slow = self.is_slower(times, surveyed.highest(chosen));

        // While a near follower restarts, the quorum is slow under any leader.
        let restart_ms = config.patience_ms()..RESTART_PERIODS * config.period_ms;
        let may_start = self.slow_survey.is_none()
            && !self.voters.followers.values().any(|it| restart_ms.contains(&it.silent_ms(now_ms)))
            && now_ms - self.since_ms >= config.trigger_ms()
            && !self.voters.has_bulk_traffic(now_ms);
        if is_slow && may_start && self.slow_surveys.admit(now_ms, false) {
            self.slow_survey =
                Some(SlowSurvey { ends_ms: now_ms + config.survey_ms(), times_at_start: times });
        }

        let is_due =
            |lasted_ms: u64, starts: &[u64]| starts.contains(&(lasted_ms % REST_MS / config.period_ms));
        let is_cut = |follower: &Follower| {
            let silent_ms = follower.silent_ms(now_ms);
            is_due(silent_ms, &[LONG_OUTAGE_PERIODS])
                || (is_due(silent_ms, &OUTAGE_SURVEY_PERIODS) && !follower.is_lossy())
        };
        let is_stalled = is_due(self.voters.stalled_ms(now_ms), &OUTAGE_SURVEY_PERIODS);
        if is_stalled || self.voters.followers.values().any(is_cut) {
            self.outage_survey_until_ms = now_ms + 2 * config.patience_ms();
        }
    }

    fn request_reports(&mut self, now_ms: u64, local: &LocalTimes, prober: &mut Prober) {
        if self.slow_survey.is_none() && now_ms >= self.outage_survey_until_ms {
            return self.reports.clear();
        }
        if now_ms >= self.next_request_ms {
            self.next_request_ms = now_ms + self.config.interval_ms();
            let receivers = self.voters.followers.iter().filter(|(_, it)| it.may_understand_surveys());
            let receivers = Vec::from_iter(receivers.map(|(id, _)| *id));

            // A silent voter has usually just stopped. The others ping each other only if it answers.
            let silent =
                Vec::from_iter(receivers.iter().filter(|id| self.is_silent(now_ms, **id)).map(|id| id.0));
            let mut links = self.reports.values().flat_map(|report| &report.links);
            let is_running = links.any(|link| silent.contains(&link.to) && link.best_ms.is_some());
            let is_complete = is_running || self.slow_survey.is_some() || self.is_stalled(now_ms);
            let voters = if is_complete {
                receivers.iter().chain([&self.id]).map(|id| id.0).collect()
            } else {
                silent
            };

            let survey = Survey { voters, padding_bytes: self.padding_bytes(now_ms) };
            prober.continue_survey(now_ms, &survey);
            receivers.into_iter().for_each(|id| prober.send(id, Probe::Survey(survey.clone())));
        }
        self.reports.insert(self.id, prober.report(now_ms, local));
    }

    fn padding_bytes(&self, now_ms: u64) -> u32 {
        if self.is_stalled(now_ms) {
            JUMBO_PING_BYTES
        } else if now_ms < self.outage_survey_until_ms {
            PING_BYTES
        } else {
            // Bandwidth does not matter to a quiet cluster, whose traffic large pings would multiply.
            self.voters.written_per_second(now_ms).min(PING_BYTES.into()) as u32
        }
    }

    fn judge_outage(&self, now_ms: u64) -> Option<Verdict> {
        if now_ms >= self.outage_survey_until_ms {
            return None;
        }
        let results = self.results();
        if let Some(handover) = results.voter_with_quorum() {
            let reason_to_stay = self.has_own_load(now_ms, handover.to).then_some(StayReason::OwnLoad);
            // If heartbeats suffer too, the size of the messages is not the cause.
            let is_lossy = self.voters.followers.values().all(Follower::is_lossy);
            let cause = if is_lossy { HandoverCause::SlowLinks } else { handover.cause };
            let handover = Handover { cause, steps_down: self.is_stalled(now_ms), ..handover };
            return Some(Verdict { handover, reason_to_stay });
        }

        // After a cut of two seconds, TCP can need as long again to resume.
        let is_cut = |follower: &Follower| follower.silent_ms(now_ms) >= 2 * self.config.patience_ms();
        self.voters.followers.iter().filter(|(_, follower)| is_cut(follower)).find_map(|(id, follower)| {
            let was_accepted = self.choice.is_some() && !follower.has_responded;
            Some(Verdict {
                handover: results.voter_that_reaches(*id)?,
                reason_to_stay: was_accepted.then_some(StayReason::OperatorsChoice),
            })
        })
    }

    fn judge_links(&mut self, now_ms: u64, times: QuorumTimes, local: &LocalTimes) -> Option<Verdict> {
        let survey = self.slow_survey.take_if(|survey| now_ms >= survey.ends_ms)?;
        // If the quorum is slower than at the last survey, the survey is repeated soon, because this one may
        // have run at an untypical moment or without clients. Only the lower of the times at its start and
        // its end counts as examined, so a fault that has begun or ended meanwhile can trigger another one.
        let is_new = self.is_slower(survey.times_at_start, self.surveyed.times);
        let rest_ms = if is_new { CLIENT_PERIODS * self.config.period_ms } else { REST_MS };
        self.surveyed =
            Surveyed { times: survey.times_at_start.lowest(times), accepted_until_ms: now_ms + rest_ms };
        self.stay = None;

        let results = self.results();
        let (mut handover, clients_gain) = results.faster_voter()?;
        let round_trip_ms = results.quorum_round_trip_ms(self.id);
        if !self.config.is_clearly_slower(round_trip_ms, local.starved_ms) {
            handover.cause = HandoverCause::StarvedProcess;
        }

        let chosen_ms = self.choice.as_ref().and_then(|choice| choice.quorum.heartbeat_ms);
        let reason_to_stay = if chosen_ms.is_some_and(|ms| !self.config.is_clearly_slower(round_trip_ms, ms))
        {
            Some(StayReason::OperatorsChoice)
        } else if self.has_unknown_clients(now_ms) {
            Some(StayReason::UnknownClients)
        } else if !clients_gain {
            Some(StayReason::NoClientGains)
        } else {
            self.has_own_load(now_ms, handover.to).then_some(StayReason::OwnLoad)
        };
        Some(Verdict { handover, reason_to_stay })
    }

    /// The leader and its followers have written the same entries. A follower's time also includes its link,
    /// so this needs no survey, and works with followers that run etcd.
    fn judge_disk(&self, now_ms: u64, local: &LocalTimes) -> Option<Verdict> {
        if !self.voters.is_busy(now_ms) {
            return None;
        }
        let time_ms = |samples: &Samples, percent| {
            let are_enough = samples.latest(DISK_WRITES).len() == DISK_WRITES;
            percentile(samples.latest(if are_enough { DISK_WRITES } else { 0 }), percent)
        };
        let sync_ms = time_ms(&local.syncs, 10).filter(|ms| *ms >= self.config.margin_ms)?;
        let candidates = self.voters.followers.iter().filter(|(_, follower)| follower.can_lead);
        let times = Vec::from_iter(candidates.filter_map(|(id, it)| Some((time_ms(&it.writes, 75)?, *id))));

        // The successor needs a quorum without this member's disk.
        let quorum_ms = nth_lowest(times.iter().map(|(ms, _)| *ms), self.voters.followers_needed() + 1)?;
        let (successor_ms, to) =
            times.into_iter().min().filter(|_| self.config.is_clearly_slower(sync_ms, quorum_ms))?;

        let chosen_ms = self.choice.as_ref().and_then(|choice| choice.sync_ms);
        let reason_to_stay = if !self.config.compares_disks {
            Some(StayReason::DisksIgnored)
        } else {
            chosen_ms
                .is_some_and(|ms| !self.config.is_clearly_slower(sync_ms, ms))
                .then_some(StayReason::OperatorsChoice)
        };
        let symptom = Symptom::Slow { local_ms: sync_ms, successor_ms };
        Some(Verdict { handover: Handover::new(to, HandoverCause::SlowDisk, symptom), reason_to_stay })
    }

    /// Whether the fault that a survey has found may still be there. The disk is judged anew at every tick.
    fn persists(&self, now_ms: u64, cause: HandoverCause, times: QuorumTimes) -> bool {
        match cause {
            HandoverCause::SlowDisk | HandoverCause::DiskHangs => false,
            HandoverCause::LinkTo(id) => self.is_silent(now_ms, id),
            HandoverCause::NoCommit => {
                self.is_stalled(now_ms) || self.voters.followers.keys().any(|id| self.is_silent(now_ms, *id))
            }
            HandoverCause::SlowLinks | HandoverCause::StarvedProcess => {
                times.heartbeat_ms.max(times.write_ms).is_some_and(|ms| ms >= self.config.margin_ms)
            }
        }
    }

    /// A voter that runs etcd reports neither its links nor its clients.
    fn has_unknown_clients(&self, now_ms: u64) -> bool {
        let has_reported = |id| self.reports.get(id).is_some_and(|report| !report.links.is_empty());
        self.voters.followers.keys().any(|id| !has_reported(id) && !self.is_silent(now_ms, *id))
    }

    fn has_own_load(&self, now_ms: u64, successor: MemberId) -> bool {
        let written = self.voters.written_per_second(now_ms);
        self.voters.has_bulk_traffic(now_ms) || !self.results().can_carry(successor, written)
    }

    fn is_slower(&self, times: QuorumTimes, others: QuorumTimes) -> bool {
        let is_slower = |ms: Option<u64>, other_ms: Option<u64>| {
            self.config.is_clearly_slower(ms.unwrap_or(0), other_ms.unwrap_or(0))
        };
        is_slower(times.heartbeat_ms, others.heartbeat_ms) || is_slower(times.write_ms, others.write_ms)
    }

    fn is_silent(&self, now_ms: u64, id: MemberId) -> bool {
        self.voters.followers.get(&id).is_some_and(|it| it.silent_ms(now_ms) >= self.config.patience_ms())
    }

    fn is_stalled(&self, now_ms: u64) -> bool {
        self.voters.stalled_ms(now_ms) >= self.config.patience_ms()
    }

    fn results(&self) -> Results<'_> {
        let can_lead = |id: &MemberId| self.voters.followers.get(id).is_some_and(|it| it.can_lead);
        let candidates = self.reports.keys().copied().filter(can_lead).collect();
        let voters = self.voters.followers.keys().copied().chain([self.id]).collect();
        Results { config: self.config, leader: self.id, voters, candidates, reports: &self.reports }
    }
}

impl QuorumTimes {
    /// The lower of the measured times of each kind.
    fn lowest(self, other: Self) -> Self {
        let lower = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();
        QuorumTimes {
            heartbeat_ms: lower(self.heartbeat_ms, other.heartbeat_ms),
            write_ms: lower(self.write_ms, other.write_ms),
        }
    }

    /// The higher of the measured times of each kind.
    fn highest(self, other: Self) -> Self {
        QuorumTimes {
            heartbeat_ms: self.heartbeat_ms.max(other.heartbeat_ms),
            write_ms: self.write_ms.max(other.write_ms),
        }
    }
}
