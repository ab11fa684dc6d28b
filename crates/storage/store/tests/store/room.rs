//! Reclaimable space raises no alarm NOSPACE, but a full store does.
//!
//! These tests combine the real store, its maintenance, and the rules for alarms and `--compact-when-full`.
//! The clock is simulated: each sync and each written byte advances it. One byte stands for 1 KiB, so a store
//! of 1 MiB needs as many steps and syncs as a real one of 1 GiB.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_policy::compact_when_full::{Compactor, Decision, Facts, Fill};
use cluster_policy::full_disk::{DiskSpace, FullDiskDetector};
use mvcc::Cursor;
use sim_disk::{Op, SimDisk};
use store::{Admission, Intervals, Maintenance, Options, Pace, Worker};
use types::LeaseId;

use crate::common::{DIR, Fixture, Random};

const SCALE: u64 = 1024;
const LIMIT: u64 = (1 << 30) / SCALE;
const VALUE_BYTES: u64 = 480;
/// The disk writes about 200 MB/s, and the client tries to write about 25 MB/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(5);
const PUT_INTERVAL: Duration = Duration::from_millis(20);
/// A member's pace near its limit.
const PACE: Pace =
    Pace { step_bytes: (256 << 10) / SCALE, step_pause: Duration::from_micros(250), is_urgent: true };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Quota,
    Volume,
}

#[derive(Debug, PartialEq, Eq)]
struct Alarm {
    waited: Duration,
}

struct Clock(Duration);

impl Worker for Clock {
    fn now(&self) -> Duration {
        self.0
    }

    fn pause(&self) {}
}

struct Member {
    disk: SimDisk,
    fixture: Fixture,
    maintenance: Maintenance,
    detector: FullDiskDetector,
    random: Random,
    keys: u64,
    entries: u64,
    sync_time: Duration,
    now: Duration,
    /// The time at which the latest step of maintenance ends.
    busy_until: Duration,
}

impl Member {
    fn filled_to(live_percent: u64, limit: Limit, sync_ms: u64) -> Member {
        let real = Options::default();
        let options = Options {
            segment_bytes_min: real.segment_bytes_min / SCALE,
            segment_bytes_max: real.segment_bytes_max / SCALE,
            // The index does not shrink with the scale, so its checkpoints would be far too large.
            index_checkpoint_min: u64::MAX,
            compression: false,
            tail_bytes: real.tail_bytes / SCALE,
            disk_reserve: real.disk_reserve / SCALE,
            quota_bytes: Some(if limit == Limit::Quota { LIMIT } else { 8 * LIMIT }),
            ..Options::default()
        };
        let disk = SimDisk::new();
        if limit == Limit::Volume {
            disk.set_capacity(Some(LIMIT + options.disk_reserve / 2));
        }

        let mut member = Member {
            fixture: Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options).unwrap().0,
            disk,
            maintenance: Maintenance::new(Intervals::default()),
            detector: FullDiskDetector::default(),
            random: Random(sync_ms),
            keys: 0,
            entries: 0,
            sync_time: Duration::from_millis(sync_ms),
            now: Duration::ZERO,
            busy_until: Duration::ZERO,
        };
        while member.fixture.store.size_in_use() < LIMIT * live_percent / 100 {
            member.apply_put(member.keys);
        }
        member
    }

    fn now_ms(&self) -> u64 {
        self.now.as_millis() as u64
    }

    fn commit(&mut self) {
        let batch = self.fixture.head.seal(self.entries, 1, None);
        let commit = batch.commit.clone();
        self.fixture.store.append(batch);
        self.fixture.mvcc.publish(commit.revision, commit.compact_revision);
        self.fixture.sync();
    }

    /// Commits every eighth entry, as a member syncs its store after 4 MiB.
    fn apply_put(&mut self, key: u64) {
        self.fixture.head.begin().put(&key.to_be_bytes(), &[0; VALUE_BYTES as usize], LeaseId(0));
        self.keys = self.keys.max(key + 1);
        self.entries += 1;
        if self.entries.is_multiple_of(8) {
            self.commit();
        }
    }

    fn compact(&mut self, revision: i64) {
        self.fixture.head.compact(revision).unwrap();
        self.entries += 1;
        self.commit();
        self.fixture.index_cursor = Cursor::default();
        self.fixture.index_compacted = false;
        self.fixture.compact_whole_index();
        self.maintenance.wake();
    }

    /// Advances the clock by `PUT_INTERVAL`, and runs the maintenance that starts in that time.
    fn pass_time(&mut self) {
        self.busy_until = self.busy_until.max(self.now);
        self.now += PUT_INTERVAL;
        while self.busy_until.max(self.maintenance.next()) < self.now {
            let start = self.busy_until.max(self.maintenance.next());
            let Fixture { store, mvcc, .. } = &self.fixture;
            let (findings, ops) =
                self.disk.traced(|| self.maintenance.step(store, mvcc, PACE, &Clock(start)));
            assert!(findings.failed_write.is_none(), "{findings:?}");

            let took = ops.iter().map(|op| match op {
                Op::SyncData(_) | Op::SyncDir(_) => self.sync_time,
                Op::Write { len, .. } => TIME_PER_BYTE * *len as u32,
                _ => Duration::ZERO,
            });
            self.busy_until = start + took.sum::<Duration>();
        }
    }

    fn is_disk_full(&mut self) -> bool {
        let store = &self.fixture.store;
        let space = DiskSpace {
            store_bytes: store.size() * SCALE,
            reclaimable_bytes: store.reclaimable_bytes() * SCALE,
            free_bytes: store.free_bytes().saturating_mul(SCALE),
            logged_bytes: self.entries * VALUE_BYTES * SCALE,
            appendable_bytes: u64::MAX,
        };
        self.detector.observe(self.now_ms(), space, false)
    }

    /// Writes as a client does. Returns how long the write has waited for room.
    fn put(&mut self, key: u64) -> Result<Duration, Alarm> {
        let mut waited = Duration::ZERO;
        loop {
            self.pass_time();
            let is_disk_full = self.is_disk_full();
            match self.fixture.store.admit(VALUE_BYTES, waited) {
                Admission::Accept if !is_disk_full => break,
                Admission::Wait if !is_disk_full => waited += PUT_INTERVAL,
                _ => return Err(Alarm { waited }),
            }
        }
        self.apply_put(key);
        Ok(waited)
    }

    /// Updates random keys until half of the limit is written. Without a `compactor`, the client compacts.
    /// Returns the longest wait.
    fn update_at_random(&mut self, mut compactor: Option<Compactor>) -> Result<Duration, Alarm> {
        let live_bytes = self.fixture.store.size_in_use();
        let mut longest_wait = Duration::ZERO;
        for number in 1..LIMIT / 2 / VALUE_BYTES {
            let key = self.random.below(self.keys);
            longest_wait = longest_wait.max(self.put(key)?);
            match &mut compactor {
                Some(compactor) => self.compact_when_full(compactor, live_bytes),
                None if number.is_multiple_of(40) => self.compact(self.fixture.head.revision()),
                None => {}
            }
        }
        Ok(longest_wait)
    }

    fn compact_when_full(&mut self, compactor: &mut Compactor, live_bytes: u64) {
        let Fixture { store, mvcc, .. } = &self.fixture;
        let facts = Facts {
            now_ms: self.now_ms(),
            fullest: Fill { bytes: store.size(), in_use_bytes: store.size_in_use(), quota_bytes: LIMIT },
            has_alarm: false,
            revision: mvcc.current(),
            compacted: mvcc.compacted(),
            history_bytes: store.size_in_use().saturating_sub(live_bytes),
            archived: None,
        };
        compactor.observe(facts.now_ms, facts.revision);
        if facts.fullest.is_nearly_full()
            && let Decision::Compact(revision) = compactor.decide(&facts)
        {
            self.compact(revision);
        }
    }
}

