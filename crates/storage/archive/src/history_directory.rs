//! The directory of one history: its objects, and the moments that they can restore.

use moment::timeline::Mark;
use prost::Message;
use proto::keelson::v1::ArchiveCheck;

use crate::catalog::{Base, Catalog, Changes};
use crate::format::{Object, Position, RepeatedTimes, Section};
use crate::{Archive, Error, Fork, HistoryName, Keys, Member};

#[derive(Clone)]
pub struct HistoryDirectory {
    pub name: HistoryName,
    pub(crate) archive: Archive,
}

/// Revisions without a gap, each of which can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub first: Mark,
    pub last: Mark,
    pub(crate) bases: Vec<Base>,
    pub(crate) end: Position,
}

/// The last section of a history, without its events.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Head {
    pub position: Position,
    pub run: u64,
    pub is_alone: bool,
    pub tables: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub spans: Vec<Span>,
    pub bytes: u64,
    pub objects: u64,
    /// The member that has written the last section, and the revision at its end. 0 if it can't be read.
    pub uploader: u64,
    pub revision: i64,
    pub last_check: Option<ArchiveCheck>,
    /// Objects that are missing or can't be read.
    pub problems: Vec<Error>,
    pub fork: Option<Fork>,
    /// The range of the seconds that a clock may have shown twice.
    pub repeated_secs: Option<[i64; 2]>,
    pub(crate) head: Option<Head>,
}

impl HistoryDirectory {
    pub(crate) fn new(archive: Archive, name: HistoryName) -> Self {
        HistoryDirectory { name, archive }
    }

    pub fn summary(&self) -> Result<Summary, Error> {
        self.summary_of(&self.catalog()?)
    }

    pub(crate) fn summary_of(&self, catalog: &Catalog) -> Result<Summary, Error> {
        let missing = catalog.missing().into_iter();
        let mut problems: Vec<Error> = missing.map(|name| Error::Missing(self.path(&name))).collect();
        let spans = self.spans(catalog, &mut problems)?;
        let head = note_unreadable(self.head_of(catalog), &mut problems)?.flatten();
        let end = head.unwrap_or_default().position;
        let mut last_check = None;
        if let Some(name) = catalog.checks.last() {
            let read = note_unreadable(self.read(&name.to_string()), &mut problems)?;
            last_check = read
                .and_then(|mut sections| sections.pop())
                .map(|section| ArchiveCheck {
                    secs: name.secs,
                    revision: section.to.revision,
                    failure: section.failure,
                });
        }
        Ok(Summary {
            repeated_secs: end.repeated_in(&spans).map(|it| [it.first, it.last]),
            fork: catalog.parent.map(|it| it.fork),
            head,
            spans,
            bytes: catalog.bytes,
            objects: catalog.objects,
            uploader: end.uploader,
            revision: end.revision,
            last_check,
            problems,
        })
    }

    pub(crate) fn catalog(&self) -> Result<Catalog, Error> {
        Ok(Catalog::of(
            &self.archive.bucket.list(&self.name.to_string(), "")?,
        ))
    }

    /// Lists only the sections from `sequence` on that are not merged. The newest one never is.
    pub(crate) fn catalog_from(&self, sequence: u64) -> Result<Catalog, Error> {
        let after = self.path(&Changes::single(sequence.saturating_sub(1)).to_string());
        Ok(Catalog::of(
            &self.archive.bucket.list(&self.path("changes/0"), &after)?,
        ))
    }

    pub(crate) fn head_of(&self, catalog: &Catalog) -> Result<Option<Head>, Error> {
        let Some(changes) = catalog.needed().last() else {
            return Ok(None);
        };
        Ok(self.read_changes(changes)?.last().map(|section| Head {
            position: section.to,
            run: section.run,
            is_alone: section.is_alone,
            tables: section.tables,
        }))
    }

    fn position_at(&self, changes: Changes, sequence: u64) -> Result<Position, Error> {
        Ok(self.read_changes(changes)?[(sequence - changes.first) as usize].to)
    }

    /// Reads the last part of a base, which has no events.
    pub(crate) fn read_base_end(&self, base: &Base) -> Result<Position, Error> {
        let name = base.part(base.last_part.unwrap_or(0));
        let section = self.read(&name)?.pop();
        section
            .map(|it| it.to)
            .ok_or_else(|| Error::damaged(&self.path(&name), "it has no section"))
    }

    /// Reads two objects or a few for each span. Those that can't be read are added to `problems`. A span begins with a
    /// base that the present keys open.
    pub(crate) fn spans(&self, catalog: &Catalog, problems: &mut Vec<Error>) -> Result<Vec<Span>, Error> {
        let mut spans: Vec<Span> = Vec::new();
        for base in catalog.complete_bases() {
            match spans.last_mut() {
                Some(span) if base.name.sequence <= span.end.sequence => span.bases.push(base.clone()),
                _ => {
                    if let Some(start) = note_unreadable(self.read_base_end(base), problems)? {
                        spans.push(self.span_from(base, start, catalog, problems)?);
                    }
                }
            }
        }
        Ok(spans)
    }

