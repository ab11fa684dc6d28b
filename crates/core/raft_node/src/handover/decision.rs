//! The decisions of a leader that knows a better voter.

use types::MemberId;

/// A decision of the leader to give up its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handover {
    pub to: MemberId,
    pub cause: HandoverCause,
    /// Whether the leader steps down without waiting until the successor has its whole log.
    pub steps_down: bool,
    pub symptom: Symptom,
}

/// The effect of the leader's fault on clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// Some clients cannot write at all.
    Outage,
    /// The time of a write under this member, and under the successor. If the cause is a slow disk, these are
    /// the times of a sync.
    Slow { local_ms: u64, successor_ms: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverCause {
    /// The leader's log or store does not respond at all.
    DiskHangs,
    SlowDisk,
    /// Pings to the leader are slow, and its process often has to wait before it runs.
    StarvedProcess,
    /// Pings to the leader are slow for another reason, which is usually its network.
    SlowLinks,
    /// This voter hears no leader, but the successor reaches it.
    LinkTo(MemberId),
    /// Heartbeats reach a quorum, but large messages do not.
    NoCommit,
}

/// A handover that the leader has considered, and the reason against it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stay {
    pub rejected: Handover,
    pub reason: StayReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StayReason {
    /// An operator has chosen the leader, and it has not become clearly worse since.
    OperatorsChoice,
    /// There are hardly any requests, or they arrive where they would not become clearly faster.
    NoClientGains,
    /// A running voter does not report its clients, who may lose more than the others gain.
    UnknownClients,
    /// The leader's own traffic may be what slows it down, and the successor would get the same traffic.
    OwnLoad,
    /// The settings exclude a slow disk as a cause.
    DisksIgnored,
    /// The cluster has handed over too often. The next handover is allowed at this time of the node's clock.
    Limit { until_ms: u64 },
}

impl Handover {
    pub(super) fn new(to: MemberId, cause: HandoverCause, symptom: Symptom) -> Self {
        Handover { to, cause, steps_down: false, symptom }
    }
}
