//! A full store opens again by itself: clients fill it and delete their keys, and can write again without any
//! command of an operator.
//!
//! The file of a Go member does not shrink before a defragmentation, so the alarm has to stay until then.

use std::path::Path;

use conformance::trial::{TrialResult, relayed_network};
use grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::*;
use testkit::command::{doctor_on_thread, run};
use testkit::tools::Tools;
use testkit::{Cluster, eventually};
use tonic::Code;

const FLAGS: [&str; 3] =
    ["--quota-backend-bytes=4000000", "--auto-compaction-mode=periodic", "--auto-compaction-retention=5s"];
/// Only our members know this flag.
const CLEAR_DELAY: &str = "--nospace-clear-delay=1s";
const VALUE_BYTES: usize = 100_000;
/// The leader's message while a member is full.
const BLOCKED: &str = "alarm NOSPACE stays until this member is a tenth below its quota";

/// Fills the store of three members, `binaries`, and empties it.
pub(crate) async fn fill_and_empty(tools: &Tools, binaries: [&Path; 3]) -> TrialResult {
    let flags: Vec<_> = FLAGS.iter().map(|flag| (*flag).to_owned()).collect();
    let mut cluster = Cluster::start_in(relayed_network()?, &binaries, &flags).await?;
    for (number, binary) in binaries.iter().enumerate() {
        if *binary == tools.ours {
            cluster[number].add_flag(CLEAR_DELAY);
            cluster[number].stop().await?;
            cluster[number].launch().await?;
        }
    }
    // Only our members clear the alarm, and number 0 is always ours.
    cluster.move_leader(0).await?;
    let keys = fill(&cluster).await?;
    assert!(keys * VALUE_BYTES >= 2_000_000, "the store is full after {keys} keys");
    delete_all(&cluster).await?;
    let etcd_members: Vec<_> = (0..binaries.len()).filter(|number| binaries[*number] != tools.ours).collect();
    if !etcd_members.is_empty() {
        cluster[0].wait_for_log(&[BLOCKED]).await?;
        assert_eq!(
            put(&cluster, "k").await,
            Err(Code::ResourceExhausted),
            "the alarm is cleared although a member is full"
        );
        for number in etcd_members {
            defragment(&cluster, number).await?;
        }
    }
    eventually("writes succeed again", async || put(&cluster, "k").await.map_err(|code| format!("{code:?}")))
        .await?;
    cluster.wait_for_equal_hashes().await?;
    Ok(())
}

/// The data fits the quota only when it is compressed. Two members get all of it as a backlog: one at its
/// start, and one after a partition.
pub(crate) async fn fill_with_compressible_data(tools: &Tools) -> TrialResult {
    // Each raft snapshot makes a member look for segments to compress.
    let flags = [FLAGS[0], "--snapshot-count=2"].map(str::to_owned);
    let mut cluster = Cluster::start_in(relayed_network()?, &[tools.ours.as_path(); 5], &flags).await?;
    for lagging in [3, 4] {
        cluster[lagging].stop().await?;
        cluster[lagging].add_flag("--snapshot-count=10000");
    }
    cluster[4].launch().await?;
    cluster.move_leader(0).await?;
    for other in 0..4 {
        cluster.cut(other, 4)?;
        cluster.cut(4, other)?;
    }
    for number in 0..70 {
        eventually("the store has room for a put", async || {
            let size = cluster[0].status().await.map_err(|status| status.to_string())?.db_size;
            let key = format!("/data/{number}");
            match size {
                ..3_000_000 => put(&cluster, &key).await.map_err(|code| format!("{code:?}")),
                _ => cluster[0].etcdctl(tools, &["put", "k", "v"]).await.and(Err(size.to_string())),
            }
        })
        .await?;
    }
    cluster[3].launch().await?;
    cluster.heal()?;
    for lagging in [3, 4] {
        eventually("the member takes a write after its backlog", async || {
            cluster[lagging].etcdctl(tools, &["get", "k"]).await?;
            cluster[lagging].etcdctl(tools, &["put", "k", "v"]).await
        })
        .await?;
        let server = &mut cluster[lagging];
        assert!(!server.has_logged("raising alarm NOSPACE"), "{}", server.log_end());
    }
    cluster[0].wait_for_log(&["etcd does not compress"]).await?;
    let report = doctor_on_thread(tools, &cluster[0]).await?;
    assert!(report.contains("quota-for-etcd"), "{report}");
    cluster[1].stop().await?;
    let data_dir = format!("--data-dir={}", cluster[1].data_dir().display());
    let output = run(&tools.with_our_tools().etcdutl, &["convert", &data_dir, "--to=bolt"])?;
    let named = output.split_once(" is below ");
    let named = named.and_then(|(_, rest)| rest.split(',').next()?.parse::<usize>().ok());
    assert!(named > Some(70 * VALUE_BYTES), "{output}");
    Ok(())
}

/// Fills and empties the stores of two of our members, while the third is down.
pub(crate) async fn fill_and_empty_while_a_member_is_down(tools: &Tools) -> TrialResult {
    let flags: Vec<_> = FLAGS.into_iter().chain([CLEAR_DELAY]).map(str::to_owned).collect();
    let mut cluster = Cluster::start_in(relayed_network()?, &tools.member_binaries(3), &flags).await?;
    cluster.move_leader(0).await?;
    cluster[2].stop().await?;
    fill(&cluster).await?;
    delete_all(&cluster).await?;
    eventually("writes succeed again", async || put(&cluster, "k").await.map_err(|code| format!("{code:?}")))
        .await?;
    Ok(())
}

/// Writes until the store is full. Returns the number of keys.
async fn fill(cluster: &Cluster) -> TrialResult<usize> {
    for number in 0..100 {
        match put(cluster, &format!("/data/{number}")).await {
            Ok(()) => {}
            Err(Code::ResourceExhausted) => return Ok(number),
            Err(code) => panic!("a put fails with {code:?}"),
        }
    }
    panic!("the store has no quota")
}

async fn put(cluster: &Cluster, key: &str) -> Result<(), Code> {
    cluster[0].put(key, vec![b'x'; VALUE_BYTES]).await.map(drop).map_err(|status| status.code())
}

async fn delete_all(cluster: &Cluster) -> TrialResult {
    let request =
        DeleteRangeRequest { key: "/data/".into(), range_end: "/data0".into(), ..Default::default() };
    cluster[0].delete_range(request).await?;
    Ok(())
}

async fn defragment(cluster: &Cluster, number: usize) -> TrialResult {
    eventually("the file of the etcd member shrinks", async || {
        let defragmented = cluster[number].call(DefragmentRequest {}, async |at, request| {
            MaintenanceClient::new(at).defragment(request).await
        });
        defragmented.await.map_err(|status| status.to_string())?;
        let status = cluster[number].status().await.map_err(|status| status.to_string())?;
        // It still contains the deleted keys until they are compacted.
        if status.db_size < 1_000_000 { Ok(()) } else { Err(format!("{} bytes", status.db_size)) }
    })
    .await?;
    Ok(())
}
