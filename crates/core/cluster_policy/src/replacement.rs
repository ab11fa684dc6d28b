//! Decides how a member that lost its data is replaced.
//!
//! The cluster relies on the votes and acknowledgements that a member has given under its ID, so a server
//! that has lost them must not use that ID. The server gets a new ID instead, through three membership
//! changes:
//!
//! 1. The old ID is removed. That requires that no process runs under it, no other member was just replaced,
//!    the other voters form a quorum, and the cluster has room for a learner.
//! 2. A learner with the same peer URLs is added.
//! 3. The learner is promoted once it has caught up, and the other voters alone form a quorum of the enlarged
//!    membership.
//!
//! No acknowledged write is lost, because the removal is a log entry: a majority of the voters has to store
//! it together with all entries before it, and the old ID no longer acknowledges anything. If the only copies
//! of a write are on the lost disk and on a member that is down, the removal can't be committed, and the
//! replacement waits for that member.
//!
//! The new ID encodes the time of the replacement (see [`Stamp`]). So the member list shows which members
//! were replaced and when, even if it comes from an etcd member.
//!
//! The caller repeats [`Replacement::next_step`] with new observations until it returns
//! [`ReplacementStep::Done`]. Outdated observations do no harm, because members refuse a change that was
//! already made.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::{MemberId, quorum};

use state_machine::membership::member_id;
use state_machine::{Member, MemberChange};

/// The assumed maximum clock difference between two successive processes of one member.
const CLOCK_TOLERANCE: Duration = Duration::from_hours(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The ID whose data is lost.
    #[serde(with = "state_machine::membership::id_as_number")]
    pub lost: MemberId,
    /// The new member, with the same peer URLs. It stays a learner only if the lost member was meant to be a
    /// learner.
    pub new: Member,
}

/// The information that a replacement encodes in the ID of the new member.
///
/// The low half of the ID is a hash of the stamp and the peer URLs. The high half is the time, XORed with the
/// low half. Any other ID, such as one from `member add`, is mistaken for a stamp with a probability of
/// 2^-31. A member loses its stamp when its peer URLs are updated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The time of the replacement, by the clock of the new member.
    pub unix_secs: u32,
    /// Whether the lost member was meant to be a learner.
    pub stays_learner: bool,
}

impl Stamp {
    pub fn of(member: &Member) -> Option<Self> {
        let unix_secs = ((member.id.0 >> 32) ^ member.id.0) as u32;
        let stamps = [false, true].map(|stays_learner| Stamp { unix_secs, stays_learner });
        stamps.into_iter().find(|stamp| stamp.id(&member.peer_urls) == member.id)
    }

    fn id(self, peer_urls: &[String]) -> MemberId {
        let token = if self.stays_learner { "replaced learner" } else { "replaced voter" };
        let secs = u64::from(self.unix_secs);
        let hash = member_id(peer_urls, token, Some(secs)).0 & u64::from(u32::MAX);
        MemberId(((secs ^ hash) << 32) | hash)
    }

    /// Whether the replacement happened within `span` of now. A time in the future counts too, because clocks
    /// differ.
    fn is_within(self, span: Duration, now_secs: u64) -> bool {
        now_secs.abs_diff(self.unix_secs.into()) < span.as_secs()
    }
}

/// Whether a member is a voter, or a learner on its way to become one.
fn is_meant_to_vote(member: &Member) -> bool {
    // etcd members drop `promote_when_ready`, so the stamp is checked too.
    !member.is_learner
        || member.promote_when_ready
        || Stamp::of(member).is_some_and(|stamp| !stamp.stays_learner)
}

/// The facts about the cluster from which the next step of a replacement is decided.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub members: Vec<Member>,
    pub responding: BTreeSet<MemberId>,
    /// Whether any member reports a connection from the lost ID.
    pub lost_id_is_used: bool,
    /// Whether the new member has applied all entries that were committed until shortly before this
    /// observation.
    pub has_caught_up: bool,
    /// The time since the loss was noticed.
    pub waited: Duration,
    /// The current time, in seconds since 1970.
    pub now_secs: u64,
    /// Whether this replacement has met [`Obstacle::ReplacedRecently`] before. That obstacle never expires.
    /// If it did, a mistake in a rollout would still reach all members, only more slowly.
    pub is_held: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The replacement waits this long, so that an operator, or software that manages the cluster, can
    /// replace the member instead.
    pub delay: Duration,
    /// The maximum number of learners in a cluster.
    pub learners_max: usize,
    /// If another member was replaced within this time, this replacement waits for an operator. `None`
    /// disables the check. Losses in quick succession usually come from a mistake, such as a wrong data
    /// directory in a rollout.
    pub interval: Option<Duration>,
    /// The time after which members no longer list the connections of a process that has ended.
    pub connection_timeout: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplacementStep {
    /// Nothing can be done now.
    Wait(Obstacle),
    /// Propose this change.
    Change(MemberChange),
    /// An operator has added a member with the same peer URLs. This server uses that ID instead of the
    /// planned one.
    AddedByOther(MemberId),
    /// Another process runs under the supposedly lost ID. This server has to exit, or it would replace the
    /// running member as soon as that member restarts.
    IdIsAlive,
    /// The new member has its final role.
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Delay,
    /// Members still report connections from the lost ID. These may be left over from the process that has
    /// ended.
    LostIdIsUsed,
    /// Another member was replaced within [`Limits::interval`].
    ReplacedRecently,
    /// The flags do not show that this server is the lost member: see
    /// [`may_replace`](crate::rejoin::may_replace).
    OtherFlags,
    TwoLineages,
    /// The other voters do not form a quorum.
    NoQuorum,
    /// The cluster already has the maximum number of learners, perhaps because another member is being
    /// replaced.
    TooManyLearners,
    CatchingUp,
}

