//! The names of a history's objects, and what a listing of those names shows.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use crate::Listed;
use crate::descent::{ParentName, ReplacedName};
use crate::loss::UNSEEN_SECTIONS_MAX;

/// The suffix in the name of the last part of a base (a full copy of the state). That part is written last
/// and removed first, so it exists only while the base is whole.
const LAST: &str = "-last";

/// Sections (single uploads) are merged at most twice: usually into one object per minute, then one per hour.
pub(crate) const LEVEL_MAX: u8 = 2;

/// An object below `changes/`, which holds the consecutive sections from `first` to `last`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// How often the object's sections have been merged.
    pub level: u8,
    pub first: u64,
    pub last: u64,
    pub bytes: u64,
    pub tag: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub bytes: u64,
    pub tag: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BaseName {
    /// The number of the section at whose end the base (a full copy of the state) was taken.
    pub sequence: u64,
    /// The end of the second in which the base was taken.
    pub secs: i64,
    pub revision: i64,
    pub member: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Base {
    pub name: BaseName,
    pub parts: BTreeMap<u32, Part>,
    /// The number of the last part. It is `None` while the base is being written or removed.
    pub last_part: Option<u32>,
    /// When the newest part was written, by the object store's clock.
    pub written_secs: i64,
}

/// The name of the object that records the result of a check. The sort order finds the latest result even if
/// a clock was wrong: names sort by base first, and within a base a failure sorts last, because a failure
/// leads to a new base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CheckName {
    pub base: BaseName,
    pub has_failed: bool,
    pub secs: i64,
}

/// The listed objects of a history, the oldest first. Objects with unknown names only add to the totals.
#[derive(Clone, Debug, Default)]
pub(crate) struct Catalog {
    pub changes: Vec<Changes>,
    pub bases: Vec<Base>,
    pub checks: Vec<CheckName>,
    pub parent: Option<ParentName>,
    pub replaced: Vec<ReplacedName>,
    /// The replacements that an operator has confirmed, each with its time by the object store's clock.
    pub confirmed: Vec<(ReplacedName, i64)>,
    /// The longest retention that the history's cluster has recorded.
    pub retention_secs: Option<u64>,
    /// The last section of each loss that an operator has accepted.
    pub resumed: Vec<u64>,
    /// The number of the newest unmerged section, and its time by the object store's clock.
    pub newest_section: (u64, i64),
    /// When the oldest object was written, by the object store's clock.
    pub oldest_secs: Option<i64>,
    /// The section at which the listing of `changes/` started. Objects that begin earlier are left out.
    pub listed_from: u64,
    pub bytes: u64,
    pub objects: u64,
    /// When the newest object was written, by the object store's clock.
    pub written_secs: i64,
}

impl Changes {
    /// Returns the unmerged object for section `sequence`. Its name depends only on that number, so only one
    /// member can create the section.
    pub(crate) fn single(sequence: u64) -> Self {
        Changes { first: sequence, last: sequence, ..Changes::default() }
    }

    /// Parses the name of a listed object. Returns `None` if the object is not below `changes/`, or its name
    /// is invalid.
    pub(crate) fn of(listed: &Listed) -> Option<Self> {
        let (level, name) = listed.name.split_once("/changes/")?.1.split_once('/')?;
        let (first, last) = name.split_once('-').unwrap_or((name, name));
        let (level, first, last) = (level.parse().ok()?, first.parse().ok()?, last.parse().ok()?);
        (0 < first && first <= last && last < u64::MAX / 2).then_some(Changes {
            level,
            first,
            last,
            bytes: listed.bytes,
            tag: listed.tag,
        })
    }
}

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.level {
            0 => write!(f, "changes/0/{:012}", self.first),
            level => write!(f, "changes/{level}/{:012}-{:012}", self.first, self.last),
        }
    }
}

impl BaseName {
    fn parse(name: &str) -> Option<Self> {
        let [sequence, secs, revision, member] = name.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(BaseName {
            sequence: sequence.parse().ok().filter(|it| *it < u64::MAX / 2)?,
            secs: secs.parse().ok().filter(|it| *it < i64::MAX / 2)?,
            revision: revision.parse().ok()?,
            member: u64::from_str_radix(member, 16).ok()?,
        })
    }

    pub(crate) fn part(&self, number: u32, is_last: bool) -> String {
        format!("bases/{self}/{number:06}{}", if is_last { LAST } else { "" })
    }
}

impl fmt::Display for BaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012}-{}-{}-{:x}", self.sequence, self.secs, self.revision, self.member)
    }
}

impl Base {
    pub(crate) fn part(&self, number: u32) -> String {
        self.name.part(number, Some(number) == self.last_part)
    }

