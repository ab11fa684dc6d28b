//! Joins small objects, so that a restore needs few requests. Their sections stay as they are.

use prost::Message;

use crate::catalog::{Catalog, Changes};
use crate::history_directory::note_unreadable;
use crate::{Error, HistoryDirectory, Member, Settings};

/// Sections are merged at most twice, usually into minutes and then into hours.
const LEVEL_MAX: u8 = 2;
/// An object is small if this many of its size make a full section.
const SMALL_PART: u64 = 32;

/// Merges each long run of small objects of one level. Returns whether there was one.
pub(super) fn merge(
    member: &Member<'_>,
    history: &HistoryDirectory,
    catalog: &Catalog,
    settings: &Settings,
) -> Result<bool, Error> {
    let mut objects: Vec<Changes> = catalog.needed().collect();
    // Uploaders find the end of the history by the newest section.
    objects.pop();
    let is_small =
        |it: &Changes| it.level < LEVEL_MAX && it.bytes <= settings.section_bytes as u64 / SMALL_PART;
    // No object spans a base, so that retention can remove what precedes it, and a new key needs no old one.
    let ends_at_base = |it: &Changes| catalog.bases.iter().any(|base| base.name.sequence == it.last);
    let belong_together = |a: &Changes, b: &Changes| {
        is_small(a) && is_small(b) && a.level == b.level && a.last + 1 == b.first && !ends_at_base(a)
    };
    let mut has_merged = false;
    for run in objects
        .chunk_by(belong_together)
        .filter(|run| run.len() >= settings.merged_objects)
    {
        let mut rest = run;
        while rest.len() > 1 {
            rest = &rest[merge_first(history, rest, settings.section_bytes)?..];
            has_merged = true;
            member.step()?;
        }
    }
    Ok(has_merged)
}

/// Merges the first objects of a run, up to an unreadable one. Returns how many it is done with.
fn merge_first(history: &HistoryDirectory, run: &[Changes], bytes_max: usize) -> Result<usize, Error> {
    let (mut sections, mut bytes, mut count) = (Vec::new(), 0, 0);
    for changes in run {
        let Some(read) = note_unreadable(history.read_changes(*changes), &mut Vec::new())? else {
            break;
        };
        bytes += read.iter().map(Message::encoded_len).sum::<usize>();
        sections.extend(read);
        count += 1;
        if bytes >= bytes_max {
            break;
        }
    }
    if let Some(last) = run[..count].last() {
        let merged = Changes {
            level: last.level + 1,
            first: run[0].first,
            ..*last
        };
        history.create(&merged.to_string(), sections)?;
    }
    Ok(count.max(1))
}

/// The objects whose sections a merged one has too.
pub(super) fn covered(catalog: &Catalog) -> Vec<Changes> {
    let mut needed = catalog.needed().peekable();
    catalog
        .changes
        .iter()
        .copied()
        .filter(|it| needed.next_if_eq(it).is_none())
        .collect()
}

/// Returns the names of those of `earlier` that are covered by an object that can be read. A damaged cover is returned
/// instead, if its sources are all there.
pub(super) fn removable(
    history: &HistoryDirectory,
    catalog: &Catalog,
    earlier: &[Changes],
) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for cover in catalog.needed().filter(|it| it.level > 0) {
        let is_covered = |it: &&Changes| **it != cover && cover.first <= it.first && it.last <= cover.last;
        let sources = Catalog {
            changes: earlier.iter().filter(is_covered).copied().collect(),
            ..Catalog::default()
        };
        if sources.changes.is_empty() {
            continue;
        }
        match history.read_changes(cover) {
            Ok(_) => names.extend(sources.changes.iter().map(Changes::to_string)),
            Err(Error::Damaged { .. }) if sources.reach(cover.first - 1) == cover.last => {
                names.push(cover.to_string())
            }
            Err(error) => drop(note_unreadable::<()>(Err(error), &mut Vec::new())?),
        }
    }
    Ok(names)
}
