//! Keeps a member with a missing or wrong key from writing.
//!
//! Without a key, it would add plain text to an encrypted archive. With a wrong key, it would write objects
//! that neither the other members nor a restore can read. Reading the last section usually reveals both. The
//! check here is for a history whose last section is damaged, lost, or not written yet.
//!
//! Plain text never keeps out a member that has a key. That is how encryption is turned on, and how members
//! take the archive back from one that has written without its key.

use crate::catalog::Catalog;
use crate::descent::Descent;
use crate::{Archive, Error, HistoryDirectory, HistoryName};

/// The number of objects of each kind that are tried in search of an intact one.
const TRIED_MAX: usize = 4;

impl Archive {
    /// Fails if the keys open the last upload of no history that a member might continue.
    pub fn check_keys(&self) -> Result<(), Error> {
        let descent = self.descent()?;
        let mut result = Ok(());
        for (history, catalog) in descent.histories().filter(|(it, _)| !descent.is_replaced(it.name)) {
            match open_recent_object(history, catalog) {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

/// Fails unless the member's keys open `own`. If that history has no intact object, they have to open its
/// `parent` instead, and a member without a key must find no encrypted history at all.
pub(crate) fn check_keys(
    own: &HistoryDirectory,
    parent: Option<HistoryName>,
    descent: &Descent,
) -> Result<(), Error> {
    if let Some(catalog) = descent.catalog(own.name)
        && open_recent_object(own, catalog)?
    {
        return Ok(());
    }

    let has_key = own.archive.key_file.is_some();
    for (history, catalog) in descent.histories() {
        if !has_key || Some(history.name) == parent {
            open_recent_object(history, catalog)?;
        }
    }
    Ok(())
}

/// Opens one intact object of `history`, and returns whether there is one. Newer objects come first, because
/// the key of older ones may have been retired.
fn open_recent_object(history: &HistoryDirectory, catalog: &Catalog) -> Result<bool, Error> {
    let changes = catalog.changes.iter().rev().map(ToString::to_string);
    let bases =
        catalog.bases.iter().rev().filter_map(|base| Some(base.part(*base.parts.keys().next_back()?)));
    let checks = catalog.checks.iter().rev().map(ToString::to_string);
    let replaced = catalog.replaced.iter().map(ToString::to_string);
    let names = changes
        .take(TRIED_MAX)
        .chain(bases.take(TRIED_MAX))
        .chain(checks.take(TRIED_MAX))
        .chain(replaced.take(TRIED_MAX))
        .chain(catalog.parent.map(|it| it.to_string()));

    for name in names {
        match history.read(&name) {
            Ok(_) => return Ok(true),
            Err(error) if error.is_plain_text() => return Ok(true),
            Err(error @ Error::WrongKey { .. }) => return Err(Error::LockedOut(Box::new(error))),
            Err(error) if error.is_unreadable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
