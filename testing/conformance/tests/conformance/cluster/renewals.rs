//! Lease renewals that a client sends on one stream without waiting for the responses.

use std::path::Path;
use std::time::Duration;

use conformance::trial::{Trial, TrialResult, relayed_network};
use futures_util::{StreamExt, TryStreamExt, stream};
use grpc::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest};
use testkit::grpc::channel;
use testkit::slow_disk::AdjustableDisk;
use testkit::tools::Tools;
use testkit::{Cluster, eventually, http};
use tonic::transport::Channel;
use tonic::{Code, Status};

const FIRST_LEADER: usize = 0;
/// The member that the client uses.
const FOLLOWER: usize = 1;
const THIRD: usize = 2;

/// Leases 1 to this one exist, each with a TTL of its own.
const LEASES: i64 = 10;
const TTL_SECS_MIN: i64 = 600;
/// More than a stream has in progress at a time.
const RENEWALS: i64 = 600;

pub(crate) fn trials() -> [Trial; 5] {
    let across_leaders = |name, is_etcd| {
        let work = async move |tools: &Tools| renew_across_leaders(binaries(tools, is_etcd)).await;
        Trial::new(name, work).with_etcd_if(is_etcd)
    };
    [
        across_leaders("pipelined_lease_renewals_keep_their_order_across_leaders", false),
        across_leaders("pipelined_lease_renewals_keep_their_order_with_an_etcd_leader", true),
        Trial::new("deposed_leader_confirms_no_batch_of_lease_renewals", async |tools| {
            renew_at_deposed_leader(&tools.ours).await
        }),
        Trial::new(
            "lease_renewal_fails_after_a_follower_has_acknowledged_the_revocation",
            renew_after_revocation,
        ),
        Trial::new("lease_renewals_succeed_over_a_slow_link_with_tls", renew_over_slow_link),
    ]
}

/// These need much CPU time, so the usual test run leaves them out.
pub(crate) fn trials_with_distant_members() -> [Trial; 2] {
    [
        ("many_leases_stay_alive_with_a_distant_leader", false),
        ("many_leases_stay_alive_with_a_distant_etcd_leader", true),
    ]
    .map(|(name, is_etcd)| {
        let work = async move |tools: &Tools| keep_many_alive(binaries(tools, is_etcd)).await;
        Trial::new(name, work).with_etcd_if(is_etcd)
    })
}

fn binaries(tools: &Tools, is_leader_etcd: bool) -> [&Path; 3] {
    let leader = if is_leader_etcd { &tools.reference } else { &tools.ours };
    [leader, &tools.ours, &tools.ours]
}

async fn start(binaries: [&Path; 3]) -> TrialResult<Cluster> {
    let cluster = Cluster::start_in(relayed_network()?, &binaries, &[]).await?;
    cluster.move_leader(FIRST_LEADER).await?;
    for id in 1..=LEASES {
        eventually("the lease is granted", async || {
            grant(channel(cluster[FOLLOWER].address()), id, TTL_SECS_MIN + id).await
        })
        .await?;
    }
    Ok(cluster)
}

async fn renew_across_leaders(binaries: [&Path; 3]) -> TrialResult {
    let cluster = start(binaries).await?;
    renew_all(&cluster).await?;
    for leader in [THIRD, FOLLOWER, FIRST_LEADER] {
        tokio::try_join!(renew_all(&cluster), cluster.move_leader(leader))?;
    }
    cluster[FIRST_LEADER].freeze()?;
    renew_all(&cluster).await?;
    Ok(())
}

async fn renew_at_deposed_leader(binary: &Path) -> TrialResult {
    let mut cluster = start([binary; 3]).await?;
    let ports = cluster[FIRST_LEADER].ports;
    let batch = async || {
        let response = http::request(ports.at(ports.peer), "GET", "/keelson/renewals", "[2,99,1]").await;
        let body = response.map_err(|error| error.to_string())?.body;
        Ok::<_, String>(String::from_utf8_lossy(&body).into_owned())
    };
    eventually("the leader renews a batch", async || {
        cluster.move_leader(FIRST_LEADER).await?;
        let body = batch().await?;
        (body == "[602,null,601]").ok_or(body)
    })
    .await?;

    // When it continues, it still takes itself for the leader.
    cluster[FIRST_LEADER].freeze()?;
    for other in [FOLLOWER, THIRD] {
        cluster.cut(FIRST_LEADER, other)?;
        cluster.cut(other, FIRST_LEADER)?;
    }
    cluster.leader_of(&[FOLLOWER, THIRD]).await?;
    cluster[FIRST_LEADER].thaw()?;
    assert_eq!(batch().await?, "not a primary lessor\n");
    Ok(())
}

