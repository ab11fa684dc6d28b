//! Simulates a thousand clusters with faults.

use std::sync::atomic::{AtomicU64, Ordering};

use simulator::{Counts, Mutant};

const SEEDS: u64 = 1000;

/// Runs a thousand seeds, and returns their counts or the first failure.
fn run_seeds(mutant: Option<Mutant>) -> Result<Counts, String> {
    let next = AtomicU64::new(0);
    let worker = || {
        let mut counts = Counts::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= SEEDS {
                return Ok(counts);
            }
            let outcome = simulator::run(seed, mutant, false);
            counts.add(&outcome.counts);
            if let Some(failure) = outcome.failure {
                next.store(SEEDS, Ordering::Relaxed);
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
    run_seeds(Some(mutant)).err()
}

#[test]
fn simulation_of_a_thousand_seeds_finds_no_failure() {
    let counts = run_seeds(None).unwrap();
    for (label, count) in counts.lines() {
        assert!(count > 0, "the seeds do not cover: {label}");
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

#[test]
fn mutant_reused_read_context_is_found() {
    let failure = failure(Mutant::ReusedReadContext).expect("a stale read");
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
