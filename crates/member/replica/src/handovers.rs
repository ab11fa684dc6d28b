//! Explains why a leader hands over, or why it stays although it knows a better voter.

use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use metrics::Metrics;
use raft_node::{Handover, HandoverCause, Stay, StayReason, Symptom};
use tracing::{info, warn};
use types::{MemberId, Term};

use crate::shared_status::SharedStatus;

/// A process that is paused in at least half of the scheduling periods delays most messages.
const THROTTLED_PERCENT_MIN: u64 = 50;

/// A [`Stay`] in words, for the log and for `etcdctl doctor`.
pub struct StayExplanation {
    pub better_voter: MemberId,
    pub is_about_disk: bool,
    /// The measured times, and the reason why the leader stays.
    pub why: String,
}

impl StayExplanation {
    /// `now_ms` is the time since the process started.
    pub fn new(stay: Stay, now_ms: u64) -> Self {
        let Handover { to, cause, symptom, .. } = stay.rejected;
        let is_about_disk = cause == HandoverCause::SlowDisk;
        let measured = match (cause, symptom) {
            (_, Symptom::Slow { local_ms, successor_ms }) if is_about_disk => {
                format!("a sync takes {local_ms} ms on the leader, and {successor_ms} ms on the other member")
            }
            (_, Symptom::Slow { local_ms, successor_ms }) => {
                format!("a write that takes {local_ms} ms now would take {successor_ms} ms")
            }
            (HandoverCause::LinkTo(other), Symptom::Outage) => {
                format!("the leader does not reach member {other}")
            }
            (_, Symptom::Outage) => "large messages of the leader do not reach a quorum in time".to_owned(),
        };
        let reason = match stay.reason {
            StayReason::OperatorsChoice => {
                "an operator chose the leader, and it has not become clearly worse since".to_owned()
            }
            StayReason::NoClientGains => "the present clients would not gain enough".to_owned(),
            StayReason::UnknownClients => {
                "a voter does not report its clients, for example because it runs etcd".to_owned()
            }
            StayReason::OwnLoad => "the cause may be the load, which another leader would get too".to_owned(),
            StayReason::DisksIgnored => "--slow-disk-handover is false".to_owned(),
            StayReason::Limit { until_ms } => match until_ms.saturating_sub(now_ms).div_ceil(60_000) {
                0 => "the cluster had used up its limit of handovers when this was measured".to_owned(),
                minutes => {
                    format!("the cluster has used up its limit of handovers for the next {minutes} min")
                }
            },
        };
        StayExplanation { better_voter: to, is_about_disk, why: format!("{measured}, but {reason}") }
    }
}

/// The percentage of the recent scheduling periods in which this process reached its CPU limit, if that is
/// often enough to matter.
pub fn cpu_throttled_percent(status: &SharedStatus) -> Option<u64> {
    Some(status.cpu_throttled_percent.load(Relaxed)).filter(|percent| *percent >= THROTTLED_PERCENT_MIN)
}

/// Records the decisions of this member in the log and in a metric.
pub(crate) struct HandoverLog {
    id: MemberId,
    metrics: Arc<Metrics>,
    status: Arc<SharedStatus>,
    /// The causes and the reasons to stay that were logged in the latest term.
    logged: Vec<(Term, HandoverCause, Discriminant<StayReason>)>,
}

impl HandoverLog {
    /// Exports the counters while they are still 0, so that a query for their increase sees the first one.
    pub(crate) fn new(id: MemberId, metrics: Arc<Metrics>, status: Arc<SharedStatus>) -> Self {
        use HandoverCause::*;
        for cause in [DiskHangs, SlowDisk, StarvedProcess, SlowLinks, LinkTo(MemberId(0)), NoCommit] {
            metrics.leader_handovers.with(&[label(cause)]);
        }
        HandoverLog { id, metrics, status, logged: Vec::new() }
    }

