//! Notes this member's revision at the start of each second (a *mark*), and keeps the marks across restarts.
//!
//! Each mark needs a read barrier of its own, because nothing else shows that the member is caught up: a
//! follower that has a slow disk or is cut off does not know the leader's commit index.
//!
//! The file is never synced. A crash loses the last marks, which leaves the times of some revisions unknown,
//! but makes none wrong. `docs/formats/times.md` describes the file.

use std::io::{self, IoSlice};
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

/// The file is rewritten once it has `2 * marks + OUTDATED_RECORDS_MAX` records, where `marks` is the length
/// of the timeline.
const OUTDATED_RECORDS_MAX: usize = 4096;

#[cfg_attr(test, derive(Default))]
pub struct Times {
    pub timeline: Mutex<Timeline>,
    /// `None` if the file can't be used. The marks are then lost at the next restart.
    file: Mutex<Option<MarkFile>>,
}

struct MarkFile {
    file: Arc<dyn File>,
    records: usize,
    last: Mark,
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
        Times {
            file: Mutex::new(file.map(|file| MarkFile { file, records: marks.len(), last })),
            timeline: Mutex::new(marks.into_iter().collect()),
        }
    }

    /// Writes the marks that the file lacks. After an error, the next call tries again.
    fn save(&self) {
        let mut file = self.file.lock();
        let Some(MarkFile { file, records, last }) = &mut *file else {
            return;
        };
        let timeline = self.timeline.lock();
        let is_continued = timeline.marks_after(last.secs - 1).next() == Some(*last);
        let (start, marks): (usize, Vec<Mark>) =
            if is_continued && *records < 2 * timeline.marks().len() + OUTDATED_RECORDS_MAX {
                (*records, timeline.marks_after(last.secs).collect())
            } else {
                (0, timeline.marks().collect())
            };
        drop(timeline);
        let end = start + marks.len();
        let written = file.write_at(&[IoSlice::new(&encode(&marks))], (start * RECORD_BYTES) as u64);
        if written.and_then(|()| file.set_len((end * RECORD_BYTES) as u64)).is_ok() {
            (*records, *last) = (end, marks.last().copied().unwrap_or(*last));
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
    let archived = keeper.archiver.as_ref().map_or(i64::MAX, |archiver| archiver.revision());
    timeline.forget_before(commit.compact_revision.min(archived));
    has_changed
}

/// At startup, adds a mark for the current second, but only if the revision still equals the last mark's.
/// Otherwise a revision may have been created within this second. The member must have caught up.
pub fn mark_start(keeper: &Timekeeper) {
    let last = keeper.times.timeline.lock().marks().next_back();
    if keeper.replica.mvcc.current() == last.map_or(types::Revision::FIRST, |last| last.revision) {
        add_mark(keeper, human_time::secs(SystemTime::now()));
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
    loop {
        tokio::time::sleep(SECOND - delay(tasks::unix_time())).await;
        if keeper.replica.status.raft().leader.is_some()
            && let Some(secs) = confirmed_second(keeper.replica.reads().barrier(), tasks::unix_time).await
            && add_mark(&keeper, secs)
        {
            let keeper = keeper.clone();
            // This fails only while the server is stopping.
            let _ = tasks::run_blocking(move || keeper.times.save()).await;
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

    #[test]
    fn times_survive_a_restart_also_after_the_clock_was_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { data_dir: dir.path().into(), ..Config::default() };
        std::fs::create_dir_all(config.member_dir().join("kv")).unwrap();
        let times = Times::open(&config);
        for (secs, revision) in [(10, 1), (11, 2), (900, 3), (12, 4), (13, 5)] {
            times.timeline.lock().push(Mark { secs, revision, index: 0 });
            times.save();
            assert_eq!(*Times::open(&config).timeline.lock(), *times.timeline.lock());
        }
    }
}
