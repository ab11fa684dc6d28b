//! The directory of one history: its objects, and the times and revisions that they can restore.

use human_time::timeline::Mark;
use prost::Message;
use proto::keelson::v1::ArchiveCheck;

use crate::catalog::{Base, Catalog, Changes, LEVEL_MAX};
use crate::format::{Object, RepeatedTimes, RunningChecksum, Section, SectionEnd};
use crate::{Archive, Error, Fork, HistoryName, Keys, Listed};

/// The number of recent bases whose key a summary tests. That covers the default retention, and keeps a
/// status fast however many bases there are.
const TESTED_BASES_MAX: usize = 10;

#[derive(Clone)]
pub struct HistoryDirectory {
    pub name: HistoryName,
    pub(crate) archive: Archive,
}

/// An unbroken range of revisions that can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub first: Mark,
    pub last: Mark,
    pub(crate) bases: Vec<Base>,
    pub(crate) end: SectionEnd,
}

/// The last section of a history, without its events.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastSection {
    pub position: SectionEnd,
    pub run: u64,
    pub tables: Option<u64>,
    pub checksum: Option<RunningChecksum>,
}

#[derive(Clone, Debug, Default)]
pub struct HistorySummary {
    pub spans: Vec<Span>,
    pub bytes: u64,
    pub objects: u64,
    /// The member that wrote the last section, or 0 if that section can't be read.
    pub uploader: u64,
    pub last_check: Option<ArchiveCheck>,
    /// Objects that are missing or can't be read.
    pub problems: Vec<Error>,
    pub fork: Option<Fork>,
    /// The first and the last of the seconds that may occur twice, because a clock was set back.
    pub repeated_secs: Option<[i64; 2]>,
    pub(crate) head: Option<LastSection>,
}

impl HistoryDirectory {
    pub(crate) fn new(archive: Archive, name: HistoryName) -> Self {
        HistoryDirectory { name, archive }
    }

    pub fn summary(&self) -> Result<HistorySummary, Error> {
        let catalog = self.catalog()?;
        let mut summary = self.summary_of(&catalog)?;
        summary.spans = Span::without_failed(summary.spans, &catalog);
        self.cut_unknown_keys(&mut summary, &catalog)?;
        Ok(summary)
    }

    /// Cuts out the moments around each recent base that the keys do not open. [`Self::spans`] reads only the
    /// ends of a span, so it misses a key that was used in between and then removed.
    pub(crate) fn cut_unknown_keys(
        &self,
        summary: &mut HistorySummary,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        if self.archive.key_file.is_none() {
            return Ok(());
        }

        let mut locked = Vec::new();
        let untested = summary.spans.iter().flat_map(|span| span.bases.iter().skip(1));
        for base in untested.rev().take(TESTED_BASES_MAX) {
            if let Err(error @ Error::WrongKey { .. }) = self.read_base_end(base) {
                locked.push(base.name);
                summary.problems.push(error);
            }
        }

        for span in std::mem::take(&mut summary.spans) {
            for bases in span.bases.split(|it| locked.contains(&it.name)) {
                let Some((first, newest)) = bases.first().zip(bases.last()) else { continue };
                let mut part = Span { first: first.mark(), bases: bases.to_vec(), ..span };

                // The other key begins somewhere before the next base.
                if let Some(next) = span.bases.iter().find(|it| it.name > newest.name) {
                    let mut earlier = catalog.clone();
                    earlier.changes.retain(|it| it.last <= next.name.sequence);
                    part.last = match if_readable(self.read_base_end(newest))? {
                        Some(start) => self.span_from(newest, start, &earlier, &mut Vec::new())?.last,
                        None => newest.mark(),
                    };
                    // A restore of the last revision would look into the next section for its end.
                    part.last.revision = (part.last.revision - 1).max(part.first.revision);
                }
                summary.spans.push(part);
            }
        }
        Ok(())
    }

    /// Describes the member that wrote the oldest base, if that can be read.
    pub fn first_writer(&self) -> Option<String> {
        let catalog = self.recent_catalog().ok()?;
        let base = catalog.complete_bases().next()?;
        let section = self.read(&base.part(base.last_part?)).ok()?.pop()?;
        Some(describe_writer(&section.writer, base.name.member))
    }

