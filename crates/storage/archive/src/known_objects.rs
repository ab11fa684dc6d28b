//! The evidence that the objects which a restore reads fit together, without reading them for each status.
//!
//! A listing can't show that. If an archive is copied and then continued in both places, both have intact
//! objects with the same numbers, which do not continue each other. So a member *trusts* only the objects
//! that it has written itself or replayed in a check, and only while they keep their
//! [tags](crate::Listed::tag). Any other object calls for a check.

use std::collections::{HashMap, HashSet};

use crate::catalog::{Base, BaseName, Catalog, Changes};
use crate::{Error, HistoryDirectory};

/// The objects from the newest base on, by their names within the history.
#[derive(Default)]
pub(crate) struct KnownObjects {
    objects: HashMap<String, Known>,
    /// An object that was overwritten since the last check. It still counts after its removal, because its
    /// sections may have been merged into another object.
    overwritten: Option<String>,
}

struct Known {
    /// The object's last section, or the section of its base.
    sequence: u64,
    /// The merge level. `None` for a part of a base.
    level: Option<u8>,
    /// `None` until the object is written or listed.
    tag: Option<u32>,
    is_trusted: bool,
}

impl KnownObjects {
    /// Call this before the object is created, because a status may list it before the request returns.
    pub(crate) fn trust(&mut self, changes: Changes) {
        self.entry(changes.to_string(), changes.last, Some(changes.level)).is_trusted = true;
    }

    /// Like [`Self::trust`], for a part of a base.
    pub(crate) fn trust_part(&mut self, base: BaseName, part: String) {
        self.entry(part, base.sequence, None).is_trusted = true;
    }

    pub(crate) fn distrust(&mut self, changes: Changes) {
        self.entry(changes.to_string(), changes.last, Some(changes.level)).is_trusted = false;
    }

    pub(crate) fn is_trusted(&self, name: &str) -> bool {
        self.objects.get(name).is_some_and(|it| it.is_trusted)
    }

    /// Whether every object that a restore from `base` reads is trusted.
    pub(crate) fn trusts_restore(&self, catalog: &Catalog, base: &Base) -> bool {
        base.parts.keys().all(|number| self.is_trusted(&base.part(*number)))
            && catalog.following(base.name.sequence).all(|it| self.is_trusted(&it.to_string()))
    }

    /// Fails if [`Self::compare_tags`] has found an overwritten object since the last check.
    pub(crate) fn check_unchanged(&self) -> Result<(), Error> {
        self.overwritten.clone().map_or(Ok(()), |name| Err(Error::Changed(name)))
    }

    /// Compares the tags of `base` and of all later objects with those that they had when they were written
    /// or last listed.
    pub(crate) fn compare_tags(&mut self, history: &HistoryDirectory, catalog: &Catalog, base: &Base) {
        let directory = history.path("");
        for (path, tag) in history.archive.bucket.take_written() {
            if let Some(known) = path.strip_prefix(&directory).and_then(|name| self.objects.get_mut(name)) {
                known.tag = Some(tag);
            }
        }

        let start = base.name.sequence;
        let parts = base.parts.iter().map(|(number, it)| (base.part(*number), start, None, it.tag));
        let later = catalog.changes.iter().filter(|it| it.last > start);
        let changes = later.map(|it| (it.to_string(), it.last, Some(it.level), it.tag));

        let mut listed = HashSet::new();
        for (name, sequence, level, tag) in parts.chain(changes) {
            let known = self.entry(name.clone(), sequence, level);
            let earlier_tag = known.tag.replace(tag);
            if earlier_tag.is_some_and(|it| it != tag) {
                known.is_trusted = false;
                self.overwritten = Some(history.path(&name));
            }
            listed.insert(name);
        }

        // Forget the objects that were removed after a merge. Other unlisted ones may be newer than the
        // listing.
        let needed = Vec::from_iter(catalog.following(start));
        let is_merged = |known: &Known| {
            let holder = needed.get(needed.partition_point(|it| it.last < known.sequence));
            holder.zip(known.level).is_some_and(|(holder, level)| holder.level > level)
        };
        self.objects.retain(|name, it| it.sequence >= start && (listed.contains(name) || !is_merged(it)));
    }

    /// Notes a check of the objects in `catalog` from `base` up to section `sequence`.
    pub(crate) fn note_check(
        &mut self,
        history: &HistoryDirectory,
        catalog: &Catalog,
        base: &Base,
        sequence: u64,
        has_passed: bool,
    ) {
        self.compare_tags(history, catalog, base);
        self.overwritten = None;

        // Objects that the check has not read may not fit those that it has.
        for known in self.objects.values_mut().filter(|it| it.sequence <= sequence) {
            known.is_trusted = false;
        }
        if !has_passed {
            return;
        }

        for number in base.parts.keys() {
            self.trust_part(base.name, base.part(*number));
        }
        for changes in catalog.following(base.name.sequence).take_while(|it| it.last <= sequence) {
            self.trust(changes);
        }
    }

    fn entry(&mut self, name: String, sequence: u64, level: Option<u8>) -> &mut Known {
        self.objects.entry(name).or_insert(Known { sequence, level, tag: None, is_trusted: false })
    }
}