    pub(crate) fn missing_part(&self) -> Option<u32> {
        (0..=self.last_part?).find(|number| !self.parts.contains_key(number))
    }

    fn is_complete(&self) -> bool {
        self.last_part.is_some() && self.missing_part().is_none()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.parts.values().map(|it| it.bytes).sum()
    }
}

impl CheckName {
    fn parse(name: &str) -> Option<Self> {
        let (secs, rest) = name.split_once('-')?;
        let (base, result) = rest.rsplit_once('-')?;
        Some(CheckName {
            secs: secs.parse().ok()?,
            base: BaseName::parse(base)?,
            has_failed: result == "failed",
        })
    }
}

impl fmt::Display for CheckName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = if self.has_failed { "failed" } else { "passed" };
        write!(f, "checks/{}-{}-{result}", self.secs, self.base)
    }
}

impl Catalog {
    /// Adds an object, whose name must begin with the history's directory. Call [`Self::sort`] after the last
    /// one.
    pub(crate) fn add(&mut self, listed: &Listed) {
        let Listed { bytes, secs, tag, .. } = *listed;
        self.written_secs = self.written_secs.max(secs);
        self.oldest_secs = Some(self.oldest_secs.map_or(secs, |it| it.min(secs)));
        self.bytes += bytes;
        self.objects += 1;

        if let Some(changes) = Changes::of(listed) {
            if changes.level == 0 {
                self.newest_section = self.newest_section.max((changes.last, secs));
            }
            self.changes.push(changes);
        }
        match listed.name.split('/').collect::<Vec<_>>()[1..] {
            ["checks", name] => self.checks.extend(CheckName::parse(name)),
            // Keep the earliest fork. Members that begin a history at the same time may record different
            // forks, and only the earliest is certain to be shared with the parent.
            ["parent", name] => self.parent = self.parent.into_iter().chain(ParentName::parse(name)).min(),
            ["replaces", name] => self.replaced.extend(ReplacedName::parse(name)),
            ["confirmed", name] => self.confirmed.extend(ReplacedName::parse(name).map(|it| (it, secs))),
            ["retention", secs] => self.retention_secs = self.retention_secs.max(secs.parse().ok()),
            ["resumed", number] => {
                let sequence = number.parse::<u64>().ok().filter(|it| *it < u64::MAX / 4);
                self.resumed.extend(sequence);
            }
            ["bases", name, part] => {
                let (Some(name), Ok(number)) = (BaseName::parse(name), part.trim_end_matches(LAST).parse())
                else {
                    return;
                };
                let at = self.bases.binary_search_by_key(&name, |it| it.name).unwrap_or_else(|at| {
                    self.bases.insert(at, Base { name, ..Base::default() });
                    at
                });
                let base = &mut self.bases[at];
                base.written_secs = base.written_secs.max(secs);
                base.parts.insert(number, Part { bytes, tag });
                base.last_part = part.ends_with(LAST).then_some(number).or(base.last_part);
            }
            _ => {}
        }
    }

    pub(crate) fn sort(&mut self) {
        self.changes.sort_unstable_by_key(|it| (it.first, Reverse(it.last), Reverse(it.level)));
        self.checks.sort();
    }

    /// Returns the objects that together hold all listed sections, without objects that were merged into a
    /// larger one.
    pub(crate) fn needed(&self) -> impl Iterator<Item = Changes> {
        without_covered(self.changes.iter().copied())
    }

    /// Returns the objects that hold the sections after `sequence`, up to the first missing section.
    pub(crate) fn following(&self, sequence: u64) -> impl Iterator<Item = Changes> {
        let chain = |first_min: u64| {
            let objects = self.changes.iter().copied();
            let later = objects.filter(move |it| it.first >= first_min && it.last > sequence);
            let mut next = sequence + 1;
            without_covered(later).take_while(move |it| it.first <= std::mem::replace(&mut next, it.last + 1))
        };

        // Avoid an object that begins earlier, if others reach as far. A recent catalog may not list it, and
        // a restore has to read the same objects as a check.
        let reach = |first_min| chain(first_min).last().map(|it| it.last);
        chain(if reach(sequence + 1) == reach(0) { sequence + 1 } else { 0 })
    }

    pub(crate) fn last_sequence(&self) -> u64 {
        self.changes.iter().map(|it| it.last).max().unwrap_or(0)
    }

    /// Returns the highest section number in the name of any object, bases and checks included. A result
    /// above `last_sequence()` means that sections were lost.
    pub(crate) fn last_number(&self) -> u64 {
        let bases = self.base_names().map(|it| it.sequence);
        bases.fold(self.last_sequence(), u64::max)
    }