    /// Describes the member that wrote the last section, if that can be read.
    pub fn last_writer(&self) -> Option<String> {
        let changes = self.recent_catalog().ok()?.needed().last()?;
        let section = self.read_changes(changes).ok()?.pop()?;
        Some(describe_writer(&section.writer, section.to.uploader))
    }

    pub(crate) fn summary_of(&self, catalog: &Catalog) -> Result<HistorySummary, Error> {
        let missing = catalog.missing().into_iter();
        let mut problems: Vec<Error> = missing.map(|name| Error::Missing(self.path(&name))).collect();
        let spans = self.spans(catalog, &mut problems)?;
        let head = note_unreadable(self.head_of(catalog), &mut problems)?.flatten();
        let end = head.unwrap_or_default().position;
        let mut last_check = None;
        if let Some(name) = catalog.checks.last() {
            let read = note_unreadable(self.read(&name.to_string()), &mut problems)?;
            last_check = read.and_then(|mut sections| sections.pop()).map(|section| ArchiveCheck {
                secs: name.secs,
                revision: section.to.revision,
                failure: section.failure,
            });
        }
        Ok(HistorySummary {
            repeated_secs: end.repeated_in(&spans).map(|it| [it.first, it.last]),
            fork: catalog.parent.map(|it| it.fork),
            head,
            spans,
            bytes: catalog.bytes,
            objects: catalog.objects,
            uploader: end.uploader,
            last_check,
            problems,
        })
    }

    /// Lists all objects.
    pub(crate) fn catalog(&self) -> Result<Catalog, Error> {
        self.with_overlooked(self.catalog_of([Default::default()], usize::MAX)?)
    }

    /// Lists the history's objects. If there are more than `listed_max` objects with changes, leaves out the
    /// changes before the newest base (full copy), so that the cost does not grow with the history.
    pub(crate) fn recent_catalog(&self) -> Result<Catalog, Error> {
        let max = self.archive.listed_max;
        let whole = self.catalog_of([Default::default()], max)?;
        if whole.changes.len() <= max {
            return self.with_overlooked(whole);
        }
        let bases = ("bases".to_owned(), String::new());
        let names = self.catalog_of([bases.clone()], max)?;
        let newest = names.newest_base();
        let sequence = newest.map_or(0, |it| it.name.sequence);
        // Listing after the name "changes/9" skips the bases and all changes, and yields the other
        // directories.
        let others = [bases, (String::new(), "changes/9".into())];
        let changes = (0..=LEVEL_MAX).map(|level| level_from(level, sequence));
        self.with_overlooked(Catalog {
            listed_from: sequence,
            ..self.catalog_of(others.into_iter().chain(changes), usize::MAX)?
        })
    }

    /// Lists the newest sections again if some seem to be missing. A listing is not atomic, so it may contain
    /// a new object but lack a section that was written just before it. A section counts as lost only if the
    /// second listing lacks it too.
    fn with_overlooked(&self, mut catalog: Catalog) -> Result<Catalog, Error> {
        let base = catalog.newest_base().map_or(0, |it| it.name.sequence);
        let (reach, last) = (catalog.reach(base).min(catalog.last_sequence()), catalog.last_number());
        if reach < last {
            let mut later = self.catalog_from(reach + 1)?.changes;
            later.retain(|it| it.first <= last);
            catalog.changes.retain(|it| it.level > 0 || it.first <= reach);
            catalog.changes.extend(later);
            catalog.sort();
        }
        Ok(catalog)
    }

    /// Lists only the unmerged sections from `sequence` on. They include the newest section, which is never
    /// merged.
    pub(crate) fn catalog_from(&self, sequence: u64) -> Result<Catalog, Error> {
        self.catalog_of([level_from(0, sequence)], usize::MAX)
    }

    /// Lists each `(directory, name)` of `dirs`, starting after that name. Stops once the catalog has more
    /// than `max` objects with changes.
    fn catalog_of(
        &self,
        dirs: impl IntoIterator<Item = (String, String)>,
        max: usize,
    ) -> Result<Catalog, Error> {
        let mut catalog = Catalog::default();
        for (dir, after) in dirs {
            self.list(&dir, &after, &mut |listed| {
                catalog.add(&listed);
                catalog.changes.len() <= max
            })?;
        }
        catalog.sort();
        Ok(catalog)
    }

