//! Learns the identity of this member's lineage from the others, and reports members that have another one.
//! [`cluster_policy::lineage`] has the rules.

use std::time::{Duration, Instant};

use cluster_policy::id_check::PeerReport;
use cluster_policy::lineage::{self, Identity, Lineage, Origin, Reaction, Summary};
use replica::background;
use replica::lineages::Meeting;

use crate::id_check::{RUNNING_TIMEOUT, ReportQuery};
use replica::Replica;

/// The first and the longest pause between two attempts to learn the identity. Beside Go members it may never exist.
const LEARN_PAUSE_MIN: Duration = Duration::from_millis(500);
const LEARN_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The intervals at which a meeting is checked for its end, and at which it is logged.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

const CHOICES: &str = "Choose one history. Stop the members of the other, move their data directories away and start \
    them again: they are replaced, or say which `etcdctl member add` they need. If the chosen history has no quorum, \
    stop all members and run `etcdutl recover DIRECTORY --data-dir=NEW` with its data";

/// Runs until this member knows the identity of its lineage. It must have caught up.
pub async fn learn_identity(replica: &Replica) {
    let mut pause = LEARN_PAUSE_MIN;
    while replica.lineages.identity() == Identity::Unknown {
        ask_members(replica).await;
        pause = match tokio::time::timeout(pause, replica.lineages.wait_for_entry()).await {
            Ok(()) => LEARN_PAUSE_MIN,
            Err(_) => (2 * pause).min(LEARN_PAUSE_MAX),
        };
    }
}

/// Adopts the identity that the other members have, or proposes one if none of them has any.
async fn ask_members(replica: &Replica) {
    if replica.read_barrier().await.is_err() {
        return;
    }
    let began = replica.lineages.begin_asking();
    let mut others = replica.members();
    others.retain(|member| member.id != replica.id);
    let urls: Vec<String> = others
        .iter()
        .flat_map(|member| member.peer_urls.clone())
        .collect();
    let mut reports = request_reports(replica, &urls, true).await;
    let lists_this = |report: &PeerReport| report.members.iter().any(|member| member.id == replica.id);
    reports
        .retain(|report| report.is_current && report.cluster_id == replica.cluster_id && lists_this(report));
    let has_none = |urls: &[String]| {
        let mut reports = reports.iter().filter(|report| urls.contains(&report.url));
        reports.any(|report| report.lineage == Some(Identity::Unknown))
    };
    if let Some(lineage) = lineage::agreed(reports.iter().filter_map(|report| report.lineage)) {
        let replica = replica.clone();
        let adopt = move || replica.peers.reconnect(&replica.lineages.adopt(lineage));
        // It fails only while the server stops.
        let _ = tasks::run_blocking(adopt).await;
    } else if others.iter().all(|member| has_none(&member.peer_urls)) && replica.lineages.found_none(began) {
        // After an error, the next attempt proposes it again.
        let _ = background::propose_publication(replica, Some(Origin::Earlier)).await;
    }
}

/// Asks callers with another cluster ID for their members. If one of these has the name and the peer URLs of this member,
/// their cluster is another lineage of this one. Otherwise they only have an outdated address.
pub async fn check_other_clusters(replica: Replica) {
    let lists_this = |report: &PeerReport| {
        let mut members = report.members.iter();
        members.any(|member| Some(member.id) == report.owner_of_urls && member.name == replica.config.name)
    };
    loop {
        let caller = replica.lineages.wait_for_other_cluster().await;
        match request_reports(&replica, &caller.urls, false)
            .await
            .iter()
            .any(lists_this)
        {
            true => replica.lineages.meet(caller),
            false => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
}

async fn request_reports(replica: &Replica, urls: &[String], wants_current: bool) -> Vec<PeerReport> {
    let query = ReportQuery {
        client: replica.peers.client(),
        peer_urls: &replica.config.advertise_peer,
        recorded_urls: &[],
        process: Some(replica.process),
        timeout: RUNNING_TIMEOUT,
        wants_current,
    };
    query.send(urls).await.reports
}

/// Logs meetings with other lineages, and lets this member continue after them. Returns only if this member has to
/// yield, with the peer URLs of the members of the other lineage.
pub async fn wait_to_yield(replica: &Replica) -> Vec<String> {
    let mut log_at = Instant::now();
    loop {
        let meetings = replica.lineages.react();
        let yields = |meeting: &&Meeting| meeting.reaction == Reaction::Yield;
        if let Some(meeting) = meetings.iter().find(yields) {
            tracing::warn!(
                "remote-peer-id" = %meeting.other.id,
                "remote-peer-urls" = meeting.other.urls.join(","),
                "remote-history" = describe(meeting.other.summary.as_ref()),
                "the cluster exists already; this member gives up the empty one that it has founded"
            );
            let yielding = meetings.iter().filter(yields);
            return yielding.flat_map(|meeting| meeting.other.urls.clone()).collect();
        }
        if meetings.is_empty() {
            replica.lineages.wait_for_meeting().await;
            continue;
        }
        if log_at <= Instant::now() {
            log_at = Instant::now() + LOG_INTERVAL;
            meetings.iter().for_each(log_meeting);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn log_meeting(meeting: &Meeting) {
    tracing::error!(
        "local-history" = describe(Some(&meeting.own)),
        "remote-history" = describe(meeting.other.summary.as_ref()),
        "remote-peer-id" = %meeting.other.id,
        "remote-peer-urls" = meeting.other.urls.join(","),
        "is-halted" = meeting.reaction != Reaction::Continue,
        cure = CHOICES,
        "two members have different histories of this cluster; neither is changed"
    );
}

/// Describes a current meeting for `/health` and `endpoint status`, without addresses.
pub fn notice(replica: &Replica) -> Option<String> {
    let meeting = replica.lineages.meetings().into_iter().next()?;
    Some(format!(
        "TWO HISTORIES: this member has {}; member {} has {}. {CHOICES}",
        describe(Some(&meeting.own)),
        meeting.other.id,
        describe(meeting.other.summary.as_ref()),
    ))
}

fn describe(summary: Option<&Summary>) -> String {
    let Some(Summary {
        identity,
        revision,
        keys,
        ..
    }) = summary
    else {
        return "a history of Go etcd or of an older release".to_owned();
    };
    let time = |lineage: &Lineage| {
        let time = i64::try_from(lineage.founded_secs)
            .ok()
            .and_then(|secs| jiff::Timestamp::from_second(secs).ok());
        time.unwrap_or_default()
    };
    let founded = match identity {
        Identity::Unknown => "a history without an identity".to_owned(),
        Identity::Founding(Origin::Backup { .. }) => "a restored backup that has not served yet".to_owned(),
        Identity::Founding(_) => "a new history that has not served yet".to_owned(),
        Identity::Known(lineage) => match lineage.origin {
            Origin::Nothing => format!("a history founded at {}", time(lineage)),
            Origin::Backup { .. } => format!("a history restored from a backup at {}", time(lineage)),
            Origin::Earlier => format!("a history founded before {}", time(lineage)),
        },
    };
    format!("{founded} (revision {revision}, keys: {keys})")
}
