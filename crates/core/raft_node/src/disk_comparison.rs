//! Decides when a leader with a slow disk hands over its leadership.
//!
//! A leader applies, and so acknowledges, only entries that are on its own disk. So a slow leader disk delays
//! every write, while a single slow follower delays none.
//!
//! For a sample of appends, the leader measures the time until they are on its own disk, and until each voter
//! has acknowledged them. The voters' times include the network round trip, so a slightly slower disk causes
//! no transfer. If all disks are slow, the leader keeps its role.
//!
//! A leader hands over only after several consecutive periods with a slow disk, and at most
//! [`HANDOVERS_PER_HOUR`] times per hour.

use std::collections::{BTreeMap, VecDeque};

use types::{Index, MemberId};

/// The leader's disk counts as slow if the median append time is at least this multiple of another voter's.
const SLOW_FACTOR: u64 = 3;
/// The leader's median append time must also exceed the other voter's by this margin.
const SLOW_DIFFERENCE_MS: u64 = 10;
/// The number of consecutive periods with a slow disk after which the leadership is handed over.
const SLOW_PERIODS: u32 = 3;
/// Limits the hand-overs of one member, so that the leadership does not wander between unsteady disks.
const HANDOVERS_PER_HOUR: usize = 3;
const HOUR_MS: u64 = 60 * 60 * 1000;
/// Approximate number of appends that are timed in one period.
const SAMPLES_PER_PERIOD: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskComparisonConfig {
    /// Minimum length of a measuring period. With few writes, a period lasts until it has `samples_min`
    /// samples.
    pub period_ms: u64,
    /// Minimum number of timed appends in a period.
    pub samples_min: usize,
}

/// A leadership transfer because this member's disk is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handover {
    pub to: MemberId,
    /// The median append time of this member, then that of its successor. `None` if this member's disk hangs.
    pub medians_ms: Option<(u64, u64)>,
}

/// An append that is being measured.
struct Probe {
    number: u64,
    last_index: Index,
    began_ms: u64,
    acknowledged_by: Vec<MemberId>,
}

pub(crate) struct DiskComparison {
    config: DiskComparisonConfig,
    probe: Option<Probe>,
    next_probe_ms: u64,
    /// The start of the current measuring period. `None` unless this member leads.
    period_began_ms: Option<u64>,
    own_ms: Vec<u64>,
    voters_ms: BTreeMap<MemberId, Vec<u64>>,
    slow_periods: u32,
    handovers_ms: VecDeque<u64>,
}

impl DiskComparison {
    pub(crate) fn new(config: DiskComparisonConfig) -> Self {
        DiskComparison {
            config,
            probe: None,
            next_probe_ms: 0,
            period_began_ms: None,
            own_ms: Vec::new(),
            voters_ms: BTreeMap::new(),
            slow_periods: 0,
            handovers_ms: VecDeque::new(),
        }
    }

    /// Discards the measurements. Called when the leadership changes.
    pub(crate) fn reset(&mut self) {
        self.probe = None;
        self.period_began_ms = None;
        self.own_ms.clear();
        self.voters_ms.clear();
        self.slow_periods = 0;
    }

    /// Starts to time an append that the leader now writes and sends, if the next sample is due.
    pub(crate) fn appending(&mut self, number: u64, last_index: Index, now_ms: u64) {
        if self.probe.is_none() && now_ms >= self.next_probe_ms {
            self.next_probe_ms = now_ms + self.config.period_ms / SAMPLES_PER_PERIOD;
            self.probe = Some(Probe { number, last_index, began_ms: now_ms, acknowledged_by: Vec::new() });
        }
    }

    /// Records that the leader's appends up to `number` are durable.
    pub(crate) fn persisted(&mut self, number: u64, now_ms: u64) {
        if let Some(probe) = self.probe.take_if(|probe| probe.number <= number) {
            self.own_ms.push(now_ms - probe.began_ms);
        }
    }

    /// Records that member `from` has the log up to `index` on its disk.
    pub(crate) fn acknowledged(&mut self, from: MemberId, index: Index, now_ms: u64) {
        if let Some(probe) = &mut self.probe
            && index >= probe.last_index
            && !probe.acknowledged_by.contains(&from)
        {
            probe.acknowledged_by.push(from);
            let took_ms = now_ms - probe.began_ms;
            self.voters_ms.entry(from).or_default().push(took_ms);
        }
    }