impl Replacement {
    /// Plans the replacement of `lost`, at the time `now_secs`, by a member with these peer URLs.
    pub fn new(lost: &Member, peer_urls: Vec<String>, now_secs: u64) -> Self {
        // An ID can't be used twice, and the ID is derived from the time. So the time must be later than that
        // of the previous replacement.
        let previous = Stamp::of(lost).filter(|stamp| stamp.is_within(CLOCK_TOLERANCE, now_secs));
        let earliest = previous.map_or(0, |stamp| stamp.unix_secs.saturating_add(1));
        let stamp =
            Stamp { unix_secs: earliest.max(now_secs as u32), stays_learner: !is_meant_to_vote(lost) };

        Replacement {
            lost: lost.id,
            new: Member {
                id: stamp.id(&peer_urls),
                peer_urls,
                is_learner: stamp.stays_learner,
                ..Member::default()
            },
        }
    }

    pub fn next_step(&self, seen: &Observation, limits: Limits) -> ReplacementStep {
        let find = |id| seen.members.iter().find(|member| member.id == id);
        let has_url = |member: &&Member| {
            let mut urls = member.peer_urls.iter();
            urls.any(|url| self.new.peer_urls.contains(url))
        };

        let step = match (find(self.new.id), find(self.lost)) {
            (_, Some(lost)) => self.remove(seen, limits, lost),
            (Some(new), None) if !new.is_learner || self.new.is_learner => ReplacementStep::Done,
            (Some(_), None) => self.promote(seen),
            (None, None) => match seen.members.iter().find(has_url) {
                Some(other) => ReplacementStep::AddedByOther(other.id),
                None if self.other_learners(seen) >= limits.learners_max => {
                    ReplacementStep::Wait(Obstacle::TooManyLearners)
                }
                None => ReplacementStep::Change(MemberChange::Add(Member {
                    is_learner: true,
                    // This flag lets the leader promote the learner too, in case this server loses its data
                    // again before it can promote itself.
                    promote_when_ready: !self.new.is_learner,
                    ..self.new.clone()
                })),
            },
        };

        if let ReplacementStep::Change(MemberChange::Remove(id)) = step {
            assert!(id == self.lost && !seen.lost_id_is_used, "only a lost member that is silent is removed");
        }
        step
    }

    fn remove(&self, seen: &Observation, limits: Limits, lost: &Member) -> ReplacementStep {
        if seen.lost_id_is_used && seen.waited > limits.connection_timeout {
            return ReplacementStep::IdIsAlive;
        }

        // The other voters must form a quorum of the current membership. That is also enough for the smaller
        // membership after the removal.
        let others_have_quorum = seen.responding_voters(self.lost) >= quorum(seen.voters().count());

        // An obstacle that needs an operator comes first, so that it is reported before the delay is over.
        if self.needs_operator(seen, limits) {
            ReplacementStep::Wait(Obstacle::ReplacedRecently)
        } else if seen.waited < limits.delay {
            ReplacementStep::Wait(Obstacle::Delay)
        } else if seen.lost_id_is_used {
            ReplacementStep::Wait(Obstacle::LostIdIsUsed)
        } else if self.other_learners(seen) >= limits.learners_max {
            ReplacementStep::Wait(Obstacle::TooManyLearners)
        } else if !others_have_quorum {
            ReplacementStep::Wait(Obstacle::NoQuorum)
        } else {
            ReplacementStep::Change(MemberChange::Remove(lost.id))
        }
    }

    fn needs_operator(&self, seen: &Observation, limits: Limits) -> bool {
        limits.interval.is_some_and(|interval| {
            let mut stamps = self.others(seen).filter_map(Stamp::of);
            seen.is_held || stamps.any(|stamp| stamp.is_within(interval, seen.now_secs))
        })
    }

