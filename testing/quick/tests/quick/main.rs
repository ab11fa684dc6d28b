//! The trials with real members that plain `cargo test` runs. They need no other program, and no root.

mod ports_guide;

use std::process::ExitCode;

use conformance::load::Load;
use conformance::script;
use conformance::trial::{self, Trial, TrialResult};
use testkit::Cluster;
use testkit::tools::Tools;

/// The writes that clients have to complete before, during and after a fault.
const WRITES_PER_STEP: usize = 50;

fn main() -> ExitCode {
    let mut trials = vec![
        Trial::new("ports_guide_works_on_three_members", async |tools| {
            ports_guide::follow(&tools.with_our_tools()).await
        }),
        Trial::new("ports_guide_works_with_tls", async |tools| {
            ports_guide::follow_with_tls(&tools.with_our_tools()).await
        }),
        Trial::new("killed_leader_loses_no_write", kill_the_leader),
    ];

    // The scripts about clusters wait longest, so they start first.
    let groups =
        [("cluster", "cluster"), ("etcdctl", "etcdctl"), ("scripts", ""), ("json_gateway", "gateway")];
    for (group, directory) in groups {
        let recorded = script::trials::against_recordings(directory);
        trials.extend(recorded.into_iter().map(|trial| trial.in_group(group)));
    }
    trial::run(trials)
}

async fn kill_the_leader(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start(&tools.member_binaries(3), &[]).await?;
    let load = Load::start(&cluster.addresses(), 1);
    load.wait_for_writes(WRITES_PER_STEP).await?;

    let leader = cluster.leader().await?;
    cluster[leader].kill();
    load.wait_for_writes(WRITES_PER_STEP).await?;

    cluster[leader].launch().await?;
    load.wait_for_writes(WRITES_PER_STEP).await?;

    // This checks every write, read and event that the clients have seen.
    load.finish().await?;
    cluster.wait_for_equal_hashes().await?;
    Ok(())
}
