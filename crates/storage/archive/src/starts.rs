//! Tells a copy of a cluster from its origin, although both have the same IDs.
//!
//! Each start of a member has a random number, its *run*. The member saves it in its data directory, and announces it in
//! the history before it writes there. An announced run that the directory does not know is that of another copy.
//! A new member has no runs that could tell, so it relies on those of the other members. These may be removed before it
//! asks, so a member that finds a run of another copy marks the history as *disputed*.

use std::collections::BTreeSet;
use std::fmt;

use crate::catalog::Catalog;
use crate::format::Position;
use crate::{EarlierRun, Error, HistoryDirectory, Member, PeerRecord};

/// The announcements of each member that the retention keeps.
const KEPT_STARTS: u64 = 8;

/// The name of the object that marks a history as disputed.
pub(crate) const DISPUTED: &str = "disputed";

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

    fn is_among(&self, run: u64, earlier_runs: &[EarlierRun]) -> bool {
        self.run == run || earlier_runs.iter().any(|it| it.run == self.run)
    }
}

/// Whether a directory with these runs can have written a section of `run` that ends at `end`.
pub(crate) fn has_written(earlier_runs: &[EarlierRun], run: u64, end: &Position) -> bool {
    earlier_runs
        .iter()
        .any(|it| it.run == run && end.index <= it.last_index)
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
        let is_unknown = |it: &StartName| !it.is_among(member.run, member.earlier_runs);
        member.run != 0 && self.last_start(member.id).is_some_and(is_unknown)
    }

    /// Whether the records of the member's cluster show that another copy of it has started here last. `None` if no
    /// member has a record that could tell.
    pub fn is_of_other_copy(&self, member: &Member<'_>) -> Result<Option<bool>, Error> {
        let own = self.last_start(member.id);
        if own.is_some_and(|it| it.is_among(member.run, member.earlier_runs)) {
            return Ok(Some(false));
        }
        let mut peers: BTreeSet<u64> = self.starts.iter().map(|it| it.member).collect();
        peers.remove(&member.id);
        let (mut is_denied, mut silent) = (false, None);
        for start in peers.into_iter().filter_map(|id| self.last_start(id)) {
            match (member.ask)(start.member) {
                PeerRecord::Runs {
                    run, earlier_runs, ..
                } if start.is_among(run, &earlier_runs) => return Ok(Some(false)),
                PeerRecord::Runs { has_history, .. } => is_denied |= has_history,
                PeerRecord::Absent => {}
                PeerRecord::NoResponse => silent = Some(start.member),
            }
        }
        match silent {
            Some(id) if !is_denied => Err(Error::Unconfirmed(id)),
            _ => Ok(is_denied.then_some(true)),
        }
    }

    /// Whether `run` has written the section that ends at `end` while the next start of its member ran too. The last
    /// upload of a killed process may also arrive after the next start, but the record of that start then covers it.
    pub fn has_overlap(&self, member: &Member<'_>, run: u64, end: &Position) -> Result<bool, Error> {
        let mut starts = self.starts.iter().filter(|it| it.run == run);
        let last = starts.find_map(|it| self.last_start(it.member));
        let Some(next) = last.filter(|it| it.run != run && it.sequence < end.sequence) else {
            return Ok(false);
        };
        if next.member == member.id {
            return Ok(!has_written(member.earlier_runs, run, end));
        }
        match (member.ask)(next.member) {
            PeerRecord::Runs { earlier_runs, .. } => Ok(!has_written(&earlier_runs, run, end)),
            PeerRecord::Absent => Ok(true),
            PeerRecord::NoResponse => Err(Error::Unconfirmed(next.member)),
        }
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

    /// From now on, a member without a record enters this history only if another member confirms it.
    pub(crate) fn dispute(&self, catalog: &Catalog) -> Result<(), Error> {
        if !catalog.is_disputed {
            self.create(DISPUTED, Vec::new())?;
        }
        Ok(())
    }
}