/// A round trip, and so a TLS handshake, takes more than a second. A renewal needs two round trips.
async fn renew_over_slow_link(tools: &Tools) -> TrialResult {
    const DELAY: Duration = Duration::from_millis(550);
    // The slow member has to remain the leader.
    let flags = ["--peer-auto-tls", "--election-timeout=5000", "--slow-leader-handover=false"];
    let mut cluster = Cluster::new_in(relayed_network()?, &binaries(tools, false), &flags)?;
    cluster.use_tls_for_peers();
    cluster.launch().await?;
    let leader = cluster.leader().await?;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let at = channel(cluster[followers[0]].address());
    eventually("the lease is granted", async || grant(at.clone(), 1, TTL_SECS_MIN).await).await?;

    for follower in followers {
        cluster.delay(leader, follower, DELAY)?;
        cluster.delay(follower, leader, DELAY)?;
    }
    // One renewal is not enough, because it could succeed at the cost of the open connections.
    for _ in 0..3 {
        let responses = renew(at.clone(), vec![1]).await.map_err(|status| status.to_string())?;
        assert_eq!(responses, [(1, TTL_SECS_MIN)]);
    }
    Ok(())
}

/// The leader has the slowest disk, so it is the last member to apply each revocation.
async fn renew_after_revocation(tools: &Tools) -> TrialResult {
    let disk = AdjustableDisk::new(tools)?;
    let cluster = start([&disk.binary, &tools.ours, &tools.ours]).await?;
    disk.set_delay(200)?;

    for (id, member) in (1..=LEASES).zip([FOLLOWER, FIRST_LEADER, THIRD].into_iter().cycle()) {
        eventually("the lease is revoked", async || {
            let mut leases = LeaseClient::new(channel(cluster[FOLLOWER].address()));
            match leases.lease_revoke(LeaseRevokeRequest { id }).await {
                Err(status) if status.code() != Code::NotFound => Err(status.to_string()),
                _ => Ok(()),
            }
        })
        .await?;

        let responses = eventually("the renewal has a response", async || {
            renew(channel(cluster[member].address()), vec![id]).await.map_err(|status| status.to_string())
        });
        assert_eq!(responses.await?, [(id, 0)]);
    }
    Ok(())
}

/// If each renewal waited for the one before it, all of them would take 800 seconds, and most leases would
/// expire. In parallel they take a few seconds, which leaves a wide margin for a busy machine.
async fn keep_many_alive(binaries: [&Path; 3]) -> TrialResult {
    const COUNT: usize = 4_000;
    const TTL_SECS: i64 = 150;
    const DELAY: Duration = Duration::from_millis(100);
    let mut cluster = start(binaries).await?;
    let at = channel(cluster[FOLLOWER].address());
    let ids = Vec::from_iter((LEASES + 1..).take(COUNT));
    let grants = stream::iter(&ids).map(async |id| {
        eventually("the lease is granted", async || grant(at.clone(), *id, TTL_SECS).await).await
    });
    grants.buffer_unordered(200).try_collect::<()>().await?;

    cluster.move_leader(FIRST_LEADER).await?;
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
        cluster.delay(from, to, DELAY)?;
    }
    let responses = eventually("all renewals have responses", async || {
        renew(at.clone(), ids.clone()).await.map_err(|status| status.to_string())
    })
    .await?;
    let alive = responses.iter().filter(|(_, ttl)| *ttl > 0).count();
    assert_eq!(alive, COUNT, "leases have expired");
    Ok(())
}

/// Renews all leases and a missing one many times, and checks each response. Like a client, it opens another
/// stream if an election has outlasted a renewal's timeout.
async fn renew_all(cluster: &Cluster) -> Result<(), String> {
    let ids = Vec::from_iter((0..RENEWALS).map(|number| 1 + number % (LEASES + 1)));
    let ttl = |id| if id <= LEASES { TTL_SECS_MIN + id } else { 0 };
    let responses = eventually("all renewals have responses", async || {
        let responses = renew(channel(cluster[FOLLOWER].address()), ids.clone()).await;
        responses.map_err(|status| status.to_string())
    })
    .await?;
    assert_eq!(responses, Vec::from_iter(ids.iter().map(|id| (*id, ttl(*id)))));
    Ok(())
}

/// Returns the lease and the TTL of each response.
async fn renew(at: Channel, ids: Vec<i64>) -> Result<Vec<(i64, i64)>, Status> {
    let requests = stream::iter(ids).map(|id| LeaseKeepAliveRequest { id });
    let responses = LeaseClient::new(at).lease_keep_alive(requests).await?.into_inner();
    responses.map_ok(|response| (response.id, response.ttl)).try_collect().await
}

async fn grant(at: Channel, id: i64, ttl: i64) -> Result<(), String> {
    match LeaseClient::new(at).lease_grant(LeaseGrantRequest { ttl, id }).await {
        // With this code, an earlier attempt has succeeded.
        Err(status) if status.code() != Code::FailedPrecondition => Err(status.to_string()),
        _ => Ok(()),
    }
}
