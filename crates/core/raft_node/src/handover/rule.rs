//! Finds a better voter in the reports of a survey. The leader's own report is one of them, so all members
//! are judged by the same pings.

use std::collections::BTreeMap;

use types::MemberId;

use super::constants::{PING_BYTES, REQUESTS_MIN, SLOW_FACTOR};
use super::probes::{Link, Report};
use super::samples::nth_lowest;
use super::{Handover, HandoverCause, HandoverConfig, Symptom};

pub(super) struct Results<'a> {
    pub config: HandoverConfig,
    pub leader: MemberId,
    /// All voters, including the leader.
    pub voters: Vec<MemberId>,
    /// The followers that could take over.
    pub candidates: Vec<MemberId>,
    pub reports: &'a BTreeMap<MemberId, Report>,
}

impl Results<'_> {
    /// Finds the best successor. A candidate qualifies if its own clients would write clearly faster with it
    /// as the leader. Among these, the lowest mean write time of all present clients decides. The returned
    /// flag says whether that mean is clearly lower than under the present leader.
    pub(super) fn faster_voter(&self) -> Option<(Handover, bool)> {
        let is_better = |id: &MemberId| {
            self.config.is_clearly_slower(self.write_ms(*id, self.leader), self.write_ms(*id, *id))
        };
        let to =
            self.candidates.iter().copied().filter(is_better).min_by_key(|id| self.mean_write_ms(*id))?;

        let gain = self.mean_write_ms(self.leader).zip(self.mean_write_ms(to));
        let gain = gain.filter(|(now_ms, then_ms)| self.config.is_clearly_slower(*now_ms, *then_ms));
        let (local_ms, successor_ms) =
            gain.unwrap_or((self.write_ms(to, self.leader), self.write_ms(to, to)));
        let symptom = Symptom::Slow { local_ms, successor_ms };
        Some((Handover::new(to, HandoverCause::SlowLinks, symptom), gain.is_some()))
    }

    /// If large messages of the leader reach no quorum, finds a voter whose messages do.
    pub(super) fn voter_with_quorum(&self) -> Option<Handover> {
        let count = |id, works| self.others(id).filter(|other| self.works(id, *other) == Some(works)).count();
        let quorum = types::quorum(self.voters.len());
        let has_lost_quorum = self.voters.len() - count(self.leader, false) < quorum;
        let to = self.candidates.iter().find(|id| has_lost_quorum && 1 + count(**id, true) >= quorum)?;
        Some(Handover::new(*to, HandoverCause::NoCommit, Symptom::Outage))
    }

    /// If voter `silent` hears no leader, finds a voter that reaches it, and all that the leader reaches.
    pub(super) fn voter_that_reaches(&self, silent: MemberId) -> Option<Handover> {
        let loses_nobody = |id| {
            let is_kept =
                |other| self.works(id, other) == Some(true) || self.works(self.leader, other) == Some(false);
            self.others(id).filter(|other| *other != self.leader).all(is_kept)
        };
        let is_asked = |id| self.link(id, silent).is_some_and(|link| link.hears_no_leader);
        let to = self.candidates.iter().find(|id| is_asked(**id) && loses_nobody(**id))?;
        Some(Handover::new(*to, HandoverCause::LinkTo(silent), Symptom::Outage))
    }

    /// Whether the pings of voter `id` were so quick that its links can carry these writes with ease. If not,
    /// its links may only look better because they are idle.
    pub(super) fn can_carry(&self, id: MemberId, bytes_per_second: u64) -> bool {
        let best_ms = |other| self.link(id, other).and_then(|link| link.best_ms).unwrap_or(u32::MAX).into();
        let ping_ms = self.quorum_ms(id, best_ms).max(1);
        ping_ms.saturating_mul(bytes_per_second).saturating_mul(SLOW_FACTOR) < u64::from(PING_BYTES) * 1000
    }

    /// The time in which the pings of voter `id` reach a quorum.
    pub(super) fn quorum_round_trip_ms(&self, id: MemberId) -> u64 {
        self.quorum_ms(id, |other| self.round_trip_ms(id, other))
    }

    /// The mean time that the recent requests would have taken as writes. `None` if there were too few.
    fn mean_write_ms(&self, leader: MemberId) -> Option<u64> {
        let (mut requests, mut total_ms) = (0, 0);
        for (id, report) in self.reports {
            requests += u128::from(report.requests);
            total_ms += u128::from(report.requests) * u128::from(self.write_ms(*id, leader));
        }
        (requests >= REQUESTS_MIN.into()).then(|| (total_ms / requests) as u64)
    }

    /// A write through member `through` takes a round trip to `leader`, and then the commit. The disk of the
    /// present leader is left out, because it has a rule of its own.
    fn write_ms(&self, through: MemberId, leader: MemberId) -> u64 {
        let disk_ms = |id| self.reports.get(&id).map_or(0, |report| u64::from(report.disk_ms));
        let own_disk_ms = if leader == self.leader { 0 } else { disk_ms(leader) };
        let quorum_ms = self.quorum_ms(leader, |other| self.round_trip_ms(leader, other) + disk_ms(other));
        self.round_trip_ms(through, leader) + quorum_ms.max(own_disk_ms)
    }

    fn quorum_ms(&self, id: MemberId, time_ms: impl Fn(MemberId) -> u64) -> u64 {
        let others_needed = types::quorum(self.voters.len()) - 1;
        nth_lowest(self.others(id).map(time_ms), others_needed).unwrap_or(0)
    }

    /// Doubt favors the leader: its links count with their fast pings, and all others with their slow ones. A
    /// link between followers needs results from both ends, because a starved process pings only while it
    /// runs. The slower direction counts.
    fn round_trip_ms(&self, a: MemberId, b: MemberId) -> u64 {
        let directions = [self.link(a, b), self.link(b, a)];
        let time_ms = if a == b {
            Some(0)
        } else if a == self.leader || b == self.leader {
            directions.iter().filter_map(|link| link.as_ref()?.fast_ms).max()
        } else {
            directions.iter().try_fold(0, |ms, link| Some(link.as_ref()?.slow_ms?.max(ms)))
        };
        time_ms.unwrap_or(u32::MAX).into()
    }

    /// A link is broken if either end says so.
    fn works(&self, a: MemberId, b: MemberId) -> Option<bool> {
        [self.link(a, b), self.link(b, a)].into_iter().filter_map(|link| link?.works).min()
    }

    fn link(&self, from: MemberId, to: MemberId) -> Option<&Link> {
        self.reports.get(&from)?.links.iter().find(|link| link.to == to.0)
    }

    fn others(&self, id: MemberId) -> impl Iterator<Item = MemberId> {
        self.voters.iter().copied().filter(move |other| *other != id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_are_judged_in_favor_of_the_leader() {
        let report = |links: [(u64, u32, u32); 2]| {
            let link =
                |(to, fast, slow)| Link { to, fast_ms: Some(fast), slow_ms: Some(slow), ..Link::default() };
            Report { links: links.map(link).into(), ..Report::default() }
        };
        let voters = [1, 2, 3].map(MemberId);
        let quorum_round_trips_ms = |reports: &[Report]| {
            let results = Results {
                config: HandoverConfig::new(1000),
                leader: voters[0],
                voters: voters.into(),
                candidates: voters[1..].into(),
                reports: &voters.into_iter().zip(reports.iter().cloned()).collect(),
            };
            voters.map(|id| results.quorum_round_trip_ms(id))
        };
        let reports = [
            report([(2, 100, 120), (3, 110, 130)]),
            report([(1, 105, 125), (3, 2, 6)]),
            report([(1, 110, 130), (2, 3, 4)]),
        ];

        assert_eq!(quorum_round_trips_ms(&reports), [105, 6, 6]);
        assert_eq!(quorum_round_trips_ms(&reports[..2]), [105, 105, 110], "one end is not enough");
    }
}
