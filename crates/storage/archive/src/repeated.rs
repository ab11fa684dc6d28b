//! Finds the mark for a given second when the marks are out of order, because a clock was set back.

use crate::catalog::Catalog;
use crate::format::{ObjectKind, RepeatedTimes};
use crate::section::QUIET_MARK_SECS;
use crate::{Error, HistoryDirectory};

/// Locates an event in a history, by the number of its section and its index in that section.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EventPosition {
    pub sequence: u64,
    pub event: usize,
}

impl HistoryDirectory {
    /// Finds the first mark at which the clock showed `secs`, or passed `secs` while the revision stood
    /// still. Fails if such marks have different revisions, or if there is none, as when the clock jumped
    /// over that second. Reads the sections from the start of the history.
    pub(crate) fn find_mark(
        &self,
        catalog: &Catalog,
        secs: i64,
        repeated: RepeatedTimes,
    ) -> Result<EventPosition, Error> {
        let refusal = Error::RepeatedTime { first: repeated.first, last: repeated.last };
        let (mut found, mut before) = (None, None);
        for changes in catalog.needed() {
            for section in self.read_changes(changes)? {
                let sequence = section.to.sequence;
                for (event, kind) in section.events.into_iter().enumerate() {
                    let Some(ObjectKind::Mark(mark)) = kind.kind else {
                        continue;
                    };
                    let is_passed = before.replace(mark).is_some_and(|before| {
                        before.revision == mark.revision
                            && (before.secs..mark.secs).contains(&secs)
                            && mark.secs.abs_diff(before.secs) <= 2 * QUIET_MARK_SECS.unsigned_abs()
                    });
                    if mark.secs == secs || is_passed {
                        let (_, revision) =
                            *found.get_or_insert((EventPosition { sequence, event }, mark.revision));
                        if revision != mark.revision {
                            return Err(refusal);
                        }
                    }
                    if sequence > repeated.sequence && mark.secs >= secs {
                        return found.map(|(place, _)| place).ok_or(refusal);
                    }
                }
            }
        }
        found.map(|(place, _)| place).ok_or(refusal)
    }
}
