//! Limits the handovers of the whole cluster, because each new leader extends all leases.
//!
//! The limit is a leaky bucket: each handover adds [`COST_MS`] to the time until the bucket is empty. A
//! leader sends that time with its heartbeats and to its successor, so the limit also holds for later
//! leaders.

const COST_MS: u64 = 20 * 60 * 1000;
/// The number of handovers that may follow each other at once.
const BURST: u64 = 3;
/// The larger number that applies if clients cannot write at all. So a handover can still end an outage after
/// slow leaders have used up [`BURST`].
const OUTAGE_BURST: u64 = 6;

#[derive(Default)]
pub(super) struct HandoverLimit {
    /// The time at which the bucket is empty.
    recovered_at_ms: u64,
}

impl HandoverLimit {
    /// The time until the bucket is empty.
    pub(super) fn recovery_ms(&self, now_ms: u64) -> u64 {
        self.recovered_at_ms.saturating_sub(now_ms)
    }

    /// Takes over the [`recovery_ms`](Self::recovery_ms) of a leader, unless the local one is longer.
    pub(super) fn adopt(&mut self, now_ms: u64, recovery_ms: u64) {
        self.recovered_at_ms = self.recovered_at_ms.max(now_ms + recovery_ms.min(OUTAGE_BURST * COST_MS));
    }

    pub(super) fn allows(&self, now_ms: u64, is_outage: bool) -> bool {
        let burst = if is_outage { OUTAGE_BURST } else { BURST };
        self.recovery_ms(now_ms) + COST_MS <= burst * COST_MS
    }

    pub(super) fn count(&mut self, now_ms: u64) {
        self.recovered_at_ms = self.recovered_at_ms.max(now_ms) + COST_MS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handover_limit_allows_a_burst_and_then_three_per_hour() {
        let mut limit = HandoverLimit::default();
        let mut allowed_minutes = Vec::new();
        for minute in 0..100 {
            if limit.allows(minute * 60_000, false) {
                limit.count(minute * 60_000);
                allowed_minutes.push(minute);
            }
        }
        assert_eq!(allowed_minutes, [0, 1, 2, 20, 40, 60, 80]);
        assert!(limit.allows(99 * 60_000, true));
    }

    #[test]
    fn handover_limit_bounds_what_another_member_claims() {
        let mut limit = HandoverLimit::default();
        limit.adopt(5, u64::MAX);
        assert!(!limit.allows(5, true));
        assert!(limit.allows(5 + COST_MS, true));
    }
}
