//! Ready means caught up, and healthy means that writes complete.

use std::path::Path;
use std::time::Duration;

use conformance::trial::{Trial, TrialResult, relayed_network};
use proto::etcdserverpb::RangeRequest;
use testkit::slow_disk::AdjustableDisk;
use testkit::tools::Tools;
use testkit::{Cluster, eventually, http};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::new("restarted_member_serves_clients_only_when_it_has_caught_up", restart_lagging_member),
        Trial::new("health_fails_while_the_log_of_a_single_member_hangs", async |tools| {
            hang_disks(tools, 0, 1).await
        }),
        Trial::new("health_fails_while_the_logs_of_two_followers_hang", async |tools| {
            hang_disks(tools, 1, 2).await
        }),
    ]
}

async fn restart_lagging_member(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start_in(relayed_network()?, &tools.member_binaries(3), &[]).await?;
    cluster.move_leader(0).await?;
    cluster[2].stop().await?;
    let mut written = 0;
    for _ in 0..20 {
        written = cluster[0].put_eventually("key", vec![b'v'; 200_000]).await?;
    }
    // The first message tells the member its leader. The missing entries take several more.
    cluster.delay(0, 2, Duration::from_millis(200))?;
    cluster[2].spawn()?;
    let served = eventually("the member serves clients", async || {
        let range = RangeRequest { key: "key".into(), serializable: true, ..RangeRequest::default() };
        let found = cluster[2].range(range).await.map_err(|status| status.to_string())?;
        Ok(found.header.unwrap_or_default().revision)
    });
    let revision = served.await?;
    assert!(revision >= written, "it serves revision {revision} of {written}");
    Ok(())
}

/// Starts members with working disks, of which the first one leads, and members whose disks then hang.
async fn hang_disks(tools: &Tools, working: usize, hanging: usize) -> TrialResult {
    let disks: Result<Vec<_>, _> = (0..hanging).map(|_| AdjustableDisk::new(tools)).collect();
    let disks = disks?;
    let mut binaries: Vec<&Path> = vec![&tools.ours; working];
    binaries.extend(disks.iter().map(|disk| &*disk.binary));
    // The leader must keep its leadership on a busy machine.
    let cluster = Cluster::start_in(relayed_network()?, &binaries, &["--election-timeout=2000"]).await?;
    cluster.move_leader(0).await?;
    disks.iter().try_for_each(|disk| disk.set_delay(u32::MAX))?;
    eventually("a write fails", async || match cluster[0].put("key", "v").await {
        Ok(revision) => Err(format!("revision {revision} is written")),
        Err(_) => Ok(()),
    })
    .await?;
    let (warning, reason) = match working {
        0 => ("a write to the raft log does not finish", "the disk of this member"),
        _ => ("no quorum writes the raft log", "no quorum of the members"),
    };
    cluster[0].wait_for_log(&[warning]).await?;
    for (path, status, text) in
        [("/health", "503", reason), ("/readyz", "503", reason), ("/livez", "200", "ok")]
    {
        let response = http::request(cluster[0].address(), "GET", path, "").await?;
        let body = String::from_utf8_lossy(&response.body);
        assert!(response.status.starts_with(status), "{path}: {} {body}", response.status);
        assert!(body.contains(text), "{path}: {} {body}", response.status);
    }
    Ok(())
}
