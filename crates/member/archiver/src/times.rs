//! Notes this member's revision at the start of each second (a *mark*), and keeps the marks across restarts.
//!
//! Each mark needs a read barrier of its own, because nothing else shows that the member is caught up: a
//! follower that has a slow disk or is cut off does not know the leader's commit index.
//!
//! When a compaction has finished, the marks around the revisions that are still live are copied to a second
//! timeline, so that the time of a key's current value outlives the compaction. The file begins with them.
//!
//! The file is never synced. A crash loses the last marks, which leaves the times of some revisions unknown,
//! but makes none wrong. `docs/formats/times.md` describes the file.

use std::io::{self, IoSlice};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use disk::{Disk, File, RealDisk};
use human_time::timeline::file::{FILE_NAME, RECORD_BYTES, decode, encode};
use human_time::timeline::{Mark, Timeline};
use parking_lot::Mutex;
use replica::Replica;
use settings::Config;
use types::ErrorKind;

use crate::archiver::Archiver;

const SECOND: Duration = Duration::from_secs(1);
/// A revision counts as the mark for a second only if it is read within this time after the second's start.
const DELAY_MAX: Duration = Duration::from_millis(500);

/// The file is rewritten once it has `2 * marks + OUTDATED_RECORDS_MAX` records besides the kept marks, where
/// `marks` is the length of the timeline.
const OUTDATED_RECORDS_MAX: usize = 4096;

#[cfg_attr(test, derive(Default))]
pub struct Times {
    pub timeline: Mutex<Timeline>,
    /// The marks around compacted revisions that are still live. The newest may also be in `timeline`. This
    /// lock is taken before that of `timeline`.
    kept: Mutex<Timeline>,
    /// `None` if the file can't be used. The marks are then lost at the next restart.
    file: Mutex<Option<MarkFile>>,
}

struct MarkFile {
    file: Arc<dyn File>,
    records: usize,
    last: Mark,
    /// The number of kept marks in the file, and the newest of them. Kept marks are added only at the end, so
    /// every change shows here.
    kept: (usize, Option<Mark>),
}

impl Times {
    pub fn open(config: &Config) -> Times {
        let path = replica::data_dir_of(config).store().join(FILE_NAME);
        let read = || {
            let file = if RealDisk.exists(&path)? {
                RealDisk.open_writable(&path)?
            } else {
                RealDisk.create(&path)?
            };
            let marks = decode(&disk::read_file(&*file)?);
            io::Result::Ok((file, marks))
        };
        let (file, marks) = read().ok().unzip();
        let marks = marks.unwrap_or_default();
        let last = marks.last().copied().unwrap_or_default();
        let records = marks.len();
        let (kept, timeline) = Timeline::from_iter(marks).split_kept();
        let saved_kept = (kept.marks().len(), kept.marks().next_back());
        Times {
            file: Mutex::new(file.map(|file| MarkFile { file, records, last, kept: saved_kept })),
            kept: Mutex::new(kept),
            timeline: Mutex::new(timeline),
        }
    }

    /// Returns the kept marks and those of the timeline, oldest first.
    pub fn all_marks(&self) -> Vec<Mark> {
        let (kept, timeline) = (self.kept.lock(), self.timeline.lock());
        kept.marks_before(&timeline).chain(timeline.marks()).collect()
    }

    /// Returns the seconds within which `revision` was made, if they are known.
    pub fn time_of(&self, revision: i64) -> Option<RangeInclusive<i64>> {
        let recent = self.timeline.lock().time_of(revision);
        recent.or_else(|| Timeline::from_iter(self.all_marks()).time_of(revision))
    }

    /// Prepares the timeline for a start in the second `secs`. Returns whether the member's `revision` is
    /// known to be that of the start of this second.
    fn resume(&self, secs: i64, revision: i64) -> bool {
        // After a restart within one second, the mark from `mark_stop` is still in the future. It no longer
        // holds, because the member accepts writes again.
        if self.timeline.lock().forget_after(secs) {
            self.save();
        }
        let last = self.timeline.lock().marks().next_back();
        revision == last.map_or(types::Revision::FIRST, |last| last.revision)
    }

    /// Replaces the kept marks by those around the live revisions up to `compacted`.
    fn keep_live(&self, compacted: i64, has_live: impl Fn(RangeInclusive<i64>) -> bool) {
        let mut marks = self.all_marks();
        marks.truncate(marks.partition_point(|mark| mark.revision < compacted) + 1);
        let kept = Timeline::around_live(&marks, has_live);
        *self.kept.lock() = kept;
    }