    /// Returns the last section whose loss an operator has accepted, or 0.
    pub(crate) fn resumed_after(&self) -> u64 {
        self.resumed.iter().copied().max().unwrap_or(0)
    }

    pub(crate) fn highest_revision(&self) -> i64 {
        let first = self.parent.map_or(0, |it| it.first_revision);
        self.base_names().map(|it| it.revision).fold(first, i64::max)
    }

    fn base_names(&self) -> impl Iterator<Item = BaseName> {
        let checked = self.checks.iter().map(|it| it.base);
        self.bases.iter().map(|it| it.name).chain(checked)
    }

    pub(crate) fn has_failed_check(&self, base: BaseName) -> bool {
        self.checks.iter().any(|it| it.has_failed && it.base == base)
    }

    pub(crate) fn newest_base(&self) -> Option<&Base> {
        self.complete_bases().next_back()
    }

    /// Whether the history has ever had a base (a full copy). Retention may have removed the first base, so a
    /// check result or a missing first section counts as evidence too.
    pub(crate) fn has_begun(&self) -> bool {
        self.bases.iter().any(|it| it.last_part.is_some())
            || !self.checks.is_empty()
            || self.changes.first().is_some_and(|it| it.first > 1)
    }

    /// Returns the highest `round` among this history's records of replacing another history, or 0 if it has
    /// none. A higher round overrules a lower one.
    pub(crate) fn round(&self) -> u64 {
        self.replaced.iter().map(|it| it.round).max().unwrap_or(0)
    }

    /// Returns the last section of the unbroken run that follows section `sequence`.
    pub(crate) fn reach(&self, sequence: u64) -> u64 {
        self.following(sequence).last().map_or(sequence, |it| it.last)
    }

    pub(crate) fn complete_bases(&self) -> impl DoubleEndedIterator<Item = &Base> {
        self.bases.iter().filter(|base| base.is_complete())
    }

    /// Returns the names of objects that should exist but are not listed. For a run of missing sections, it
    /// names only the first. Numbers that were skipped after an accepted loss do not count.
    pub(crate) fn missing(&self) -> Vec<String> {
        let parts = self.bases.iter().filter_map(|base| Some(base.part(base.missing_part()?)));
        let start = self
            .complete_bases()
            .find(|base| base.name.sequence >= self.listed_from)
            .map_or(u64::MAX / 2, |base| base.name.sequence);
        let mut next = start + 1;
        let sections = self.needed().filter(|it| it.last > start).filter_map(|it| {
            let expected = std::mem::replace(&mut next, it.last + 1);
            let explains = |lost: &u64| expected <= *lost && lost + UNSEEN_SECTIONS_MAX < it.first;
            let is_accepted = self.resumed.iter().any(explains);
            (it.first > expected && !is_accepted).then(|| Changes::single(expected).to_string())
        });
        parts.chain(sections).collect()
    }
}

/// Leaves out each of the sorted `objects` whose sections are all in an earlier one.
fn without_covered(objects: impl Iterator<Item = Changes>) -> impl Iterator<Item = Changes> {
    let mut last = 0;
    objects.filter(move |it| {
        let is_needed = it.last > last;
        last = last.max(it.last);
        is_needed
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalog_prefers_merged_objects_and_names_missing_ones() {
        let names = [
            "changes/0/000000000003",
            "changes/0/000000000005",
            "changes/0/000000000009",
            "changes/1/000000000002-000000000004",
            "changes/1/000000000004-000000000006",
            "bases/000000000001-7-1-a/000000-last",
            "bases/000000000005-8-4-a/000001-last",
            "bases/000000000009-9-6-a/000000",
            "checks/8-000000000001-7-1-a-failed",
            "changes/0/x",
            "notes.txt",
        ];
        let mut catalog = Catalog::default();
        for name in names.iter().rev() {
            catalog.add(&Listed { name: format!("h/{name}"), bytes: 1, secs: 0, tag: 0 });
        }
        catalog.sort();
        let following: Vec<_> = catalog.following(1).map(|it| it.to_string()).collect();
        assert_eq!(following, names[3..5]);
        assert_eq!((catalog.reach(1), catalog.reach(7), catalog.last_sequence()), (6, 7, 9));
        assert_eq!(catalog.complete_bases().map(|it| it.part(0)).collect::<Vec<_>>(), names[5..6]);
        assert_eq!(catalog.missing(), ["bases/000000000005-8-4-a/000000", "changes/0/000000000007"]);
        assert_eq!(catalog.checks[0].to_string(), names[8]);
    }
}
