//! Joins neighboring objects, so that a restore needs few requests. Their sections stay as they are.

use prost::Message;

use crate::catalog::{Catalog, Changes, LEVEL_MAX};
use crate::history_directory::if_readable;
use crate::{Archived, ArchivingMember, Error, HistoryDirectory, Settings};

/// The minimum number of objects for merging a group that can't grow any more. Fewer are not worth another
/// upload.
const CLOSED_GROUP_MIN: usize = 4;

/// Merges each group of neighboring objects that is long enough, or can't grow any more. After a merge,
/// `catalog` is listed again.
pub(super) fn merge(
    member: &ArchivingMember<'_>,
    end: &Archived,
    catalog: &mut Catalog,
    settings: &Settings,
) -> Result<(), Error> {
    for level in 1..=LEVEL_MAX {
        let (mut objects, mut has_merged) = (Vec::from_iter(catalog.needed()), false);
        // The newest section is never merged, because uploaders use its object to find the end of the
        // history.
        let newest = objects.pop().map_or(0, |it| it.first);
        // A merged object never spans a base (a full copy). That lets retention remove all objects before a
        // base. It also means that a restore from a base with a new key needs no object with the old key.
        let ends_at_base = |it: &Changes| catalog.bases.iter().any(|base| base.name.sequence == it.last);
        let mut rest = &objects[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let mut belong_together = |pair: &[Changes]| {
                bytes += pair[0].bytes;
                pair.iter().all(|it| it.level < level)
                    && pair[0].last + 1 == pair[1].first
                    && bytes + pair[1].bytes <= settings.section_bytes as u64
                    && !ends_at_base(&pair[0])
            };
            let count = 1 + rest.windows(2).take_while(|it| belong_together(it)).count();
            let mut group;
            (group, rest) = rest.split_at(count);
            let is_closed = group[count - 1].last + 1 != newest;
            let is_long = group.iter().filter(|it| it.level + 1 == level).count() >= settings.merged_objects;
            if is_long || is_closed && count >= CLOSED_GROUP_MIN {
                while group.len() > 1 {
                    group = &group[merge_first(end, group, level, settings.section_bytes)?..];
                    member.step()?;
                }
                has_merged = true;
            }
        }
        if has_merged {
            // Compare the tags while the sources still exist, because one may have been overwritten.
            *catalog = end.history.recent_catalog()?;
            if let Some(base) = catalog.newest_base() {
                end.findings.lock().objects.compare_tags(&end.history, catalog, base);
            }
        }
    }
    Ok(())
}

/// Merges the first objects of `group` into one, stopping at `bytes_max` or before an unreadable object.
/// Returns how many objects the caller should skip, which is at least 1.
fn merge_first(end: &Archived, group: &[Changes], level: u8, bytes_max: usize) -> Result<usize, Error> {
    let (mut sections, mut bytes, mut count) = (Vec::new(), 0, 0);
    for changes in group {
        let Some(read) = if_readable(end.history.read_changes(*changes))? else {
            break;
        };
        bytes += read.iter().map(Message::encoded_len).sum::<usize>();
        sections.extend(read);
        count += 1;
        if bytes >= bytes_max {
            break;
        }
    }

    let sources = &group[..count];
    if let Some(last) = sources.last() {
        let merged = Changes { level, first: sources[0].first, ..*last };
        let is_trusted = |it: &Changes| end.findings.lock().objects.is_trusted(&it.to_string());
        if sources.iter().all(is_trusted) {
            end.create_trusted(merged, sections)?;
        } else {
            end.findings.lock().objects.distrust(merged);
            end.history.create(&merged.to_string(), sections)?;
        }
    }
    Ok(count.max(1))
}

/// Returns the objects whose sections are also in a merged object.
pub(super) fn covered(catalog: &Catalog) -> Vec<Changes> {
    let mut needed = catalog.needed().peekable();
    catalog.changes.iter().copied().filter(|it| needed.next_if_eq(it).is_none()).collect()
}

/// Removes each object in `earlier` once the merged object that contains it has been read back. A damaged
/// merged object is removed instead, if all its sources still exist.
pub(super) fn remove_covered(
    history: &HistoryDirectory,
    catalog: &Catalog,
    earlier: &[Changes],
) -> Result<(), Error> {
    for cover in catalog.needed().filter(|it| it.level > 0) {
        let is_covered = |it: &&Changes| **it != cover && cover.first <= it.first && it.last <= cover.last;
        let sources =
            Catalog { changes: earlier.iter().filter(is_covered).copied().collect(), ..Catalog::default() };
        if sources.changes.is_empty() {
            continue;
        }
        match history.read_changes(cover) {
            Ok(_) => history.remove(sources.changes.iter().map(Changes::to_string))?,
            Err(Error::Damaged { .. }) if sources.reach(cover.first - 1) == cover.last => {
                history.remove([cover.to_string()])?
            }
            read => drop(if_readable(read)?),
        }
    }
    Ok(())
}
