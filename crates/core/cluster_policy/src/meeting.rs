//! A member's reaction to a caller of another lineage or cluster.
//!
//! The two exchange nothing in any case. Beyond that, only the caller's list of members counts: no clock, origin or revision
//! can tell which side an operator wants.

use types::{ClusterId, MemberId};

use crate::id_check::{PeerReport, has_published};
use crate::lineage::LineageIdentity;
use crate::replacement::Stamp;

/// The member that was called.
#[derive(Clone, Copy, Debug)]
pub struct Called<'a> {
    pub id: MemberId,
    pub cluster_id: ClusterId,
    pub name: &'a str,
    pub identity: LineageIdentity,
    pub members: &'a [MemberId],
    /// See [`Summary::is_written`](crate::lineage::Summary::is_written).
    pub is_written: bool,
    pub is_sole_voter: bool,
}

/// The entry that the caller's member list has for the called member's peer URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Nothing that concerns this member.
    None,
    /// A member that it still waits for. It has the same cluster ID.
    Added,
    /// The same with another cluster ID.
    Awaited,
    /// A started member with this one's name, from the same token.
    Member,
    /// A started member with this one's name, from another token.
    Namesake,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// Go on serving.
    Report,
    /// Refuse writes and linearizable reads.
    Halt,
    /// Give up the own lineage, and join the other one as a member without data does.
    Yield,
}

impl Called<'_> {
    /// Whether a report is from a member of this lineage, which may have taken the caller's place since its last call.
    pub fn is_of_own_member(&self, report: &PeerReport) -> bool {
        report.cluster_id == self.cluster_id
            && !report
                .lineage
                .is_some_and(|other| other.differs_from(self.identity))
            && report.reporter().is_some_and(|id| self.members.contains(&id))
    }

    /// Reads the caller's report. `is_written` is about the caller's lineage.
    ///
    /// A cluster with another ID may be a remnant that an operator has given up, as after a restore or with a new token. So its
    /// started members count only while it has a quorum.
    pub fn claim(&self, report: &PeerReport, is_written: bool) -> Claim {
        let listed = report.at_own_urls().filter(|_| !self.is_of_own_member(report));
        let Some(listed) = listed.filter(|it| it.name.is_empty() || it.name == self.name) else {
            return Claim::None;
        };
        let is_same_cluster = report.cluster_id == self.cluster_id;
        let is_same_token = is_same_cluster || listed.id == self.id;
        // Founders whose lists differ would otherwise yield to each other.
        let exists = is_written || report.members.iter().any(has_published);
        // An added member has no name or token yet. Only a founder that still waits for others can be meant by its URL alone.
        let may_be_meant =
            is_same_token || report.is_current && self.identity.is_founding() && !self.is_sole_voter;
        // An entry that an earlier process has added for itself says nothing about what the operator wants now.
        let has_started = report.has_taken_part(listed) || !is_same_cluster && Stamp::of(listed).is_some();
        match (has_started, is_same_token) {
            (false, _) if exists && is_same_cluster => Claim::Added,
            (false, _) if exists && may_be_meant => Claim::Awaited,
            (true, true) if is_same_cluster || report.is_current => Claim::Member,
            (true, false) if report.is_current => Claim::Namesake,
            _ => Claim::None,
        }
    }

    /// Only a lineage that was never written to yields, and only a sole voter halts. A caller without the ID or the URL of a
    /// member never stops a cluster of several voters.
    pub fn reaction(&self, claim: Claim, is_caller_member: bool) -> Reaction {
        match claim {
            Claim::Added | Claim::Awaited | Claim::Member
                if !self.is_written && (self.is_sole_voter || is_caller_member) =>
            {
                Reaction::Yield
            }
            Claim::Added | Claim::Member | Claim::Namesake if self.is_sole_voter => Reaction::Halt,
            _ => Reaction::Report,
        }
    }
}

#[cfg(test)]
mod tests {
    use state_machine::Member;

    use super::*;
    use crate::lineage::Origin;
    use crate::replacement::Replacement;

