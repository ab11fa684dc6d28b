//! Keeps the results of the recent comparisons, in order to distinguish a lasting fault from a short one.

use std::collections::VecDeque;

use types::MemberId;

use super::rule::Successor;

/// A voter must have been better for this many periods, in three quarters of the comparisons. A fault of two
/// seconds affects the comparisons for up to five seconds, because TCP backs off and each measurement covers
/// the recent past.
const SLOW_PERIODS: u64 = 6;
/// The voter must also have been better in this many comparisons. One slow write affects at most four
/// comparisons, so a cluster with few writes needs three slow writes.
const SLOW_COMPARISONS: usize = 9;
/// A link that has not worked for this many periods counts as an outage. That is long enough for TCP to
/// resume after a cut of two seconds, and short enough for a lease of ten seconds to survive.
const OUTAGE_PERIODS: u64 = 4;
/// During an outage, a voter must have been better in every comparison of this many periods.
const OUTAGE_EVIDENCE_PERIODS: u64 = 2;
/// Limits the history by number and by age. The age matters only if an idle cluster yields no comparisons.
const VERDICTS_MAX: usize = 64;
const AGE_MAX_PERIODS: u64 = 60;

struct Verdict {
    at_ms: u64,
    successors: Vec<Successor>,
}

pub(super) struct Verdicts {
    period_ms: u64,
    /// The latest comes first.
    verdicts: VecDeque<Verdict>,
}

impl Verdicts {
    pub(super) fn new(period_ms: u64) -> Self {
        Verdicts { period_ms, verdicts: VecDeque::new() }
    }

    pub(super) fn push(&mut self, now_ms: u64, successors: Vec<Successor>) {
        self.verdicts.retain(|verdict| now_ms - verdict.at_ms < AGE_MAX_PERIODS * self.period_ms);
        self.verdicts.truncate(VERDICTS_MAX - 1);
        self.verdicts.push_front(Verdict { at_ms: now_ms, successors });
    }

    pub(super) fn clear(&mut self) {
        self.verdicts.clear();
    }

    /// Forgets the verdicts that were due to a link that had stopped working.
    pub(super) fn forget_outages(&mut self) {
        let is_outage = |successor: &Successor| successor.outage_ms >= self.period_ms;
        self.verdicts.retain(|verdict| !verdict.successors.iter().any(is_outage));
    }

    /// The voters that were better in the comparison at `now_ms`, the fastest first.
    pub(super) fn current(&self, now_ms: u64) -> &[Successor] {
        match self.verdicts.front() {
            Some(verdict) if verdict.at_ms == now_ms => &verdict.successors,
            _ => &[],
        }
    }

    /// Whether `successor` would end an outage, according to enough comparisons.
    pub(super) fn ends_outage(&self, now_ms: u64, successor: &Successor) -> bool {
        let unbroken = self.verdicts.iter().take_while(|verdict| verdict.names(successor.id));
        let since_ms = unbroken.last().map_or(now_ms, |verdict| verdict.at_ms);
        successor.outage_ms >= OUTAGE_PERIODS * self.period_ms
            && now_ms - since_ms >= OUTAGE_EVIDENCE_PERIODS * self.period_ms
    }

    /// Whether voter `id` has been better for long enough.
    pub(super) fn is_lasting(&self, now_ms: u64, id: MemberId) -> bool {
        let mut better = 0;
        for (position, verdict) in self.verdicts.iter().enumerate() {
            if !verdict.names(id) {
                continue;
            }
            better += 1;
            if now_ms - verdict.at_ms >= SLOW_PERIODS * self.period_ms && better >= SLOW_COMPARISONS {
                return 4 * better >= 3 * (position + 1);
            }
        }
        false
    }
}

impl Verdict {
    fn names(&self, id: MemberId) -> bool {
        self.successors.iter().any(|successor| successor.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::super::HandoverCause;
    use super::*;

    #[test]
    fn forgetting_outages_keeps_the_evidence_of_slow_links() {
        let is_lasting_afterwards = |outage_ms| {
            let successor = Successor {
                id: MemberId(2),
                cause: HandoverCause::SlowLinks,
                local_ms: 200,
                successor_ms: 2,
                outage_ms,
                has_own_quorum: true,
            };
            let mut verdicts = Verdicts::new(1000);
            for now_ms in (0..=8000).step_by(250) {
                verdicts.push(now_ms, vec![successor]);
            }
            assert!(verdicts.is_lasting(8000, successor.id));
            verdicts.forget_outages();
            verdicts.is_lasting(8000, successor.id)
        };
        assert_eq!([0, 999, 1000].map(is_lasting_afterwards), [true, true, false]);
    }
}
