//! Requests other members' reports for [`cluster_policy::id_check`], which decides whether this member may use its
//! ID.
//!
//! * `GET /members` returns the members. All releases of etcd have it. The list may be outdated, because a
//!   member returns what it has applied.
//! * `GET /downgrade/enabled` succeeds only after the member has heard from a quorum. The list that it
//!   returns next is up to date.
//! * [`CONTACTS_PATH`] returns the members whose votes and acknowledgements a member has received, and those
//!   that are connected to it. Only Keelson has it.

use std::collections::BTreeSet;
use std::slice;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster_policy::lineage::Identity;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{Method, Request, Response, StatusCode};
use serde::{Deserialize, Serialize};
use state_machine::Member;
use types::{ClusterId, MemberId};

use crate::bootstrap::other_peer_urls;
use crate::response::{self, CLUSTER_ID};
use crate::versions::DOWNGRADE_ENABLED;
use crate::waiting::{CATCHING_UP, Reminder, Waiting};
use cluster_policy::id_check::{LocalData, PeerReport, Progress, Refusal, UnconfirmedMember, confirm};
use initial_cluster::{Url, has_peer_urls, peer_urls};
use replica::Replica;

/// Returns the `Contacts` of a member. Members in Go respond with 404.
pub const CONTACTS_PATH: &str = "/keelson/contacts";

/// Timeout for a member to hear from a quorum. If there is no quorum, perhaps because the member that starts
/// is missing, the whole timeout passes.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the remaining reports, once one of them suffices.
const OTHERS_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for members that may be starting at the same time and don't serve yet.
pub const STARTING_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout for members that should be running.
pub const RUNNING_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for some thousand members.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Pause between rounds of requests.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

const UNCONFIRMED_FOUNDER: &str = "no other member has confirmed the ID of this one; start the others, and open the \
    peer ports between them. The log has each address and error";
const UNCONFIRMED_URLS: &str = "the peer URLs of this member have changed, and no other member has confirmed its ID; \
    start the others and run `etcdctl member update`. If all members have new addresses, stop them and run \
    `etcdutl recover DIRECTORY... --data-dir=NEW`. The log has each address and error";
const OTHER_ORIGIN: &str = "another member founds this cluster from other data, and none has served yet; stop all \
    members. Then restore the same backup on each, or remove their data and set --initial-cluster-state=new to begin \
    with an empty cluster";

/// The other members that a member has heard from.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Contacts {
    /// A random number that identifies the process.
    process: u64,
    /// Those that have sent votes or acknowledgements since the process started.
    #[serde(rename = "relied_on")]
    promised_by: Vec<u64>,
    /// Those that are connected now.
    #[serde(default)]
    connected: Vec<u64>,
    /// `None` in older releases.
    #[serde(rename = "history")]
    lineage: Option<Identity>,
    /// See [`PeerReport::has_replayed`].
    has_replayed: Option<bool>,
}

/// Requests reports about this member from others.
pub struct ReportQuery<'a> {
    pub client: &'a peer::Client,
    /// The peer URLs in this member's flags.
    pub peer_urls: &'a [Url],
    /// The peer URLs that the cluster has for this member, if requests are sent to them too.
    pub recorded_urls: &'a [String],
    /// The number of this process, which recognizes its own response by it.
    pub process: Option<u64>,
    /// Timeout of each request.
    pub timeout: Duration,
    /// Whether to wait for a report that is up to date.
    pub wants_current: bool,
}

#[derive(Debug, Default)]
pub struct Reports {
    pub reports: Vec<PeerReport>,
    /// URLs without a usable response, and the errors.
    pub failures: Vec<(String, String)>,
}

impl Reports {
    /// Each URL that has no report, with its error, for the log.
    pub fn describe_failures(&self) -> String {
        let failures = self.failures.iter().map(|(url, error)| format!("{url}: {error}"));
        failures.collect::<Vec<_>>().join("; ")
    }
}

