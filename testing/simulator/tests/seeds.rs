//! Simulates hundreds of clusters with faults. `KEELSON_SEED` and `KEELSON_ROUNDS` select other seeds for the
//! first test, as `cargo xtask nightly` does.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use simulator::plan::{Fault, Plan};
use simulator::rng::Rng;
use simulator::{Counts, Mutant};
use testkit::seeds;

/// These seeds reach every kind of event that the simulator counts.
const SEEDS: Range<u64> = 0..300;

/// The search for a mutant ends at its first failure, or after this many seeds.
const MUTANT_SEEDS_MAX: usize = 1000;

/// Runs the seeds, and returns their counts or the first failure.
fn run_each(seeds: &[u64], mutant: Option<Mutant>) -> Result<Counts, String> {
    let next = AtomicUsize::new(0);
    let worker = || {
        let mut counts = Counts::default();
        loop {
            let Some(&seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) else {
                return Ok(counts);
            };
            let outcome = simulator::run(seed, mutant, false);
            counts.add(&outcome.counts);
            if let Some(failure) = outcome.failure {
                next.store(seeds.len(), Ordering::Relaxed);
                return Err(format!("seed {seed}: {failure}"));
            }
        }
    };
    std::thread::scope(|scope| {
        let workers = [scope.spawn(worker), scope.spawn(worker)];
        let [first, second] = workers.map(|worker| worker.join().expect("runs catch their panics"));
        let mut counts = first?;
        counts.add(&second?);
        Ok(counts)
    })
}

fn failure(mutant: Mutant) -> Option<String> {
    run_each(&Vec::from_iter((0..).take(MUTANT_SEEDS_MAX)), Some(mutant)).err()
}

#[test]
fn simulation_finds_no_failure() {
    let counts = run_each(&seeds::selected(SEEDS), None).unwrap_or_else(|failure| {
        panic!("{failure}\nTo repeat that seed: cargo run --release -p simulator -- --trace SEED")
    });
    for (label, count) in counts.lines() {
        assert!(seeds::are_selected() || count > 0, "the seeds do not cover: {label}");
    }
}

#[test]
fn simulation_is_determined_by_the_seed() {
    for seed in 0..30 {
        let runs = [(); 2].map(|()| simulator::run(seed, None, false).trace);
        assert_eq!(runs[0].digest(), runs[1].digest(), "seed {seed}");
        assert_eq!(runs[0].count(), runs[1].count());
    }
}

#[test]
fn mutant_early_acknowledgement_is_found() {
    assert!(failure(Mutant::EarlyAcknowledgement).is_some());
}

/// Only a leader that is paused in the middle of a read shows this bug, and only if clients give up on it and
/// write elsewhere. A thousand arbitrary seeds may lack that case.
#[test]
fn mutant_reused_read_context_is_found() {
    let provokes = |seed: &u64| {
        let plan = Plan::new(&mut Rng::new(*seed).fork());
        let is_reading = plan.readers >= 8 && plan.think_us <= 500 && plan.timeout_us <= 100_000;
        plan.members == 3 && plan.faults.contains(&Fault::Pause) && plan.faults.len() <= 4 && is_reading
    };
    let seeds = Vec::from_iter((0..).filter(provokes).take(MUTANT_SEEDS_MAX));
    let failure = run_each(&seeds, Some(Mutant::ReusedReadContext)).expect_err("a stale read");
    assert!(failure.contains("a stale read"), "{failure}");
}

#[test]
fn mutant_early_conf_change_is_found() {
    let failure = failure(Mutant::EarlyConfChange).expect("an early change");
    assert!(failure.contains("the configuration of"), "{failure}");
}

#[test]
fn mutant_reused_member_id_is_found() {
    assert!(failure(Mutant::ReusedMemberId).is_some());
}
