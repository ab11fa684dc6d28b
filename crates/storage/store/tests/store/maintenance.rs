//! The schedule of a store's background steps.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use sim_disk::SimDisk;
use store::{Findings, Intervals, Maintenance, Options, Pace, Worker};
use types::LeaseId;

use crate::common::{DIR, Fixture, small_options};
use crate::repair::{member_with_victim, segments};

const PACE: Pace = Pace { step_bytes: 200, step_pause: Duration::from_millis(12), is_urgent: false };

struct At(Duration);

impl Worker for At {
    fn now(&self) -> Duration {
        self.0
    }

    fn pause(&self) {}
}

fn step(maintenance: &mut Maintenance, fixture: &Fixture, now: Duration) -> Findings {
    maintenance.step(&fixture.store, &fixture.mvcc, PACE, &At(now))
}

/// Does all steps that are due within the first seconds.
fn run_until_idle(maintenance: &mut Maintenance, fixture: &Fixture) {
    while maintenance.next() < Duration::from_secs(20) {
        let findings = step(maintenance, fixture, maintenance.next());
        assert!(findings.failed_write.is_none() && findings.damage.is_none());
    }
}

#[test]
fn maintenance_frees_space_when_it_is_woken() {
    let (_, mut fixture, ..) = member_with_victim();
    let mut maintenance = Maintenance::new(Intervals::default());
    run_until_idle(&mut maintenance, &fixture);
    assert!(maintenance.next() >= Intervals::default().rewriting);
    fixture.apply(300);
    fixture.sync();
    fixture.compact_whole_index();
    let before = fixture.store.size();
    step(&mut maintenance, &fixture, Duration::from_secs(20));
    assert_eq!(fixture.store.size(), before, "no step is due");
    maintenance.wake();
    run_until_idle(&mut maintenance, &fixture);
    assert!(fixture.store.size() < before / 2);
}

#[test]
fn daily_verification_finds_damage_while_writing_is_always_due() {
    let (disk, fixture, ..) = member_with_victim();
    let intervals = Intervals::default();
    let mut maintenance = Maintenance::new(intervals);
    run_until_idle(&mut maintenance, &fixture);
    let (path, bytes) = &segments(&disk)[0];
    disk.flip_bit(path, bytes.len() / 2, 0);
    let mut finds_damage = |from: Duration| {
        (0..1000).any(|seconds| {
            maintenance.wake();
            let now = from + Duration::from_secs(seconds);
            step(&mut maintenance, &fixture, now).damage.is_some()
        })
    };
    assert!(!finds_damage(intervals.verification / 2));
    assert!(finds_damage(intervals.verification));
}

#[test]
fn compression_of_an_idle_store_makes_short_pauses() {
    let options = Options {
        segment_bytes_min: 20_000,
        segment_bytes_max: 20_000,
        index_checkpoint_min: u64::MAX,
        ..small_options()
    };
    let (mut fixture, _) = Fixture::open(Arc::new(SimDisk::new()), Path::new(DIR), options).unwrap();
    for n in 0..300u32 {
        fixture.head.begin().put(&n.to_be_bytes(), &[7; 500], LeaseId(0));
        fixture.store.append(fixture.head.seal((n + 1).into(), 1, None));
        fixture.sync();
    }
    let (mut maintenance, mut now) = (Maintenance::new(Intervals::default()), Duration::ZERO);
    let makes_short_pause = |_| {
        step(&mut maintenance, &fixture, now);
        let pause = maintenance.next() - now;
        now += Duration::from_secs(1);
        pause == Duration::from_micros(2_500)
    };
    assert!((0..100).any(makes_short_pause));
}
