//! Starts a member without data, which either founds a cluster or joins a running one.
//!
//! * **New**: `--initial-cluster` lists the founders. Each of them computes the same member IDs from the list
//!   and begins its log with the same entries, so they agree without any communication.
//! * **Existing**: an operator has added this member with `MemberAdd`, which created its ID. The member
//!   requests its ID and the cluster ID from the members in `--initial-cluster`, which must list the members
//!   of the cluster. The log begins empty and the leader fills it.
//!
//! Instead of `--initial-cluster`, DNS or a discovery service may provide the members (crate [`discovery`]).
//! DNS is queried first of all. Only founders use the discovery service. They do so after all other checks,
//! because a registered member is expected to start.
//!
//! In all cases the member first requests reports from running members, because it may have taken part before
//! and lost its data. See [`cluster_policy::id_check`]. Then it is replaced by a new member, if the flags permit it: see
//! [`replacement`].
//!
//! A member that has data takes its IDs from its log, whatever the flags say.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cluster_policy::id_check::{LocalData, PeerReport, Refusal, UnconfirmedMember, confirm, most_current};
use cluster_policy::lineage::{self, Identity};
use cluster_policy::replacement::Stamp;
use dialer::Dns;
use discovery::srv::{self, SrvError};
use initial_cluster::{Bootstrap, has_duplicate_url, same_addresses};
use proto::etcdserverpb;
use settings::{
    ClusterState, Config, Discovery, InitialCluster, InitialClusterError, Scheme, Url, UrlError, VERSION,
    parse_initial_cluster, show_cluster,
};
use state_machine::Member;
use thiserror::Error;
use types::{ClusterId, MemberId};

use crate::id_check::{RUNNING_TIMEOUT, ReportQuery, Reports, STARTING_TIMEOUT};
use crate::member_client::MemberClient;
use crate::waiting::{Reminder, Waiting};
use crate::{replacement, versions};

pub use discovery::service::JoinError;

/// Pause between two attempts to reach a cluster that has connected to this member.
const REJOIN_PAUSE: Duration = Duration::from_millis(500);

const NO_RESPONSE: &str = "this member has no data, and the members of its cluster do not respond; start them, and \
    open the peer ports between them. To found a new cluster instead, stop them and restart this member";

