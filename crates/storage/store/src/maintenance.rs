//! Schedules a store's background steps: index checkpoints, rewriting and verification.
//!
//! Writing and verification each have their own schedule. While clients write, there may always be something
//! to compress, so verification cannot wait until writing is finished.

use std::time::Duration;

use mvcc::{Mvcc, ReadError};

use crate::{RewriteError, Rewriting, Store};

/// Pause between two compression steps while no client writes. A step writes only a fraction of the bytes
/// that it reads.
const COMPRESSION_PAUSE: Duration = Duration::from_micros(2_500);
/// While clients write, the pause after a compression step is the step's duration times this factor. A step
/// sleeps for two thirds of its duration, so compression takes about a hundredth of a core.
const COMPRESSION_PAUSE_FACTOR: u32 = 35;
/// Pause between two steps that verify segments. Limits background reads to about 50 MB/s, or 12 MB/s if the
/// steps are small.
const VERIFY_PAUSE: Duration = Duration::from_millis(5);

/// When the store is short of space, an urgent step of rewriting is larger by this factor. Each step ends
/// with a sync, so a full segment then takes 8 syncs instead of 256.
const LARGE_STEP_FACTOR: u64 = 32;

/// How long maintenance waits when it has nothing to do.
#[derive(Clone, Copy, Debug)]
pub struct Intervals {
    /// Time between two searches for segments to rewrite.
    pub rewriting: Duration,
    /// Used instead of `rewriting` while removed files still have readers, or the store is above half of its
    /// limit. In both cases, space has to be freed soon.
    pub soon: Duration,
    /// Time between two verifications of all segments.
    pub verification: Duration,
}

impl Default for Intervals {
    fn default() -> Self {
        Intervals {
            rewriting: Duration::from_secs(30),
            soon: Duration::from_secs(1),
            verification: Duration::from_hours(24),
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
    /// Whether space is running out. If so, rewriting no longer pauses to give way to client requests.
    pub is_urgent: bool,
}

/// The thread that runs the steps.
pub trait Worker {
    /// The time since [`Maintenance::new`].
    fn now(&self) -> Duration;
    /// Called often during a step. May sleep, to yield the CPU to other threads.
    fn pause(&self);
}

/// The errors and corrections of one maintenance step. None of them stops maintenance.
#[derive(Debug, Default)]
pub struct Findings {
    pub failed_write: Option<RewriteError>,
    /// Damage that the verification has found.
    pub damage: Option<ReadError>,
    /// Number of keys whose `version` was wrong in the key index and was corrected.
    pub corrected_keys: u64,
}

pub struct Maintenance {
    intervals: Intervals,
    write_at: Duration,
    verify_at: Duration,
    /// Whether a verification is in progress. The first verification checks the segments that recovery
    /// skipped.
    is_verifying: bool,
    /// The store's revision at the previous write step, to detect whether clients are writing.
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

    /// Schedules a write step immediately. Call this when there may be new work, for example after a
    /// compaction.
    pub fn wake(&mut self) {
        self.write_at = Duration::ZERO;
    }

    /// Runs the steps that are due. `mvcc` must belong to `store`.
    pub fn step(&mut self, store: &Store, mvcc: &Mvcc, pace: Pace, worker: &dyn Worker) -> Findings {
        let mut findings = Findings::default();

        if self.write_at <= worker.now() {
            let written = self.write(store, mvcc, pace, worker);
            let pause = match written {
                Ok(Some(pause)) => pause,
                Ok(None) if store.removed_files().bytes_in_use() > 0 || store.is_half_full() => {
                    self.intervals.soon
                }
                // Retry soon: the next step skips the damaged segment.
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
            match store.verify_step(mvcc, pace.step_bytes) {
                Ok(verified) => {
                    self.is_verifying = verified.has_more;
                    findings.corrected_keys = verified.corrected_keys;
                }
                // Damage does not end the verification, because other segments may be damaged too.
                Err(damage) => {
                    self.is_verifying = true;
                    findings.damage = Some(damage);
                }
            }
            let pause = if self.is_verifying { VERIFY_PAUSE } else { self.intervals.verification };
            self.verify_at = worker.now() + pause;
        }
        findings
    }

    /// Runs one index checkpoint step and one rewrite step. Returns the pause before the next call, or `None`
    /// if there is no more to write.
    fn write(
        &mut self,
        store: &Store,
        mvcc: &Mvcc,
        pace: Pace,
        worker: &dyn Worker,
    ) -> Result<Option<Duration>, RewriteError> {
        // Checkpoint first, because that may let rewriting drop more tombstones. An error in one step does
        // not prevent the other.
        let checkpointed = store.checkpoint_step(mvcc, pace.step_bytes, &|| worker.pause());

        let pause_unless_urgent = || {
            if !pace.is_urgent {
                worker.pause();
            }
        };
        let factor = if pace.is_urgent && store.is_short_of_space() { LARGE_STEP_FACTOR } else { 1 };
        let started = worker.now();
        let rewriting = store.rewrite_step(pace.step_bytes.saturating_mul(factor), &pause_unless_urgent)?;
        let took = worker.now() - started;

        // An error would delay the next step. So a failed checkpoint is not reported while rewriting is still
        // freeing space.
        let is_checkpointing = match checkpointed {
            Err(_) if matches!(rewriting, Rewriting::Working | Rewriting::Done) => false,
            checkpointed => checkpointed?,
        };

        let revision = mvcc.current();
        let has_writes = revision != self.last_revision;
        self.last_revision = revision;
        Ok(match rewriting {
            Rewriting::Idle if !is_checkpointing => None,
            Rewriting::Compressing if !is_checkpointing => Some(compression_pause(pace, took, has_writes)),
            _ => Some(pace.step_pause),
        })
    }
}

/// Returns the pause after a compression step that lasted `took`.
fn compression_pause(pace: Pace, took: Duration, has_writes: bool) -> Duration {
    if pace.is_urgent {
        pace.step_pause
    } else if has_writes {
        pace.step_pause.max(took * COMPRESSION_PAUSE_FACTOR)
    } else {
        COMPRESSION_PAUSE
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