    pub(crate) fn list(
        &self,
        dir: &str,
        after: &str,
        take: &mut dyn FnMut(Listed) -> bool,
    ) -> Result<(), Error> {
        let after = if after.is_empty() { String::new() } else { self.path(after) };
        self.archive.bucket.list(self.path(dir).trim_end_matches('/'), &after, take)
    }

    pub(crate) fn head_of(&self, catalog: &Catalog) -> Result<Option<LastSection>, Error> {
        let Some(changes) = catalog.needed().last() else {
            return Ok(None);
        };
        Ok(self.read_changes(changes)?.last().map(LastSection::from))
    }

    /// Reads the section that was the last one when the history had `sequence` sections.
    pub(crate) fn earlier_head(
        &self,
        catalog: &Catalog,
        sequence: u64,
    ) -> Result<Option<LastSection>, Error> {
        let Some(changes) = catalog.needed().find(|it| (it.first..=it.last).contains(&sequence)) else {
            return Ok(None);
        };
        Ok(self.read_changes(changes)?.iter().find(|it| it.to.sequence == sequence).map(LastSection::from))
    }

    /// Returns the position in the history at which `base` was taken. Reads only the last part, which has no
    /// events and so is small.
    pub(crate) fn read_base_end(&self, base: &Base) -> Result<SectionEnd, Error> {
        let name = base.part(base.last_part.unwrap_or(0));
        let section = self.read(&name)?.pop();
        section.map(|it| it.to).ok_or_else(|| Error::damaged(&self.path(&name), "it has no section"))
    }

    /// Finds the ranges of revisions that can be restored. Each range begins with a base (a full copy) that
    /// the present keys can decrypt. Reads only a few objects per range, and adds the unreadable ones to
    /// `problems`.
    pub(crate) fn spans(&self, catalog: &Catalog, problems: &mut Vec<Error>) -> Result<Vec<Span>, Error> {
        let mut spans: Vec<Span> = Vec::new();
        let is_listed = |base: &&Base| base.name.sequence >= catalog.listed_from;
        for base in catalog.complete_bases().filter(is_listed) {
            match spans.last_mut() {
                Some(span) if base.name.sequence <= span.end.sequence => span.bases.push(base.clone()),
                _ => {
                    if let Some(start) = note_unreadable(self.read_base_end(base), problems)? {
                        spans.push(self.span_from(base, start, catalog, problems)?);
                    }
                }
            }
        }
        // Add the older bases, whose following sections were not listed. Those sections are assumed to exist,
        // so only a gap separates two spans here. A span before a gap is known only up to its last base.
        for base in catalog.complete_bases().rev().filter(|it| !is_listed(it)) {
            if let Some(span) = spans.first_mut().filter(|it| it.end.gap <= base.name.sequence) {
                span.first = base.mark();
                span.bases.insert(0, base.clone());
            } else if let Some(start) = note_unreadable(self.read_base_end(base), problems)? {
                spans.insert(0, self.span_from(base, start, catalog, problems)?);
            }
        }
        Ok(spans)
    }

