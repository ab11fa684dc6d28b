//! The names of a history's objects, and the facts that follow from a list of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use crate::Listed;
use crate::descent::{ParentName, ReplacedName};
use crate::starts::{DISPUTED, StartName};

/// Ends the name of the last part of a base. It is written last and removed first.
const LAST: &str = "-last";

/// An object with consecutive sections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Changes {
    /// The number of merges that its sections have been through.
    pub level: u8,
    pub first: u64,
    pub last: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BaseName {
    /// The base is the state at the end of this section.
    pub sequence: u64,
    /// The end of the second in which it was taken.
    pub secs: i64,
    pub revision: i64,
    pub member: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Base {
    pub name: BaseName,
    /// The sizes of the listed parts.
    pub parts: BTreeMap<u32, u64>,
    /// `None` while it is being written or removed.
    pub last_part: Option<u32>,
    /// When its newest part was written, by the clock of the storage.
    pub written_secs: i64,
}

/// The result of a check. A failed one is the last of its base, so the order needs no correct clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CheckName {
    pub base: BaseName,
    pub has_failed: bool,
    pub secs: i64,
}

/// The objects of a history, the oldest first. Unknown names are only counted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Catalog {
    pub changes: Vec<Changes>,
    pub bases: Vec<Base>,
    pub checks: Vec<CheckName>,
    pub parent: Option<ParentName>,
    pub replaced: Vec<ReplacedName>,
    pub starts: Vec<StartName>,
    pub is_disputed: bool,
    /// The [`Listed::tag`] of each object, by its full name.
    pub tags: BTreeMap<String, u64>,
    pub bytes: u64,
    pub objects: u64,
    /// When the newest object was written, by the clock of the storage.
    pub written_secs: i64,
}

impl Changes {
    /// The name of a new section follows from its number alone, so only one member can create it.
    pub fn single(sequence: u64) -> Self {
        Changes {
            level: 0,
            first: sequence,
            last: sequence,
            bytes: 0,
        }
    }

    fn parse(level: &str, name: &str, bytes: u64) -> Option<Self> {
        let (first, last) = name.split_once('-').unwrap_or((name, name));
        let (level, first, last) = (level.parse().ok()?, first.parse().ok()?, last.parse().ok()?);
        (0 < first && first <= last && last < u64::MAX / 2).then_some(Changes {
            level,
            first,
            last,
            bytes,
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

    pub fn part(&self, number: u32, is_last: bool) -> String {
        format!("bases/{self}/{number:06}{}", if is_last { LAST } else { "" })
    }
}

impl fmt::Display for BaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:012}-{}-{}-{:x}",
            self.sequence, self.secs, self.revision, self.member
        )
    }
}

impl Base {
    pub fn part(&self, number: u32) -> String {
        self.name.part(number, Some(number) == self.last_part)
    }

    pub fn missing_part(&self) -> Option<u32> {
        (0..=self.last_part?).find(|number| !self.parts.contains_key(number))
    }

    pub fn is_complete(&self) -> bool {
        self.last_part.is_some() && self.missing_part().is_none()
    }

