//! Decides which voters would serve clearly better than the leader.
//!
//! A write through a follower takes one round trip to the leader, and then the commit. The commit waits for
//! the leader's process and disk, and for the links and disks of the nearest followers that form a quorum.
//! This module estimates that time for a client of each member, first under the present leader and then under
//! each other voter.
//!
//! Each leader's estimates are sorted from the nearest member to the farthest, and those at the same
//! position, or *rank*, are compared. A member that is slow or dead is far from every leader, so it makes no
//! difference. A voter is better if it is clearly faster at one rank, and clearly slower at none. Ranks
//! before the one that completes a quorum are ignored.
//!
//! Beyond that rank, a single link decides. One lossy follower sometimes responds quickly to one member and
//! slowly to another. So there the leader's best round trip is compared with the other voter's worst.

use std::collections::BTreeMap;

use types::MemberId;

use super::{HandoverCause, HandoverConfig};

/// A time is clearly slower than another if it is at least this multiple of it, and exceeds it by the margin.
const SLOW_FACTOR: u64 = 3;
/// Stands for the round trip of a link that does not work. Sums and small multiples of it do not overflow.
pub(super) const UNREACHABLE_MS: u64 = u32::MAX as u64;

/// The latencies of the leader, of the other voters, and of the links between them.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub disk_ms: u64,
    pub starved_ms: u64,
    pub followers: BTreeMap<MemberId, Follower>,
    /// The round trips between followers, by the lower and then the higher ID. Unknown links are missing.
    pub links: BTreeMap<(MemberId, MemberId), Link>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Follower {
    /// The usual round trip from the leader.
    pub usual_ms: u64,
    /// The best round trip from the leader.
    pub best_ms: u64,
    /// For how long the leader's heartbeats or entries have not reached this follower.
    pub stopped_ms: u64,
    pub disk_ms: u64,
    /// `None` if the follower does not report.
    pub starved_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    pub usual_ms: u64,
    pub worst_ms: u64,
}

/// A voter that would serve clearly better than the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Successor {
    pub id: MemberId,
    pub cause: HandoverCause,
    /// The compared times, as in [`Handover`](super::Handover).
    pub local_ms: u64,
    pub successor_ms: u64,
    /// The longest time for which the leader has not reached a voter that this one reaches.
    pub outage_ms: u64,
    /// Whether this voter is known to reach a quorum without the leader.
    pub has_own_quorum: bool,
}

/// The estimated times of a write under one leader. The first is for the member that completes a quorum, and
/// the others are for the farther members.
pub(super) type WriteTimes = Vec<u64>;

/// Returns the voters that would serve clearly better than the leader, the fastest first.
///
/// If an operator has chosen the leader, `accepted` holds its times from then. A rank counts only if it has
/// become clearly slower since.
pub(super) fn successors(facts: &Facts, accepted: Option<&[u64]>, config: HandoverConfig) -> Vec<Successor> {
    let usual = facts.leader_times(|follower| follower.usual_ms);
    let best = facts.leader_times(|follower| follower.best_ms);
    let is_slower = |ms, other_ms| is_clearly_slower(ms, other_ms, config.margin_ms);

    let compare = |id: MemberId| {
        let its_usual = facts.times_under(id, |link| link.usual_ms);
        let its_worst = facts.times_under(id, |link| link.worst_ms);

        // A link that takes a whole period is as useless as one that does not work.
        let harms = |(its_ms, own_ms): (&u64, &u64)| is_slower(*its_ms.min(&config.period_ms), *own_ms);
        if its_usual.iter().zip(&usual).any(harms) {
            return None;
        }

        let times_at =
            |rank| if rank == 0 { (usual[0], its_usual[0]) } else { (best[rank], its_worst[rank]) };
        let rank = (0..usual.len()).find(|rank| {
            let (local_ms, successor_ms) = times_at(*rank);
            let accepted_ms = accepted.and_then(|times| times.get(*rank));
            is_slower(local_ms, successor_ms) && accepted_ms.is_none_or(|ms| is_slower(local_ms, *ms))
        })?;

        let cause = facts.cause_at(rank);
        let (local_ms, successor_ms) = match cause {
            HandoverCause::SlowDisk => (facts.disk_ms, facts.followers[&id].disk_ms),
            _ => times_at(rank),
        };
        let reached = Vec::from_iter(facts.followers.iter().filter(|(other, _)| {
            **other == id || facts.link(id, **other).is_some_and(|link| link.worst_ms < UNREACHABLE_MS)
        }));
        let outage_ms = reached.iter().map(|(_, follower)| follower.stopped_ms).max().unwrap_or(0);
        let writers = reached.iter().filter(|(_, follower)| follower.disk_ms < config.period_ms);
        let has_own_quorum = writers.count() > facts.followers_needed();
        Some((its_usual[0], Successor { id, cause, local_ms, successor_ms, outage_ms, has_own_quorum }))
    };

    let mut better = Vec::from_iter(facts.followers.keys().filter_map(|id| compare(*id)));
    better.sort_by_key(|(write_ms, _)| *write_ms);
    better.into_iter().map(|(_, successor)| successor).collect()
}

