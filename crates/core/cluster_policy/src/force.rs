//! Decides whether a member may start with `--force-new-cluster`.
//!
//! The flag is meant for one start of one member, after the others were lost. If it is left in place by
//! mistake, it would remove healthy members, and lose the writes that this member lacks. If it reaches
//! several members, as a shared variable does, each would become a cluster of its own with the same ID.

use std::collections::BTreeSet;

use types::Index;

use crate::id_check::PeerReport;
use crate::lineage::LineageIdentity;
use crate::removal::StoredMember;

/// A start with `--force-new-cluster`, and what the other members in its data directory have responded.
#[derive(Debug)]
pub struct ForcedStart<'a> {
    pub member: StoredMember,
    /// The last entry in the member's log.
    pub last_index: Index,
    /// Whether `--initial-advertise-peer-urls` was given, with other URLs than the data directory has.
    pub has_other_peer_urls: bool,
    /// Whether the process advertises the peer URL of any member that the data directory lists, or is reached
    /// at such a URL.
    pub is_at_listed_url: bool,
    pub reports: &'a [PeerReport],
    /// The URLs of the members that have responded that they are starting with the flag too.
    pub also_forced: &'a BTreeSet<String>,
    /// The URLs at which a process has accepted the connection, but could not be asked, because this member
    /// has no TLS settings. No other failure counts, because any server may have taken over the address.
    pub needs_tls: &'a BTreeSet<String>,
}

/// Why the start must not go on. Each variant has the URL of the member that has shown it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection<'a> {
    /// The members that the flag would remove have a quorum.
    Quorum(&'a str),
    /// The cluster does not list this member, and has a quorum. Usually another member was forced first.
    Removed(&'a str),
    AlsoForced(&'a str),
    /// A member has applied entries that this member's log lacks. During a rollout of the flag, that happens
    /// to a member that was refused at first, and that its supervisor restarts while another one is down.
    Ahead(&'a str),
    /// A member seems to run, but this one lacks the TLS settings to ask it, as in a start by hand.
    NeedsTls(&'a str),
    /// A member still replays its log, which may end with the removal of this member. Ask it again.
    Replaying(&'a str),
}

impl<'a> ForcedStart<'a> {
    pub fn objection(&self) -> Option<Objection<'a>> {
        let member = self.member;

        // A copy of the directory that starts at an unlisted address is an intended clone. No client of the
        // cluster connects to that address, so the start is safe. The exception is an address that the
        // cluster has assigned to this member through `member update`.
        let is_clone = self.has_other_peer_urls && !self.is_at_listed_url;
        let counts_on_member = |it: &PeerReport| {
            let lists_member =
                if is_clone { it.owner_of_urls == Some(member.id) } else { it.find(member.id).is_some() };
            it.cluster_id == member.cluster_id && lists_member
        };
        if let Some(url) = self.find_quorum(counts_on_member) {
            return Some(Objection::Quorum(url));
        }
        if is_clone {
            return None;
        }

        // If a quorum has removed this member, a forced start is dangerous: the member would tell its former
        // peers that they were removed, and they would exit. etcd's members and data have no identity, so a
        // peer counts unless it is known to be of another lineage.
        let may_have_removed_member = |it: &PeerReport| {
            it.cluster_id == member.cluster_id
                && it.find(member.id).is_none()
                && !self.is_of_other_lineage(it)
        };
        if let Some(url) = self.find_quorum(may_have_removed_member) {
            return Some(Objection::Removed(url));
        }
        if let Some(url) = self.also_forced.first() {
            return Some(Objection::AlsoForced(url));
        }
        if let Some(report) = self.reports.iter().find(|it| counts_on_member(it) && self.is_behind(it)) {
            return Some(Objection::Ahead(&report.url));
        }
        if let Some(url) = self.needs_tls.first() {
            return Some(Objection::NeedsTls(url));
        }
        let is_replaying =
            |it: &&PeerReport| it.cluster_id == member.cluster_id && it.has_replayed == Some(false);
        self.reports.iter().find(is_replaying).map(|it| Objection::Replaying(&it.url))
    }

    fn is_behind(&self, report: &PeerReport) -> bool {
        // The indexes of different lineages are unrelated.
        !self.is_of_other_lineage(report) && report.applied.is_some_and(|applied| applied > self.last_index)
    }

    fn is_of_other_lineage(&self, report: &PeerReport) -> bool {
        let own = self.member.lineage.map_or(LineageIdentity::Unknown, LineageIdentity::Known);
        report.lineage.is_some_and(|other| other.differs_from(own))
    }

    /// Returns the URL of a member that has a quorum, considering only the reports that `counts` selects.
    fn find_quorum(&self, counts: impl Fn(&PeerReport) -> bool) -> Option<&'a str> {
        let reports: Vec<&'a PeerReport> = self.reports.iter().filter(|it| counts(it)).collect();

        // Responses from a majority count even if none is up to date, because the members may be electing a
        // leader just now. But a member that is still bootstrapping has never served, and may be waiting for
        // this one.
        let is_established = |it: &PeerReport| !it.lineage.is_some_and(LineageIdentity::is_bootstrapping);
        let responds = |id| reports.iter().any(|it| it.reporter() == Some(id) && is_established(it));
        let has_majority = |report: &PeerReport| {
            let voters = || report.members.iter().filter(|member| !member.is_learner);
            let responding = voters().filter(|voter| responds(voter.id));
            responding.count() >= types::quorum(voters().count())
        };
        let found = reports.iter().copied().find(|report| report.is_current || has_majority(report))?;
        Some(&found.url)
    }
}
