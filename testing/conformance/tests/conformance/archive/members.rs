//! What the members of a cluster know of each other's archive.

use std::fs;
use std::path::Path;
use std::time::Duration;

use conformance::trial::{TrialResult, relayed_network};
use testkit::command::etcdctl;
use testkit::tools::Tools;
use testkit::{Cluster, ensure, eventually};

use super::Place;

/// Longer than a member waits for one response with a peer's record.
const SLOW_LINK: Duration = Duration::from_millis(1100);

/// The directory is missing at a start, as if its volume were not mounted, and a member is added meanwhile.
pub(crate) async fn lose_the_volume(tools: &Tools) -> TrialResult {
    let place = Place::directory(tools)?;
    let mut cluster = Cluster::start_in(relayed_network()?, &[tools.ours.as_path()], &[]).await?;
    cluster[0].stop().await?;
    place.add_to(&mut cluster[0]);
    cluster[0].launch().await?;
    let address = cluster[0].address();
    let ctl = async |words: &[&str]| etcdctl(tools, address, words).await;
    eventually("the archive works", async || ctl(&["archive", "check"]).await).await?;

    cluster[0].stop().await?;
    let (directory, volume) = (place.path("archive"), place.path("volume"));
    fs::rename(&directory, &volume)?;
    cluster[0].add_flag("--archive-retention=90d");
    cluster[0].spawn()?;
    cluster[0].ready().await?;
    ctl(&["put", "key", "value"]).await?;
    cluster[0].wait_for_log(&["mount its volume"]).await?;
    assert!(!Path::new(&directory).exists(), "the directory was created: {directory:?}");

    // The new member gets the archive's flags only behind a slow link, so that its first query times out.
    let new = cluster.add_learner(&tools.ours).await?;
    cluster[new].stop().await?;
    place.add_to(&mut cluster[new]);
    cluster.delay(0, new, SLOW_LINK)?;
    cluster[new].spawn()?;
    let waits = "whether the cluster has an archive";
    cluster[new].wait_for_log(&[waits]).await?;

    cluster.heal()?;
    cluster[new].wait_for_log(&["has vanished"]).await?;
    let outcome = ctl(&["archive", "status"]).await;
    assert!(outcome.is_err(), "the status passes: {outcome:?}");

    // A confined member sees only a directory that was there at its start.
    cluster[new].stop().await?;
    cluster[0].stop().await?;
    fs::rename(&volume, &directory)?;
    cluster[0].spawn()?;
    cluster[new].spawn()?;
    let spans = place.wait_for(2).await?;
    assert_eq!(spans.len(), 1, "the archive has a gap");
    eventually("the new member shows the longest retention", async || {
        let status = cluster[new].etcdctl(tools, &["archive", "status"]).await?;
        ensure(status.contains("the retention is 2160h") && status.contains("001-"), &status)
    })
    .await?;
    Ok(())
}