pub(super) fn is_clearly_slower(ms: u64, other_ms: u64, margin_ms: u64) -> bool {
    ms >= other_ms.saturating_mul(SLOW_FACTOR) && ms >= other_ms + margin_ms
}

/// The latencies between a leader's append and one follower's acknowledgement.
#[derive(Clone, Copy)]
struct Path {
    round_trip_ms: u64,
    disk_ms: u64,
}

impl Facts {
    /// The write times under the present leader, with the round trips that `round_trip_ms` selects.
    pub(super) fn leader_times(&self, round_trip_ms: impl Fn(&Follower) -> u64) -> WriteTimes {
        let path = |follower| Path { round_trip_ms: round_trip_ms(follower), disk_ms: follower.disk_ms };
        self.write_times(self.disk_ms, self.starved_ms, self.followers.values().map(path).collect())
    }

    /// The time of the fastest disk, which no leader can undercut.
    pub(super) fn ideal_ms(&self) -> u64 {
        self.followers.values().map(|follower| follower.disk_ms).fold(self.disk_ms, u64::min)
    }

    /// The write times if follower `id` were the leader. Whatever is not known about it is assumed to be as
    /// slow as it is on the present leader.
    fn times_under(&self, id: MemberId, round_trip_ms: impl Fn(Link) -> u64) -> WriteTimes {
        let candidate = self.followers[&id];
        let mut paths = vec![Path { round_trip_ms: candidate.usual_ms, disk_ms: self.disk_ms }];
        for (other, follower) in self.followers.iter().filter(|(other, _)| **other != id) {
            let assumed_ms = candidate.usual_ms.max(follower.usual_ms);
            let round_trip_ms = self.link(id, *other).map_or(assumed_ms, &round_trip_ms);
            paths.push(Path { round_trip_ms, disk_ms: follower.disk_ms });
        }
        self.write_times(candidate.disk_ms, candidate.starved_ms.unwrap_or(self.starved_ms), paths)
    }

    fn write_times(&self, disk_ms: u64, starved_ms: u64, mut paths: Vec<Path>) -> WriteTimes {
        let Some(quorum_rank) = self.followers_needed().checked_sub(1) else {
            return Vec::new();
        };
        paths.sort_by_key(|path| path.round_trip_ms + path.disk_ms);
        let quorum_ms = paths[quorum_rank].round_trip_ms + paths[quorum_rank].disk_ms;
        // A leader applies an entry only when its own disk has it, even if a quorum was faster.
        let commit_ms = starved_ms + disk_ms.max(quorum_ms);

        paths.sort_by_key(|path| path.round_trip_ms);
        paths[quorum_rank..].iter().map(|path| path.round_trip_ms + commit_ms).collect()
    }

    /// The number of followers that a leader needs for a quorum.
    fn followers_needed(&self) -> usize {
        self.followers.len().div_ceil(2)
    }

    fn link(&self, a: MemberId, b: MemberId) -> Option<Link> {
        self.links.get(&(a.min(b), a.max(b))).copied()
    }

