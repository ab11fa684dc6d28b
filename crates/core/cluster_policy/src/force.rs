//! Decides whether a member may start with `--force-new-cluster`.
//!
//! The flag is meant for one start of one member, after the others were lost. If it is left in place by
//! mistake, it would remove healthy members, and lose the writes that this member lacks.

use crate::id_check::PeerReport;
use crate::removal::StoredMember;

/// A start with `--force-new-cluster`, and what the other members in its data directory have responded.
#[derive(Debug)]
pub struct ForcedStart<'a> {
    pub member: StoredMember,
    pub reports: &'a [PeerReport],
}

/// Why the flag is refused. Each variant has the URL of the member that has shown it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection<'a> {
    /// The members that the flag would remove have a quorum.
    Quorum(&'a str),
}

impl<'a> ForcedStart<'a> {
    pub fn objection(&self) -> Option<Objection<'a>> {
        let member = self.member;
        let counts_on_member =
            |it: &PeerReport| it.cluster_id == member.cluster_id && it.owner_of_urls == Some(member.id);
        self.find_quorum(counts_on_member).map(Objection::Quorum)
    }

    /// Returns the URL of a member that has a quorum, considering only the reports that `counts` selects.
    fn find_quorum(&self, counts: impl Fn(&PeerReport) -> bool) -> Option<&'a str> {
        let reports: Vec<&'a PeerReport> = self.reports.iter().filter(|it| counts(it)).collect();

        // Responses from a majority count even if none is up to date, because the members may be electing a
        // leader just now.
        let has_majority = |report: &PeerReport| {
            let voters = || report.members.iter().filter(|member| !member.is_learner);
            let responding =
                voters().filter(|voter| reports.iter().any(|it| it.reporter() == Some(voter.id)));
            responding.count() > voters().count() / 2
        };
        let found = reports.iter().copied().find(|report| report.is_current || has_majority(report))?;
        Some(&found.url)
    }
}
