//! Compares a member's store with the end of a history, to find out whether the member may continue it.
//!
//! Two copies of a cluster that have diverged can still make the same change at the same revision, for
//! example a heartbeat. So the last change alone does not show that a history is the member's own.

use bytes::Bytes;
use mvcc::TableChange;
use state_transfer::{digest_row, digest_tables};
use store::Snapshot;
use types::Revision;

use crate::format::{LastChange, RunningChecksum, SectionEnd};
use crate::history_directory::LastSection;
use crate::{ArchivingMember, Error};

/// Whether a member's store can continue a history from its last section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// The store has the history's last change, or the history has no changes.
    Continues,
    /// There is no proof either way: the store has compacted the last change, it has that change but other
    /// keys differ, or the last section can't be read.
    Unknown,
    Contradicts,
}

impl LastSection {
    /// `agreed` is an earlier section of the same history that is known to fit. The changes up to its end
    /// are not compared again.
    pub(crate) fn fit(
        &self,
        member: &ArchivingMember<'_>,
        agreed: Option<LastSection>,
    ) -> Result<Fit, Error> {
        let SectionEnd { index, last, .. } = self.position;
        let has_reached = || {
            let commit = member.store.appended();
            commit.applied_index >= index && Revision::new(commit.revision + 1, 0) >= self.position.next()
        };
        if !has_reached() && !(member.catch_up)() {
            return Err(Error::Lagging);
        }
        if !has_reached() || self.had_other_tables(member) {
            return Ok(Fit::Contradicts);
        }

        let Some(last) = last else {
            let is_empty = self.position.revision <= Revision::FIRST;
            return Ok(if is_empty { Fit::Continues } else { Fit::Unknown });
        };

        let snapshot = member.snapshot()?;
        if self.has_other_changes(&snapshot, agreed) {
            return Ok(Fit::Contradicts);
        }

        // A different change is a contradiction only if the store has compacted nothing from there on.
        let revision = Revision::new(last.main, last.sub);
        let (mut changes, otherwise) = match snapshot.all_changes_from(revision) {
            Some(all) => (all, Fit::Contradicts),
            None => (snapshot.changes_from(revision), Fit::Unknown),
        };
        let own = changes.next().transpose()?;
        Ok(if own.as_ref().map(LastChange::from) == Some(last) { Fit::Continues } else { otherwise })
    }

    /// Whether the store's changes between `agreed` and the end of this section give another checksum than
    /// this section has. Returns false if it has none, or if the store lacks some of those changes.
    fn has_other_changes(&self, snapshot: &Snapshot, agreed: Option<LastSection>) -> bool {
        let Some(archived) = self.checksum else {
            return false;
        };

        let (first, end) = (archived.first(), self.position.next());
        let (start, mut own) = agreed
            .and_then(|it| Some((it.position.next(), it.checksum?)))
            .filter(|(start, checksum)| checksum.first() == first && *start <= end)
            .unwrap_or((first, RunningChecksum::beginning_at(first)));
        let Some(changes) = snapshot.all_changes_from(start) else {
            return false;
        };

        for change in changes {
            // A damaged change that was compacted is never repaired, so an error here would not go away.
            let Ok(change) = change else { return false };
            if change.rev >= end {
                break;
            }
            own.add(LastChange::from(&change));
        }
        own != archived
    }

    /// Whether the member had other tables (leases, users and so on) at the end of this section than the
    /// section's writer. Returns false if the section has no digest of them, or the member no longer knows.
    fn had_other_tables(&self, member: &ArchivingMember<'_>) -> bool {
        let Some(archived) = self.tables else {
            return false;
        };
        let Some((mut tables, rows)) = member.store.tables_and_rows_after(self.position.index) else {
            return false;
        };

        // Members group log entries into different batches, and a row has only the index of its batch. So
        // the section may end after any row that precedes the next revision.
        let mut own = digest_tables(&tables);
        for row in rows.into_iter().take_while(|it| it.revision <= self.position.revision) {
            if own == archived {
                break;
            }

            let TableChange { table, key, value } = row.change;
            let digest = |value: &Option<Bytes>| value.as_ref().map_or(0, |it| digest_row(table, &key, it));
            own = own.wrapping_add(digest(&value));

            let rows = tables.entry(table).or_default();
            let previous = match value {
                Some(value) => rows.insert(key.clone(), value),
                None => rows.remove(&key),
            };
            own = own.wrapping_sub(digest(&previous));
        }
        own != archived
    }

    /// Whether the member's current tables differ from those at the end of this section. Returns false if the
    /// section has no digest of them.
    pub(crate) fn has_other_tables(&self, member: &ArchivingMember<'_>) -> Result<bool, Error> {
        let own = digest_tables(member.snapshot()?.tables());
        Ok(self.tables.is_some_and(|digest| digest != own))
    }
}
