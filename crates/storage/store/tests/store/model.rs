//! Compares a store with a simple model for random histories: whatever is appended, synced, compacted,
//! rewritten and reopened, the store returns what was appended.

use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use sim_disk::{Keep, SimDisk};
use store::{Options, Rewriting, Snapshot};

use crate::common::{DIR, Fixture, small_options, without_empty};

#[derive(Clone, Debug)]
enum Step {
    Apply(u64),
    Compact(i64),
    Sync,
    CompactIndex(usize),
    Rewrite(u64),
    RewriteAll,
    Checkpoint(u64),
    Close,
    Reopen,
    Crash(Keep),
    TakeSnapshot,
    CheckSnapshot,
    Check,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => (1u64..6).prop_map(Step::Apply),
        2 => (0i64..10).prop_map(Step::Compact),
        4 => Just(Step::Sync),
        4 => (1usize..20).prop_map(Step::CompactIndex),
        4 => prop_oneof![1u64..50, 50u64..1000].prop_map(Step::Rewrite),
        1 => Just(Step::RewriteAll),
        4 => prop_oneof![1u64..50, 50u64..2000].prop_map(Step::Checkpoint),
        1 => Just(Step::Close),
        1 => Just(Step::Reopen),
        1 => prop_oneof![Just(Keep::None), Just(Keep::All), (0u64..9).prop_map(Keep::Subset)]
            .prop_map(Step::Crash),
        1 => Just(Step::TakeSnapshot),
        1 => Just(Step::CheckSnapshot),
        2 => Just(Step::Check),
    ]
}

fn options() -> impl Strategy<Value = Options> {
    (0u64..2000, 40u64..800).prop_map(|(tail_bytes, min)| Options {
        tail_bytes,
        segment_bytes_min: min,
        ..small_options()
    })
}

/// Reopens the store, and continues with what it has.
fn reopen(disk: &SimDisk, mut fixture: Fixture, options: &Options) -> Fixture {
    let synced = fixture.store.synced();
    let mut model = std::mem::take(&mut fixture.model);
    // The lock is released with the last reference.
    drop(fixture);
    let opened = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options.clone());
    let (mut fixture, recovered) = opened.expect("a store that opens");
    assert!(recovered.commit.applied_index >= synced.applied_index);
    assert!(recovered.unusable_checkpoint.is_none());
    model.rewind(&recovered.commit);
    fixture.model = model;
    assert_eq!(fixture.commit(), recovered.commit);
    assert_eq!(without_empty(&recovered.tables), fixture.model.tables_at(&recovered.commit));
    fixture.check();
    fixture
}

/// A snapshot does not change, whatever happened since it was taken.
fn check_snapshot(snapshot: &Snapshot, fixture: &Fixture) {
    let changes: Vec<_> = snapshot.changes().map(|change| change.expect("no damage").rev).collect();
    let retained = fixture.model.retained(snapshot.commit());
    assert!(retained.iter().all(|change| changes.contains(&change.rev)));
    assert_eq!(without_empty(snapshot.tables()), fixture.model.tables_at(snapshot.commit()));
}

/// Rewrites everything. Returns the reported progress, which must never decrease and must end at the total.
fn rewrite_all(fixture: &Fixture) -> Vec<(u64, u64)> {
    let mut reports = vec![];
    let report = |done, total| reports.push((done, total));
    fixture.store.rewrite_all(report).expect("a whole disk");
    let total = reports[0].1;
    assert!(reports.is_sorted() && reports.iter().all(|(_, of)| *of == total), "{reports:?}");
    assert_eq!(reports.last(), Some(&(total, total)), "{reports:?}");
    reports
}

/// The total includes a job that was already in progress, and merges of what is left of several segments.
#[test]
fn rewrite_progress_is_reported_with_the_right_total() {
    let options = Options { segment_bytes_min: 2000, ..small_options() };
    let mut fixture = Run::new(options).fixture;
    fixture.keys = 200;
    for _ in 0..300 {
        fixture.apply(1);
        fixture.sync();
    }
    fixture.head.compact(fixture.head.revision()).expect("a revision there is");
    fixture.apply(1);
    fixture.compact_whole_index();
    while fixture.store.rewrite_step(1, &|| {}).unwrap() != Rewriting::Working {}
    let reports = rewrite_all(&fixture);
    let (total, step) = (reports[0].1, reports.len() - 2);
    assert!(total > 0 && step > 3, "{reports:?}");
    assert_eq!(reports[step].0, total, "the last step is the last: {reports:?}");
}

/// A store, its disk and its model, to which steps are applied.
struct Run {
    disk: SimDisk,
    fixture: Fixture,
    options: Options,
    snapshot: Option<Snapshot>,
}