    /// Returns the hand-over that is due. Called at every tick of a leader. `candidates` are the voters that
    /// could lead.
    pub(crate) fn decide(&mut self, now_ms: u64, candidates: &[MemberId]) -> Option<Handover> {
        let began_ms = *self.period_began_ms.get_or_insert(now_ms);
        if now_ms - began_ms < self.config.period_ms || self.own_ms.len() < self.config.samples_min {
            return None;
        }

        self.period_began_ms = Some(now_ms);
        let samples = self.own_ms.len();
        let own_ms = median(&mut std::mem::take(&mut self.own_ms));
        let mut voters_ms = std::mem::take(&mut self.voters_ms);

        // Ignore a voter that acknowledged fewer than half of the samples before the leader's own write
        // finished. Such a voter is not faster than the leader.
        let voters =
            voters_ms.iter_mut().filter(|(id, times)| candidates.contains(id) && times.len() * 2 >= samples);
        let fastest = voters.map(|(id, times)| (median(times), *id)).min();
        let faster = fastest.filter(|(other_ms, _)| {
            own_ms >= SLOW_FACTOR * other_ms && own_ms >= SLOW_DIFFERENCE_MS + other_ms
        });
        let Some((other_ms, to)) = faster else {
            self.slow_periods = 0;
            return None;
        };

        self.slow_periods += 1;
        while self.handovers_ms.front().is_some_and(|at_ms| now_ms - at_ms >= HOUR_MS) {
            self.handovers_ms.pop_front();
        }
        if self.slow_periods < SLOW_PERIODS || self.handovers_ms.len() >= HANDOVERS_PER_HOUR {
            return None;
        }

        self.slow_periods = 0;
        self.handovers_ms.push_back(now_ms);
        Some(Handover { to, medians_ms: Some((own_ms, other_ms)) })
    }
}

/// Returns the median. `times_ms` must not be empty.
fn median(times_ms: &mut [u64]) -> u64 {
    times_ms.sort_unstable();
    times_ms[times_ms.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD_MS: u64 = 5000;

    /// A leader that writes ten times a second.
    struct Leader {
        disks: DiskComparison,
        now_ms: u64,
        appends: u64,
    }

    impl Leader {
        fn new() -> Self {
            let config = DiskComparisonConfig { period_ms: PERIOD_MS, samples_min: 10 };
            Leader { disks: DiskComparison::new(config), now_ms: 0, appends: 0 }
        }

        /// Writes during one period. Returns the successor, if there is a hand-over.
        fn period(&mut self, own_ms: u64, voters_ms: &[(u64, u64)]) -> Option<MemberId> {
            let end_ms = self.now_ms + PERIOD_MS;
            let candidates: Vec<_> = voters_ms.iter().map(|(id, _)| MemberId(*id)).collect();
            let mut handovers = Vec::new();
            while self.now_ms < end_ms {
                self.appends += 1;
                let index = self.appends;
                self.disks.appending(self.appends, index, self.now_ms);
                let mut events: Vec<_> = voters_ms.iter().map(|(id, ms)| (*ms, Some(*id))).collect();
                events.push((own_ms, None));
                events.sort_unstable();
                for (ms, voter) in events {
                    match voter {
                        Some(id) => self.disks.acknowledged(MemberId(id), index, self.now_ms + ms),
                        None => self.disks.persisted(self.appends, self.now_ms + ms),
                    }
                }
                self.now_ms += 100;
                handovers.extend(self.disks.decide(self.now_ms, &candidates));
            }
            assert!(handovers.len() <= 1);
            handovers.first().map(|handover| handover.to)
        }

        /// The periods in which the leadership was handed over, of this many with the same times.
        fn periods(&mut self, count: usize, own_ms: u64, voters_ms: &[(u64, u64)]) -> Vec<usize> {
            (1..=count).filter(|_| self.period(own_ms, voters_ms).is_some()).collect()
        }
    }

    #[test]
    fn slow_disk_hands_over_to_the_fastest_voter_after_three_periods() {
        let mut leader = Leader::new();
        let voters = [(2, 9), (3, 4), (4, 300)];
        let handovers = [(); 4].map(|()| leader.period(50, &voters));
        assert_eq!(handovers.iter().flatten().collect::<Vec<_>>(), [&MemberId(3)]);
    }

    #[test]
    fn slow_disk_stays_if_the_others_are_slow_too() {
        for (own_ms, others_ms) in [(50, 45), (50, 20), (500, 200), (9, 1), (1, 50)] {
            let mut leader = Leader::new();
            let voters = [(2, others_ms), (3, others_ms)];
            assert_eq!(leader.periods(20, own_ms, &voters), [], "{own_ms} {others_ms}");
        }
    }

    #[test]
    fn slow_disk_has_to_be_slow_in_consecutive_periods() {
        let mut leader = Leader::new();
        for _ in 0..10 {
            assert_eq!(leader.periods(2, 50, &[(2, 5)]), []);
            assert_eq!(leader.periods(2, 5, &[(2, 5)]), []);
        }
    }

    #[test]
    fn slow_disk_hands_over_three_times_an_hour_at_most() {
        let mut leader = Leader::new();
        let periods_per_hour = (HOUR_MS / PERIOD_MS) as usize;
        let handovers = leader.periods(2 * periods_per_hour - 10, 50, &[(2, 5)]);
        assert_eq!(handovers.len(), 2 * HANDOVERS_PER_HOUR, "{handovers:?}");
    }

    #[test]
    fn slow_disk_is_not_judged_by_too_few_writes() {
        let mut disks = DiskComparison::new(DiskComparisonConfig { period_ms: PERIOD_MS, samples_min: 10 });
        for number in 1..=29 {
            let now_ms = number * 10_000;
            disks.appending(number, number, now_ms);
            disks.acknowledged(MemberId(2), number, now_ms + 5);
            disks.persisted(number, now_ms + 50);
            assert_eq!(disks.decide(now_ms + 50, &[MemberId(2)]), None);
        }
    }
}