    fn span_from(
        &self,
        base: &Base,
        mut end: Position,
        catalog: &Catalog,
        problems: &mut Vec<Error>,
    ) -> Result<Span, Error> {
        let start = base.name.sequence;
        let mut last = catalog.reach(start);
        while let Some(changes) = catalog
            .following(start)
            .find(|it| it.last >= last)
            .filter(|_| last > start)
        {
            match note_unreadable(self.position_at(changes, last), problems)? {
                Some(position) if position.gap <= start => {
                    end = position;
                    break;
                }
                Some(position) => last = position.gap.min(last) - 1,
                None if problems.last().is_some_and(Error::is_damage) => last = changes.first - 1,
                // The key would fit none of the objects before it either.
                None => break,
            }
        }
        let first = base.mark();
        Ok(Span {
            first,
            last: Mark {
                secs: end.secs.max(first.secs),
                revision: end.revision,
                index: 0,
            },
            bases: vec![base.clone()],
            end,
        })
    }

    pub(crate) fn missing_section(&self, sequence: u64) -> Error {
        Error::Missing(self.path(&Changes::single(sequence).to_string()))
    }

    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.name)
    }

    /// Returns false if the name is taken.
    pub(crate) fn create(&self, name: &str, sections: Vec<Section>) -> Result<bool, Error> {
        let name = self.path(name);
        let plain = Object {
            name: name.clone(),
            sections,
        }
        .encode_to_vec();
        let sealed = self.archive.keys()?.seal(&plain)?;
        drop(plain);
        self.archive.bucket.create(&name, sealed)
    }

    pub(crate) fn read(&self, name: &str) -> Result<Vec<Section>, Error> {
        self.read_with(&self.archive.keys()?, name)
    }

    pub(crate) fn read_with(&self, keys: &Keys, name: &str) -> Result<Vec<Section>, Error> {
        let name = self.path(name);
        let sealed = self
            .archive
            .bucket
            .get(&name)?
            .ok_or_else(|| Error::Missing(name.clone()))?;
        let object = Object::decode(keys.open(&name, sealed)?)
            .map_err(|_| Error::damaged(&name, "it cannot be decoded"))?;
        if object.name != name {
            return Err(Error::damaged(&name, "it was written under another name"));
        }
        Ok(object.sections)
    }

    /// The result has exactly the sections that the name promises.
    pub(crate) fn read_changes(&self, changes: Changes) -> Result<Vec<Section>, Error> {
        let sections = self.read(&changes.to_string())?;
        let numbers = sections.iter().map(|section| section.to.sequence);
        if !numbers.eq(changes.first..=changes.last) {
            let name = self.path(&changes.to_string());
            return Err(Error::damaged(&name, "it has other sections than its name says"));
        }
        Ok(sections)
    }

    pub(crate) fn remove(&self, names: impl IntoIterator<Item = String>) -> Result<(), Error> {
        let names: Vec<String> = names.into_iter().map(|name| self.path(&name)).collect();
        if names.is_empty() {
            return Ok(());
        }
        self.archive.bucket.remove(&names)
    }
}

impl Head {
    /// Whether the member has other tables now than this section ends with.
    pub fn has_other_tables(&self, member: &Member<'_>) -> Result<bool, Error> {
        let own = state_transfer::digest_tables(member.snapshot()?.tables());
        Ok(self.tables.is_some_and(|digest| digest != own))
    }

    /// Whether the tables differ although the member has not changed them since this section.
    pub fn contradicts_tables(&self, member: &Member<'_>) -> Result<bool, Error> {
        let differs = self.has_other_tables(member)?;
        Ok(differs
            && member
                .store
                .rows_after(self.position.index)
                .is_some_and(|rows| rows.is_empty()))
    }
}

impl Position {
    /// The times that a clock has repeated, unless the retention has removed those sections.
    pub(crate) fn repeated_in(&self, spans: &[Span]) -> Option<RepeatedTimes> {
        let first = spans.first()?.bases.first()?.name.sequence;
        self.repeated.filter(|it| first <= it.sequence)
    }
}

/// Moves an error to the end of `problems` if it concerns only the object that was read.
pub(crate) fn note_unreadable<T>(
    result: Result<T, Error>,
    problems: &mut Vec<Error>,
) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_damage() || matches!(error, Error::WrongKey { .. }) => {
            problems.retain(|known| *known != error);
            problems.push(error);
            Ok(None)
        }
        result => result.map(Some),
    }
}
