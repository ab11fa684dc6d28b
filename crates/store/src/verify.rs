//! Checks the segments that the last start did not read.
//!
//! A start that uses an index checkpoint reads only the newest segments. Damage in the others is found when a
//! record is read, which may be years later. So they are read once in the background after each start.

use std::sync::Arc;

use mvcc::ReadError;
use mvcc::record::Kind;

use crate::Store;
use crate::error::Damage;
use crate::index_writer::IndexCoverage;
use crate::segment::{SEGMENT_HEADER, Scanned, Scanner, Segment};

/// The remaining segments.
pub(crate) struct Verification {
    /// IDs of the segments, the next one last. Those that no longer exist are skipped: their records were
    /// checked when they were copied.
    segments: Vec<u64>,
    current: Option<Current>,
}

/// A segment that is being checked.
struct Current {
    segment: Arc<Segment>,
    scanner: Scanner,
    /// Number of changes that were read.
    changes: usize,
}

impl Verification {
    /// Starts with the segments that were not read because an index checkpoint describes them.
    pub fn new(unread: &IndexCoverage) -> Verification {
        let mut segments: Vec<u64> = unread.segments.iter().copied().collect();
        segments.sort_unstable_by(|a, b| b.cmp(a));
        Verification {
            segments,
            current: None,
        }
    }
}

impl Store {
    /// Checks about `budget` bytes of the segments that were not read when the store was opened. Returns
    /// whether there is more to check. Damage is reported once, with file and offset; the next call continues
    /// with the next segment.
    pub fn verify_step(&self, budget: u64) -> Result<bool, ReadError> {
        let mut verification = self.verification.lock();
        let Verification { segments, current } = &mut *verification;
        if current.is_none() {
            let Some(id) = segments.pop() else {
                return Ok(false);
            };
            let sealed = Arc::clone(&self.state.read().sealed);
            let segment = sealed.iter().find(|segment| segment.id == id).cloned();
            *current = segment.map(Current::new);
        }
        if let Some(mut checked) = current.take()
            && checked
                .read(budget)
                .map_err(|damage| ReadError::Damaged(damage.to_string()))
                .inspect_err(|error| self.note_damage(error))?
        {
            *current = Some(checked);
        }
        Ok(current.is_some() || !segments.is_empty())
    }
}

impl Current {
    fn new(segment: Arc<Segment>) -> Current {
        Current {
            scanner: Scanner::new(Arc::clone(&segment.file), u64::from(SEGMENT_HEADER), segment.len),
            segment,
            changes: 0,
        }
    }

    /// Reads about `budget` bytes. Returns whether there are more.
    fn read(&mut self, budget: u64) -> Result<bool, Damage> {
        let Current {
            segment,
            scanner,
            changes,
        } = self;
        let damaged = |at, what: &dyn std::fmt::Display| Damage::new(&segment.file.path, at, what);
        let mut read = 0;
        while read < budget {
            match scanner.next() {
                Ok(Scanned::Record { at, frame, .. }) => {
                    read += frame.len() as u64;
                    if matches!(frame.kind, Kind::Put | Kind::Tombstone) {
                        let number = *changes;
                        *changes += 1;
                        let is_expected = number < segment.revisions.len()
                            && segment.revisions.revision(number) == frame.rev
                            && segment.revisions.bytes(number).start == at;
                        if !is_expected {
                            return Err(damaged(at, &"a different record was found here"));
                        }
                    }
                }
                Ok(Scanned::End) if *changes == segment.revisions.len() => return Ok(false),
                Ok(Scanned::End) => return Err(damaged(segment.len, &"records are missing")),
                Ok(Scanned::Broken(at, why)) => return Err(damaged(at, &why)),
                Err(error) => return Err(damaged(0, &error)),
            }
        }
        Ok(true)
    }
}
