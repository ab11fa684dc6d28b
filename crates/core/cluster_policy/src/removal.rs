//! Decides whether a report shows that a member with data was removed from its cluster.
//!
//! With `--join-timeout`, a removed member moves its data aside to make room for its successor. That data may
//! be the only copy, so it is not enough that a cluster with the same ID lacks the member: members that have
//! lost their volumes bootstrap an empty cluster with that very ID.

use types::{ClusterId, MemberId};

use crate::id_check::PeerReport;
use crate::lineage::{Lineage, LineageIdentity, Origin};

/// A member as its data directory describes it.
#[derive(Clone, Copy, Debug)]
pub struct StoredMember {
    pub id: MemberId,
    pub cluster_id: ClusterId,
    /// `None` for data without an identity, such as etcd's.
    pub lineage: Option<Lineage>,
}

impl StoredMember {
    /// Whether `report` comes from this member's own cluster, and that no longer lists this member. Act on
    /// the result only if the report is up to date.
    pub fn is_removed_in(&self, report: &PeerReport) -> bool {
        let is_listed = report.members.iter().any(|member| member.id == self.id);
        report.cluster_id == self.cluster_id && self.shares_lineage_with(report) && !is_listed
    }

    fn shares_lineage_with(&self, report: &PeerReport) -> bool {
        let reported = report.lineage.unwrap_or(LineageIdentity::Unknown);
        if let Some(own) = self.lineage {
            return reported.lineage().is_some_and(|other| other.id == own.id);
        }

        // Data without an identity can't come from a cluster that has had one since its bootstrap. And an
        // entry with a name at this member's URLs comes from the flags of a bootstrap, not from an addition.
        let began_without_identity = matches!(reported.origin(), None | Some(Origin::Earlier));
        began_without_identity && report.at_own_urls().is_none_or(|listed| listed.name.is_empty())
    }
}

/// Whether a new member could start at the peer URLs of the member that has requested `report`: no member is
/// listed there, or one that has never started.
pub fn is_place_vacant(report: &PeerReport) -> bool {
    report.at_own_urls().is_none_or(|listed| !report.has_taken_part(listed))
}