#[test]
fn reclaimable_space_raises_no_alarm_and_times_out_no_write() {
    const ETCDCTL_TIMEOUT: Duration = Duration::from_secs(5);
    // `--compact-when-full` watches only the quota, so on a smaller volume the client has to compact.
    for (limit, compacts_when_full) in [(Limit::Quota, false), (Limit::Quota, true), (Limit::Volume, false)] {
        for (live_percent, sync_ms) in [(65, 50), (85, 1), (85, 15), (85, 50)] {
            let mut member = Member::filled_to(live_percent, limit, sync_ms);
            let outcome = member.update_at_random(compacts_when_full.then(|| Compactor::new(1000)));
            println!("{limit:?}, {compacts_when_full}, {live_percent} %, {sync_ms} ms: {outcome:?}");
            assert!(outcome.is_ok_and(|longest_wait| longest_wait < ETCDCTL_TIMEOUT));
        }
    }
}

#[test]
fn very_slow_rewriting_delays_writes_but_raises_no_alarm() {
    let longest_wait = Member::filled_to(85, Limit::Quota, 1000).update_at_random(None).unwrap();
    assert!(longest_wait > Duration::from_secs(5), "{longest_wait:?}");
}

#[test]
fn live_keys_at_the_limit_raise_the_alarm_without_a_wait() {
    for limit in [Limit::Quota, Limit::Volume] {
        let mut member = Member::filled_to(90, limit, 50);
        let alarm = (member.keys..2 * member.keys).find_map(|key| member.put(key).err());
        assert_eq!(alarm, Some(Alarm { waited: Duration::ZERO }), "{limit:?}");
        let percent = member.fixture.store.size() * 100 / LIMIT;
        assert!((95..=103).contains(&percent), "{limit:?}: {percent} %");
    }
}

#[test]
fn write_waits_only_if_it_stays_below_the_quota_after_rewriting() {
    let mut member = Member::filled_to(50, Limit::Quota, 1);
    for key in (0..member.keys).step_by(2) {
        member.apply_put(key);
    }
    member.compact(member.fixture.head.revision());

    let store = &member.fixture.store;
    let room = LIMIT - store.size();
    let room_after_rewriting = room + store.reclaimable_bytes();
    let costs = [room - 1, room, room_after_rewriting - 1, room_after_rewriting];
    assert_eq!(
        costs.map(|cost| store.admit(cost, Duration::ZERO)),
        [Admission::Accept, Admission::Wait, Admission::Wait, Admission::Full]
    );
}

#[test]
fn store_at_its_quota_is_full_if_rewriting_cannot_run() {
    let mut member = Member::filled_to(85, Limit::Quota, 1);
    for key in (0..member.keys).step_by(4) {
        member.apply_put(key);
    }
    member.compact(member.fixture.head.revision());
    member.disk.set_capacity(Some(member.disk.used()));

    let store = &member.fixture.store;
    let _ = store.rewrite_step(u64::MAX, &|| {});
    assert_eq!(store.admit(1, Duration::ZERO), Admission::Wait);
    assert_eq!(store.admit(1, Duration::from_secs(3)), Admission::Full);
}