    pub fn bytes(&self) -> u64 {
        self.parts.values().sum()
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
    /// The names begin with the history's directory.
    pub fn of(listed: &[Listed]) -> Catalog {
        let (mut catalog, mut bases) = (Catalog::default(), BTreeMap::new());
        for Listed {
            name,
            bytes,
            secs,
            tag,
        } in listed
        {
            catalog.tags.insert(name.clone(), *tag);
            catalog.written_secs = catalog.written_secs.max(*secs);
            (catalog.bytes, catalog.objects) = (catalog.bytes + bytes, catalog.objects + 1);
            match name.split('/').collect::<Vec<_>>()[1..] {
                ["changes", level, name] => catalog.changes.extend(Changes::parse(level, name, *bytes)),
                ["checks", name] => catalog.checks.extend(CheckName::parse(name)),
                // Members that begin a history at once may name different places. The earliest is shared for sure.
                ["parent", name] => {
                    catalog.parent = catalog.parent.into_iter().chain(ParentName::parse(name)).min()
                }
                ["replaces", name] => catalog.replaced.extend(ReplacedName::parse(name)),
                ["starts", name] => catalog.starts.extend(StartName::parse(name)),
                [DISPUTED] => catalog.is_disputed = true,
                ["bases", name, part] => {
                    let (Some(name), Ok(number)) =
                        (BaseName::parse(name), part.trim_end_matches(LAST).parse())
                    else {
                        continue;
                    };
                    let base = bases.entry(name).or_insert(Base {
                        name,
                        parts: BTreeMap::new(),
                        last_part: None,
                        written_secs: 0,
                    });
                    base.written_secs = base.written_secs.max(*secs);
                    base.parts.insert(number, *bytes);
                    base.last_part = part.ends_with(LAST).then_some(number).or(base.last_part);
                }
                _ => {}
            }
        }
        catalog
            .changes
            .sort_by_key(|it| (it.first, Reverse(it.last), Reverse(it.level)));
        catalog.checks.sort();
        catalog.bases = bases.into_values().collect();
        catalog
    }

    /// The objects that have all listed sections. The others are covered by one of these.
    pub fn needed(&self) -> impl Iterator<Item = Changes> {
        let mut last = 0;
        self.changes.iter().copied().filter(move |it| {
            let is_needed = it.last > last;
            last = last.max(it.last);
            is_needed
        })
    }

    /// The objects with the sections after `sequence`, up to the first one that is missing.
    pub fn following(&self, sequence: u64) -> impl Iterator<Item = Changes> {
        let mut next = sequence + 1;
        let later = self.needed().filter(move |it| it.last > sequence);
        later.take_while(move |it| it.first <= std::mem::replace(&mut next, it.last + 1))
    }

    pub fn last_sequence(&self) -> u64 {
        self.changes.iter().map(|it| it.last).max().unwrap_or(0)
    }

    /// The highest number of a section that any name has. It exceeds the last section if objects were lost.
    pub fn last_number(&self) -> u64 {
        let bases = self.base_names().map(|it| it.sequence);
        bases.fold(self.last_sequence(), u64::max)
    }

    pub fn highest_revision(&self) -> i64 {
        let first = self.parent.map_or(0, |it| it.first_revision);
        self.base_names().map(|it| it.revision).fold(first, i64::max)
    }

    fn base_names(&self) -> impl Iterator<Item = BaseName> {
        let checked = self.checks.iter().map(|it| it.base);
        self.bases.iter().map(|it| it.name).chain(checked)
    }

    /// False if the history may still be waiting for its first base.
    pub fn has_begun(&self) -> bool {
        self.bases.iter().any(|it| it.last_part.is_some())
            || !self.checks.is_empty()
            || self.changes.first().is_some_and(|it| it.first > 1)
    }

    /// The round in which this history has last replaced another.
    pub fn round(&self) -> u64 {
        self.replaced.iter().map(|it| it.round).max().unwrap_or(0)
    }

    /// The last section that follows `sequence` without a missing one.
    pub fn reach(&self, sequence: u64) -> u64 {
        self.following(sequence).last().map_or(sequence, |it| it.last)
    }

    pub fn complete_bases(&self) -> impl DoubleEndedIterator<Item = &Base> {
        self.bases.iter().filter(|base| base.is_complete())
    }

    /// The names of objects that should exist. Of consecutive sections, only the first is named.
    pub fn missing(&self) -> Vec<String> {
        let parts = self
            .bases
            .iter()
            .filter_map(|base| Some(base.part(base.missing_part()?)));
        let start = self
            .complete_bases()
            .next()
            .map_or(u64::MAX / 2, |base| base.name.sequence);
        let mut next = start + 1;
        let sections = self.needed().filter(|it| it.last > start).filter_map(|it| {
            let expected = std::mem::replace(&mut next, it.last + 1);
            (it.first > expected).then(|| Changes::single(expected).to_string())
        });
        parts.chain(sections).collect()
    }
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
        let catalog = Catalog::of(&names.map(|name| Listed {
            name: format!("h/{name}"),
            bytes: 1,
            secs: 0,
            tag: 0,
        }));
        let following: Vec<_> = catalog.following(1).map(|it| it.to_string()).collect();
        assert_eq!(following, names[3..5]);
        assert_eq!(
            (catalog.reach(1), catalog.reach(7), catalog.last_sequence()),
            (6, 7, 9)
        );
        assert_eq!(
            catalog.complete_bases().map(|it| it.part(0)).collect::<Vec<_>>(),
            names[5..6]
        );
        assert_eq!(
            catalog.missing(),
            ["bases/000000000005-8-4-a/000000", "changes/0/000000000007"]
        );
        assert_eq!(catalog.checks[0].to_string(), names[8]);
    }
}
