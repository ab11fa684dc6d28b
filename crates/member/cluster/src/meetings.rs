//! Reacts to *meetings*: calls from members of another lineage or cluster. [`cluster_policy::meeting`] has
//! the rule.

use std::time::{Duration, Instant};

use cluster_policy::id_check::PeerReport;
use cluster_policy::lineage::{Lineage, LineageIdentity, Origin, Summary};
use cluster_policy::meeting::{Called, Reaction, reaction_to_refused};
use futures_util::future::LocalBoxFuture;
use replica::Replica;
use replica::lineages::{Contact, LineageConflict};
use settings::Config;
use tasks::join_all;
use types::MemberId;
use types::advice::{SETTINGS_DIFFER, TWO_HISTORIES};

use crate::reports::{ReportQuery, STARTING_TIMEOUT};

/// A member that bootstraps alone waits this long for calls from peers before it serves. It may be the first
/// member of a cluster that has since grown, and may have lost its data. The other members of such a cluster
/// try to connect at least twice within this time.
const LONE_BOOTSTRAP_DELAY: Duration = Duration::from_millis(400);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The intervals at which a caller of another lineage or cluster is judged again, and logged again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// While callers are being judged, the member checks for new ones at this interval.
const NEW_CALLER_INTERVAL: Duration = Duration::from_millis(50);

const NO_CALL_BACK: &str = "The other member does not respond at the URLs that it advertises.";
const LEFTOVER: &str = "If the other member is left over from a cluster that you have given up, stop it. \
    Stopping it loses no data, and the log shows its address.";
const OUTDATED_URLS: &str =
    "The other cluster lists this member with other URLs than its --initial-advertise-peer-urls.";
pub(crate) const KEEP: &str = "To serve this member's data although the other cluster runs, give every \
    client the endpoints of only one of the two clusters, and run `etcdctl endpoint keep` against this \
    member.";

/// Whether [`listen_for_callers`] is worth its delay. An embedded member has no peer port to call. A member
/// that does not sync serves tests, which start many, and no cluster knows a port that the system chooses.
pub fn expects_callers(config: &Config) -> bool {
    let is_for_tests = !config.fsync && config.listen_peer_urls.iter().all(|url| url.port() == Some(0));
    !config.is_embedded && !is_for_tests
}

