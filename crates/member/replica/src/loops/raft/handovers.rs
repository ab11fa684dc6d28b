//! Records the cause of each handover in the log and in a metric.

use metrics::Metrics;
use raft_node::{Handover, HandoverCause};
use tracing::warn;
use types::MemberId;

/// Exports the counters while they are still 0, so that a query for their increase sees the first handover.
pub(super) fn export_counters(metrics: &Metrics) {
    use HandoverCause::*;
    for cause in [DiskHangs, SlowDisk, StarvedProcess, SlowLinks, LinkTo(MemberId(0)), NoCommit] {
        metrics.leader_handovers.with(&[label(cause)]);
    }
}

pub(super) fn record(metrics: &Metrics, id: MemberId, handover: Handover) {
    metrics.leader_handovers.with(&[label(handover.cause)]).inc();

    let cure = match handover.cause {
        HandoverCause::DiskHangs => {
            return warn!(
                "local-member-id" = %id,
                "new-leader-member-id" = %handover.to,
                "the disk of this member hangs; transferring the leadership"
            );
        }
        HandoverCause::SlowDisk => {
            return warn!(
                "local-member-id" = %id,
                "new-leader-member-id" = %handover.to,
                "local-sync-ms" = handover.local_ms,
                "new-leader-sync-ms" = handover.successor_ms,
                "the disk of this member is slow; transferring the leadership"
            );
        }
        HandoverCause::StarvedProcess => {
            "this process often waits before it runs; check its CPU limit, and the load of its host"
                .to_owned()
        }
        HandoverCause::SlowLinks => {
            "the links of this member are slow or lose packets; check them with etcdctl doctor".to_owned()
        }
        HandoverCause::LinkTo(other) => {
            format!("the link to member {other} is slow or cut; check it with etcdctl doctor")
        }
        HandoverCause::NoCommit => {
            "heartbeats reach the other members, but log entries do not; check the MTU \
                                    of this member's network"
                .to_owned()
        }
    };
    warn!(
        "local-member-id" = %id,
        "new-leader-member-id" = %handover.to,
        cause = label(handover.cause),
        "local-write-ms" = handover.local_ms,
        "new-leader-write-ms" = handover.successor_ms,
        "steps-down" = handover.steps_down,
        cure,
        "another member would serve clearly better; handing over the leadership"
    );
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
