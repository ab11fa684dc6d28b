//! Notices that a URL lacks what members have written there, and lets an operator accept that.
//!
//! A member can't tell an emptied or rolled-back storage from the directory below a volume that is not
//! mounted. Writing there would give a passing status while the real archive gets nothing. So the member
//! waits until the objects are back, or until [`Archive::resume`] has left a marker among them.

use bytes::Bytes;

use crate::catalog::Catalog;
use crate::{Archive, Error, HistoryName, Loss, Recorded};

/// The number of section numbers to skip after sections were lost. Another member may have written sections
/// that this member never saw, and their numbers must not be reused.
pub(crate) const UNSEEN_SECTIONS_MAX: u64 = 1000;

impl Loss {
    /// Returns how far `history` has reached at this URL, according to the members' records.
    pub(crate) fn of(history: HistoryName, records: &[Recorded]) -> Loss {
        let here = records.iter().filter(|it| it.is_here && it.history == history);
        Loss { history, sequence: here.map(|it| it.sequence).max().unwrap_or(0) }
    }
}

/// Fails if `history` ends before the section that this member has recorded, unless an operator has accepted
/// that.
///
/// The peers' records count only for a member that has none, because on their machines the same URL may lead
/// to another directory.
pub(crate) fn check_end(history: HistoryName, catalog: &Catalog, records: &[Recorded]) -> Result<(), Error> {
    // The error has the highest number of any member, so that one command lets all of them go on.
    let loss = Loss::of(history, records);
    let own = records.iter().find(|it| it.is_own && it.is_here && it.history == history);
    let expected = own.map_or(loss.sequence, |it| it.sequence);

    if expected > catalog.last_number().max(catalog.resumed_after()) {
        return Err(Error::EndsEarly(loss));
    }
    Ok(())
}

impl Archive {
    /// Lets members write to this URL again despite `loss`. They continue from the last section that is
    /// left, and leave a gap only if their stores lack the changes after it.
    pub fn resume(&self, loss: Loss) -> Result<(), Error> {
        if self.names()?.is_empty()
            && let Some(name) = self.other_file()?
        {
            return Err(Error::NoArchive(name));
        }
        // The marker is empty, so it needs no key.
        let name = format!("{}/resumed/{}", loss.history, loss.sequence);
        self.bucket.create(&name, Bytes::new()).map(drop)
    }
}
