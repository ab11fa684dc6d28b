//! Decides, during one term of a leader, when it asks for reports, when it compares itself with the other
//! voters, and how it hands over.

use types::MemberId;

use super::limit::HandoverLimit;
use super::local::LocalTimes;
use super::probes::Probe;
use super::rule::{self, Facts, Successor, UNREACHABLE_MS, WriteTimes, is_clearly_slower};
use super::verdicts::Verdicts;
use super::voters::Voters;
use super::{Handover, HandoverCause, HandoverConfig, Replication};

/// A survey goes on for this many periods after the last bad figure, because faults like packet loss do not
/// show in every comparison.
const SURVEY_PERIODS: u64 = 2;
/// A survey that has found no better voter for this many periods is paused. A cluster with distant members or
/// a dead one would otherwise probe all the time. This time is longer than the time that a report covers, so
/// that the results of an earlier fault have expired.
const FRUITLESS_PERIODS: u64 = 10;
/// The length of that pause. It ends early if the leader's figures change clearly.
const PAUSE_PERIODS: u64 = 30;
/// After an operator's choice, the leader's times are recorded after this many intervals. That is more than a
/// period, so that the times include a link that was already cut.
const RECORDING_INTERVALS: u64 = 6;
/// A transfer counts as failed after this many periods. Raft abandons it after an election timeout too, but
/// counts that in ticks, of which a starved process has few.
const RETRY_PERIODS: u64 = 2;
/// A failed transfer is forgotten after this many periods. A later handover then has another cause.
const ATTEMPT_PERIODS: u64 = 10;

/// Decides when the leader asks for reports.
#[derive(Default)]
struct Surveying {
    until_ms: u64,
    /// When the survey began, last found a better voter, or last saw the leader's times change clearly.
    fruitless_since_ms: u64,
    /// The leader's times at that moment.
    times: WriteTimes,
}

/// The leader's write times just after an operator chose it.
struct OperatorsChoice {
    recording_until_ms: u64,
    times: WriteTimes,
}

impl OperatorsChoice {
    /// Stops excusing an unreachable member once it is back. It was probably only restarted, because that is
    /// the usual reason for moving the leadership.
    fn forget_ended_outages(&mut self, present: &WriteTimes) {
        let mut nearer_ms = 0;
        for (accepted_ms, present_ms) in self.times.iter_mut().zip(present) {
            if *accepted_ms >= UNREACHABLE_MS && *present_ms < UNREACHABLE_MS {
                *accepted_ms = nearer_ms;
            }
            nearer_ms = *accepted_ms;
        }
    }
}

pub(super) struct LeaderMonitor {
    config: HandoverConfig,
    pub voters: Voters,
    verdicts: Verdicts,
    surveying: Surveying,
    choice: Option<OperatorsChoice>,
    next_comparison_ms: u64,
    /// When this leader last began a handover. As it still leads, that handover has not succeeded yet.
    attempted_ms: Option<u64>,
}

impl LeaderMonitor {
    pub(super) fn new(config: HandoverConfig, now_ms: u64) -> Self {
        LeaderMonitor {
            config,
            voters: Voters::new(config),
            verdicts: Verdicts::new(config.period_ms),
            surveying: Surveying::default(),
            choice: None,
            next_comparison_ms: now_ms + config.interval_ms(),
            attempted_ms: None,
        }
    }

    pub(super) fn accept_operators_choice(&mut self, now_ms: u64) {
        let recording_until_ms = now_ms + RECORDING_INTERVALS * self.config.interval_ms();
        self.choice = Some(OperatorsChoice { recording_until_ms, times: Vec::new() });
        self.verdicts.clear();
        self.attempted_ms = None;
    }

    pub(super) fn is_comparison_due(&self, now_ms: u64) -> bool {
        now_ms >= self.next_comparison_ms
    }

    /// Compares the leader with the other voters, records the verdict, and asks for reports if necessary.
    pub(super) fn compare(
        &mut self,
        now_ms: u64,
        own: MemberId,
        local: &LocalTimes,
        outbox: &mut Vec<(MemberId, Probe)>,
    ) {
        self.next_comparison_ms = now_ms + self.config.interval_ms();
        let starved_ms = local.starved_ms();
        let facts = self.voters.facts(now_ms, own, local.disk_ms(now_ms), starved_ms);

        let times = steady_times(facts.clone(), self.config);
        let mut successors = Vec::new();
        match &mut self.choice {
            Some(choice) if now_ms < choice.recording_until_ms => {
                // The operator has accepted only what is slow about this member itself. So the recorded times
                // leave out the followers' disks and occasional slow syncs, which would otherwise hide a
                // later fault.
                let mut chosen = self.voters.facts(now_ms, own, local.best_disk_ms(), starved_ms);
                chosen.followers.values_mut().for_each(|follower| follower.disk_ms = 0);
                choice.times = steady_times(chosen, self.config);
            }
            choice => {
                if let Some(choice) = choice {
                    choice.forget_ended_outages(&times);
                }
                let accepted = choice.as_ref().map(|choice| choice.times.as_slice());
                successors = rule::successors(&facts, accepted, self.config);
            }
        }

        // Without a recent write, the disk's time is outdated. So a comparison that blames the disk counts
        // neither for nor against a handover.
        let is_for_disk = |successor: &Successor| successor.cause == HandoverCause::SlowDisk;
        let is_outdated = successors.iter().any(is_for_disk) && !local.has_written(now_ms);
        successors.retain(|it| !is_for_disk(it) || self.config.compares_disks && !is_outdated);

        // Neither does one that has ignored most figures because of a large read. Otherwise a client that
        // repeats such reads would hide every fault.
        let is_inconclusive = successors.is_empty() && self.voters.is_serving_much_data(now_ms);

        let needs_reports = self.update_survey(now_ms, times, facts.ideal_ms(), !successors.is_empty());
        if is_inconclusive {
            // Even this comparison would have shown a cut link. Separate short cuts must not add up.
            self.verdicts.forget_outages();
        } else if !is_outdated {
            self.verdicts.push(now_ms, successors);
        }
        if needs_reports {
            let (survey, receivers) = self.voters.survey(own);
            outbox.extend(receivers.into_iter().map(|id| (id, Probe::Survey(survey.clone()))));
        }
    }