    /// Names the largest part of the leader's write time at `rank`.
    fn cause_at(&self, rank: usize) -> HandoverCause {
        let round_trip_ms =
            |follower: &Follower| if rank == 0 { follower.usual_ms } else { follower.best_ms };
        let mut followers = Vec::from_iter(self.followers.iter().map(|(id, it)| (round_trip_ms(it), *id)));
        followers.sort_unstable();
        let (link_ms, id) = followers[self.followers_needed() - 1 + rank];

        // A pause of the process also prolongs what it measures, by up to the whole pause.
        let is_starved = 4 * self.starved_ms > link_ms.max(self.disk_ms);
        if is_starved {
            HandoverCause::StarvedProcess
        } else if self.disk_ms > link_ms {
            HandoverCause::SlowDisk
        } else if rank == 0 {
            HandoverCause::SlowLinks
        } else {
            HandoverCause::LinkTo(id)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HandoverCause::{LinkTo, SlowDisk, SlowLinks, StarvedProcess};
    use super::*;

    /// A cluster that member 1 leads. `round_trip_ms` gets the lower ID first. All disks take 2 ms.
    fn cluster(voters: u64, round_trip_ms: impl Fn(u64, u64) -> u64) -> Facts {
        let mut facts = Facts { disk_ms: 2, ..Facts::default() };
        for id in 2..=voters {
            let ms = round_trip_ms(1, id);
            let follower =
                Follower { usual_ms: ms, best_ms: ms, stopped_ms: 0, disk_ms: 2, starved_ms: Some(0) };
            facts.followers.insert(MemberId(id), follower);
            for other in id + 1..=voters {
                let ms = round_trip_ms(id, other);
                facts.links.insert((MemberId(id), MemberId(other)), Link { usual_ms: ms, worst_ms: ms });
            }
        }
        facts
    }

    /// Only the links of member `slow` take `ms`.
    fn with_slow_member(voters: u64, slow: u64, ms: u64) -> Facts {
        cluster(voters, |a, b| if a == slow || b == slow { ms } else { 1 })
    }

    fn follower(facts: &mut Facts, id: u64) -> &mut Follower {
        facts.followers.get_mut(&MemberId(id)).unwrap()
    }

    fn better(facts: &Facts) -> Vec<(u64, HandoverCause)> {
        let successors = successors(facts, None, HandoverConfig::new(1000));
        successors.iter().map(|successor| (successor.id.0, successor.cause)).collect()
    }

    #[test]
    fn handover_rule_names_the_cause() {
        assert_eq!(better(&with_slow_member(3, 1, 100)), [(2, SlowLinks), (3, SlowLinks)]);
        let healthy = || cluster(3, |_, _| 1);
        assert_eq!(better(&Facts { disk_ms: 50, ..healthy() }), [(2, SlowDisk), (3, SlowDisk)]);
        assert_eq!(
            better(&Facts { starved_ms: 200, ..healthy() }),
            [(2, StarvedProcess), (3, StarvedProcess)]
        );
        let one_link = cluster(3, |a, b| if (a, b) == (1, 2) { 5000 } else { 1 });
        assert_eq!(better(&one_link), [(3, LinkTo(MemberId(2)))]);
    }

    #[test]
    fn handover_rule_ignores_what_every_leader_would_suffer() {
        for voters in 1..=7 {
            for ms in [1, 30, 600, 5000, UNREACHABLE_MS] {
                assert_eq!(better(&cluster(voters, |_, _| ms)), [], "all links of {voters} take {ms}");
                assert_eq!(better(&with_slow_member(voters, 2, ms)), [], "a follower of {voters} takes {ms}");
            }
        }
        let mut slow_disks = Facts { disk_ms: 500, ..cluster(3, |_, _| 1) };
        follower(&mut slow_disks, 2).disk_ms = 450;
        assert_eq!(better(&slow_disks), [], "every quorum has a slow disk");
    }

    #[test]
    fn ideal_write_takes_as_long_as_the_fastest_disk() {
        let mut facts = Facts { disk_ms: 50, ..cluster(3, |_, _| 1) };
        follower(&mut facts, 2).disk_ms = 30;
        follower(&mut facts, 3).disk_ms = 70;
        assert_eq!(facts.ideal_ms(), 30);
        assert_eq!(Facts { disk_ms: 20, ..facts }.ideal_ms(), 20);
    }

    #[test]
    fn handover_rule_needs_both_the_factor_and_the_margin() {
        assert_eq!(better(&with_slow_member(3, 1, 9)), []);
        assert_eq!(better(&cluster(3, |a, _| if a == 1 { 250 } else { 100 })), []);
    }

    #[test]
    fn handover_rule_prefers_the_fastest_voter_and_passes_over_slow_ones() {
        let mut facts = with_slow_member(5, 1, 100);
        follower(&mut facts, 2).starved_ms = Some(20);
        follower(&mut facts, 3).disk_ms = 300;
        follower(&mut facts, 4).starved_ms = Some(300);
        assert_eq!(better(&facts), [(5, SlowLinks), (2, SlowLinks)]);
    }

    #[test]
    fn handover_rule_does_not_trade_one_cut_link_for_two() {
        let is_cut = |link| [(1, 2), (3, 4), (3, 5), (4, 5)].contains(&link);
        assert_eq!(better(&cluster(5, |a, b| if is_cut((a, b)) { UNREACHABLE_MS } else { 1 })), []);
    }

    #[test]
    fn handover_rule_does_not_trust_the_luck_of_a_lossy_follower() {
        let mut facts = cluster(3, |_, _| 1);
        follower(&mut facts, 2).usual_ms = 200;
        assert_eq!(better(&facts), [], "the leader's link is quick at times");
        follower(&mut facts, 2).best_ms = 200;
        facts.links.insert((MemberId(2), MemberId(3)), Link { usual_ms: 20, worst_ms: 200 });
        assert_eq!(better(&facts), [], "the other link is slow at times");
    }

    #[test]
    fn handover_rule_finds_only_a_slow_disk_without_reports() {
        let without_reports = |mut facts: Facts| {
            facts.links.clear();
            facts.followers.values_mut().for_each(|follower| follower.starved_ms = None);
            better(&facts)
        };
        assert_eq!(without_reports(with_slow_member(3, 1, 100)), []);
        assert_eq!(without_reports(cluster(3, |a, b| if (a, b) == (1, 2) { 5000 } else { 1 })), []);
        assert_eq!(without_reports(Facts { starved_ms: 200, ..cluster(3, |_, _| 1) }), []);
        assert_eq!(without_reports(Facts { disk_ms: 50, ..cluster(3, |_, _| 1) }).len(), 2);
    }

    #[test]
    fn handover_rule_accepts_an_operators_choice_until_it_is_clearly_worse() {
        let accepted = with_slow_member(3, 1, 100).leader_times(|follower| follower.usual_ms);
        let count_at =
            |ms| successors(&with_slow_member(3, 1, ms), Some(&accepted), HandoverConfig::new(1000));
        assert_eq!([100, 250, 400].map(|ms| count_at(ms).len()), [0, 0, 2]);
    }
}