/// Why a member without data can't start.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum BootstrapError {
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    /// According to the running members, this member must not use its ID.
    #[error(
        "{0}. If the other members have no quorum, stop all and run `etcdutl recover DIRECTORY... --data-dir=NEW`"
    )]
    Refused(Box<Refusal>),
    #[error(
        "the members report different IDs for this one ({}); start it again when all members are running and \
         up to date", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    IdsDiffer(Vec<MemberId>),
    #[error("incompatible with current running cluster: etcd {VERSION} does not support its cluster version")]
    Incompatible,
    #[error(
        "cannot fetch cluster info from peer urls: {0}; this member has no data: start it again when another member \
         runs. If none can, run `etcdutl recover DIRECTORY... --data-dir=NEW` with what is left, or set \
         --initial-cluster-state=new on all to begin with an empty cluster"
    )]
    NoResponse(String),
    #[error(
        "--initial-cluster-state is \"existing\", but --initial-cluster lists only this member; list all members, \
         as `etcdctl member add` prints them, or set the state to \"new\" to start a new cluster"
    )]
    NoOtherMember,
    #[error(
        "error validating peerURLs: member count is unequal: --initial-cluster lists {listed}, the cluster has \
         {running}; list the members that `etcdctl member list` shows, and start it again"
    )]
    UnequalCount { listed: usize, running: usize },
    #[error(
        "error validating peerURLs: no match found for existing member ({0}) in --initial-cluster; list the \
         members that `etcdctl member list` shows, and start it again"
    )]
    NoMatch(String),
    #[error(
        "the cluster runs already at {0}, and has no member with the peer URLs of this one; add it with `etcdctl member \
         add`, or stop that cluster"
    )]
    NotListed(String),
    #[error(transparent)]
    Srv(#[from] SrvError),
    #[error("failed to join discovery cluster ({0})")]
    Register(#[from] JoinError),
    #[error("discovery: invalid peer URL: {0}")]
    DiscoveredUrl(UrlError),
    #[error("discovery cluster {0} has duplicate url")]
    DiscoveredUrlTwice(String),
    #[error("discovery cluster {cluster} has two members named {name:?}; give each its own --name")]
    DiscoveredNameTwice { cluster: String, name: String },
    #[error("discovery URL should not be set when joining existing initial cluster")]
    DiscoveryOfExisting,
}

impl From<Refusal> for BootstrapError {
    fn from(refusal: Refusal) -> Self {
        BootstrapError::Refused(Box::new(refusal))
    }
}

/// This member with an empty disk, to be checked by [`confirm`].
fn unconfirmed(bootstrap: &Bootstrap, config: &Config) -> UnconfirmedMember {
    replica::unconfirmed_member(config, bootstrap.id, bootstrap.cluster_id, LocalData::Empty)
}

/// Removes the members' names. Each founder that uses DNS assigns other names to the others, but all must
/// begin with the same log entries. Members publish their names once they run.
fn without_names(mut bootstrap: Bootstrap) -> Bootstrap {
    bootstrap
        .members
        .iter_mut()
        .for_each(|member| member.name.clear());
    bootstrap
}

fn other_members(bootstrap: &Bootstrap) -> Vec<etcdserverpb::Member> {
    let others = bootstrap
        .members
        .iter()
        .filter(|member| member.id != bootstrap.id);
    others.map(etcdserverpb::Member::from).collect()
}

/// Determines the IDs and members with which this member starts. `refusal` is that of an earlier attempt to
/// found a cluster.
///
/// # Errors
/// If the flags contradict each other or the running cluster, or if no member of the running cluster
/// responds.
pub async fn begin(
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
    refusal: Option<Refusal>,
) -> Result<Bootstrap, BootstrapError> {
    waiting.set("this member has no data, and looks for the other members");
    match (&config.discovery, config.initial_cluster_state) {
        (None, ClusterState::New) => found_cluster(config, client, waiting, refusal).await,
        (None, ClusterState::Existing) => join_cluster(config, client, waiting).await,
        (Some(Discovery::Srv { domain, service_name }), state) => {
            let config = &with_members(config, look_up_members(config, domain, service_name).await?);
            match state {
                ClusterState::New => Ok(without_names(
                    found_cluster(config, client, waiting, refusal).await?,
                )),
                ClusterState::Existing => join_cluster(config, client, waiting).await,
            }
        }
        (Some(Discovery::Service(settings)), ClusterState::New) => {
            let alone = found_cluster(config, client, waiting, None).await?;
            let own = show_cluster(&config.initial_cluster);
            let members = discovery::service::join(settings, alone.id, &own).await?;
            let config = with_members(config, parse_registrations(&members)?);
            config.check_initial_cluster()?;
            Ok(founder_bootstrap(&config))
        }
        (Some(Discovery::Service(_)), ClusterState::Existing) => Err(BootstrapError::DiscoveryOfExisting),
    }
}

/// Determines the ID and members with which this member joins the cluster at `urls`, which its flags need not list.
/// It has given up a cluster of its own for that one.
///
/// # Errors
/// If that cluster has no member with this one's peer URLs, or has one that must not be replaced.
pub async fn rejoin(
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
    urls: &[String],
) -> Result<Bootstrap, BootstrapError> {
    waiting.set(NO_RESPONSE);
    let mut reminder = Reminder::new(Instant::now());
    loop {
        let received = request_reports(config, client, urls, RUNNING_TIMEOUT, true).await;
        if !received.reports.is_empty() {
            let listed = find_by_own_urls(&received.reports);
            let listed = listed.ok_or_else(|| BootstrapError::NotListed(urls.join(",")))?;
            return join_as(config, client, waiting, urls, listed, received.reports).await;
        }
        if reminder.is_due(Instant::now()) {
            tracing::warn!(
                error = received.describe_failures(),
                cure = NO_RESPONSE,
                "failed to list the members of the cluster to join"
            );
        }
        tokio::time::sleep(REJOIN_PAUSE).await;
    }
}

/// Looks up the members in DNS.
async fn look_up_members(
    config: &Config,
    domain: &str,
    service_name: &str,
) -> Result<InitialCluster, BootstrapError> {
    let address = |url: &Url| {
        let scheme = match url.scheme() {
            Scheme::Http => srv::Scheme::Http,
            Scheme::Https => srv::Scheme::Https,
            // DNS has no records for Unix sockets.
            Scheme::Unix | Scheme::Unixs => return None,
        };
        let host = url.host().to_owned();
        url.port().map(|port| srv::PeerUrl { scheme, host, port })
    };
    let query = srv::Query {
        domain: domain.to_owned(),
        service_name: service_name.to_owned(),
        name: config.name.clone(),
        advertised: config.advertise_peer.iter().filter_map(address).collect(),
    };
    let cluster = srv::initial_cluster(&Dns::system(), &query).await?;
    parse_initial_cluster(&cluster).map_err(BootstrapError::DiscoveredUrl)
}

fn with_members(config: &Config, initial_cluster: InitialCluster) -> Config {
    Config {
        initial_cluster,
        ..config.clone()
    }
}

/// Combines what each member has registered about itself. This is untrusted text.
fn parse_registrations(members: &[String]) -> Result<InitialCluster, BootstrapError> {
    let mut cluster = InitialCluster::new();
    for member in members {
        for (name, urls) in parse_initial_cluster(member).map_err(BootstrapError::DiscoveredUrl)? {
            if cluster.insert(name.clone(), urls).is_some() {
                return Err(BootstrapError::DiscoveredNameTwice {
                    name,
                    cluster: members.join(","),
                });
            }
        }
    }
    match has_duplicate_url(&cluster) {
        true => Err(BootstrapError::DiscoveredUrlTwice(show_cluster(&cluster))),
        false => Ok(cluster),
    }
}

/// The bootstrap of a founder, unless running members know that it has taken part before.
async fn found_cluster(
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
    refusal: Option<Refusal>,
) -> Result<Bootstrap, BootstrapError> {
    config.check_initial_cluster()?;
    let bootstrap = founder_bootstrap(config);
    let urls = other_peer_urls(config);
    if let Some(resumed) = replacement::resume(config, client, waiting, &urls).await {
        return check_versions(client, resumed).await;
    }
    let refusal = match refusal {
        Some(refusal) => Some(refusal),
        // Usually no other member runs yet. `id_check` requests reports again before this member takes
        // part in raft.
        None => {
            let received = request_reports(config, client, &urls, STARTING_TIMEOUT, false).await;
            confirm(&unconfirmed(&bootstrap, config), &received.reports).err()
        }
    };
    match refusal {
        None => Ok(bootstrap),
        Some(refusal) => {
            let replaced = replacement::replace(config, client, waiting, &urls, refusal).await?;
            check_versions(client, replaced).await
        }
    }
}

async fn request_reports(
    config: &Config,
    client: &peer::Client,
    urls: &[String],
    timeout: Duration,
    wants_current: bool,
) -> Reports {
    let query = ReportQuery {
        client,
        peer_urls: &config.advertise_peer,
        recorded_urls: &[],
        process: None,
        timeout,
        wants_current,
    };
    query.send(urls).await
}

/// The peer URLs of the other members in `--initial-cluster`.
pub fn other_peer_urls(config: &Config) -> Vec<String> {
    let others = config
        .initial_cluster
        .iter()
        .filter(|(name, _)| **name != config.name);
    others
        .flat_map(|(_, urls)| urls)
        .map(ToString::to_string)
        .collect()
}

pub fn founder_bootstrap(config: &Config) -> Bootstrap {
    Bootstrap::of_new_cluster(
        &config.name,
        &config.initial_cluster,
        &config.initial_cluster_token,
    )
}

/// The bootstrap of a member that was added to a running cluster.
async fn join_cluster(
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
) -> Result<Bootstrap, BootstrapError> {
    config.check_initial_cluster()?;
    let urls = other_peer_urls(config);
    if urls.is_empty() {
        return Err(BootstrapError::NoOtherMember);
    }
    if let Some(resumed) = replacement::resume(config, client, waiting, &urls).await {
        return check_versions(client, resumed).await;
    }
    // Once this member is added to a cluster of one, there is no quorum until it runs, so no report can be up
    // to date.
    let wants_current = config.initial_cluster.len() > 2;
    let Reports { reports, failures } =
        request_reports(config, client, &urls, RUNNING_TIMEOUT, wants_current).await;
    for (url, error) in failures {
        tracing::warn!(
            "remote-peer-url" = url,
            error,
            "failed to list the members of the cluster to join"
        );
    }
    if reports.is_empty() {
        return Err(BootstrapError::NoResponse(urls.join(",")));
    }
    // The flags of a member that has lost its data list the members as they were when it joined. It has not published
    // itself in a restored cluster, or under the ID of an interrupted replacement.
    let is_returning = |member: &Member| member.name == config.name || Stamp::of(member).is_some();
    let has_lost_data = |listed: &Bootstrap| {
        let own = listed.members.iter().find(|member| member.id == listed.id);
        own.is_some_and(is_returning) || confirm(&unconfirmed(listed, config), &reports).is_err()
    };
    let bootstrap = find_added_member(config, &most_current(&reports))
        .or_else(|error| find_by_own_urls(&reports).filter(has_lost_data).ok_or(error))?;
    join_as(config, client, waiting, &urls, bootstrap, reports).await
}

/// The bootstrap of the member that has this one's peer URLs.
fn find_by_own_urls(reports: &[PeerReport]) -> Option<Bootstrap> {
    most_current(reports).into_iter().find_map(|report| {
        Some(Bootstrap {
            id: report.owner_of_urls?,
            cluster_id: report.cluster_id,
            members: report.members,
            is_new_cluster: false,
            lineage: Identity::Unknown,
        })
    })
}

/// Returns `bootstrap`, or that of a new member if its ID has taken part before.
async fn join_as(
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
    urls: &[String],
    mut bootstrap: Bootstrap,
    reports: Vec<PeerReport>,
) -> Result<Bootstrap, BootstrapError> {
    let knows = |report: &PeerReport| report.members.iter().any(|member| member.id == bootstrap.id);
    let reports: Vec<PeerReport> = reports.into_iter().filter(knows).collect();
    match confirm(&unconfirmed(&bootstrap, config), &reports) {
        Ok(_) => {
            let own = reports
                .iter()
                .filter(|report| report.cluster_id == bootstrap.cluster_id);
            bootstrap.lineage = lineage::inherited(own.filter_map(|report| report.lineage));
        }
        Err(refusal) => bootstrap = replacement::replace(config, client, waiting, urls, refusal).await?,
    }
    check_versions(client, bootstrap).await
}

/// Checks that this member can join a running cluster.
async fn check_versions(client: &peer::Client, bootstrap: Bootstrap) -> Result<Bootstrap, BootstrapError> {
    let member_client = MemberClient::new(bootstrap.cluster_id, client.clone());
    match versions::may_join(&member_client, &other_members(&bootstrap)).await {
        true => Ok(bootstrap),
        false => Err(BootstrapError::Incompatible),
    }
}

/// Finds this member in the reports. Reports that lack it are ignored if others have it, because they may be
/// outdated.
fn find_added_member(config: &Config, reports: &[PeerReport]) -> Result<Bootstrap, BootstrapError> {
    let matches = reports
        .iter()
        .map(|report| match_members(config, report.cluster_id, report.members.clone()));
    let (found, mut failures): (Vec<_>, Vec<_>) = matches.partition(Result::is_ok);
    let mut found: Vec<Bootstrap> = found.into_iter().flatten().collect();
    let ids: BTreeSet<MemberId> = found.iter().map(|bootstrap| bootstrap.id).collect();
    match found.pop() {
        Some(_) if ids.len() > 1 => Err(BootstrapError::IdsDiffer(ids.into_iter().collect())),
        Some(bootstrap) => Ok(bootstrap),
        None => failures.swap_remove(0),
    }
}

/// Matches the listed members with those of the running cluster by their peer URLs, which yields this
/// member's ID.
fn match_members(
    config: &Config,
    cluster_id: ClusterId,
    members: Vec<Member>,
) -> Result<Bootstrap, BootstrapError> {
    let listed = &config.initial_cluster;
    if members.len() != listed.len() {
        return Err(BootstrapError::UnequalCount {
            listed: listed.len(),
            running: members.len(),
        });
    }
    let mut own = None;
    for member in &members {
        let urls: Vec<Url> = member
            .peer_urls
            .iter()
            .filter_map(|url| Url::parse(url).ok())
            .collect();
        let found = listed.iter().find(|(_, listed)| same_addresses(listed, &urls));
        match found {
            Some((name, _)) if *name == config.name => own = Some(member.id),
            Some(_) => {}
            None => return Err(BootstrapError::NoMatch(member.peer_urls.join(","))),
        }
    }
    Ok(Bootstrap {
        id: own.ok_or_else(|| InitialClusterError::LocalNameMissing(config.name.clone()))?,
        cluster_id,
        members,
        is_new_cluster: false,
        lineage: Identity::Unknown,
    })
}

#[cfg(test)]
mod tests {
    use state_machine::membership::bootstrap_entries;

    use super::*;

    fn config_of(cluster: &str) -> Config {
        Config {
            name: "m1".into(),
            initial_cluster: settings::parse_initial_cluster(cluster).unwrap(),
            advertise_peer: vec![Url::parse("http://127.0.0.1:1").unwrap()],
            ..Config::default()
        }
    }

    fn member(id: u64, url: &str) -> Member {
        Member {
            id: MemberId(id),
            peer_urls: vec![url.into()],
            ..Member::default()
        }
    }

    #[test]
    fn bootstrap_founders_compute_the_same_ids() {
        let cluster = "m1=http://127.0.0.1:1,m2=http://127.0.0.1:2,m3=http://127.0.0.1:3";
        let first = founder_bootstrap(&config_of(cluster));
        let third = founder_bootstrap(&Config {
            name: "m3".into(),
            ..config_of(cluster)
        });
        assert_eq!(first.cluster_id, third.cluster_id);
        assert_eq!(first.members, third.members);
        assert_ne!(first.id, third.id);
    }

    #[test]
    fn bootstrap_by_dns_begins_with_the_same_entries_on_all_founders() {
        let seen_by = |name: &str, cluster: &str| {
            let config = Config {
                name: name.into(),
                ..config_of(cluster)
            };
            without_names(founder_bootstrap(&config))
        };
        let first = seen_by("m1", "m1=http://a:1,0=http://b:1,1=http://c:1");
        let third = seen_by("m3", "0=http://a:1,1=http://b:1,m3=http://c:1");
        assert_ne!(first.id, third.id);
        assert_eq!(first.cluster_id, third.cluster_id);
        assert_eq!(
            bootstrap_entries(&first.members),
            bootstrap_entries(&third.members)
        );
    }

    #[test]
    fn bootstrap_rejects_contradicting_registrations() {
        let of = |members: &[&str]| {
            let members: Vec<String> = members.iter().map(ToString::to_string).collect();
            parse_registrations(&members)
        };
        let cluster = of(&["b=http://b:1", "a=http://a:2,a=http://a:1"]).unwrap();
        assert_eq!(show_cluster(&cluster), "a=http://a:1,a=http://a:2,b=http://b:1");
        let refusal = |members: &[&str]| of(members).unwrap_err().to_string();
        assert_eq!(
            refusal(&["a=http://a:1", "b=a:1"]),
            "discovery: invalid peer URL: URL scheme must be http, https, unix, or unixs: a:1"
        );
        assert_eq!(
            refusal(&["a=http://a:1", "b=http://b:1,b=http://a:1"]),
            "discovery cluster a=http://a:1,b=http://a:1,b=http://b:1 has duplicate url"
        );
        assert_eq!(
            refusal(&["a=http://a:1", "a=http://b:1"]),
            "discovery cluster a=http://a:1,a=http://b:1 has two members named \"a\"; give each its own --name"
        );
    }

    #[test]
    fn bootstrap_finds_the_joining_member_by_its_peer_urls() {
        let config = config_of("m1=http://127.0.0.1:1,m2=http://127.0.0.1:2");
        let running = vec![member(7, "http://127.0.0.1:2"), member(9, "http://127.0.0.1:1")];
        let bootstrap = match_members(&config, ClusterId(5), running.clone()).unwrap();
        assert_eq!((bootstrap.id, bootstrap.cluster_id), (MemberId(9), ClusterId(5)));
        assert!(!bootstrap.is_new_cluster);

        let unequal = match_members(&config, ClusterId(5), running[..1].to_vec());
        assert!(matches!(
            unequal,
            Err(BootstrapError::UnequalCount {
                listed: 2,
                running: 1
            })
        ));
        let strangers = vec![member(7, "http://127.0.0.1:2"), member(9, "http://127.0.0.1:3")];
        let unknown = match_members(&config, ClusterId(5), strangers);
        assert!(matches!(unknown, Err(BootstrapError::NoMatch(_))));
    }

    #[test]
    fn bootstrap_ignores_reports_without_the_joining_member() {
        let config = config_of("m1=http://127.0.0.1:1,m2=http://127.0.0.1:2");
        let report = |members: Vec<Member>| PeerReport {
            cluster_id: ClusterId(5),
            members,
            ..PeerReport::default()
        };
        let added = |id| {
            report(vec![
                member(7, "http://127.0.0.1:2"),
                member(id, "http://127.0.0.1:1"),
            ])
        };
        let behind = report(vec![member(7, "http://127.0.0.1:2")]);
        let id = |reports: &[PeerReport]| find_added_member(&config, reports).map(|bootstrap| bootstrap.id);
        assert_eq!(id(&[behind.clone(), added(9)]), Ok(MemberId(9)));
        assert_eq!(
            id(&[added(8), added(9)]),
            Err(BootstrapError::IdsDiffer(vec![MemberId(8), MemberId(9)]))
        );
        assert!(matches!(id(&[behind]), Err(BootstrapError::UnequalCount { .. })));
    }
}
