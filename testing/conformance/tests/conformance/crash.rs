//! `kill -9` under load, for our server. The real etcd runs the same test, which tests the test itself.
//!
//! `KEELSON_CRASH_ROUNDS` sets the number of rounds (50), `KEELSON_CRASH_SEED` their random events (1).

use conformance::crash;
use conformance::trial::{Trial, TrialResult, number};

pub(crate) fn trials() -> Vec<Trial> {
    let rounds = number("KEELSON_CRASH_ROUNDS", 50);
    vec![
        Trial::new("acknowledged_writes_survive_sigkill", async move |tools| run(&tools.ours, rounds).await),
        Trial::new("etcd_passes_the_same_test", async move |tools| {
            run(&tools.reference, rounds.div_ceil(10)).await
        })
        .with_etcd(),
    ]
}

async fn run(binary: &std::path::Path, rounds: usize) -> TrialResult {
    let seed = number("KEELSON_CRASH_SEED", 1) as u64;
    let writes = crash::rounds(binary, rounds, seed).await?;
    println!("{rounds} rounds, {writes} writes acknowledged, all there");
    Ok(())
}