    /// Writes the marks that the file lacks. After an error, the next call tries again.
    fn save(&self) {
        let mut file = self.file.lock();
        let Some(MarkFile { file, records, last, kept: saved_kept }) = &mut *file else {
            return;
        };

        let (kept, timeline) = (self.kept.lock(), self.timeline.lock());
        let earlier = || kept.marks_before(&timeline);
        let current_kept = (earlier().len(), earlier().next_back());
        let is_continued =
            current_kept == *saved_kept && timeline.marks_after(last.secs - 1).next() == Some(*last);
        let is_bloated = *records >= earlier().len() + 2 * timeline.marks().len() + OUTDATED_RECORDS_MAX;
        let (start, marks): (usize, Vec<Mark>) = if is_continued && !is_bloated {
            (*records, timeline.marks_after(last.secs).collect())
        } else {
            (0, earlier().chain(timeline.marks()).collect())
        };
        drop((kept, timeline));

        let end = start + marks.len();
        let written = file.write_at(&[IoSlice::new(&encode(&marks))], (start * RECORD_BYTES) as u64);
        if written.and_then(|()| file.set_len((end * RECORD_BYTES) as u64)).is_ok() {
            (*records, *last) = (end, marks.last().copied().unwrap_or(*last));
            *saved_kept = current_kept;
        }
    }
}

/// The parts of a member that are needed to record time marks.
#[derive(Clone)]
pub struct Timekeeper {
    pub replica: Arc<Replica>,
    pub times: Arc<Times>,
    /// If there is an archiver, marks are kept until it has archived their revisions.
    pub archiver: Option<Arc<Archiver>>,
}

/// Adds a mark for the current revision and log index. Returns whether they differ from those of the last
/// mark.
fn add_mark(keeper: &Timekeeper, secs: i64) -> bool {
    let mut timeline = keeper.times.timeline.lock();
    let commit = keeper.replica.store.appended();
    let mark = Mark { secs, revision: commit.revision, index: commit.applied_index };
    let has_changed = timeline.marks().next_back().is_none_or(|last| Mark { secs, ..last } != mark);
    timeline.push(mark);
    has_changed
}

/// Drops the marks of compacted revisions from the timeline, and saves the rest. If the compaction is new,
/// the marks of its live revisions are kept first.
fn tidy_and_save(keeper: &Timekeeper, compacted: i64, is_new_compaction: bool) {
    if is_new_compaction {
        keeper.times.keep_live(compacted, |revisions| keeper.replica.store.has_live_change(revisions));
    }
    let archived = keeper.archiver.as_ref().map_or(i64::MAX, |archiver| archiver.revision());
    keeper.times.timeline.lock().forget_before(compacted.min(archived));
    keeper.times.save();
}

/// At startup, adds a mark for the current second, but only if the revision still equals the last mark's.
/// Otherwise a revision may have been created within this second. The member must have caught up.
pub fn mark_start(keeper: &Timekeeper) {
    let secs = human_time::secs(SystemTime::now());
    if keeper.times.resume(secs, keeper.replica.mvcc.current()) {
        add_mark(keeper, secs);
    }
}

/// At shutdown, adds a mark for the next second if this member is the only voter. Nothing can change while
/// the only voter is stopped, so that mark is known in advance.
pub fn mark_stop(keeper: &Timekeeper) {
    if keeper.replica.status.raft().lone_leader && keeper.times.timeline.lock().marks().len() > 0 {
        add_mark(keeper, human_time::secs(SystemTime::now()) + 1);
        keeper.times.save();
    }
}

/// Adds a mark each second, and never returns.
pub async fn keep(keeper: Timekeeper) {
    let mut compacted = 0;
    loop {
        tokio::time::sleep(SECOND - delay(tasks::unix_time())).await;
        if keeper.replica.status.raft().leader.is_none() {
            continue;
        }
        let Some(secs) = confirmed_second(keeper.replica.reads().barrier(), tasks::unix_time).await else {
            continue;
        };

        // This is read before the mark is added, so that every compacted revision has a mark after it.
        let finished = keeper.replica.compactions.finished();
        let is_new_compaction = finished > compacted;
        compacted = compacted.max(finished);

        let has_changed = add_mark(&keeper, secs);
        if has_changed || is_new_compaction {
            let keeper = keeper.clone();
            // This fails only while the server is stopping.
            let _ = tasks::run_blocking(move || tidy_and_save(&keeper, finished, is_new_compaction)).await;
        }
    }
}