/// Delays a member that bootstraps alone, so that a running cluster that lists this member can call before
/// clients are served.
///
/// `time_without_calls` counts toward the delay. It is the time for which the peer port has just listened,
/// while the member opened its data, if no connection has arrived in that time.
pub async fn listen_for_callers(replica: &Replica, time_without_calls: Duration) {
    if replica.lineages.is_bootstrapping_alone() {
        let delay = replica.allow_for_slow_links(LONE_BOOTSTRAP_DELAY);
        tokio::time::sleep(delay.saturating_sub(time_without_calls)).await;
        // A member that has to give up its cluster for a caller's must not serve. It waits here until
        // `wait_to_yield` stops it.
        while judge_callers(replica).await.is_some() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// If this member is the sole voter, judges its callers again before it serves. At their first call, the
/// member may not have known yet that it is the sole voter.
pub async fn judge_before_serving(replica: &Replica) {
    if replica.lineages.is_alone() {
        judge_callers(replica).await;
    }
}

/// Keeps judging the callers of other lineages, and halts or resumes this member accordingly. Completes only
/// if this member has to yield (give up its own empty cluster), and returns the report of the cluster to
/// join.
pub fn wait_to_yield(replica: &Replica) -> LocalBoxFuture<'_, PeerReport> {
    Box::pin(async move {
        let mut log_at = Instant::now();
        loop {
            if replica.lineages.callers().is_empty() && replica.lineages.meetings().is_empty() {
                replica.lineages.wait_for_caller().await;
            }

            if let Some(report) = judge_callers(replica).await {
                tracing::warn!(
                    "remote-peer-url" = report.url,
                    "the cluster exists already; this member gives up the empty one that it has bootstrapped"
                );
                return report;
            }

            let meetings = replica.lineages.meetings();
            if !meetings.is_empty() && log_at <= Instant::now() {
                log_at = Instant::now() + LOG_INTERVAL;
                meetings.iter().for_each(|meeting| log_meeting(replica, meeting));
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    })
}

/// Requests each caller's list of members, and halts or resumes this member accordingly. If this member has
/// to join a caller's cluster, returns that caller's report.
async fn judge_callers(replica: &Replica) -> Option<PeerReport> {
    // A caller without a quorum takes seconds to respond. So that a new caller need not wait that long, its
    // arrival restarts the round.
    let judged = loop {
        let callers = replica.lineages.callers();
        tokio::select! {
            judged = join_all(callers.iter().map(|caller| judge(replica, caller.clone()))) => break judged,
            () = wait_for_new_caller(replica, &callers) => {}
        }
    };

    let mut meetings = Vec::new();
    let mut yields_to = None;
    for (meeting, report) in judged.into_iter().flatten() {
        if meeting.reaction == Reaction::Yield && yields_to.is_none() {
            yields_to = report;
        }
        meetings.push(meeting);
    }

    replica.lineages.set_meetings(meetings);
    halt_or_resume(replica);
    yields_to
}

async fn wait_for_new_caller(replica: &Replica, known: &[Contact]) {
    let key = |it: &Contact| (it.id, it.is_of_other_cluster);
    let is_known = |caller: &Contact| known.iter().any(|it| key(it) == key(caller));
    while replica.lineages.callers().iter().all(is_known) {
        tokio::time::sleep(NEW_CALLER_INTERVAL).await;
    }
}

/// Decides how to react to one caller. Returns `None` for a member of another cluster that calls only because
/// it has an outdated address.
async fn judge(replica: &Replica, other: Contact) -> Option<(LineageConflict, Option<PeerReport>)> {
    let is_alone_with_data = replica.lineages.summary().is_written && replica.lineages.is_alone();
    let is_refused = !other.is_of_other_cluster && replica.lineages.has_refused(other.id);

    // Request an up-to-date report only if the reaction depends on it. A caller without a quorum would take
    // seconds to respond.
    let wants_current = other.is_of_other_cluster || is_alone_with_data || is_refused;
    let query = ReportQuery::of(replica, REQUEST_TIMEOUT, wants_current);
    let mut received = query.send(&other.urls).await;
    let report = received.reports.pop();

    // This member's own state is read again, because a client may have written during the request.
    let members = replica.members();
    let called = Called {
        identity: replica.lineages.identity(),
        members: &members.iter().map(|member| member.id).collect::<Vec<_>>(),
        id: replica.id,
        cluster_id: replica.cluster_id,
        name: &replica.config.name,
        is_written: replica.lineages.summary().is_written,
        is_sole_voter: replica.lineages.is_alone(),
        is_halted: replica.status.is_halted(),
        is_addressed: replica.lineages.is_addressed_by(other.id),
        has_default_ids: replica.config.has_default_peer_urls() && !replica.config.given.initial_cluster,
    };
    let is_other_written = other.summary.is_some_and(|summary| summary.is_written);
    let is_member = members.iter().any(|member| {
        let has_url = member.peer_urls.iter().any(|url| other.urls.contains(url));
        member.id != replica.id && (member.id == other.id || has_url)
    });

    let has_accepted_leader = replica.leader().is_some_and(|id| !replica.lineages.has_refused(id));
    let reaction = match &report {
        Some(report) if is_refused => reaction_to_refused(report, has_accepted_leader),
        Some(report) => called.reaction(report, is_other_written, is_member),
        None if is_member => Reaction::Report,
        None => called.reaction_without_report(!other.is_of_other_cluster),
    };

    // Halt at once, because the reports of other callers may take seconds.
    if reaction != Reaction::Report {
        replica.status.set_halted(true);
    }

    let updated = report.as_ref().and_then(|report| called.at_updated_urls(report));
    let has_outdated_urls = updated.is_some();
    let listed = updated.or_else(|| report.as_ref()?.at_own_urls());
    let lists_this = listed.is_some_and(|it| it.id == replica.id || it.name == called.name);
    let is_gone = report.as_ref().is_some_and(|report| called.is_of_own_member(report));

    // A sole voter calls no other member, so without this call the other cluster would never learn of the
    // conflict.
    if let Some(report) = &report
        && called.is_written
        && called.is_sole_voter
        && !is_gone
        && (reaction == Reaction::Halt || report.is_current && lists_this)
    {
        replica.peers.transport().introduce(&report.url, STARTING_TIMEOUT).await;
    }

    let is_related = (is_member || lists_this) && !is_gone;
    let matters = !other.is_of_other_cluster || is_related || reaction != Reaction::Report;
    if !matters {
        return None;
    }

    let evidence = Evidence {
        called: &called,
        other: &other,
        report: report.as_ref(),
        reaction,
        listed_id: listed.filter(|_| lists_this || reaction == Reaction::Halt).map(|it| it.id),
        has_outdated_urls,
    };
    let cure = evidence.cure();
    let call_back_error = report.is_none().then(|| received.describe_failures());
    Some((LineageConflict { other, reaction, call_back_error, cure }, report))
}

/// Takes this member out of service exactly if one of its current conflicts demands that.
fn halt_or_resume(replica: &Replica) {
    let halts = replica.lineages.meetings().iter().any(|meeting| meeting.reaction != Reaction::Report);
    if replica.status.is_halted() && !halts {
        // No client could renew a lease during the halt. So all leases get their full time again, as after a
        // lost quorum.
        replica.leases().restart_all();
    }

    replica.status.set_halted(halts);
}

/// Carries out an operator's decision that this member's lineage is the right one. Returns the callers whose
/// conflicting lineages are dismissed.
pub fn keep(replica: &Replica) -> std::io::Result<Vec<MemberId>> {
    let dismissed = replica.lineages.dismiss()?;
    replica.lineages.set_meetings(Vec::new());
    replica.lineages.set_rivals(Vec::new());
    halt_or_resume(replica);
    Ok(dismissed)
}

fn log_meeting(replica: &Replica, meeting: &LineageConflict) {
    tracing::error!(
        "local-history" = describe(Some(&replica.lineages.summary())),
        "remote-history" = describe(meeting.other.summary.as_ref()),
        "remote-peer-id" = %meeting.other.id,
        "remote-peer-urls" = meeting.other.urls.join(","),
        "remote-addr" = replica.lineages.address_of(meeting.other.id).map(tracing::field::display),
        "call-back-error" = meeting.call_back_error.as_deref(),
        "is-halted" = meeting.reaction != Reaction::Report,
        // Start scripts look for this text in etcd's log to detect a member that its cluster does not accept.
        error = replica.leader().is_none().then_some("cluster ID mismatch"),
        cure = meeting.cure,
        "two members have different histories of this cluster; neither is changed"
    );
}

/// Describes a current conflict with another lineage for `/health`. The text has no addresses, because anyone
/// can read it.
pub fn notice(replica: &Replica) -> Option<String> {
    let meeting = replica.lineages.meetings().into_iter().next()?;
    let details = format!(
        "this member has {}; member {} has {}. {}",
        describe(Some(&replica.lineages.summary())),
        meeting.other.id,
        describe(meeting.other.summary.as_ref()),
        meeting.cure,
    );
    Some(doctor::Notice::TwoHistories.with_details(&details))
}

/// What a member knows about a meeting.
struct Evidence<'a> {
    called: &'a Called<'a>,
    other: &'a Contact,
    /// `None` if the call back has failed.
    report: Option<&'a PeerReport>,
    reaction: Reaction,
    /// The ID under which the other cluster lists this member.
    listed_id: Option<MemberId>,
    /// Whether the other cluster calls this member at a peer URL that the member does not advertise.
    has_outdated_urls: bool,
}

impl Evidence<'_> {
    /// Returns the operator's options, the most harmless first. A risky one needs evidence that it can work,
    /// and that it discards no data.
    fn cure(&self) -> String {
        let called = self.called;
        let other_identity = self.other.summary.map(|summary| summary.identity);
        if self.other.is_of_other_cluster && are_both_new(called.identity, other_identity) {
            return SETTINGS_DIFFER.to_owned();
        }

        let has_quorum = self.report.is_some_and(|report| report.is_current);
        let is_halted = self.reaction == Reaction::Halt;
        let mut sentences = Vec::new();
        if self.report.is_none() {
            sentences.push(NO_CALL_BACK.to_owned());
        }
        if is_halted && !has_quorum {
            sentences.push(LEFTOVER.to_owned());
        }
        if self.has_outdated_urls {
            sentences.push(OUTDATED_URLS.to_owned());
        }

        // Both commands need a quorum in the other cluster.
        if let Some(id) = self.listed_id.filter(|_| has_quorum) {
            if called.is_sole_voter {
                sentences.push(format!(
                    "If this member is a cluster of its own, run `etcdctl member remove {id}` in the other \
                     cluster."
                ));
            } else if !called.is_written && called.identity.is_bootstrapping() {
                sentences.push(format!(
                    "This member has no data. If it belongs to the other cluster, run `etcdctl member \
                     replace {id}` there."
                ));
            }
        }
        if is_halted && called.is_sole_voter && called.is_written {
            sentences.push(KEEP.to_owned());
        }

        sentences.push(TWO_HISTORIES.to_owned());
        sentences.join(" ")
    }
}

/// Returns the cure for two members with different cluster IDs, based only on their lineage identities.
pub(crate) fn cure_for_strangers(own: LineageIdentity, other: Option<LineageIdentity>) -> &'static str {
    if are_both_new(own, other) { SETTINGS_DIFFER } else { TWO_HISTORIES }
}

