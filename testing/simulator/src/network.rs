//! The simulated network. What happens to a message is decided when it is sent.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::Plan;
use crate::rng::Rng;

/// The arrival times of all copies of a message; empty if it is lost.
pub(crate) type Arrivals = Vec<u64>;

#[derive(Default)]
pub(crate) struct Network {
    /// Links that deliver nothing, as (from, to).
    pub cuts: BTreeSet<(u64, u64)>,
    /// Mean additional delay of slow links in microseconds, by (from, to).
    pub slow: BTreeMap<(u64, u64), u64>,
}

impl Network {
    /// Whether the link delivers messages now.
    pub(crate) fn is_open(&self, from: u64, to: u64) -> bool {
        !self.cuts.contains(&(from, to))
    }

    /// Returns when the copies of a message arrive that is sent now. With `once` it is never duplicated.
    pub(crate) fn carry(
        &self,
        rng: &mut Rng,
        plan: &Plan,
        now: u64,
        link: (u64, u64),
        once: bool,
    ) -> Arrivals {
        if self.cuts.contains(&link) || rng.permille(plan.loss) {
            return Vec::new();
        }
        let mut arrivals = vec![now + self.delay(rng, plan, link)];
        if !once && rng.permille(plan.duplicates) {
            arrivals.push(now + self.delay(rng, plan, link));
        }
        arrivals
    }

    fn delay(&self, rng: &mut Rng, plan: &Plan, link: (u64, u64)) -> u64 {
        let usual = rng.within(100, 900);
        let slow = self.slow.get(&link).map_or(0, |extra| rng.below(2 * extra));
        let straggler = if rng.permille(plan.stragglers) { rng.below(plan.tick_ms * 15_000) } else { 0 };
        usual + slow + straggler
    }
}
