//! What a member has found out about its history since its start, beyond what one list shows.
//!
//! Objects never change. So the last check holds as long as the objects of a restore keep their
//! [tags](crate::Listed::tag), and the member has continued no section of another process.

use std::collections::HashMap;

use crate::catalog::{Base, Catalog};
use crate::{Error, HistoryDirectory};

#[derive(Default)]
pub(crate) struct Findings {
    /// The last section of the last check, while that holds.
    pub checked: Option<u64>,
    /// The last section that this member has written, and the last one that it has written with an earlier
    /// key. That key may be removed at any time, so a base has to follow.
    pub written: u64,
    pub old_key_end: u64,
    /// Why old objects stay.
    pub removal_error: Option<Error>,
    /// The bytes and the number of the objects that a [recent catalog](HistoryDirectory::recent_catalog)
    /// leaves out.
    pub unlisted: (u64, u64),
    /// The tags with which the objects of a restore were written, checked or first listed.
    tags: HashMap<String, u32>,
}

impl Findings {
    /// Fails if an object of a restore from `base` has changed. Other objects are forgotten.
    pub fn compare_tags(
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

    /// Notes that a check has read the objects with the tags that `catalog` has. Earlier tags no longer count.
    pub fn note_check(&mut self, history: &HistoryDirectory, catalog: &Catalog, base: &Base, sequence: u64) {
        history.archive.bucket.take_written();
        self.tags.clear();
        self.checked = self
            .compare_tags(history, catalog, base)
            .is_ok()
            .then_some(sequence);
    }
}
