//! Lets a member that restarts during its bootstrap recognize its own votes and publication in reports.
//!
//! A *witness* is a process or a lineage that has confirmed the member's ID while the member had its present
//! log. Votes and publications that a witness reports later came from that log, so they do not indicate lost
//! data. A member ID can't be a witness, because that member may return with other data.
//!
//! A bootstrapping process proposes its own random number as the ID of the lineage. So the lineage that a
//! witness begins is a witness too.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use state_machine::Member;

use super::{PeerReport, has_published};
use crate::lineage::LineageIdentity;

/// Further witnesses are not stored. Only a bootstrap that is restarted again and again has so many.
const NUMBERS_MAX: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Witnesses {
    /// The random numbers of processes, and the IDs of lineages.
    numbers: BTreeSet<u64>,
    /// Whether a cluster that serves without an identity, as etcd's does, has confirmed the ID.
    without_identity: bool,
    /// Whether the member may have published its client URLs with this log.
    may_have_published: bool,
}

impl Witnesses {
    /// Adds the sender of a final confirmation. Store the result before accepting its raft messages.
    pub fn add(&mut self, report: &PeerReport) {
        if let Some(process) = report.process {
            self.insert(process);
        }
        match report.lineage.unwrap_or_default() {
            LineageIdentity::Known(lineage) => self.insert(lineage.id),
            LineageIdentity::Unknown => self.without_identity |= report.has_served(),
            LineageIdentity::Bootstrapping(_) => {}
        }
    }

    /// Records that the member's own `process` publishes it. Store the result before proposing that entry.
    pub fn add_publication(&mut self, process: u64) {
        self.may_have_published = true;
        self.insert(process);
    }

    /// Whether the votes or client URLs of `own` in `report` come from the member's present log.
    pub(super) fn explain(&self, report: &PeerReport, own: &Member) -> bool {
        // A process reports only the votes that it has received itself, and had none when it confirmed.
        let is_witness = report.process.is_some_and(|process| self.numbers.contains(&process));
        if is_witness && !has_published(own) {
            return true;
        }

        // A publication is replicated, so a witness may have learned of an old one since it confirmed.
        let is_of_witnessed_lineage = match report.lineage.unwrap_or_default() {
            LineageIdentity::Known(lineage) => self.numbers.contains(&lineage.id),
            LineageIdentity::Unknown => self.without_identity,
            LineageIdentity::Bootstrapping(_) => is_witness,
        };
        self.may_have_published && is_of_witnessed_lineage
    }

    fn insert(&mut self, number: u64) {
        if self.numbers.len() < NUMBERS_MAX {
            self.numbers.insert(number);
        }
    }
}
