//! The order and the times of a store's background steps: index checkpoints, rewriting and verification.
//!
//! Writing and verification each have their own schedule. While clients write, there may always be something to compress,
//! so verification cannot wait until writing is finished.

use std::time::Duration;

use mvcc::{Mvcc, ReadError};

use crate::{RewriteError, Rewriting, Store};

/// Pause between two steps of compression while no client writes. A step writes only a fraction of what it copies.
const COMPRESSION_PAUSE: Duration = Duration::from_micros(2_500);
/// While clients write, compression pauses for this many times as long as a step has taken. A step sleeps for two
/// thirds of its time, so compression takes about a hundredth of a core.
const COMPRESSION_PAUSE_FACTOR: u32 = 35;
/// Pause between two steps that verify segments. It limits background reads to some 50 MB/s, or 12 MB/s in small steps.
const VERIFY_PAUSE: Duration = Duration::from_millis(5);

/// The pauses while there is nothing to do.
#[derive(Clone, Copy, Debug)]
pub struct Intervals {
    /// Between two searches for segments to rewrite.
    pub rewriting: Duration,
    /// The same while removed files still have readers, so that their space is freed soon.
    pub removed_files: Duration,
    /// Between two verifications of all segments.
    pub verification: Duration,
}

impl Default for Intervals {
    fn default() -> Self {
        Intervals {
            rewriting: Duration::from_secs(30),
            removed_files: Duration::from_secs(1),
            verification: Duration::from_secs(24 * 3600),
        }
    }
}

/// Limits for the disk traffic of maintenance.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Number of bytes that one step writes and syncs, or reads.
    pub step_bytes: u64,
    /// Pause between two steps that write.
    pub step_pause: Duration,
    /// Whether space is short. Then rewriting does not give way to clients.
    pub is_urgent: bool,
}

/// The thread that runs the steps.
pub trait Worker {
    /// The time since [`Maintenance::new`].
    fn now(&self) -> Duration;
    /// Called often during a step. May sleep, to leave the core to others.
    fn pause(&self);
}

/// The errors and corrections of one step. Maintenance continues after each of them.
#[derive(Debug, Default)]
pub struct Findings {
    pub failed_write: Option<RewriteError>,
    /// Damage that the verification has found.
    pub damage: Option<ReadError>,
    /// Number of keys whose version in the index was wrong, and is right now.
    pub corrected_keys: u64,
}

pub struct Maintenance {
    intervals: Intervals,
    write_at: Duration,
    verify_at: Duration,
    /// Whether a verification is in progress. The first one checks what the start has not read.
    is_verifying: bool,
    /// The revision at the last step of writing.
    last_revision: i64,
}

impl Maintenance {
    pub fn new(intervals: Intervals) -> Self {
        Maintenance {
            intervals,
            write_at: Duration::ZERO,
            verify_at: Duration::ZERO,
            is_verifying: true,
            last_revision: 0,
        }
    }

    /// When the next step is due.
    pub fn next(&self) -> Duration {
        self.write_at.min(self.verify_at)
    }

    /// Makes a step of writing due, because there may be new work, as after a compaction.
    pub fn wake(&mut self) {
        self.write_at = Duration::ZERO;
    }

    /// Does the steps that are due. `mvcc` must belong to the store.
    pub fn step(&mut self, store: &Store, mvcc: &Mvcc, pace: Pace, worker: &dyn Worker) -> Findings {
        let mut findings = Findings::default();
        if self.write_at <= worker.now() {
            let written = self.write(store, mvcc, pace, worker);
            let pause = match written {
                Ok(Some(pause)) => pause,
                Ok(None) if store.removed_files().bytes_in_use() > 0 => self.intervals.removed_files,
                // The next step leaves the damaged segment out.
                Err(RewriteError::Damaged(_)) => VERIFY_PAUSE,
                Ok(None) | Err(_) => self.intervals.rewriting,
            };
            self.write_at = worker.now() + pause;
            findings.failed_write = written.err();
        }
        if self.verify_at <= worker.now() {
            if !self.is_verifying {
                store.verify_all();
            }
            let verified = store.verify_step(mvcc, pace.step_bytes);
            self.is_verifying = verified.as_ref().map_or(true, |it| it.has_more);
            let pause = if self.is_verifying { VERIFY_PAUSE } else { self.intervals.verification };
            self.verify_at = worker.now() + pause;
            findings.corrected_keys = verified.as_ref().map_or(0, |it| it.corrected_keys);
            findings.damage = verified.err();
        }
        findings
    }

    /// Writes a part of an index checkpoint and of a segment. Returns the pause before the next step, or `None` if there
    /// is no more to write.
    fn write(
        &mut self,
        store: &Store,
        mvcc: &Mvcc,
        pace: Pace,
        worker: &dyn Worker,
    ) -> Result<Option<Duration>, RewriteError> {
        // First, because this may free tombstones for rewriting. An error of one step does not prevent the other.
        let checkpointed = store.checkpoint_step(mvcc, pace.step_bytes, &|| worker.pause());
        let pause_unless_urgent = || {
            if !pace.is_urgent {
                worker.pause();
            }
        };
        let started = worker.now();
        let rewriting = store.rewrite_step(pace.step_bytes, &pause_unless_urgent)?;
        let took = worker.now() - started;
        let is_checkpointing = match checkpointed {
            Err(_) if matches!(rewriting, Rewriting::Working | Rewriting::Done) => false,
            checkpointed => checkpointed?,
        };
        let revision = mvcc.current();
        let has_writes = std::mem::replace(&mut self.last_revision, revision) != revision;
        Ok(match rewriting {
            Rewriting::Idle if !is_checkpointing => None,
            Rewriting::Compressing if !is_checkpointing => Some(compression_pause(pace, took, has_writes)),
            _ => Some(pace.step_pause),
        })
    }
}

/// The pause after a step of compression that has taken this long.
fn compression_pause(pace: Pace, took: Duration, has_writes: bool) -> Duration {
    match has_writes {
        _ if pace.is_urgent => pace.step_pause,
        true => pace.step_pause.max(took * COMPRESSION_PAUSE_FACTOR),
        false => COMPRESSION_PAUSE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_gives_way_to_writes_unless_space_is_short() {
        let pause_us = |is_urgent, has_writes| {
            let pace = Pace { step_bytes: 1, step_pause: Duration::from_millis(12), is_urgent };
            compression_pause(pace, Duration::from_millis(2), has_writes).as_micros()
        };
        assert_eq!(
            [pause_us(false, true), pause_us(false, false), pause_us(true, true)],
            [70_000, 2_500, 12_000]
        );
    }
}
