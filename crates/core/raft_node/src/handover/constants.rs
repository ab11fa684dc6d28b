//! The settings and thresholds of the handover. docs/internals/handover.md explains the rule.

/// A time is *clearly slower* than another if it is this multiple of it, and exceeds it by the margin.
/// With equal links, a follower's clients already wait twice as long as the leader's.
pub(super) const SLOW_FACTOR: u64 = 3;
/// Smaller differences are common between healthy members, and hardly matter to clients.
const MARGIN_MS: u64 = 20;
/// Without this minimum, a short election timeout would turn every brief delay into a handover.
const PERIOD_MIN_MS: u64 = 1000;

/// A disk is judged by this many timed writes. A shared disk often has several slow syncs in a row, but
/// hardly nine tenths of these.
pub(super) const DISK_WRITES: usize = 30;
/// Below this rate, clients gain little from a leader with a faster disk. The followers commit without the
/// leader's disk, and the clients of the slow member wait for that disk in any role. With syncs of 300 ms at
/// the leader, a handover makes the other members' writes 1.4 times as fast at 1,800 writes per second, and
/// 3.3 times at 4,300.
const BUSY_WRITES_PER_SECOND: u64 = 3000;
/// A survey of slow links starts if most of this many timed writes were slow, or most heartbeats of as many
/// intervals. So a fault of two seconds starts none.
pub(super) const TRIGGER_SAMPLES: usize = 8;
/// A survey of slow links lasts for this many pings, and a link needs three quarters of them to be judged.
/// A fault therefore has to last for more than five seconds of the survey.
pub(super) const SURVEY_PINGS: usize = 16;
/// A link works if this many pings in a row were answered, and is broken if as many were not. One ping may
/// be lost by chance, and a lease of ten seconds leaves no time for many.
pub(super) const OUTAGE_PINGS: usize = 3;
/// A member counts as silent, and a commit or a transfer as stuck, after this many periods. By then, a
/// follower that hears no leader has noticed that.
const PATIENCE_PERIODS: u64 = 2;
/// An outage is surveyed when it has lasted for these numbers of periods. They repeat after [`REST_MS`].
/// The first survey saves the leases, and a member that stays down causes few.
pub(super) const OUTAGE_SURVEY_PERIODS: [u64; 3] = [PATIENCE_PERIODS, 10, LONG_OUTAGE_PERIODS];
/// A lossy link often falls silent for some seconds. A survey during such a silence could show by chance that
/// another member reaches the follower. So its silence is surveyed only after this many periods.
pub(super) const LONG_OUTAGE_PERIODS: u64 = 60;
/// A follower that has been silent for fewer periods than this may only be restarting.
pub(super) const RESTART_PERIODS: u64 = 60;
/// A round trip that takes this much longer than the quickest has probably lost a packet, which TCP sends
/// again after 200 ms.
pub(super) const RETRANSMISSION_MS: u64 = 150;

/// A ping of this size does not fit into one packet of a usual network, so it reveals a wrong MTU and a
/// narrow link.
pub(super) const PING_BYTES: u32 = 1600;
/// A ping of this size does not fit into a jumbo frame either. It is used while entries are not committed.
pub(super) const JUMBO_PING_BYTES: u32 = 10 << 10;
/// From this rate of written and served bytes on, the leader may slow down its link or disk by itself.
pub(super) const BULK_BYTES_PER_SECOND: u64 = 4 << 20;
/// The requests of clients are counted over this many periods. Patroni sends one every ten seconds.
pub(super) const CLIENT_PERIODS: u64 = 60;
/// Fewer requests are no evidence of where the clients are. An operator's single command must not move the
/// leader.
pub(super) const REQUESTS_MIN: u64 = 5;

/// In the long run, there is at most one handover and one survey of slow links in this time. So a lease of an
/// hour is extended only a few times, and surveys add less than a tenth to the traffic.
pub(super) const REST_MS: u64 = 20 * 60 * 1000;
/// This many may follow each other at once, so the leadership can visit every member of a cluster of three.
/// An outage allows twice as many handovers.
pub(super) const BURST: u64 = 3;

// The pings that show a broken link must time out before the survey of an outage ends.
const _: () = assert!(OUTAGE_PINGS as u64 / 2 < PATIENCE_PERIODS);
// The survey of an outage must end before the next one begins, so that each has its own pings.
const _: () = assert!(OUTAGE_SURVEY_PERIODS[0] + 3 * PATIENCE_PERIODS < OUTAGE_SURVEY_PERIODS[1]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverConfig {
    /// Whether this member hands over when it leads. It reports to another leader in any case.
    pub is_enabled: bool,
    /// Whether a slow disk is a reason to hand over.
    pub compares_disks: bool,
    /// A slow disk counts only while the cluster commits at least this many entries per second.
    pub busy_writes_per_second: u64,
    /// The *period*, which is the unit of the waiting times. It is the election timeout, unless that is very
    /// short.
    pub period_ms: u64,
    /// A write must take at least this much longer to count as clearly slower.
    pub margin_ms: u64,
}

impl HandoverConfig {
    pub fn new(election_timeout_ms: u64) -> Self {
        let period_ms = election_timeout_ms.max(PERIOD_MIN_MS);
        HandoverConfig {
            is_enabled: true,
            compares_disks: true,
            busy_writes_per_second: BUSY_WRITES_PER_SECOND,
            period_ms,
            margin_ms: MARGIN_MS,
        }
    }

    /// Each *interval* has at most one ping on each link, and one timed write. So the samples of a busy
    /// cluster cannot all come from one bad moment.
    pub(super) fn interval_ms(&self) -> u64 {
        self.period_ms.div_ceil(2)
    }

    pub(super) fn patience_ms(&self) -> u64 {
        PATIENCE_PERIODS * self.period_ms
    }

    pub(super) fn trigger_ms(&self) -> u64 {
        TRIGGER_SAMPLES as u64 * self.interval_ms()
    }

    pub(super) fn survey_ms(&self) -> u64 {
        SURVEY_PINGS as u64 * self.interval_ms()
    }

    pub(super) fn is_clearly_slower(&self, ms: u64, other_ms: u64) -> bool {
        ms >= other_ms.saturating_mul(SLOW_FACTOR) && ms >= other_ms.saturating_add(self.margin_ms)
    }
}
