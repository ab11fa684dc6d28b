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
        let objects = Vec::from_iter(catalog.needed());
        let bases = Vec::from_iter(catalog.bases.iter().map(|base| base.name.sequence));
        let groups = groups_to_merge(&objects, &bases, level, settings);
        if groups.is_empty() {
            continue;
        }

        for mut group in groups {
            while group.len() > 1 {
                let done = merge_first(end, group, level, settings.section_bytes)?;
                group = &group[done..];
                member.step()?;
            }
        }

        // Compare the tags while the sources still exist, because one may have been overwritten.
        *catalog = end.history.recent_catalog()?;
        if let Some(base) = catalog.newest_base() {
            end.findings.lock().objects.compare_tags(&end.history, catalog, base);
        }
    }
    Ok(())
}

/// Returns the groups of `objects` that are to become one object of `level` each. `bases` are the numbers of
/// the sections at whose ends a base (a full copy) was taken.
fn groups_to_merge<'a>(
    objects: &'a [Changes],
    bases: &[u64],
    level: u8,
    settings: &Settings,
) -> Vec<&'a [Changes]> {
    // The newest section is never merged, because uploaders use its object to find the end of the history.
    let Some((newest, mut rest)) = objects.split_last() else {
        return Vec::new();
    };

    let mut groups = Vec::new();
    while !rest.is_empty() {
        let (group, later) = rest.split_at(first_group_len(rest, bases, level, settings));
        rest = later;

        let can_grow = group[group.len() - 1].last + 1 == newest.first;
        let is_long = group.iter().filter(|it| it.level + 1 == level).count() >= settings.merged_objects;
        if is_long || (!can_grow && group.len() >= CLOSED_GROUP_MIN) {
            groups.push(group);
        }
    }
    groups
}

/// Returns how many of the first `objects` may be in one object of `level`. That is at least 1.
fn first_group_len(objects: &[Changes], bases: &[u64], level: u8, settings: &Settings) -> usize {
    let mut bytes = objects[0].bytes;
    for count in 1..objects.len() {
        let previous = &objects[count - 1];
        let next = &objects[count];
        bytes += next.bytes;

        let are_below_level = previous.level < level && next.level < level;
        let are_consecutive = previous.last + 1 == next.first;
        let fits = bytes <= settings.section_bytes as u64;
        // A merged object never spans a base. That lets retention remove all objects before a base. It also
        // means that a restore from a base with a new key needs no object with the old key.
        let spans_base = bases.contains(&previous.last);
        if !are_below_level || !are_consecutive || !fits || spans_base {
            return count;
        }
    }
    objects.len()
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
            // Nothing is removed: the sources may be the only readable copy, and the merged object may have
            // sections that they lack, or may become readable again.
            Err(error) if error.is_unreadable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: Settings =
        Settings { interval: std::time::Duration::ZERO, section_bytes: 100, merged_objects: 6 };

    /// Objects of 10 bytes with one section each.
    fn objects(level: u8, sections: impl IntoIterator<Item = u64>) -> Vec<Changes> {
        let object = |section| Changes { level, first: section, last: section, bytes: 10, tag: 0 };
        sections.into_iter().map(object).collect()
    }

    #[test]
    #[expect(clippy::single_range_in_vec_init, reason = "each range stands for one group")]
    fn groups_are_merged_when_they_are_long_or_cannot_grow() {
        let merged_among = [objects(0, 1..=4), objects(1, [5]), objects(0, 6..=8)].concat();
        for (case, objects, bases, level, expected) in [
            ("no objects", vec![], vec![], 1, vec![]),
            ("the newest object does not count", objects(0, 1..=6), vec![], 1, vec![]),
            ("a long group", objects(0, 1..=7), vec![], 1, vec![1..=6]),
            ("a base closes a group", objects(0, 1..=7), vec![4], 1, vec![1..=4]),
            ("a closed group is too short", objects(0, 1..=7), vec![3], 1, vec![]),
            ("a gap closes a group", objects(0, [1, 2, 3, 4, 6, 7]), vec![], 1, vec![1..=4]),
            ("the size closes a group", objects(0, 1..=17), vec![], 1, vec![1..=10, 11..=16]),
            ("an object of the new level closes a group", merged_among.clone(), vec![], 1, vec![1..=4]),
            ("only objects of the previous level make a group long", merged_among, vec![], 2, vec![]),
            ("a long group of merged objects", objects(1, 1..=7), vec![], 2, vec![1..=6]),
        ] {
            let groups = groups_to_merge(&objects, &bases, level, &SETTINGS);
            let sections = groups.iter().map(|group| group[0].first..=group[group.len() - 1].last);
            assert_eq!(Vec::from_iter(sections), expected, "{case}");
        }
    }
}
