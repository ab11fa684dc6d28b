//! Who leads, and whether calls succeed, while one member works badly.
//!
//! A few faults run by default. `cargo xtask slow-members` runs all of them, by `KEELSON_CLUSTERS=all`. The
//! simulator's scenarios cover more degrees and directions, and the cases in which the leader must stay.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use conformance::trial::{Trial, TrialResult, relayed_network};
use testkit::command::{doctor_on_thread, run_on_thread};
use testkit::metrics::Scrape;
use testkit::network::relays::LinkState;
use testkit::tools::Tools;
use testkit::{Cluster, Server, ensure, eventually};
use tokio::time::{sleep, timeout};

/// A write of this value does not fit into one packet.
const VALUE: [u8; 3000] = [b'v'; 3000];
const WRITE_PAUSE: Duration = Duration::from_millis(200);
/// A leader counts as staying if it has not handed over after this time. A handover usually takes 12
/// seconds.
const WATCH_TIME: Duration = Duration::from_secs(18);
/// A starved process alternates between these two times. Its pause stays below the election timeout.
const STOPPED: Duration = Duration::from_millis(650);
const RUNNING: Duration = Duration::from_millis(100);
/// On a busy machine, an ordinary election can come before the handover, or the other members can look slow
/// too. The trial is then repeated.
const ATTEMPTS: usize = 5;
const ATTEMPT_TIME: Duration = Duration::from_secs(40);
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
const LOSS: Fault = Fault::Links(LinkState { loses_one_in: Some(2), ..LinkState::HEALTHY });
const NARROW: Fault = Fault::Links(LinkState { bytes_per_second: Some(25_000), ..LinkState::HEALTHY });
const WRONG_MTU: Fault = Fault::Links(LinkState { chunk_bytes_max: Some(1400), ..LinkState::HEALTHY });
const NO_JUMBO_FRAMES: Fault = Fault::Links(LinkState { chunk_bytes_max: Some(8950), ..LinkState::HEALTHY });