    /// Returns whether the leader needs reports now.
    fn update_survey(&mut self, now_ms: u64, times: WriteTimes, ideal_ms: u64, has_successor: bool) -> bool {
        // Half of the margin is enough to ask for reports, because the reports may show more than the leader
        // can see.
        let is_slower = |ms, other_ms| is_clearly_slower(ms, other_ms, self.config.margin_ms / 2);
        let looks_bad = times.iter().any(|ms| is_slower(*ms, ideal_ms));

        let (survey, period_ms) = (&mut self.surveying, self.config.period_ms);
        let has_changed =
            times.iter().zip(&survey.times).any(|(a, b)| is_slower(*a, *b) || is_slower(*b, *a));
        let has_paused =
            now_ms - survey.fruitless_since_ms >= (FRUITLESS_PERIODS + PAUSE_PERIODS) * period_ms;
        if now_ms >= survey.until_ms || has_successor || has_changed || has_paused {
            survey.fruitless_since_ms = now_ms;
            survey.times = times;
        }
        if looks_bad || has_successor {
            survey.until_ms = now_ms + SURVEY_PERIODS * period_ms;
        }
        now_ms < survey.until_ms && now_ms - survey.fruitless_since_ms < FRUITLESS_PERIODS * period_ms
    }

    /// Returns the handover that the comparison at `now_ms` completes, and counts it in `limit`.
    pub(super) fn decide(
        &mut self,
        now_ms: u64,
        replication: &Replication<'_>,
        limit: &mut HandoverLimit,
    ) -> Option<Handover> {
        self.attempted_ms.take_if(|began_ms| now_ms - *began_ms >= ATTEMPT_PERIODS * self.config.period_ms);
        let is_waiting = match self.attempted_ms {
            Some(began_ms) => now_ms - began_ms < RETRY_PERIODS * self.config.period_ms,
            None => replication.status.transferring_to.is_some(),
        };
        if is_waiting {
            return None;
        }

        // A transfer waits until the successor has the whole log, which a very slow leader may never achieve.
        // Stepping down then completes the same handover, so the limit does not apply again.
        let has_attempted = self.attempted_ms.is_some();
        let completes_attempt = |successor: &Successor| has_attempted && successor.has_own_quorum;
        let is_stalled = self.voters.is_commit_stalled(now_ms);
        let successor = *self.verdicts.current(now_ms).iter().find(|successor| {
            let is_outage = self.verdicts.ends_outage(now_ms, successor);
            let has_committed = replication.progress[&successor.id].matched >= replication.status.committed;
            let can_take_over = has_committed
                && self.voters.is_responding(now_ms, successor.id)
                && (successor.has_own_quorum || !is_stalled);
            can_take_over
                && (is_outage || self.verdicts.is_lasting(now_ms, successor.id))
                && (completes_attempt(successor) || limit.allows(now_ms, is_outage))
        })?;

        self.attempted_ms = Some(now_ms);
        if !completes_attempt(&successor) {
            limit.count(now_ms);
        }
        if !successor.has_own_quorum {
            // Every further attempt would be another transfer, and would hold up the writes again.
            self.verdicts.clear();
        }
        let steps_down = is_stalled || completes_attempt(&successor);
        let Successor { id: to, cause, local_ms, successor_ms, .. } = successor;
        let cause =
            if is_stalled && cause == HandoverCause::SlowLinks { HandoverCause::NoCommit } else { cause };
        Some(Handover { to, cause, steps_down, local_ms, successor_ms })
    }
}

/// The leader's usual write times, in a form that stays the same while a link remains cut.
fn steady_times(mut facts: Facts, config: HandoverConfig) -> WriteTimes {
    for follower in facts.followers.values_mut() {
        if follower.stopped_ms >= config.period_ms {
            follower.usual_ms = UNREACHABLE_MS;
        }
    }
    facts.leader_times(|follower| follower.usual_ms)
}
