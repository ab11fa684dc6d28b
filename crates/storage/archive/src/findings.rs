//! Facts that a member has found while it read or wrote its history. A listing of the objects does not show
//! them.
//!
//! Objects are not supposed to change. So the last check stays valid as long as the objects that a restore
//! reads keep their [tags](crate::Listed::tag), and the member has not continued an unchecked section of
//! another process.

use std::collections::HashMap;

use crate::catalog::{Base, Catalog};
use crate::{Error, HistoryDirectory};

#[derive(Default)]
pub(crate) struct Findings {
    /// The last section that the last check covered. It is `None` if there is no valid check.
    pub checked: Option<u64>,
    /// The last section that this member has written, and the last one that it wrote before the key changed.
    /// The operator may remove the old key at any time, so a new base is needed from there on.
    pub written: u64,
    pub old_key_end: u64,
    /// The error of the last attempt to remove old objects, if it failed.
    pub removal_error: Option<Error>,
    /// The bytes and the number of the objects that a [recent catalog](HistoryDirectory::recent_catalog)
    /// leaves out.
    pub unlisted: (u64, u64),
    /// The expected tag of each object that a restore reads. It was noted when the object was written,
    /// checked or first listed.
    tags: HashMap<String, u32>,
}

impl Findings {
    /// Fails if an object that a restore from `base` reads no longer has its expected tag. The tags of all
    /// other objects are dropped.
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