    /// Returns all members except the lost one and the new one.
    fn others<'a>(&self, seen: &'a Observation) -> impl Iterator<Item = &'a Member> {
        let own = [self.lost, self.new.id];
        seen.members.iter().filter(move |member| !own.contains(&member.id))
    }

    fn other_learners(&self, seen: &Observation) -> usize {
        self.others(seen).filter(|member| member.is_learner).count()
    }

    fn promote(&self, seen: &Observation) -> ReplacementStep {
        // The enlarged cluster must not depend on a member that has just lost its data.
        let others_have_quorum = seen.responding_voters(self.new.id) >= quorum(seen.voters().count() + 1);

        if !seen.has_caught_up {
            ReplacementStep::Wait(Obstacle::CatchingUp)
        } else if !others_have_quorum {
            ReplacementStep::Wait(Obstacle::NoQuorum)
        } else {
            ReplacementStep::Change(MemberChange::Promote(self.new.id))
        }
    }
}

impl Observation {
    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// The number of voters that respond, not counting the member `without`.
    fn responding_voters(&self, without: MemberId) -> usize {
        let others = self.voters().filter(|member| member.id != without);
        others.filter(|member| self.responding.contains(&member.id)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_hours(1);
    const LIMITS: Limits = Limits {
        delay: Duration::from_secs(30),
        learners_max: 1,
        interval: Some(INTERVAL),
        connection_timeout: Duration::from_secs(40),
    };
    const NOW: u64 = 1_800_000_000;
    const LOST: MemberId = MemberId(3);
    const NEW: MemberId = MemberId(9);

    fn member(id: u64, is_learner: bool) -> Member {
        Member {
            id: MemberId(id),
            peer_urls: vec![format!("http://m{id}:2380")],
            is_learner,
            ..Member::default()
        }
    }

    /// The member that replaces member 3.
    fn new(is_learner: bool) -> Member {
        Member { id: NEW, is_learner, ..member(3, false) }
    }

    fn replacement() -> Replacement {
        Replacement { lost: LOST, new: new(false) }
    }

    /// All members respond except the lost one, and the delay is over.
    fn seen(members: Vec<Member>) -> Observation {
        let responding = members.iter().map(|member| member.id);
        Observation {
            responding: responding.filter(|id| *id != LOST).collect(),
            members,
            waited: LIMITS.delay,
            now_secs: NOW,
            ..Observation::default()
        }
    }

    fn voters(ids: &[u64]) -> Vec<Member> {
        ids.iter().map(|id| member(*id, false)).collect()
    }

    /// The member that has replaced `lost` at this time.
    fn replaced(lost: &Member, secs: u64) -> Member {
        Replacement::new(lost, lost.peer_urls.clone(), secs).new
    }

    #[test]
    fn replacement_is_recognized_by_its_id_and_member_add_is_not() {
        for stays_learner in [false, true] {
            let stamp = Stamp { unix_secs: NOW as u32, stays_learner };
            assert_eq!(Stamp::of(&replaced(&member(1, stays_learner), NOW)), Some(stamp));
        }
        let mut added = member(1, true);
        for secs in NOW..NOW + 1000 {
            added.id = member_id(&added.peer_urls, "", Some(secs));
            assert_eq!(Stamp::of(&added), None);
        }
    }

    #[test]
    fn replacement_of_a_replacement_has_another_id_and_votes() {
        let learning = Member { is_learner: true, ..replaced(&member(1, false), NOW) };
        let again = replaced(&learning, NOW);
        assert_ne!(again.id, learning.id);
        assert!(!again.is_learner);
        assert!(replaced(&replaced(&member(1, true), NOW), NOW).is_learner);
    }

    #[test]
    fn replacement_within_an_hour_of_another_waits_for_an_operator() {
        let step = |at: u64, is_held: bool, interval: Option<Duration>| {
            let mut seen = seen([voters(&[2, 3]), vec![replaced(&member(1, false), at)]].concat());
            seen.is_held = is_held;
            replacement().next_step(&seen, Limits { interval, ..LIMITS })
        };
        let wait = ReplacementStep::Wait(Obstacle::ReplacedRecently);
        let remove = ReplacementStep::Change(MemberChange::Remove(LOST));
        assert_eq!(step(NOW - 3599, false, Some(INTERVAL)), wait);
        assert_eq!(step(NOW + 60, false, Some(INTERVAL)), wait);
        assert_eq!(step(NOW - 3600, false, Some(INTERVAL)), remove);
        assert_eq!(step(NOW - 3600, true, Some(INTERVAL)), wait);
        assert_eq!(step(NOW, true, None), remove);
    }

    #[test]
    fn replacement_of_the_same_member_is_not_limited() {
        let lost = replaced(&member(3, false), NOW - 60);
        let again = Replacement::new(&lost, lost.peer_urls.clone(), NOW);
        let step = again.next_step(&seen([voters(&[1, 2]), vec![lost]].concat()), LIMITS);
        assert_eq!(step, ReplacementStep::Change(MemberChange::Remove(again.lost)));
    }

    #[test]
    fn replacement_ends_if_connections_of_the_id_outlast_their_timeout() {
        let step = |secs: u64| {
            let mut seen = seen(voters(&[1, 2, 3]));
            (seen.lost_id_is_used, seen.waited) = (true, Duration::from_secs(secs));
            replacement().next_step(&seen, LIMITS)
        };
        assert_eq!(step(40), ReplacementStep::Wait(Obstacle::LostIdIsUsed));
        assert_eq!(step(41), ReplacementStep::IdIsAlive);
    }

    #[test]
    fn replacement_removes_adds_and_promotes() {
        let step = |seen: &Observation| replacement().next_step(seen, LIMITS);
        let removed = step(&seen(voters(&[1, 2, 3])));
        assert_eq!(removed, ReplacementStep::Change(MemberChange::Remove(LOST)));
        let added = step(&seen(voters(&[1, 2])));
        let learner = Member { promote_when_ready: true, ..new(true) };
        assert_eq!(added, ReplacementStep::Change(MemberChange::Add(learner)));
        let mut learning = seen([voters(&[1, 2]), vec![new(true)]].concat());
        assert_eq!(step(&learning), ReplacementStep::Wait(Obstacle::CatchingUp));
        learning.has_caught_up = true;
        assert_eq!(step(&learning), ReplacementStep::Change(MemberChange::Promote(NEW)));
        assert_eq!(step(&seen([voters(&[1, 2]), vec![new(false)]].concat())), ReplacementStep::Done);
    }

    #[test]
    fn replacement_waits_while_a_write_may_be_on_the_lost_disk_alone() {
        let step = |ids: &[u64], down: &[u64]| {
            let mut seen = seen(voters(ids));
            seen.responding.retain(|id| !down.contains(&id.0));
            replacement().next_step(&seen, LIMITS)
        };
        let wait = ReplacementStep::Wait(Obstacle::NoQuorum);
        assert_eq!(step(&[1, 2, 3], &[1]), wait);
        assert_eq!(step(&[1, 3], &[]), wait, "a cluster of two has no quorum without it");
        assert_eq!(step(&[1, 2, 3, 4, 5], &[1, 2]), wait);
        let remove = ReplacementStep::Change(MemberChange::Remove(LOST));
        assert_eq!(step(&[1, 2, 3, 4, 5], &[1]), remove);
    }

    #[test]
    fn replacement_never_makes_the_quorum_depend_on_the_new_member() {
        let mut seen = seen([voters(&[1, 2, 4]), vec![new(true)]].concat());
        seen.has_caught_up = true;
        seen.responding.remove(&MemberId(4));
        // Of four voters, three have to work.
        assert_eq!(replacement().next_step(&seen, LIMITS), ReplacementStep::Wait(Obstacle::NoQuorum));
    }

    #[test]
    fn replacement_waits_for_operators_running_members_and_other_learners() {
        let step = |seen: &Observation| replacement().next_step(seen, LIMITS);
        let usual = seen(voters(&[1, 2, 3]));
        let early = Observation { waited: Duration::from_secs(29), ..usual.clone() };
        assert_eq!(step(&early), ReplacementStep::Wait(Obstacle::Delay));
        let used = Observation { lost_id_is_used: true, ..usual };
        assert_eq!(step(&used), ReplacementStep::Wait(Obstacle::LostIdIsUsed));
        for ids in [&[1, 2, 3][..], &[1, 2]] {
            let with_learner = seen([voters(ids), vec![member(7, true)]].concat());
            assert_eq!(step(&with_learner), ReplacementStep::Wait(Obstacle::TooManyLearners));
        }
    }

    #[test]
    fn replacement_removes_the_old_id_even_if_the_new_one_was_added_before() {
        let both = seen([voters(&[1, 2, 3]), vec![new(true)]].concat());
        assert_eq!(
            replacement().next_step(&both, LIMITS),
            ReplacementStep::Change(MemberChange::Remove(LOST))
        );
    }

    #[test]
    fn replacement_gives_way_to_a_member_added_by_others() {
        let other = Member { id: MemberId(8), ..member(3, true) };
        let seen = seen([voters(&[1, 2]), vec![other]].concat());
        assert_eq!(replacement().next_step(&seen, LIMITS), ReplacementStep::AddedByOther(MemberId(8)));
    }

    #[test]
    fn replacement_of_a_learner_stays_a_learner() {
        let learner = Replacement { lost: LOST, new: new(true) };
        let seen = seen([voters(&[1, 2]), vec![new(true)]].concat());
        assert_eq!(learner.next_step(&seen, LIMITS), ReplacementStep::Done);
    }
}