/// Whether both members bootstrap an empty cluster. Such a member has not served a client yet.
fn are_both_new(own: LineageIdentity, other: Option<LineageIdentity>) -> bool {
    let new = LineageIdentity::Bootstrapping(Origin::Nothing);
    own == new && other == Some(new)
}

fn describe(summary: Option<&Summary>) -> String {
    let Some(Summary { identity, revision, keys, .. }) = summary else {
        return "a history of etcd or of an older release".to_owned();
    };
    let time = |lineage: &Lineage| {
        let time = i64::try_from(lineage.bootstrap_secs)
            .ok()
            .and_then(|secs| jiff::Timestamp::from_second(secs).ok());
        time.unwrap_or_default()
    };

    let beginning = match identity {
        LineageIdentity::Unknown => "a history without an identity".to_owned(),
        LineageIdentity::Bootstrapping(Origin::Backup { .. }) => {
            "a restored backup that has not served yet".to_owned()
        }
        LineageIdentity::Bootstrapping(_) => "a new history that has not served yet".to_owned(),
        LineageIdentity::Known(lineage) => match lineage.origin {
            Origin::Nothing => format!("a history bootstrapped at {}", time(lineage)),
            Origin::Backup { .. } => format!("a history restored from a backup at {}", time(lineage)),
            Origin::Earlier => format!("a history bootstrapped before {}", time(lineage)),
        },
    };
    format!("{beginning} (revision {revision}, keys: {keys})")
}