    fn span_from(
        &self,
        base: &Base,
        mut end: SectionEnd,
        catalog: &Catalog,
        problems: &mut Vec<Error>,
    ) -> Result<Span, Error> {
        let start = base.name.sequence;
        let mut last = catalog.reach(start);
        while let Some(changes) = catalog.following(start).find(|it| it.last >= last).filter(|_| last > start)
        {
            let position = self.read_changes(changes).map(|it| it[(last - changes.first) as usize].to);
            match note_unreadable(position, problems)? {
                Some(position) if position.gap <= start => {
                    end = position;
                    break;
                }
                Some(position) => last = position.gap.min(last) - 1,
                None if problems.last().is_some_and(Error::is_damage) => last = changes.first - 1,
                // The key setting has changed since the base. Bisect, because days of objects may follow.
                None if matches!(problems.last(), Some(Error::WrongKey { .. })) => {
                    let earlier = Vec::from_iter(catalog.following(start).take_while(|it| it.last < last));
                    let fits = |it: &Changes| !matches!(self.read_changes(*it), Err(Error::WrongKey { .. }));
                    last = earlier[..earlier.partition_point(fits)].last().map_or(start, |it| it.last);
                }
                // The object is in cold storage. Stop, because the same would hold for the earlier objects.
                None => break,
            }
        }
        let first = base.mark();
        Ok(Span {
            first,
            last: Mark { secs: end.secs.max(first.secs), revision: end.revision, index: 0 },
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

    /// Encodes, encrypts and writes an object. Returns false if the name is taken.
    pub(crate) fn create(&self, name: &str, sections: Vec<Section>) -> Result<bool, Error> {
        let name = self.path(name);
        let plain = Object { name: name.clone(), sections }.encode_to_vec();
        let sealed = self.archive.keys()?.seal(&plain)?;
        drop(plain);
        self.archive.bucket.create(&name, sealed)
    }

    pub(crate) fn read(&self, name: &str) -> Result<Vec<Section>, Error> {
        self.read_with(&self.archive.keys()?, name)
    }

    pub(crate) fn read_with(&self, keys: &Keys, name: &str) -> Result<Vec<Section>, Error> {
        let name = self.path(name);
        let sealed = self.archive.bucket.get(&name)?.ok_or_else(|| Error::Missing(name.clone()))?;
        let object = Object::decode(keys.open(&name, sealed)?)
            .map_err(|_| Error::damaged(&name, "it cannot be decoded"))?;
        if object.name != name {
            return Err(Error::damaged(&name, "it was written under another name"));
        }
        Ok(object.sections)
    }

    /// Reads an object with changes, and fails unless it holds exactly the sections that its name promises.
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

impl Span {
    /// Cuts out the moments from each base that has failed a check up to the next base. Their objects are all
    /// listed, but some can't be replayed. A restore still tries them; they are only not promised.
    pub(crate) fn without_failed(spans: Vec<Span>, catalog: &Catalog) -> Vec<Span> {
        let mut sound = Vec::new();
        for mut rest in spans {
            while let Some(failed) = rest.bases.windows(2).position(|it| catalog.has_failed_check(it[0].name))
            {
                let bases = Vec::from_iter(rest.bases.drain(..=failed));
                if failed > 0 {
                    sound.push(Span { last: bases[failed].mark(), bases, ..rest });
                }
                rest.first = rest.bases[0].mark();
                rest.last.secs = rest.last.secs.max(rest.first.secs);
            }
            sound.push(rest);
        }
        sound
    }
}

impl From<&Section> for LastSection {
    fn from(section: &Section) -> Self {
        let &Section { to, run, tables, checksum, .. } = section;
        LastSection { position: to, run, tables, checksum }
    }
}

impl SectionEnd {
    /// Returns the seconds that occur twice because a clock was set back, unless retention has removed the
    /// affected sections.
    pub(crate) fn repeated_in(&self, spans: &[Span]) -> Option<RepeatedTimes> {
        let first = spans.first()?.bases.first()?.name.sequence;
        self.repeated.filter(|it| first <= it.sequence)
    }
}

/// Releases before 0.6.0 recorded only the member's ID. The text is escaped because it goes to a terminal.
fn describe_writer(writer: &str, id: u64) -> String {
    if writer.is_empty() {
        format!("member {id:x}")
    } else {
        format!("member {}", types::print::escaped(writer, &[]))
    }
}

/// Returns the directory of a merge level, and the name after which a listing must start to get the objects
/// that begin with section `sequence` or later.
fn level_from(level: u8, sequence: u64) -> (String, String) {
    let dir = format!("changes/{level}");
    // A merged object is named `first-last`. The dot sorts after the dash, so the listing skips the object
    // that begins with `sequence - 1`.
    let after = format!("{dir}/{:012}{}", sequence.saturating_sub(1), if level > 0 { "." } else { "" });
    (dir, after)
}

/// Turns the error for a missing, damaged or wrongly keyed object into `None`, and moves that error to the
/// end of `problems`. Other errors are returned.
pub(crate) fn note_unreadable<T>(
    result: Result<T, Error>,
    problems: &mut Vec<Error>,
) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_unreadable() => {
            problems.retain(|known| *known != error);
            problems.push(error);
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Returns `None` if the object is missing, damaged or has another key. Other errors are passed on.
pub(crate) fn if_readable<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    note_unreadable(result, &mut Vec::new())
}