impl ReportQuery<'_> {
    /// Sends the requests to all URLs at the same time.
    pub async fn send(&self, urls: &[String]) -> Reports {
        let requests = urls.iter().map(async |url| (url, self.request_report(url).await));
        let mut requests: FuturesUnordered<_> = requests.collect();
        let mut received = Reports::default();
        loop {
            let is_enough = |report: &PeerReport| report.is_current || !self.wants_current;
            let next = match received.reports.iter().any(is_enough) {
                true => tokio::time::timeout(OTHERS_TIMEOUT, requests.next()).await,
                false => Ok(requests.next().await),
            };
            match next {
                Ok(Some((_, Ok(report)))) => received.reports.extend(report),
                Ok(Some((url, Err(error)))) => received.failures.push((url.clone(), error)),
                Ok(None) | Err(_) => return received,
            }
        }
    }

    /// The report of the member at `url`. `None` if that is this process.
    async fn request_report(&self, url: &str) -> Result<Option<PeerReport>, String> {
        let is_current = self.wants_current
            && self
                .get(url, DOWNGRADE_ENABLED, CONFIRM_TIMEOUT)
                .await
                .is_ok_and(|response| response.status() == StatusCode::OK);
        // This comes first, so that the list of members is not older than `has_replayed`.
        let contacts = self.get(url, CONTACTS_PATH, self.timeout).await?;
        let response = self.get(url, "/members", self.timeout).await?;
        let (cluster_id, members) = read_members(&response)?;
        let contacts = Some(contacts)
            .filter(|response| response.status() == StatusCode::OK)
            .and_then(|response| serde_json::from_slice::<Contacts>(response.body()).ok());
        if contacts.is_some() && contacts.as_ref().map(|contacts| contacts.process) == self.process {
            return Ok(None);
        }
        let contacts = contacts.unwrap_or_default();
        let to_ids = |ids: Vec<u64>| ids.into_iter().map(MemberId).collect();
        Ok(Some(PeerReport {
            cluster_id,
            owner_of_urls: owner(&members, self.peer_urls),
            members,
            promised_by: to_ids(contacts.promised_by),
            connected: to_ids(contacts.connected),
            lineage: contacts.lineage,
            has_replayed: contacts.has_replayed,
            url: url.to_owned(),
            is_current,
            is_at_recorded_url: self.recorded_urls.iter().any(|recorded| recorded == url),
        }))
    }

    async fn get(&self, url: &str, path: &str, timeout: Duration) -> Result<Response<Bytes>, String> {
        let request = Request::builder()
            .method(Method::GET)
            .uri(path)
            .body(Bytes::new());
        let request = request.map_err(|error| error.to_string())?;
        let response = self.client.call(url, request, timeout, RESPONSE_BYTES_MAX).await;
        response.map_err(|error| error.to_string())
    }
}

/// The member with these peer URLs. Host names are resolved only if no member has the same URLs literally.
fn owner(members: &[Member], urls: &[Url]) -> Option<MemberId> {
    let same = members.iter().find(|member| peer_urls(member) == urls);
    let same = same.or_else(|| members.iter().find(|member| has_peer_urls(member, urls)));
    same.map(|member| member.id)
}

/// Serves [`CONTACTS_PATH`].
pub fn contacts(replica: &Replica) -> Response<Bytes> {
    let replicated = replica.status.replicated();
    let members = replicated.members.iter().map(|member| member.id);
    let contacts = Contacts {
        process: replica.process,
        promised_by: replica.peers.promised_by().iter().map(|id| id.0).collect(),
        connected: members
            .filter(|id| replica.peers.active_since(MemberId(*id)).is_some())
            .collect(),
        lineage: Some(replica.lineages.identity()),
        has_replayed: Some(replica.status.applied() >= replica.commit_at_start),
    };
    let body = serde_json::to_vec(&contacts).expect("numbers are JSON");
    response::with_cluster_id(
        response::typed(StatusCode::OK, "application/json", body),
        replica.cluster_id,
    )
}

