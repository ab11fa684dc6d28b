//! `--compact-when-full`.

use conformance::trial::TrialResult;
use testkit::tools::Tools;
use testkit::{Server, ensure, eventually};
use tonic::Code;

use super::{put, put_eventually, run, start_cluster};

const FLAG: &str = "--compact-when-full=1s";
const QUOTA: &str = "--quota-backend-bytes=4000000";
/// A hundredth of the quota.
const VALUE_BYTES: usize = 40_000;

const COMPACTED: &str = "compacted the history because of --compact-when-full";
const PAUSES: &str = "--compact-when-full pauses";

pub(super) async fn compact_when_full_acts_for_a_follower_with_a_smaller_quota(tools: &Tools) -> TrialResult {
    fill_follower(tools, 3).await
}

pub(super) async fn compact_when_full_acts_for_an_etcd_member(tools: &Tools) -> TrialResult {
    fill_follower(tools, 1).await
}

async fn fill_follower(tools: &Tools, ours: usize) -> TrialResult {
    let cluster = start_cluster(tools, ours, &[(0, FLAG), (2, QUOTA)]).await?;
    for _ in 0..73 {
        put_eventually(cluster[0].address(), "k", VALUE_BYTES).await?;
    }

    // A busy machine may have elected another leader.
    eventually("the leader compacts", async || {
        cluster.move_leader(0).await?;
        ensure(cluster[0].has_logged(COMPACTED), &cluster[0].log_end())
    })
    .await?;
    let line = cluster[0].wait_for_log_fields(&[COMPACTED]).await?;
    assert_eq!(line["reason"], "a store nears its quota");
    assert_eq!(line["member-id"], format!("{:x}", cluster[2].id()));
    cluster.wait_for_equal_hashes().await?;
    Ok(())
}

pub(super) async fn compact_when_full_ends_the_alarm_although_most_of_each_file_is_live(
    tools: &Tools,
) -> TrialResult {
    let mut server = Server::start(&tools.ours, &[QUOTA, "--nospace-clear-delay=1s"]).await?;
    for number in 0..110 {
        let key = if number % 3 == 0 { "k".to_owned() } else { format!("/live/{number}") };
        if let Err(status) = put(server.address(), &key, VALUE_BYTES).await {
            assert_eq!(status.code(), Code::ResourceExhausted);
        }
    }
    assert!(run(tools, server.address(), "alarm list").await?.contains("NOSPACE"));

    server.stop().await?;
    server.add_flag(FLAG);
    server.spawn()?;
    put_eventually(server.address(), "k", VALUE_BYTES).await?;
    assert_eq!(server.wait_for_log_fields(&[COMPACTED]).await?["reason"], "alarm NOSPACE is active");
    Ok(())
}

pub(super) async fn compact_when_full_pauses_for_live_keys_and_names_their_prefix(
    tools: &Tools,
) -> TrialResult {
    let server = Server::start(&tools.ours, &[QUOTA, FLAG]).await?;
    let at = server.address();
    put(at, "/app/small/k", 10).await?;
    for number in 0..70 {
        put(at, &format!("/app/large/{number}"), VALUE_BYTES).await?;
    }
    let line = server.wait_for_log_fields(&[PAUSES, "live keys fill the store"]).await?;
    assert_eq!(line["largest-prefix"], "/app/large/");
    run(tools, at, "get /app/small/k --rev=2").await?;

    run(tools, at, "del /app/large/ --prefix").await?;
    server.wait_for_log_fields(&[COMPACTED]).await?;
    Ok(())
}

pub(super) async fn compact_when_full_does_not_take_compacted_records_for_history(
    tools: &Tools,
) -> TrialResult {
    // The compacted records take 6 % of the quota. That is too little for a rewrite, but as much history
    // would be worth a compaction.
    let mut server = Server::start(&tools.ours, &[QUOTA]).await?;
    let at = server.address();
    for number in 0..80 {
        let key = if number % 12 == 0 { "k".to_owned() } else { format!("/live/{number}") };
        put(at, &key, VALUE_BYTES).await?;
    }
    run(tools, at, "compaction 81 --physical").await?;
    put(at, "heartbeat", 1).await?;

    server.stop().await?;
    server.add_flag(FLAG);
    server.launch().await?;
    server.wait_for_log_fields(&[PAUSES, "live keys fill the store"]).await?;
    run(tools, at, "get heartbeat --rev=81").await?;
    Ok(())
}

pub(super) async fn compact_when_full_waits_for_the_archive(tools: &Tools) -> TrialResult {
    let archive = tempfile::tempdir()?;
    let url = format!("--archive-url=file://{}", archive.path().display());
    let mut server =
        Server::start(&tools.ours, &[QUOTA, FLAG, &url, "--archive-unencrypted", "--archive-interval=1h"])
            .await?;
    let at = server.address();
    eventually("the archive has begun", async || run(tools, at, "archive status").await).await?;

    // Keep writing, in case the hourly upload comes just now. Puts fail once the store is full.
    eventually("compaction waits for the archive", async || {
        let _ = put(at, "k", 5 * VALUE_BYTES).await;
        ensure(server.has_logged("not archived yet"), &server.log_end())
    })
    .await?;

    server.stop().await?;
    server.add_flag("--archive-interval=50ms");
    server.spawn()?;
    server.wait_for_log_fields(&[COMPACTED]).await?;
    Ok(())
}
