//! What a member has learned while reading or writing its history, and that a listing of the objects does not
//! show.
//!
//! Objects are not supposed to change, so the last check stays valid while two conditions hold: the objects
//! that a restore reads keep their [tags](crate::Listed::tag), and the member has not continued an unchecked
//! section of another process.

use std::collections::HashMap;

use crate::catalog::{Base, Catalog};
use crate::{Error, HistoryDirectory};

#[derive(Default)]
pub(crate) struct Findings {
    /// The last section that the last check covered. It is `None` if there is no valid check.
    pub checked: Option<u64>,
    /// The last section that this member wrote, and the last that it wrote before the encryption key changed.
    /// The operator may remove the old key at any time, so a base at or after `old_key_end` is needed.
    pub written: u64,
    pub old_key_end: u64,
    /// The seconds, by this member's clock, in which the upload of section `written` began and ended.
    written_between: [i64; 2],
    /// The seconds by which this member's clock is at least ahead of the object store's; negative if behind.
    pub clock_error: i64,
    /// The error of the last attempt to remove old objects, if it failed.
    pub removal_error: Option<Error>,
    /// The bytes and the number of the objects that a [recent catalog](HistoryDirectory::recent_catalog)
    /// leaves out.
    pub unlisted: (u64, u64),
    /// By name, the expected tag (hash of size and ETag) of each object that a restore reads. A tag is noted
    /// when the object is written, checked or first listed.
    tags: HashMap<String, u32>,
}

impl Findings {
    pub(crate) fn note_upload(&mut self, sequence: u64, between: [i64; 2]) {
        self.written = sequence;
        self.written_between = between;
    }

    /// Updates `clock_error`, if `catalog` ends with this member's last upload. With equal clocks, the object
    /// store dates a section between the start and the end of its upload, however slow that is.
    pub(crate) fn compare_clocks(&mut self, catalog: &Catalog) {
        let (sequence, stored_secs) = catalog.newest_section;
        let [began, ended] = self.written_between;
        if sequence == self.written && began <= ended {
            self.clock_error = stored_secs.clamp(began, ended).saturating_sub(stored_secs);
        }
    }

    /// Fails if an object that a restore from `base` reads has changed, as shown by its tag. Forgets the tags
    /// of all other objects.
    pub(crate) fn compare_tags(
        &mut self,
        history: &HistoryDirectory,
        catalog: &Catalog,
        base: &Base,
    ) -> Result<(), Error> {
        let mut before = std::mem::take(&mut self.tags);
        before.extend(history.archive.bucket.take_written());
        let parts = base.parts.iter().map(|(number, it)| (base.part(*number), it.tag));
        let changes = catalog.following(base.name.sequence);
        let mut result = Ok(());
        for (name, tag) in parts.chain(changes.map(|it| (it.to_string(), it.tag))) {
            let name = history.path(&name);
            let known = before.remove(&name).unwrap_or(tag);
            if known != tag {
                result = Err(Error::Changed(name.clone()));
            }
            self.tags.insert(name, known);
        }
        result
    }

    /// Notes that a check has read the objects in `catalog`. Their present tags become the expected ones.
    pub(crate) fn note_check(
        &mut self,
        history: &HistoryDirectory,
        catalog: &Catalog,
        base: &Base,
        sequence: u64,
    ) {
        history.archive.bucket.take_written();
        self.tags.clear();
        self.checked = self.compare_tags(history, catalog, base).is_ok().then_some(sequence);
    }
}