/// The check of a running member's ID.
pub struct IdCheck<'a> {
    replica: &'a Replica,
    waiting: &'a Waiting,
    member: UnconfirmedMember,
    /// The peer URLs of the other members. A late founder learns of members that were added from the reports.
    pub urls: BTreeSet<String>,
}

impl<'a> IdCheck<'a> {
    pub fn new(replica: &'a Replica, waiting: &'a Waiting, member: UnconfirmedMember) -> Self {
        // A member that had joined founders may not have received the entries that add them.
        let urls = match (member.data, member.progress) {
            (LocalData::Empty, Progress::MayHaveVoted) => other_peer_urls(&replica.config),
            _ => Vec::new(),
        };
        IdCheck {
            replica,
            waiting,
            member,
            urls: urls.into_iter().collect(),
        }
    }

    /// Whether the member has a log with only the founders.
    pub fn is_of_founder(&self) -> bool {
        matches!(self.member.data, LocalData::New | LocalData::Restored)
    }

    /// Repeats the check until this member takes part in raft with all others. Returns only if it is refused.
    pub async fn wait_for_refusal(&mut self) -> Refusal {
        let (replica, mut reminder) = (self.replica, Reminder::new(Instant::now()));
        while !replica.peers.takes_part() || replica.lineages.identity().is_founding() {
            if let Err(refusal) = self.run_once(RUNNING_TIMEOUT).await {
                return refusal;
            }
            if !replica.peers.takes_part() && reminder.is_due(Instant::now()) {
                let received = self.request_reports(RUNNING_TIMEOUT).await;
                log_delay(&self.member, replica.lineages.identity(), &received);
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        std::future::pending().await
    }

    /// Requests reports once. This member takes part in raft as soon as one of them confirms it.
    pub async fn run_once(&mut self, timeout: Duration) -> Result<(), Refusal> {
        let senders = self.replica.lineages.confirmers().senders();
        let mut reports = self.request_reports(timeout).await.reports;
        let (replica, member) = (self.replica, &self.member);
        if member.progress != Progress::None && !replica.lineages.identity().is_founding() {
            // Its own log has given it an identity, which keeps other lineages out from now on.
            self.take_part();
            return Ok(());
        }
        if replica.peers.takes_part() {
            // A member whose messages are accepted may report the votes of this process, so only the others count.
            let is_founding = replica.lineages.identity().is_founding();
            let is_unsettled = |id| is_founding && !replica.lineages.confirmers().is_final(id);
            reports.retain(|report| report.reporter().is_none_or(is_unsettled));
        }
        // Any member may report the publication of this process, which looks like that of an earlier one.
        if replica.may_have_published.load(Ordering::SeqCst) {
            replica.lineages.confirmers().make_all_final();
        } else {
            confirm(member, &reports)?;
        }
        for other in reports.iter().filter(|it| it.cluster_id != member.cluster_id) {
            let transport = replica.peers.transport();
            transport.introduce(&other.url, STARTING_TIMEOUT).await;
        }
        // A member of another lineage can refuse this one, but not confirm it. Nor can one that is replaying its log.
        let own = replica.lineages.identity();
        reports.retain(|report| !report.lineage.is_some_and(|other| other.differs_from(own)));
        if member.data != LocalData::UrlsChanged {
            reports.retain(|report| report.has_replayed != Some(false));
        }
        let confirms = |reports: &[PeerReport]| confirm(member, reports) == Ok(true);
        for report in reports.iter().filter(|it| confirms(slice::from_ref(it))) {
            if let Some(id) = report.reporter() {
                let has_replayed = report.has_replayed == Some(true) || senders.contains(&id);
                replica.lineages.confirmers().add(id, has_replayed);
            }
        }
        if confirms(&reports) {
            self.take_part();
        } else if !replica.peers.takes_part() {
            self.waiting.set(cure(member));
        }
        Ok(())
    }

    fn take_part(&self) {
        if !self.replica.peers.takes_part() {
            self.waiting.set(CATCHING_UP);
            self.replica.take_part();
        }
    }

    async fn request_reports(&mut self, timeout: Duration) -> Reports {
        let (replica, member) = (self.replica, &self.member);
        let (own, others): (Vec<_>, Vec<_>) =
            replica.members().into_iter().partition(|it| it.id == member.id);
        self.urls
            .extend(others.into_iter().flat_map(|other| other.peer_urls));
        let has_moved = member.data == LocalData::UrlsChanged;
        let recorded = own.first().filter(|_| has_moved);
        let recorded_urls = recorded.map_or(&[][..], |recorded| &recorded.peer_urls);
        let query = ReportQuery {
            client: replica.peers.client(),
            peer_urls: &replica.config.advertise_peer,
            recorded_urls,
            process: Some(replica.process),
            timeout,
            // In a cluster of two there is no quorum without this member, so no report can be up to date.
            wants_current: has_moved && self.urls.len() > 1,
        };
        let urls: Vec<String> = self.urls.iter().chain(recorded_urls).cloned().collect();
        let received = query.send(&urls).await;
        let of_founders = |report: &&PeerReport| !has_moved && report.cluster_id == member.cluster_id;
        let listed = received
            .reports
            .iter()
            .filter(of_founders)
            .flat_map(PeerReport::other_urls);
        self.urls.extend(listed.cloned());
        received
    }
}

/// Returns if this member has proposed its publication as a founder, and then has no leader for long. The members that
/// confirmed its ID may be gone, and the reports of others can be judged only against its log, which a restart does.
pub async fn wait_for_stalled_founding(replica: &Replica) {
    while replica.lineages.identity().is_founding() {
        let leaderless = replica.status.wait_leaderless(replica.request_timeout());
        let is_leaderless = tokio::time::timeout(2 * replica.request_timeout(), leaderless)
            .await
            .is_ok();
        let has_published = replica.may_have_published.load(Ordering::SeqCst);
        if is_leaderless && has_published && replica.lineages.identity().is_founding() {
            tracing::info!(
                "the founding of the cluster has stalled; restarting to check this member's ID again"
            );
            return;
        }
    }
    std::future::pending().await
}

fn cure(member: &UnconfirmedMember) -> &'static str {
    match member.data {
        LocalData::UrlsChanged => UNCONFIRMED_URLS,
        _ => UNCONFIRMED_FOUNDER,
    }
}

/// Logs why this member is not confirmed yet.
fn log_delay(member: &UnconfirmedMember, own: Identity, received: &Reports) {
    let mut lineages = received.reports.iter().filter_map(|report| report.lineage);
    let has_other_origin = lineages.any(|other| other.is_founding() && other.differs_from(own));
    let is_other = |report: &&PeerReport| report.cluster_id != member.cluster_id;
    match received.reports.iter().find(is_other) {
        Some(other) => tracing::error!(
            "local-member-id" = %member.id,
            "cluster-id" = %member.cluster_id,
            "remote-peer-url" = other.url,
            "remote-peer-cluster-id" = %other.cluster_id,
            cure = "to restore a backup, stop all members, and restore it on each with the same \
                    --initial-cluster and --initial-cluster-token; to add only this member to the running \
                    cluster, start it with an empty data directory",
            "the data directory of this member belongs to another cluster than the other members"
        ),
        None => tracing::warn!(
            "local-member-id" = %member.id,
            error = received.describe_failures(),
            cure = if has_other_origin { OTHER_ORIGIN } else { cure(member) },
            "waiting for another member to confirm this member's ID"
        ),
    }
}

fn read_members(response: &Response<Bytes>) -> Result<(ClusterId, Vec<Member>), String> {
    if response.status() != StatusCode::OK {
        return Err(format!("unexpected status {}", response.status()));
    }
    let id = response.headers().get(CLUSTER_ID).and_then(|id| id.to_str().ok());
    let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
    let id = id.ok_or("the response has no cluster ID")?;
    let members: Vec<Member> = serde_json::from_slice(response.body()).map_err(|error| error.to_string())?;
    match members.is_empty() {
        true => Err("it does not know the members yet".into()),
        false => Ok((ClusterId(id), members)),
    }
}
