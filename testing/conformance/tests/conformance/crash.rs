//! `kill -9` under load, for our server. The real etcd runs the same test, which tests the test itself.
//!
//! `KEELSON_CRASH_ROUNDS` sets the number of rounds (50), `KEELSON_CRASH_SEED` their random events (1).

use conformance::crash;
use conformance::trial::{self, Trial, number};

pub(crate) fn trials() -> Vec<Trial> {
    let rounds = number("KEELSON_CRASH_ROUNDS", 50);
    vec![
        Trial::old("acknowledged_writes_survive_sigkill", move |tools| run(&tools.ours, rounds)),
        Trial::old("etcd_passes_the_same_test", move |tools| run(&tools.reference, rounds.div_ceil(10)))
            .with_etcd(),
    ]
}

fn run(binary: &std::path::Path, rounds: usize) -> Result<(), String> {
    let seed = number("KEELSON_CRASH_SEED", 1) as u64;
    let writes = trial::runtime()?.block_on(crash::rounds(binary, rounds, seed))?;
    println!("{rounds} rounds, {writes} writes acknowledged, all there");
    Ok(())
}
