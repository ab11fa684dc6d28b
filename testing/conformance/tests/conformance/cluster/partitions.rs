//! Tests that an isolated member catches up after the network heals.

use conformance::trial::{Trial, TrialResult, relayed_network};
use proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use testkit::tools::Tools;
use testkit::{Cluster, Server, eventually, text};

pub(crate) fn trials() -> Vec<Trial> {
    vec![Trial::new("isolated_follower_catches_up_with_a_put_and_a_delete", isolate_follower)]
}

async fn isolate_follower(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start_in(relayed_network()?, &tools.member_binaries(3), &[]).await?;

    // The follower must have the key first, or its later absence would prove nothing.
    cluster[0].put_eventually("deleted", "old").await?;
    cluster.wait_for_equal_hashes().await?;

    let follower = cluster.follower().await?;
    cluster.isolate(follower)?;
    let others: Vec<usize> = (0..cluster.len()).filter(|number| *number != follower).collect();
    let leader = cluster.leader_of(&others).await?;

    cluster[leader].put_eventually("written", "new").await?;
    eventually("the key is deleted", async || {
        let request = DeleteRangeRequest { key: "deleted".into(), ..Default::default() };
        cluster[leader].delete_range(request).await.map_err(text)
    })
    .await?;
    assert_eq!(local_value(&cluster[follower], "written").await?, None, "the follower is not cut off");
    assert_eq!(local_value(&cluster[follower], "deleted").await?.as_deref(), Some("old"));

    cluster.heal()?;
    let read = async |key: &str| {
        eventually("the follower reads", async || cluster[follower].get(key).await.map_err(text)).await
    };
    assert_eq!(read("written").await?.as_deref(), Some("new"));
    assert_eq!(read("deleted").await?, None);
    Ok(())
}

/// Returns the value of a key from a serializable read, which a member serves without a quorum.
async fn local_value(member: &Server, key: &str) -> Result<Option<String>, String> {
    let request = RangeRequest { key: key.to_owned().into(), serializable: true, ..Default::default() };
    let read = async || member.range(request.clone()).await.map_err(text);
    let response = eventually("the member reads its own store", read).await?;
    Ok(response.kvs.first().map(|pair| String::from_utf8_lossy(&pair.value).into_owned()))
}