/// Returns the second that has just begun, if `barrier` passes within `DELAY_MAX` of its start. The member's
/// state then counts as the state at the start of that second.
async fn confirmed_second(
    barrier: impl Future<Output = Result<(), ErrorKind>>,
    since_1970: impl Fn() -> Duration,
) -> Option<i64> {
    let began = since_1970();
    let left = DELAY_MAX.checked_sub(delay(began))?;
    // The deadline is polled first, so that a barrier that has timed out does not log a warning about a slow
    // read.
    tokio::select! {
        biased;
        () = tokio::time::sleep(left) => return None,
        passed = barrier => passed.ok()?,
    }
    // If the process was paused, the barrier may seem to have passed in time. So the wall clock is checked
    // too.
    (since_1970().checked_sub(began)? <= left).then_some(began.as_secs() as i64)
}

/// Returns how far `time` is past the start of its second.
fn delay(time: Duration) -> Duration {
    Duration::from_nanos(time.subsec_nanos().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_is_recorded_only_with_a_timely_read_barrier() {
        let second = async |began_ms, ended_ms, result: Option<Result<(), ErrorKind>>| {
            let clock = std::cell::Cell::new(began_ms);
            let barrier = async {
                clock.set(ended_ms);
                match result {
                    Some(result) => result,
                    None => std::future::pending().await,
                }
            };
            confirmed_second(barrier, || Duration::from_millis(clock.get())).await
        };
        assert_eq!(second(7001, 7020, Some(Ok(()))).await, Some(7));
        assert_eq!(second(7001, 7020, None).await, None, "the member lags");
        assert_eq!(second(7001, 7020, Some(Err(ErrorKind::Timeout))).await, None);
        assert_eq!(second(7600, 7601, Some(Ok(()))).await, None, "the timer was late");
        assert_eq!(second(7001, 9001, Some(Ok(()))).await, None, "the process was paused");
        assert_eq!(second(7001, 3001, Some(Ok(()))).await, None, "the clock was set back");
    }

    fn config_in(dir: &tempfile::TempDir) -> Config {
        let config = Config { data_dir: dir.path().into(), ..Config::default() };
        std::fs::create_dir_all(config.member_dir().join("kv")).unwrap();
        config
    }

    #[test]
    fn times_survive_a_restart_also_after_the_clock_was_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let config = config_in(&dir);
        let times = Times::open(&config);
        for (secs, revision) in [(10, 1), (11, 2), (900, 3), (12, 4), (13, 5)] {
            times.timeline.lock().push(Mark { secs, revision, index: 1 });
            times.save();
            assert_eq!(*Times::open(&config).timeline.lock(), *times.timeline.lock());
        }
    }

    #[test]
    fn restart_within_the_second_of_a_write_keeps_its_time() {
        let dir = tempfile::tempdir().unwrap();
        let config = config_in(&dir);
        let stopped = Times::open(&config);
        // Revision 5 is made in second 11, and the stop in that second adds the mark for 12.
        for (secs, revision) in [(10, 3), (11, 4), (12, 5)] {
            stopped.timeline.lock().push(Mark { secs, revision, index: revision as u64 });
        }
        stopped.save();
        assert!(Times::open(&config).resume(12, 5));
        assert!(!Times::open(&config).resume(11, 5));

        // Revision 6 may still be made in second 11.
        let restarted = Times::open(&config);
        restarted.timeline.lock().push(Mark { secs: 13, revision: 6, index: 7 });
        let times = [4, 5, 6].map(|revision| restarted.time_of(revision));
        assert_eq!(times, [Some(10..=10), Some(11..=12), Some(11..=12)]);
    }

    /// Each second has one write, which replaces a random key's value.
    #[test]
    fn times_of_current_values_survive_compactions_and_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let config = config_in(&dir);
        let mut times = Times::open(&config);
        let mut random = 1;
        let mut current = [0; 20];
        times.timeline.lock().push(Mark { secs: 1001, revision: 1, index: 1 });
        for revision in 2..500 {
            current[types::random::next(&mut random) as usize % 20] = revision;
            times.timeline.lock().push(Mark { secs: 1000 + revision, revision, index: revision as u64 });
            if revision % 7 == 0 {
                times.keep_live(revision, |it| current.iter().any(|live| it.contains(live)));
                // The timeline is longer while an archive lags.
                let lag = (types::random::next(&mut random) % 10) as i64;
                times.timeline.lock().forget_before(revision - lag);
            }
            times.save();
            if revision % 11 == 0 {
                times = Times::open(&config);
            }

            let all = Timeline::from_iter(times.all_marks());
            for live in current.into_iter().filter(|live| *live > 0) {
                assert_eq!(all.time_of(live), Some(999 + live..=999 + live), "{live} at {revision}");
            }
            assert!(all.marks().len() <= 2 * current.len() + 20, "marks of dead revisions remain");
        }
    }
}