    const CALLED: Called<'_> = Called {
        id: MemberId(1),
        cluster_id: ClusterId(10),
        name: "a",
        identity: LineageIdentity::Founding(Origin::Nothing),
        members: &[MemberId(1), MemberId(3)],
        is_written: false,
        is_sole_voter: false,
    };

    fn report(cluster_id: u64, id: u64, name: &str, is_started: bool, is_current: bool) -> PeerReport {
        let listed = Member {
            id: MemberId(id),
            name: name.into(),
            client_urls: is_started.then(String::new).into_iter().collect(),
            ..Member::default()
        };
        PeerReport {
            cluster_id: ClusterId(cluster_id),
            owner_of_urls: Some(listed.id),
            members: vec![listed],
            is_current,
            ..PeerReport::default()
        }
    }

    #[test]
    fn meeting_has_a_claim_only_for_the_same_name_and_a_cluster_that_counts() {
        use Claim::{Added, Awaited, Member, Namesake, None};
        // The cluster ID, the listed ID, whether it has started; the claim without and with a quorum.
        for (cluster_id, id, is_started, expected) in [
            (10, 1, true, [Member, Member]),
            (10, 2, true, [Member, Member]),
            (11, 1, true, [None, Member]),
            (11, 2, true, [None, Namesake]),
            (10, 1, false, [Added, Added]),
            (10, 2, false, [Added, Added]),
            (11, 1, false, [Awaited, Awaited]),
            (11, 2, false, [None, Awaited]),
        ] {
            let claims = |name| {
                [false, true].map(|it| CALLED.claim(&report(cluster_id, id, name, is_started, it), true))
            };
            assert_eq!(claims("a"), expected, "{cluster_id} {id} {is_started}");
            assert_eq!(claims(""), expected);
            assert_eq!(claims("b"), [None; 2]);
        }
        let has_served = Called {
            identity: LineageIdentity::Unknown,
            ..CALLED
        };
        assert_eq!(has_served.claim(&report(11, 2, "", false, true), true), None);
        let founds_alone = Called {
            is_sole_voter: true,
            ..CALLED
        };
        assert_eq!(founds_alone.claim(&report(11, 2, "", false, true), true), None);
        assert_eq!(CALLED.claim(&PeerReport::default(), true), None);
        assert_eq!(
            CALLED.claim(&report(11, 1, "a", false, false), false),
            None,
            "it is only being founded"
        );
    }

    #[test]
    fn founder_with_a_new_token_ignores_an_unfinished_replacement_in_the_old_cluster() {
        let added = Replacement::new(&Member::default(), vec!["a".into()], 1).new;
        let report = PeerReport {
            members: vec![added.clone()],
            ..report(11, added.id.0, "", false, true)
        };
        assert_eq!(
            CALLED.reaction(CALLED.claim(&report, true), true),
            Reaction::Report
        );
    }

    #[test]
    fn meeting_has_no_claim_if_an_own_member_responds_in_place_of_the_caller() {
        let restored = LineageIdentity::Founding(Origin::Backup { revision: 2, keys: 1 });
        for (cluster_id, reporter, lineage, expected) in [
            (10, 3, Some(CALLED.identity), Claim::None),
            (10, 3, None, Claim::None),
            (10, 3, Some(restored), Claim::Member),
            (10, 4, None, Claim::Member),
            (11, 3, None, Claim::Member),
        ] {
            let mut report = PeerReport {
                lineage,
                ..report(cluster_id, 1, "a", true, true)
            };
            report.members.push(Member {
                id: MemberId(reporter),
                peer_urls: vec![report.url.clone()],
                ..Member::default()
            });
            assert_eq!(CALLED.claim(&report, true), expected, "{report:?}");
        }
    }

    #[test]
    fn meeting_never_gives_up_writes_and_never_halts_several_voters() {
        use Reaction::{Halt, Report, Yield};
        let claims = [
            Claim::None,
            Claim::Awaited,
            Claim::Added,
            Claim::Member,
            Claim::Namesake,
        ];
        for (is_written, is_sole_voter, is_caller_member, expected) in [
            (true, false, false, [Report; 5]),
            (true, false, true, [Report; 5]),
            (false, false, false, [Report; 5]),
            (false, false, true, [Report, Yield, Yield, Yield, Report]),
            (true, true, false, [Report, Report, Halt, Halt, Halt]),
            (true, true, true, [Report, Report, Halt, Halt, Halt]),
            (false, true, false, [Report, Yield, Yield, Yield, Halt]),
            (false, true, true, [Report, Yield, Yield, Yield, Halt]),
        ] {
            let called = Called {
                is_written,
                is_sole_voter,
                ..CALLED
            };
            assert_eq!(
                claims.map(|it| called.reaction(it, is_caller_member)),
                expected,
                "{called:?}"
            );
        }
    }
}
