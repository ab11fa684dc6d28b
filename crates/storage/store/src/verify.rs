//! Verifies, in the background, the segments that recovery skipped because of an index checkpoint.
//!
//! A start that uses an index checkpoint reads only the newest segments. Damage in the others would only be
//! found when a record is read, which may be years later. So the skipped segments are read once in the
//! background after each start, and the server verifies all segments again from time to time.
//!
//! The key versions in the index are compared with the records, too. Older releases could miscount versions
//! after a crash, and each checkpoint passes a wrong version on to the next.

use std::sync::Arc;

use bytes::BytesMut;
use mvcc::record::{Frame, RecordKind};
use mvcc::{KvFields, Mvcc, ReadError, RestoredChange};

use crate::Store;
use crate::compression::decompress;
use crate::error::Damage;
use crate::index_writer::IndexCoverage;
use crate::revision_index::BitSet;
use crate::segment::{SEGMENT_HEADER, Scanned, Scanner, Segment};
use crate::state::{StoreState, segment_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verified {
    pub has_more: bool,
    /// Number of keys whose `version` was wrong in the key index and was corrected.
    pub corrected_keys: u64,
}

/// The progress of a verification: the segments that remain to be checked.
#[derive(Default)]
pub(crate) struct Verification {
    /// IDs and first revisions of the remaining segments, in reverse order.
    segments: Vec<(u64, i64)>,
    current: Option<Current>,
    /// ID of the segment whose check began last. Prevents a merged segment from being checked once per input.
    begun: Option<u64>,
}

/// A segment that is being checked.
struct Current {
    segment: Arc<Segment>,
    dead: BitSet,
    scanner: Scanner,
    /// Number of changes that were read.
    changes: usize,
}

impl Verification {
    /// Starts a verification of the segments that the index checkpoint describes or has changes from.
    pub(crate) fn new(state: &StoreState, coverage: &IndexCoverage) -> Verification {
        let all = state.segments();
        let covered =
            all.filter(|segment| coverage.has_segment(segment.id) || coverage.has_revision(segment.first));
        Verification {
            segments: covered.rev().map(|segment| (segment.id, segment.first)).collect(),
            ..Verification::default()
        }
    }

    /// Returns the next segment to check. If that segment was rewritten meanwhile, returns its replacement,
    /// or `None` if the replacement was already checked.
    fn next_segment(&mut self, state: &StoreState) -> Option<Arc<Segment>> {
        let (id, first) = self.segments.pop()?;
        if id == state.open.id {
            return Some(Arc::new(state.open.freeze()));
        }
        let same = state.sealed.iter().find(|segment| segment.id == id);
        let segment = same.or_else(|| segment_of(&state.sealed, first))?;
        (self.begun.replace(segment.id) != Some(segment.id)).then(|| Arc::clone(segment))
    }
}

impl Store {
    /// Makes the following calls of [`verify_step`](Self::verify_step) check all segments. Waits for a load
    /// that is in progress.
    pub fn verify_all(&self) {
        let mut verification = self.verification.lock();
        let state = self.state.read();
        let segments = state.segments().rev().map(|segment| (segment.id, segment.first));
        *verification = Verification { segments: segments.collect(), ..Verification::default() };
    }

    /// Checks about `budget` bytes of the segments that await verification: those that the index checkpoint
    /// covered at startup, or all of them after `verify_all`. `mvcc` must belong to this store. Damage is
    /// reported once, with file and offset; the next call continues with the next segment.
    pub fn verify_step(&self, mvcc: &Mvcc, budget: u64) -> Result<Verified, ReadError> {
        let mut verified = Verified { has_more: true, corrected_keys: 0 };
        // Skip the step instead of waiting, because a `Load` holds this lock for its whole duration.
        let Some(mut verification) = self.verification.try_lock() else {
            return Ok(verified);
        };

        let current = verification.current.take();
        let next = || verification.next_segment(&self.state.read()).map(Current::new);
        if let Some(mut current) = current.or_else(next) {
            let read = current.read(mvcc, budget, &mut verified.corrected_keys);
            if verified.corrected_keys > 0 {
                let mut writer = self.writer.lock();
                writer.abandon_index_job(self);
                writer.index_coverage = IndexCoverage::Unusable;
            }

            let read = read.inspect_err(|_| current.segment.file.damage.note());
            let has_more = read.map_err(|damage| ReadError::Damaged(damage.to_string()))?;
            verification.current = has_more.then_some(current);
        }

        verified.has_more = verification.current.is_some() || !verification.segments.is_empty();
        Ok(verified)
    }
}

impl Current {
    fn new(segment: Arc<Segment>) -> Current {
        let dead = segment.liveness.lock().dead.clone();
        Current {
            scanner: Scanner::new(Arc::clone(&segment.file), u64::from(SEGMENT_HEADER), segment.len),
            dead,
            segment,
            changes: 0,
        }
    }

    /// Reads and checks about `budget` bytes. Returns whether the segment has more.
    fn read(&mut self, mvcc: &Mvcc, budget: u64, corrected_keys: &mut u64) -> Result<bool, Damage> {
        let Current { segment, dead, scanner, changes } = self;
        let damaged = |at, what: &dyn std::fmt::Display| Damage::new(&segment.file.path, at, what);
        if *changes == 0 && !segment.has_intact_header() {
            return Err(damaged(0, &"its header has changed"));
        }

        let mut read = 0;
        while read < budget {
            match scanner.next() {
                Ok(Scanned::Record { at, frame, .. }) => {
                    read += frame.len() as u64;
                    if !matches!(frame.kind, RecordKind::Put | RecordKind::Tombstone) {
                        continue;
                    }

                    let number = *changes;
                    *changes += 1;
                    if !segment.revisions.is_at(number, frame.rev)
                        || segment.revisions.bytes(number).start != at
                    {
                        return Err(damaged(at, &"a different record was found here"));
                    }

                    if frame.kind == RecordKind::Put && !dead.contains(number) {
                        let corrected = correct_index(mvcc, frame, &segment.file.dictionary);
                        *corrected_keys += u64::from(corrected.map_err(|what| damaged(at, &what))?);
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

/// Corrects the key index if it disagrees with the record of a put. Returns whether the index was wrong.
fn correct_index(mvcc: &Mvcc, put: Frame<'_>, dictionary: &[u8]) -> Result<bool, &'static str> {
    let decompressed =
        put.is_compressed.then(|| decompress(put.body, dictionary, &mut BytesMut::new())).transpose()?;
    let kv = KvFields::parse(decompressed.as_deref().unwrap_or(put.body));
    let kv = kv.map_err(|_| "the record does not contain a KeyValue")?;
    let put =
        RestoredChange { rev: put.rev, create_rev: kv.create_rev, version: kv.version, tombstone: false };
    Ok(mvcc.correct(kv.key, &put))
}