#[cfg(test)]
mod tests {
    use settings::Url;

    use super::*;

    #[test]
    fn lone_bootstrap_without_syncs_waits_if_a_cluster_can_know_its_port() {
        let waits = |fsync, urls: &str| {
            let listen_peer_urls = Url::parse_list(urls).unwrap();
            expects_callers(&Config { fsync, listen_peer_urls, ..Config::default() })
        };

        for urls in ["http://10.0.0.1:2380", "http://localhost:2380", "http://[::1]:0,http://[::1]:2380"] {
            assert!(waits(false, urls), "{urls}");
        }
        assert!(!waits(false, "http://127.0.0.1:0"));
        assert!(waits(true, "http://127.0.0.1:0"));
    }

    #[tokio::test]
    async fn raft_messages_of_a_member_whose_state_was_refused_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let running =
            crate::test_member::start(Config { data_dir: dir.path().join("data"), ..Config::default() });
        let (lineages, leader) = (&running.replica.lineages, MemberId(7));
        lineages.admit(leader, vec!["http://127.0.0.1:1".into()], None);
        lineages.confirmers().add(leader, true);
        assert!(lineages.accepts_message(leader));
        lineages.refuse(leader);
        assert!(!lineages.accepts_message(leader));
        running.stop();
    }
}