pub(crate) fn trials() -> Vec<Trial> {
    let replaced = |name: &str, fault, cause: &'static str| {
        Trial::new(format!("leader_{name}_is_replaced"), async move |tools| {
            replace_leader(&[tools.ours.as_path(); 3], fault, cause).await
        })
    };
    let stays = |name: &str, fault| {
        Trial::new(format!("leader_stays_beside_follower_{name}"), async move |tools| {
            disturb_follower(tools, fault).await
        })
    };

    let mut trials = vec![
        replaced("with_delay", DELAY, "slow_links"),
        replaced("with_one_cut_link", Fault::OneCut, "one_link"),
        Trial::new("leader_with_wrong_mtu_steps_down_and_doctor_names_it", write_through_wrong_mtu),
        Trial::new("slow_leader_stays_beside_etcd_members", async |tools| {
            delay_leader_without_reports(&tools.member_binaries(2)).await
        })
        .with_etcd(),
    ];
    if std::env::var("KEELSON_CLUSTERS").as_deref() == Ok("all") {
        trials.extend([
            replaced("with_loss", LOSS, "slow_links"),
            replaced("with_narrow_links", NARROW, "slow_links"),
            replaced("with_wrong_mtu", WRONG_MTU, "no_commit"),
            replaced("with_starved_process", Fault::Starved, "starved_process"),
            Trial::new("slow_leader_of_five_is_replaced", async |tools| {
                replace_leader(&[tools.ours.as_path(); 5], DELAY, "slow_links").await
            }),
            Trial::new("leader_stays_beside_its_clients_and_says_why", write_through_distant_leader),
            Trial::new("slow_leader_stays_for_health_checks", check_health_beside_slow_leader),
            Trial::new("slow_leader_of_five_stays_beside_one_etcd_member", async |tools| {
                let binaries = [&[tools.ours.as_path(); 4][..], &[&tools.reference]].concat();
                delay_leader_without_reports(&binaries).await
            })
            .with_etcd(),
            Trial::new("leader_stays_beside_follower_without_jumbo_frames", write_without_jumbo_frames),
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

async fn replace_leader(binaries: &[&Path], fault: Fault, cause: &str) -> TrialResult {
    let mut others = Vec::new();
    for _ in 0..ATTEMPTS {
        let mut cluster = Cluster::start_in(relayed_network()?, binaries, &[]).await?;
        let faulty = cluster.leader().await?;
        wait_for_other_leader(&mut cluster, faulty, fault).await?;
        let causes = counted_causes(&cluster[faulty]).await?;
        if causes == [cause] {
            return Ok(());
        }
        others.push(causes);
    }
    Err(format!("the leader was never replaced for the cause {cause}, but for {others:?}").into())
}

/// The causes for which `member` has handed over.
async fn counted_causes(member: &Server) -> Result<Vec<String>, String> {
    let scrape = Scrape::of(member).await?;
    let counters = Vec::from_iter(scrape.of_family(HANDOVERS));
    assert!(!counters.is_empty(), "the counters are exported from the start");
    let counted = counters.into_iter().filter(|counter| counter.value > 0.0);
    Ok(counted.map(|counter| counter.labels["cause"].clone()).collect())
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
        () = sleep(ATTEMPT_TIME) => return Ok(cluster[faulty].thaw()?),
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
    for _ in 0..ATTEMPTS {
        let mut cluster = Cluster::start_in(relayed_network()?, &tools.member_binaries(3), &[]).await?;
        let faulty = cluster.leader().await?;
        let healthy = [(faulty + 1) % 3, (faulty + 2) % 3];

        impair_links(&mut cluster, faulty, healthy[0], WRONG_MTU)?;
        assert!(cluster[faulty].put("lost", VALUE).await.is_err());
        let leader = cluster.leader_of(&healthy).await?;
        cluster[leader].put_eventually("after", VALUE).await?;
        assert_eq!(cluster[leader].get("lost").await?, None);

        if counted_causes(&cluster[faulty]).await? == ["no_commit"] {
            let problem = format!("Large messages of {} are lost", cluster[faulty].name());
            return wait_for_finding(tools, &cluster[leader], &problem).await;
        }
    }
    Err("the leader never stepped down for the cause no_commit".into())
}

/// A handover would not help this client, whose writes would still have to cross the slow link.
async fn write_through_distant_leader(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start_in(relayed_network()?, &tools.member_binaries(3), &[]).await?;
    let leader = cluster.leader().await?;

    impair_links(&mut cluster, leader, leader, DELAY)?;
    assert_no_handover(&cluster[leader], &cluster[leader]).await?;
    wait_for_finding(tools, &cluster[leader], "remains the leader, although").await?;
    assert!(cluster[leader].has_logged("but the present clients would not gain enough"));
    Ok(())
}

/// A health check reads a key and lists the alarms, but is no client that would gain from a handover.
async fn check_health_beside_slow_leader(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start_in(relayed_network()?, &tools.member_binaries(3), &[]).await?;
    let leader = cluster.leader().await?;
    let follower = (leader + 1) % 3;
    impair_links(&mut cluster, leader, follower, DELAY)?;

    let (etcdctl, endpoint) = (tools.with_our_tools().etcdctl, cluster[follower].endpoint());
    let mut checks = 0;
    let check_forever = async {
        loop {
            let output = run_on_thread(&etcdctl, &["--endpoints", &endpoint, "endpoint", "health"]).await;
            checks += u32::from(output.is_ok());
        }
    };
    let _ = timeout(WATCH_TIME, check_forever).await;
    assert!(checks > 0, "no health check succeeded");

    let causes = counted_causes(&cluster[leader]).await?;
    assert!(causes.iter().all(|cause| cause.contains("disk")), "{causes:?}");
    Ok(())
}

/// The follower's large write blocks its responses to heartbeats, but it still hears the leader.
async fn write_without_jumbo_frames(tools: &Tools) -> TrialResult {
    let mut cluster = Cluster::start_in(relayed_network()?, &tools.member_binaries(3), &[]).await?;
    let leader = cluster.leader().await?;
    let (faulty, client) = ((leader + 1) % 3, (leader + 2) % 3);

    impair_links(&mut cluster, faulty, client, NO_JUMBO_FRAMES)?;
    let write_large_values = async {
        while cluster[faulty].put("large", [b'v'; 20_000]).await.is_err() {
            sleep(WRITE_PAUSE).await;
        }
    };
    tokio::select! {
        () = write_large_values => return Err("the large write has passed".into()),
        stayed = assert_no_handover(&cluster[leader], &cluster[client]) => stayed?,
    }
    let problem = format!("Large messages of {} are lost", cluster[faulty].name());
    wait_for_finding(tools, &cluster[leader], &problem).await
}

async fn wait_for_finding(tools: &Tools, member: &Server, problem: &str) -> TrialResult {
    eventually("doctor reports the problem", async || {
        let findings = doctor_on_thread(tools, member).await?;
        ensure(findings.contains(problem), &findings)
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

/// Some followers run etcd, which reports neither its links nor its clients. So the leader cannot know
/// that a handover would help.
async fn delay_leader_without_reports(binaries: &[&Path]) -> TrialResult {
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
    let causes = counted_causes(leader).await?;
    assert!(causes.iter().all(|cause| cause.contains("disk")), "{causes:?}");
    Ok(())
}
