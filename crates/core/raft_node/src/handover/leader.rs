//! Decides, during one term of a leader, when it surveys the voters, and whether it hands over or stays.

use std::collections::BTreeMap;

use types::MemberId;

use super::constants::{
    CLIENT_PERIODS, DISK_WRITES, JUMBO_PING_BYTES, OUTAGE_SURVEY_PERIODS, PING_BYTES, REST_MS,
};
use super::limit::Limit;
use super::local::LocalTimes;
use super::probes::{Probe, Prober, Report, Survey};
use super::rule::Results;
use super::samples::{Samples, nth_lowest, percentile};
use super::voters::{Follower, Voters};
use super::{Handover, HandoverCause, HandoverConfig, Replication, Stay, StayReason};

/// A better voter, and the reason why the leader stays nevertheless, if there is one.
type Verdict = (Handover, Option<StayReason>);

/// The times in which a quorum responds to the leader's heartbeats and to its writes.
type QuorumTimes = [Option<u64>; 2];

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
    /// When the present survey of slow links ends, and the times that have started it.
    slow_survey: Option<(u64, QuorumTimes)>,
    slow_surveys: Limit,
    /// Until when the times are accepted at which the last such survey has caused no handover.
    surveyed: (u64, QuorumTimes),
    outage_survey_until_ms: u64,
    next_request_ms: u64,
    /// The handover that this leader has begun, and when. As it still leads, that has not succeeded yet.
    attempt: Option<(u64, Handover)>,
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
            surveyed: Default::default(),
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

        let times = [self.voters.heartbeat_ms(now_ms), self.voters.write_ms()];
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
        for (handover, reason) in verdicts.into_iter().flatten() {
            let is_outage = handover.times_ms.is_none();
            if reason.is_none() && limit.admit(now_ms, is_outage) {
                (self.attempt, self.stay) = (Some((now_ms, handover)), None);
                (self.outage_survey_until_ms, local.syncs) = Default::default();
                return Some(handover);
            }
            let reason = reason.unwrap_or(StayReason::Limit { until_ms: limit.allowed_from_ms(is_outage) });
            self.stay = Some(Stay { rejected: handover, reason });
        }
        None
    }

    /// A transfer waits until the successor has the whole log, which a very slow leader may never achieve.
    /// Stepping down then completes the same handover, so the limit does not apply again.
    fn complete_attempt(&mut self, now_ms: u64, replication: &Replication<'_>) -> Option<Handover> {
        let patience_ms = self.config.patience_ms();
        let (_, handover) = self.attempt.take_if(|(began_ms, _)| now_ms - *began_ms >= patience_ms)?;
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
            choice.quorum = lowest(choice.quorum, times);
        }
    }

    fn start_surveys(&mut self, now_ms: u64, times: QuorumTimes) {
        let config = self.config;
        let surveyed = if now_ms < self.surveyed.0 { self.surveyed.1 } else { QuorumTimes::default() };
        let chosen = self.choice.as_ref().map(|choice| choice.quorum).unwrap_or_default();
        let is_slow = self.is_slower(times, [0, 1].map(|kind| surveyed[kind].max(chosen[kind])));

        // While a near follower restarts, the quorum is slow under any leader.
        let restart_ms = config.patience_ms()..OUTAGE_SURVEY_PERIODS[2] * config.period_ms;
        let may_start = self.slow_survey.is_none()
            && !self.voters.followers.values().any(|it| restart_ms.contains(&it.silent_ms(now_ms)))
            && now_ms - self.since_ms >= config.trigger_ms()
            && !self.voters.has_bulk_traffic(now_ms);
        if is_slow && may_start && self.slow_surveys.admit(now_ms, false) {
            self.slow_survey = Some((now_ms + config.survey_ms(), times));
        }

        // A follower on a lossy link often falls silent for some seconds. A survey during such a silence
        // could show by chance that another member reaches it. So it does not trigger the first two surveys.
        let is_due =
            |lasted_ms: u64, starts: &[u64]| starts.contains(&(lasted_ms % REST_MS / config.period_ms));
        let is_cut = |follower: &Follower| {
            let silent_ms = follower.silent_ms(now_ms);
            is_due(silent_ms, &OUTAGE_SURVEY_PERIODS[2..])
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
            let reason = self.has_own_load(now_ms, handover.to).then_some(StayReason::OwnLoad);
            // If heartbeats suffer too, the size of the messages is not the cause.
            let is_lossy = self.voters.followers.values().all(Follower::is_lossy);
            let cause = if is_lossy { HandoverCause::SlowLinks } else { handover.cause };
            return Some((Handover { cause, steps_down: self.is_stalled(now_ms), ..handover }, reason));
        }

        // After a cut of two seconds, TCP can need as long again to resume.
        let is_cut = |follower: &Follower| follower.silent_ms(now_ms) >= 2 * self.config.patience_ms();
        self.voters.followers.iter().filter(|(_, follower)| is_cut(follower)).find_map(|(id, follower)| {
            let was_accepted = self.choice.is_some() && !follower.has_responded;
            Some((results.voter_that_reaches(*id)?, was_accepted.then_some(StayReason::OperatorsChoice)))
        })
    }

    fn judge_links(&mut self, now_ms: u64, times: QuorumTimes, local: &LocalTimes) -> Option<Verdict> {
        let (_, first_times) = self.slow_survey.take_if(|(until_ms, _)| now_ms >= *until_ms)?;
        // If the quorum is slower than at the last survey, the survey is repeated soon, because this one may
        // have run at an untypical moment or without clients. Only the lower of the times at its start and
        // its end counts as examined, so a fault that has begun or ended meanwhile can trigger another one.
        let is_new = self.is_slower(first_times, self.surveyed.1);
        let rest_ms = if is_new { CLIENT_PERIODS * self.config.period_ms } else { REST_MS };
        self.surveyed = (now_ms + rest_ms, lowest(first_times, times));
        self.stay = None;

        let results = self.results();
        let (mut handover, clients_gain) = results.faster_voter()?;
        let round_trip_ms = results.quorum_round_trip_ms(self.id);
        if !self.config.is_clearly_slower(round_trip_ms, local.starved_ms) {
            handover.cause = HandoverCause::StarvedProcess;
        }

        let chosen_ms = self.choice.as_ref().and_then(|choice| choice.quorum[0]);
        let reason = if chosen_ms.is_some_and(|ms| !self.config.is_clearly_slower(round_trip_ms, ms)) {
            Some(StayReason::OperatorsChoice)
        } else if self.has_unknown_clients(now_ms) {
            Some(StayReason::UnknownClients)
        } else if !clients_gain {
            Some(StayReason::NoClientGains)
        } else {
            self.has_own_load(now_ms, handover.to).then_some(StayReason::OwnLoad)
        };
        Some((handover, reason))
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
        let (its_ms, to) =
            times.into_iter().min().filter(|_| self.config.is_clearly_slower(sync_ms, quorum_ms))?;

        let chosen_ms = self.choice.as_ref().and_then(|choice| choice.sync_ms);
        let reason = if !self.config.compares_disks {
            Some(StayReason::DisksIgnored)
        } else {
            chosen_ms
                .is_some_and(|ms| !self.config.is_clearly_slower(sync_ms, ms))
                .then_some(StayReason::OperatorsChoice)
        };
        Some((Handover::new(to, HandoverCause::SlowDisk, Some((sync_ms, its_ms))), reason))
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
                times.iter().flatten().any(|ms| *ms >= self.config.margin_ms)
            }
        }
    }

    /// A voter that runs etcd or a release before 0.11.0 reports neither its links nor its clients.
    fn has_unknown_clients(&self, now_ms: u64) -> bool {
        let has_reported = |id| self.reports.get(id).is_some_and(|report| !report.links.is_empty());
        self.voters.followers.keys().any(|id| !has_reported(id) && !self.is_silent(now_ms, *id))
    }

    fn has_own_load(&self, now_ms: u64, successor: MemberId) -> bool {
        let written = self.voters.written_per_second(now_ms);
        self.voters.has_bulk_traffic(now_ms) || !self.results().can_carry(successor, written)
    }

    fn is_slower(&self, times: QuorumTimes, others: QuorumTimes) -> bool {
        [0, 1]
            .iter()
            .any(|kind| self.config.is_clearly_slower(times[*kind].unwrap_or(0), others[*kind].unwrap_or(0)))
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

fn lowest(a: QuorumTimes, b: QuorumTimes) -> QuorumTimes {
    [0, 1].map(|kind| a[kind].into_iter().chain(b[kind]).min())
}
