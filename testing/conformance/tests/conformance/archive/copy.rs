//! A copy of a cluster that has kept the URL of the archive.

use std::fs;
use std::path::Path;

use conformance::cluster::Cluster;
use conformance::cluster::network::Network;
use conformance::command::{etcdctl, run};
use testkit::eventually;
use testkit::tools::Tools;

use super::{Place, expect, expect_error, text};

pub async fn add_member(tools: &Tools) -> Result<(), String> {
    let place = Place::directory(tools)?;
    // With the default interval, the copy begins no history of its own during the trial.
    let [url, key, _] = place.flags();
    let mut cluster = Cluster::start(Network::relayed()?, &[tools.ours.as_path(); 3], &[url, key]).await?;
    let address = cluster.address(0);
    let ctl = async |words: &[&str]| etcdctl(tools, address, words).await;
    ctl(&["put", "key", "precious"]).await?;
    place.wait_for(2).await?;
    eventually("all members have found the history", async || {
        ctl(&["archive", "status"]).await
    })
    .await?;

    (0..3).for_each(|number| cluster.kill(number));
    for number in 0..3 {
        let data = cluster.server(number).data_dir();
        let origin = data.with_extension("origin");
        fs::rename(&data, &origin).map_err(text)?;
        run(
            Path::new("cp"),
            &["-a", &origin.display().to_string(), &data.display().to_string()],
        )?;
        cluster.spawn(number).await?;
    }
    for number in 0..3 {
        cluster.ready(number).await?;
    }
    eventually("the copy takes a write", async || {
        ctl(&["put", "key", "junk"]).await
    })
    .await?;
    let new = cluster.add(&tools.ours, true).await?;
    eventually("the new member refuses the history", async || {
        let server = cluster.server(new);
        expect(
            server.has_logged("does not write to history 001-"),
            &server.log_end(),
        )
    })
    .await?;
    expect(
        ctl(&["archive", "status"]).await.is_err(),
        "the status of the copy passes",
    )?;
    let restored = place
        .etcdutl(
            "restore",
            &["--history=1", "--revision=3", "--output", &place.path("restored")],
        )
        .await;
    expect_error(restored, "the latest is revision 2")
}
