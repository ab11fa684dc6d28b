//! Who leads, and whether calls succeed, while one member works badly.
//!
//! A few faults run by default. `cargo xtask slow-members` runs all of them, by `KEELSON_CLUSTERS=all`. The
//! simulator's scenarios cover more degrees and directions, and the cases in which the leader must stay.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use conformance::trial::{Trial, TrialResult, relayed_network};
use testkit::command::doctor_on_thread;
use testkit::metrics::Scrape;
use testkit::network::relays::LinkState;
use testkit::tools::Tools;
use testkit::{Cluster, Server, ensure, eventually};
use tokio::time::{sleep, timeout};

/// A write of this value does not fit into one packet.
const VALUE: [u8; 3000] = [b'v'; 3000];
const WRITE_PAUSE: Duration = Duration::from_millis(200);
/// A leader counts as staying if it has not handed over after this time, which is twice the usual delay of a
/// handover.
const WATCH_TIME: Duration = Duration::from_secs(16);
/// A starved process alternates between these two times. Its pause stays below the election timeout.
const STOPPED: Duration = Duration::from_millis(650);
const RUNNING: Duration = Duration::from_millis(100);
/// On a busy machine, an ordinary election can come before the handover. The trial is then repeated.
const ATTEMPTS: usize = 5;
const HANDOVERS: &str = "keelson_leader_handovers_total";

#[derive(Clone, Copy)]
enum Fault {
    /// All links of the member have this state.
    Links(LinkState),
    /// The member's link to the client's member is cut.
    OneCut,
    Starved,
}

const DELAY: Fault = Fault::Links(LinkState { delay: Duration::from_millis(150), ..LinkState::HEALTHY });
const LOSS: Fault = Fault::Links(LinkState { loses_one_in: Some(4), ..LinkState::HEALTHY });
const NARROW: Fault = Fault::Links(LinkState { bytes_per_second: Some(25_000), ..LinkState::HEALTHY });
const WRONG_MTU: Fault = Fault::Links(LinkState { chunk_bytes_max: Some(1400), ..LinkState::HEALTHY });

pub(crate) fn trials() -> Vec<Trial> {
    let replaced = |name: &str, fault| {
        Trial::new(format!("leader_{name}_is_replaced"), async move |tools| {
            replace_leader(&[tools.ours.as_path(); 3], fault).await
        })
    };
    let stays = |name: &str, fault| {
        Trial::new(format!("leader_stays_beside_follower_{name}"), async move |tools| {
            disturb_follower(tools, fault).await
        })
    };

    let mut trials = vec![
        replaced("with_delay", DELAY),
        replaced("with_one_cut_link", Fault::OneCut),
        Trial::new("leader_with_wrong_mtu_steps_down_and_doctor_names_it", write_through_wrong_mtu),
        Trial::new("slow_leader_stays_beside_etcd_members", async |tools| {
            delay_leader_without_reports(&tools.member_binaries(2)).await
        })
        .with_etcd(),
    ];
    if std::env::var("KEELSON_CLUSTERS").as_deref() == Ok("all") {
        trials.extend([
            replaced("with_loss", LOSS),
            replaced("with_narrow_links", NARROW),
            replaced("with_wrong_mtu", WRONG_MTU),
            replaced("with_starved_process", Fault::Starved),
            Trial::new("slow_leader_of_five_is_replaced", async |tools| {
                replace_leader(&[tools.ours.as_path(); 5], DELAY).await
            }),
            stays("with_delay", DELAY),
            stays("with_loss", LOSS),
            stays("with_narrow_links", NARROW),
            stays("with_wrong_mtu", WRONG_MTU),
            stays("with_one_cut_link", Fault::OneCut),
            stays("with_starved_process", Fault::Starved),
        ]);
    }
    trials
}

async fn replace_leader(binaries: &[&Path], fault: Fault) -> TrialResult {
    for _ in 0..ATTEMPTS {
        let mut cluster = Cluster::start_in(relayed_network()?, binaries, &[]).await?;
        let faulty = cluster.leader().await?;
        wait_for_other_leader(&mut cluster, faulty, fault).await?;
        let scrape = Scrape::of(&cluster[faulty]).await?;
        if scrape.of_family(HANDOVERS).any(|counter| counter.value > 0.0) {
            return Ok(());
        }
    }
    Err("the leader was only replaced by ordinary elections".into())
}

