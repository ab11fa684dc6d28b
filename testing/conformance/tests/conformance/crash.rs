//! `kill -9` under load, for our server. The real etcd runs the same test, which tests the test itself.
//!
//! `KEELSON_ROUNDS` sets the number of rounds (20), `KEELSON_SEED` their random events (1).

use conformance::crash;
use conformance::trial::{Trial, TrialResult};
use testkit::seeds;

pub(crate) fn trials() -> Vec<Trial> {
    let rounds = seeds::rounds(20);
    vec![
        Trial::new("acknowledged_writes_survive_sigkill", async move |tools| run(&tools.ours, rounds).await),
        Trial::new("etcd_passes_the_same_test", async move |tools| {
            run(&tools.reference, rounds.div_ceil(10)).await
        })
        .with_etcd(),
    ]
}

async fn run(binary: &std::path::Path, rounds: usize) -> TrialResult {
    let seed = seeds::seed();
    let writes = crash::rounds(binary, rounds, seed).await?;
    println!("{rounds} rounds, {writes} writes acknowledged, all there");
    Ok(())
}