impl Run {
    fn new(options: Options) -> Run {
        let disk = SimDisk::new();
        let opened = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options.clone());
        let (fixture, _) = opened.expect("an empty disk");
        Run { disk, fixture, options, snapshot: None }
    }

    fn step(mut self, step: Step) -> Run {
        let fixture = &mut self.fixture;
        match step {
            Step::Apply(entries) => drop(fixture.apply(entries)),
            Step::Compact(back) => drop(fixture.head.compact(fixture.head.revision() - back)),
            Step::Sync => fixture.sync(),
            Step::CompactIndex(budget) => fixture.compact_index(budget),
            Step::Rewrite(budget) => drop(fixture.store.rewrite_step(budget, &|| {}).unwrap()),
            Step::RewriteAll => drop(rewrite_all(fixture)),
            Step::Checkpoint(budget) => drop(fixture.checkpoint(budget)),
            Step::Close => fixture.store.close().unwrap(),
            Step::Reopen => {
                fixture.sync();
                return self.reopen();
            }
            Step::Crash(keep) => {
                self.disk = self.disk.after_crash(keep);
                return self.reopen();
            }
            Step::TakeSnapshot => self.snapshot = Some(fixture.store.snapshot().unwrap()),
            Step::CheckSnapshot => {
                self.snapshot.iter().for_each(|snapshot| check_snapshot(snapshot, fixture))
            }
            Step::Check => fixture.check(),
        }
        self
    }

    fn reopen(self) -> Run {
        let fixture = reopen(&self.disk, self.fixture, &self.options);
        Run { fixture, snapshot: None, ..self }
    }
}

/// While a job that drops an older tombstone is running, a tombstone in another segment dies, and so does the
/// put before it, which is in a segment that is being rewritten. The dead checkpoint must mark both or none.
#[test]
fn put_that_dies_during_a_rewrite_stays_dead() {
    use Step::*;
    let options = Options { segment_bytes_min: 40, tail_bytes: 0, ..small_options() };
    let batches = |entries: &[u64]| entries.iter().copied().map(Apply).collect::<Vec<_>>();
    let mut steps = batches(&[1, 3, 3]);
    steps.push(Sync);
    steps.extend(batches(&[4, 5, 4, 4, 3, 1, 1, 2, 1, 4, 4, 4, 5, 4]));
    steps.push(Compact(5));
    steps.extend(batches(&[2, 3, 2]));
    steps.extend([Reopen, Rewrite(274), Compact(0), Apply(1), CompactIndex(1), Rewrite(186), Reopen]);
    let run = steps.into_iter().fold(Run::new(options), Run::step);
    run.fixture.check();
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 60,
        rng_seed: RngSeed::Fixed(0),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn store_matches_model_for_random_histories(
        options in options(),
        steps in prop::collection::vec(step(), 1..150),
    ) {
        let run = steps.into_iter().fold(Run::new(options), Run::step);
        let Run { disk, mut fixture, options, .. } = run;
        fixture.check();
        fixture.compact_whole_index();
        rewrite_all(&fixture);
        fixture.check();
        let live = fixture.store.size_in_use();
        let files = disk.files();
        let segments = files.iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "seg"));
        prop_assert_eq!(segments.map(|(_, bytes)| bytes.len() as u64).sum::<u64>(), fixture.store.size());
        prop_assert!(
            fixture.store.size() < live + live / 8 + 1000, "{} bytes for {live}", fixture.store.size()
        );
        drop(reopen(&disk, fixture, &options));
    }
}

/// A key is in the index checkpoint. Then it is deleted, a compaction drops the tombstone, and the segment
/// with it is rewritten. A start must not bring the key back.
#[test]
fn key_deleted_after_an_index_checkpoint_stays_deleted() {
    use Step::*;
    let options = Options { segment_bytes_min: 40, tail_bytes: 0, ..small_options() };
    let batches = |entries: &[u64]| entries.iter().copied().map(Apply).collect::<Vec<_>>();
    let mut steps = batches(&[4, 4, 1, 3]);
    steps.extend([Sync, Checkpoint(2000)]);
    steps.extend(batches(&[4, 1, 5, 1, 1, 2, 1, 3, 5, 2, 5, 2, 3, 3, 5, 2, 1, 3, 2, 2, 2, 3]));
    steps.extend([Sync, Compact(0), Apply(1), CompactIndex(1000), RewriteAll, Reopen]);
    let run = steps.into_iter().fold(Run::new(options), Run::step);
    run.fixture.check();
}

/// The changes of one segment are one part of the checkpoint, which is written in several pieces if it is
/// long.
#[test]
fn index_checkpoint_of_a_long_segment_is_read_back() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes_min: 1 << 20, segment_bytes_max: 1 << 20, ..small_options() };
    let opened = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options.clone());
    let (mut fixture, _) = opened.expect("a new store");
    for _ in 0..20 {
        fixture.apply(1000);
        fixture.sync();
    }
    while fixture.checkpoint(u64::MAX) {}
    let files = disk.list(Path::new(DIR)).unwrap();
    let checkpoint = files.iter().find(|name| name.starts_with("index-"));
    let path = Path::new(DIR).join(checkpoint.expect("an index checkpoint"));
    let len = disk.open(&path).unwrap().len().unwrap();
    assert!(len > 300 << 10, "{len} bytes are a single piece");
    reopen(&disk, fixture, &options);
}

#[test]
fn large_syncs_of_a_small_store_do_not_seal_small_segments() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes_min: 100_000, segment_bytes_max: 64 << 20, ..small_options() };
    let opened = Fixture::open(Arc::new(disk.clone()), Path::new(DIR), options.clone());
    let (mut fixture, _) = opened.expect("a new store");
    let segments = || {
        let files = disk.list(Path::new(DIR)).unwrap();
        files.iter().filter(|name| name.ends_with(".seg")).count()
    };
    while fixture.apply(100).bytes < 300_000 {}
    fixture.sync();
    assert_eq!(segments(), 1);
    fixture.apply(100);
    fixture.sync();
    assert_eq!(segments(), 2);
    reopen(&disk, fixture, &options);
}
