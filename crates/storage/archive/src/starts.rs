//! Tells a copy of a cluster from its origin, although both have the same IDs.
//!
//! Each start of a member has a random number, its *run*. The member saves it in its data directory, and announces it in
//! the history before it writes there. An announced run that the directory does not know is that of another copy.

use std::fmt;

use crate::catalog::Catalog;
use crate::{Error, HistoryDirectory, Member};

/// The announcements of each member that the retention keeps.
const KEPT_STARTS: u64 = 8;

/// The name of the object that announces a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StartName {
    member: u64,
    /// Counts the announcements of the member.
    number: u64,
    /// The last section of the history at that time.
    sequence: u64,
    run: u64,
}

impl StartName {
    pub fn parse(name: &str) -> Option<Self> {
        let [member, number, sequence, run] = name.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(StartName {
            member: u64::from_str_radix(member, 16).ok()?,
            number: number.parse().ok()?,
            sequence: sequence.parse().ok()?,
            run: u64::from_str_radix(run, 16).ok()?,
        })
    }
}

impl fmt::Display for StartName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (member, run) = (self.member, self.run);
        write!(f, "starts/{member:x}-{}-{}-{run:x}", self.number, self.sequence)
    }
}

impl Catalog {
    fn last_start(&self, member: u64) -> Option<&StartName> {
        self.starts.iter().filter(|it| it.member == member).max()
    }

    /// Whether the last start of this member was from another copy of its data directory.
    pub fn has_unknown_start(&self, member: &Member<'_>) -> bool {
        let is_known = |run| run == member.run || member.earlier_runs.iter().any(|it| it.run == run);
        member.run != 0 && self.last_start(member.id).is_some_and(|it| !is_known(it.run))
    }

    /// Whether `run` has written section `sequence` after the next start of its member, so that both ran at once.
    pub fn has_overlap(&self, run: u64, sequence: u64) -> bool {
        let mut own = self.starts.iter().filter(|it| it.run == run);
        let last = own.find_map(|it| self.last_start(it.member));
        last.is_some_and(|it| it.run != run && it.sequence < sequence)
    }

    pub fn outdated_starts(&self) -> impl Iterator<Item = &StartName> {
        self.starts.iter().filter(|start| {
            let last = self.last_start(start.member);
            last.is_some_and(|it| it.number - start.number >= KEPT_STARTS)
        })
    }
}

impl HistoryDirectory {
    /// Makes the member's run its last one in this history.
    pub(crate) fn announce(&self, member: &Member<'_>, catalog: &Catalog) -> Result<(), Error> {
        let last = catalog.last_start(member.id);
        if member.run == 0 || last.is_some_and(|it| it.run == member.run) {
            return Ok(());
        }
        let name = StartName {
            member: member.id,
            number: last.map_or(1, |it| it.number.saturating_add(1)),
            sequence: catalog.last_sequence(),
            run: member.run,
        };
        self.create(&name.to_string(), Vec::new()).map(drop)
    }
}