    pub(crate) fn record(&self, handover: Handover) {
        // A CPU limit prolongs whatever the process measures, so it looks like a slow disk or slow links.
        let throttled_percent =
            cpu_throttled_percent(&self.status).filter(|_| handover.symptom != Symptom::Outage);
        let cause = if throttled_percent.is_some() { HandoverCause::StarvedProcess } else { handover.cause };
        self.metrics.leader_handovers.with(&[label(cause)]).inc();

        let (local_ms, successor_ms) = match handover.symptom {
            Symptom::Outage => (None, None),
            Symptom::Slow { local_ms, successor_ms } => (Some(local_ms), Some(successor_ms)),
        };
        let cure = match cause {
            HandoverCause::DiskHangs => {
                return warn!(
                    "local-member-id" = %self.id,
                    "new-leader-member-id" = %handover.to,
                    "the disk of this member hangs; transferring the leadership"
                );
            }
            HandoverCause::SlowDisk => {
                return warn!(
                    "local-member-id" = %self.id,
                    "new-leader-member-id" = %handover.to,
                    "local-sync-ms" = local_ms,
                    "new-leader-sync-ms" = successor_ms,
                    "the disk of this member is slow; transferring the leadership"
                );
            }
            HandoverCause::StarvedProcess if throttled_percent.is_some() => {
                "this process keeps reaching the CPU limit of its cgroup; raise that limit".to_owned()
            }
            HandoverCause::StarvedProcess => {
                "this process often waits before it runs; check the load of its host".to_owned()
            }
            HandoverCause::SlowLinks => {
                "round trips to this member are slow; check its network and its host with etcdctl doctor"
                    .to_owned()
            }
            HandoverCause::LinkTo(other) => {
                format!("member {other} does not hear this member; check their link with etcdctl doctor")
            }
            HandoverCause::NoCommit => {
                "heartbeats reach the other members, but large messages do not; check the MTU of this \
                 member's network"
                    .to_owned()
            }
        };
        warn!(
            "local-member-id" = %self.id,
            "new-leader-member-id" = %handover.to,
            cause = label(cause),
            "local-write-ms" = local_ms,
            "new-leader-write-ms" = successor_ms,
            "cpu-throttled-percent" = throttled_percent,
            "steps-down" = handover.steps_down,
            cure,
            "another member would serve clearly better; handing over the leadership"
        );
    }

    /// Logs each reason once per term and cause.
    pub(crate) fn record_stay(&mut self, now_ms: u64, term: Term, stay: Stay) {
        let key = (term, stay.rejected.cause, discriminant(&stay.reason));
        if self.logged.contains(&key) {
            return;
        }
        self.logged.retain(|(logged_in, ..)| *logged_in == term);
        self.logged.push(key);

        let StayExplanation { better_voter, why, .. } = StayExplanation::new(stay, now_ms);
        if matches!(stay.reason, StayReason::Limit { .. }) {
            warn!(
                "local-member-id" = %self.id,
                "better-member-id" = %better_voter,
                reason = why,
                cure = "find the fault with etcdctl doctor; etcdctl move-leader changes the leader now",
                "another member would serve clearly better, but the limit prevents a handover"
            );
        } else {
            info!(
                "local-member-id" = %self.id,
                "better-member-id" = %better_voter,
                reason = why,
                "another member could serve better, but this member remains the leader"
            );
        }
    }
}

fn label(cause: HandoverCause) -> &'static str {
    match cause {
        HandoverCause::DiskHangs => "disk_hangs",
        HandoverCause::SlowDisk => "slow_disk",
        HandoverCause::StarvedProcess => "starved_process",
        HandoverCause::SlowLinks => "slow_links",
        HandoverCause::LinkTo(_) => "one_link",
        HandoverCause::NoCommit => "no_commit",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW_LINKS: Handover = Handover {
        to: MemberId(2),
        cause: HandoverCause::SlowLinks,
        steps_down: false,
        symptom: Symptom::Slow { local_ms: 200, successor_ms: 3 },
    };

    #[test]
    fn stay_at_the_limit_names_the_times_and_the_wait() {
        let stay = Stay { rejected: SLOW_LINKS, reason: StayReason::Limit { until_ms: 600_000 } };
        assert_eq!(
            StayExplanation::new(stay, 90_000).why,
            "a write that takes 200 ms now would take 3 ms, but the cluster has used up its limit of \
             handovers for the next 9 min"
        );
    }

    #[test]
    fn handover_under_a_cpu_limit_is_counted_as_a_starved_process() {
        let log = HandoverLog::new(
            MemberId(1),
            Arc::new(Metrics::new(&settings::Config::default())),
            Arc::default(),
        );
        let count = |label| log.metrics.leader_handovers.with(&[label]).get();
        for (throttled_percent, expected) in [(10, [1, 0]), (90, [1, 1])] {
            log.status.cpu_throttled_percent.store(throttled_percent, Relaxed);
            log.record(SLOW_LINKS);
            assert_eq!([count("slow_links"), count("starved_process")], expected);
        }
    }
}