async fn wait_for_other_leader(cluster: &mut Cluster, faulty: usize, fault: Fault) -> TrialResult {
    let client = (faulty + 1) % cluster.len();
    let healthy = Vec::from_iter((0..cluster.len()).filter(|number| *number != faulty));

    impair_links(cluster, faulty, client, fault)?;
    let acknowledged = Cell::new(0);
    tokio::select! {
        failed = starve_if(&cluster[faulty], fault) => return failed,
        () = write_forever(&cluster[client], &acknowledged) => {}
        leader = cluster.leader_of(&healthy) => drop(leader?),
    }
    cluster[client].put_eventually("after", VALUE).await?;

    cluster[faulty].thaw()?;
    cluster.heal()?;
    cluster.wait_for_equal_hashes().await?;
    if let Some(last) = acknowledged.get().checked_sub(1) {
        assert!(cluster[faulty].get(&format!("key{last}")).await?.is_some(), "write {last} is lost");
    }
    Ok(())
}

/// The write goes to the leader itself. So all heartbeats arrive, and only the entry does not.
async fn write_through_wrong_mtu(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start_in(relayed_network()?, &tools.member_binaries(3), &[]).await?;
    let faulty = cluster.leader().await?;
    let healthy = [(faulty + 1) % 3, (faulty + 2) % 3];

    impair_links(&mut cluster, faulty, healthy[0], WRONG_MTU)?;
    assert!(cluster[faulty].put("lost", VALUE).await.is_err());
    let leader = cluster.leader_of(&healthy).await?;
    cluster[leader].put_eventually("after", VALUE).await?;
    assert_eq!(cluster[leader].get("lost").await?, None);

    let problem = format!("Large messages of {} are lost", cluster[faulty].name());
    eventually("doctor names the member", async || {
        let findings = doctor_on_thread(tools, &cluster[leader]).await?;
        ensure(findings.contains(&problem), &findings)
    })
    .await?;
    Ok(())
}

async fn disturb_follower(tools: &Tools, fault: Fault) -> TrialResult {
    let mut cluster = Cluster::start_in(relayed_network()?, &tools.member_binaries(3), &[]).await?;
    let leader = cluster.leader().await?;
    let (faulty, client) = ((leader + 1) % 3, (leader + 2) % 3);

    impair_links(&mut cluster, faulty, client, fault)?;
    tokio::select! {
        failed = starve_if(&cluster[faulty], fault) => failed,
        stayed = assert_no_handover(&cluster[leader], &cluster[client]) => stayed,
    }
}

/// The second and third member run etcd, or a release that does not report its links. So the leader cannot
/// know that they are faster.
pub(crate) async fn delay_leader_without_reports(binaries: &[&Path]) -> TrialResult {
    let mut cluster = Cluster::start_in(relayed_network()?, binaries, &[]).await?;
    cluster.move_leader(0).await?;
    // A leader that was moved first records how it performs, and would accept a fault that it has by then.
    sleep(Duration::from_secs(2)).await;

    impair_links(&mut cluster, 0, 1, DELAY)?;
    assert_no_handover(&cluster[0], &cluster[2]).await
}

fn impair_links(cluster: &mut Cluster, faulty: usize, client: usize, fault: Fault) -> Result<(), String> {
    match fault {
        Fault::Links(link) => {
            let mut others = (0..cluster.len()).filter(|other| *other != faulty);
            others.try_for_each(|other| cluster.impair(faulty, other, link))
        }
        Fault::OneCut => cluster.impair(faulty, client, LinkState::CUT),
        Fault::Starved => Ok(()),
    }
}

/// Stops and continues the process if that is the fault. Returns only if a signal cannot be sent.
async fn starve_if(member: &Server, fault: Fault) -> TrialResult {
    if !matches!(fault, Fault::Starved) {
        return std::future::pending().await;
    }
    loop {
        member.freeze()?;
        sleep(STOPPED).await;
        member.thaw()?;
        sleep(RUNNING).await;
    }
}

/// Writes the keys `key0`, `key1` and so on, and repeats each until it is acknowledged.
async fn write_forever(member: &Server, acknowledged: &Cell<u64>) {
    loop {
        if member.put(&format!("key{}", acknowledged.get()), VALUE).await.is_ok() {
            acknowledged.set(acknowledged.get() + 1);
        }
        sleep(WRITE_PAUSE).await;
    }
}

async fn assert_no_handover(leader: &Server, client: &Server) -> TrialResult {
    let acknowledged = Cell::new(0);
    let _ = timeout(WATCH_TIME, write_forever(client, &acknowledged)).await;
    assert!(acknowledged.get() > 0, "no write succeeded");

    // Other tests share the disk, and can really make it slow for one member.
    let scrape = Scrape::of(leader).await?;
    let counters = scrape.of_family(HANDOVERS);
    let counters = Vec::from_iter(counters.filter(|counter| !counter.labels["cause"].contains("disk")));
    assert!(!counters.is_empty() && counters.iter().all(|counter| counter.value == 0.0), "{counters:?}");
    Ok(())
}
