//! Replaces this member if it has lost its data. [`cluster_policy::replacement`] decides how.
//!
//! The member proposes the changes itself, through the other members. It needs only requests that all members
//! of etcd 3.5 and later understand: `/members`, `/downgrade/enabled` and proposals in raft messages.
//!
//! 1. [`replace`] runs before there is a log: it has the old ID removed and the new one added, and returns
//!    the bootstrap of the new member.
//! 2. [`promote`] runs in the new member, until it votes.
//!
//! A file in the data directory remembers the replacement over a restart. It is written before the old ID is
//! removed. Without it, the member could not tell its own removal from that by an operator. The file also
//! remembers that a replacement waits for an operator.

use std::collections::BTreeSet;
use std::io::{ErrorKind as IoErrorKind, IoSlice};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use cluster_policy::id_check::{LocalData, PeerReport, Reason, Refusal, confirm};
use cluster_policy::lineage;
use cluster_policy::replacement::{INTERVAL, Limits, Observation, Obstacle, Replacement, Stamp, Step};
use disk::{Disk, RealDisk};
use initial_cluster::Bootstrap;
use peer::Proposer;
use serde::{Deserialize, Serialize};
use settings::{Config, VERSION};
use state_machine::{Member, MemberChange};
use types::{ClusterId, ErrorKind, MemberId};

use crate::id_check::{ReportQuery, Reports};
use crate::waiting::{Reminder, Waiting};
use replica::Replica;

/// Timeout for each request to another member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two steps.
const STEP_PAUSE: Duration = Duration::from_millis(200);
/// Time for which a voter must have been connected to count for the quorum after a promotion.
const CONNECTED_FOR: Duration = Duration::from_secs(1);
/// After this many attempts to add the new ID, it counts as removed after it was added.
const ADDITIONS_MAX: u32 = 50;
/// Pause between two requests to this member's own peer URLs. Without another process there, each takes its timeout.
const PROBE_PAUSE: Duration = Duration::from_secs(4);
/// Time in which an operator who has removed the lost ID can add a new one, before this server ends.
const OPERATOR_ADDS_WITHIN: Duration = Duration::from_secs(15);
/// Stands for a lost ID that is no longer known. No member has it.
const UNKNOWN_ID: MemberId = MemberId(0);

/// A replacement that has begun, or is held.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    cluster_id: u64,
    replacement: Replacement,
    /// Peer URLs of the other members. The flags of a cluster's first member have none.
    #[serde(default)]
    urls: BTreeSet<String>,
    /// Whether it waits for an operator. Then nothing was proposed.
    #[serde(default)]
    is_held: bool,
}

impl Stored {
    fn path(config: &Config) -> PathBuf {
        config.member_dir().join("replacement.json")
    }

    fn load(config: &Config) -> Option<Self> {
        let path = Self::path(config);
        let read = RealDisk
            .open(&path)
            .and_then(|file| disk::read_file(&*file))
            .and_then(|json: Vec<u8>| Ok(serde_json::from_slice(&json)?));
        let is_missing = |error: &std::io::Error| error.kind() == IoErrorKind::NotFound;
        read.inspect_err(|error| {
            if !is_missing(error) {
                tracing::warn!(path = %path.display(), %error, "cannot continue to replace this member");
            }
        })
        .ok()
    }

    fn save(&self, config: &Config) -> std::io::Result<()> {
        // This precedes each change of the membership, after which the real data would be of no use.
        crate::empty_data_dir::check(config).map_err(std::io::Error::other)?;
        let json = serde_json::to_vec(self)?;
        RealDisk.create_dir_all(&config.member_dir())?;
        disk::replace_file(&RealDisk, &Self::path(config), &[IoSlice::new(&json)])
    }

    fn remove(config: &Config) {
        match RealDisk.remove(&Self::path(config)) {
            Err(error) if error.kind() != IoErrorKind::NotFound => {
                tracing::warn!(%error, "cannot remove replacement.json");
            }
            _ => {}
        }
    }
}

/// Continues a replacement that a previous process has begun. `None` if there is none.
pub async fn resume(
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
    urls: &[String],
) -> Option<Bootstrap> {
    config.auto_replace_delay?;
    let Stored {
        cluster_id,
        replacement,
        urls: stored_urls,
        ..
    } = Stored::load(config).filter(|stored| !stored.is_held)?;
    let mut driver = Driver::new(config, client, waiting, urls, replacement);
    driver.cluster_id = Some(ClusterId(cluster_id));
    driver.has_removed = true;
    driver.urls.extend(stored_urls);
    driver.run().await.ok()
}

/// Has a refused member replaced by a new one, if its data is lost and the flags permit it. Returns the
/// bootstrap of the new member.
///
/// # Errors
/// The refusal, if this member has to stay out.
pub async fn replace(
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
    urls: &[String],
    refusal: Refusal,
) -> Result<Bootstrap, Refusal> {
    let lost = match refusal.reason {
        Reason::DataLost(id) => id,
        // The member has been replaced already, and only its flags are those of its first start.
        Reason::Removed(Some(_)) => refusal.member.id,
        _ => return Err(refusal),
    };
    let Some(delay) = config.auto_replace_delay else {
        return Err(refusal);
    };
    let mut peer_urls = refusal.member.peer_urls.clone();
    peer_urls.sort_unstable();
    let listed = Member {
        id: lost,
        ..Member::default()
    };
    let replacement = Replacement::new(&listed, peer_urls, unix_secs());
    if !matches!(refusal.reason, Reason::Removed(_)) {
        tracing::warn!(
            "lost-member-id" = %lost,
            delay = %types::go::duration(delay),
            "this member has lost its data; the cluster will replace it with a new member, unless an operator \
             does so first"
        );
    }
    let mut driver = Driver::new(config, client, waiting, urls, replacement);
    driver.is_held =
        Stored::load(config).is_some_and(|stored| stored.is_held && stored.replacement.lost == lost);
    driver.run().await.map_err(|reason| Refusal { reason, ..refusal })
}

fn unix_secs() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs()
}

/// Has the changes made that need no log.
struct Driver<'a> {
    config: &'a Config,
    client: &'a peer::Client,
    waiting: &'a Waiting,
    /// Peer URLs of the other members.
    urls: BTreeSet<String>,
    replacement: Replacement,
    limits: Limits,
    started: Instant,
    /// The cluster of the lost member, once known.
    cluster_id: Option<ClusterId>,
    /// Whether this server may have proposed to remove the lost ID.
    has_removed: bool,
    /// When this server noticed that an operator has removed the lost ID.
    removed_by_other: Option<Instant>,
    /// See [`Observation::is_held`].
    is_held: bool,
    /// The number of times that this server has proposed to add the new ID.
    additions: u32,
    /// The step that was logged last.
    logged: Option<Step>,
}

impl<'a> Driver<'a> {
    fn new(
        config: &'a Config,
        client: &'a peer::Client,
        waiting: &'a Waiting,
        urls: &[String],
        replacement: Replacement,
    ) -> Self {
        Driver {
            config,
            client,
            waiting,
            urls: urls.iter().cloned().collect(),
            replacement,
            limits: limits(config),
            started: Instant::now(),
            cluster_id: None,
            has_removed: false,
            removed_by_other: None,
            is_held: false,
            additions: 0,
            logged: None,
        }
    }

    /// Runs until this server has a new ID, or has to stay out for the returned reason.
    async fn run(mut self) -> Result<Bootstrap, Reason> {
        let mut reminder = Reminder::new(Instant::now());
        let mut probe_at = Instant::now();
        loop {
            let received = self.query(&self.urls, true).await;
            let reports = &received.reports;
            // With two lineages, it is not known which one has lost this member.
            let lineages = || reports.iter().filter_map(|report| report.lineage);
            let has_two_lineages = lineages().any(|one| lineages().any(|other| one.differs_from(other)));
            match reports
                .iter()
                .find(|report| self.is_usable(report) && !has_two_lineages)
            {
                Some(current) => {
                    let current = current.clone();
                    if let Some(id) = self.step(&current, reports).await? {
                        return Ok(Bootstrap {
                            id,
                            cluster_id: current.cluster_id,
                            members: current.members,
                            is_new_cluster: false,
                            lineage: lineage::inherited(current.lineage),
                        });
                    }
                }
                None => self.log(&Step::Wait(Obstacle::NoQuorum)),
            }
            if !self.has_removed && probe_at <= Instant::now() {
                self.check_no_other_process().await?;
                probe_at = Instant::now() + PROBE_PAUSE;
            }
            if let Some(Step::Wait(obstacle)) = self.logged
                && obstacle != Obstacle::Delay
                && reminder.is_due(Instant::now())
            {
                tracing::warn!(
                    "lost-member-id" = %self.replacement.lost,
                    error = received.describe_failures(),
                    cure = advice(obstacle),
                    "this member has lost its data, and cannot be replaced yet"
                );
            }
            tokio::time::sleep(STEP_PAUSE).await;
        }
    }

    fn is_usable(&self, report: &PeerReport) -> bool {
        report.is_current && self.cluster_id.is_none_or(|id| id == report.cluster_id)
    }

    async fn query(&self, urls: &BTreeSet<String>, wants_current: bool) -> Reports {
        let query = ReportQuery {
            client: self.client,
            peer_urls: &self.config.advertise_peer,
            recorded_urls: &[],
            process: None,
            timeout: REQUEST_TIMEOUT,
            wants_current,
        };
        query.send(&urls.iter().cloned().collect::<Vec<_>>()).await
    }

    /// Does the next step. Returns the ID for this server once the cluster has it.
    async fn step(
        &mut self,
        current: &PeerReport,
        reports: &[PeerReport],
    ) -> Result<Option<MemberId>, Reason> {
        let lost = self.replacement.lost;
        self.cluster_id = Some(current.cluster_id);
        let find = |id| current.members.iter().find(|member| member.id == id);
        if let Some(listed) = find(lost) {
            // The new ID has the role of the lost member, and the time of its removal. It is proposed only after that.
            self.replacement = Replacement::new(listed, self.replacement.new.peer_urls.clone(), unix_secs());
        } else if find(self.replacement.new.id).is_some() {
            return Ok(Some(self.replacement.new.id));
        }
        let others = current.members.iter().filter(|member| member.id != lost);
        self.urls
            .extend(others.flat_map(|member| member.peer_urls.clone()));
        let responding = |member: &&Member| {
            let mut urls = reports.iter().map(|report| &report.url);
            urls.any(|url| member.peer_urls.contains(url))
        };
        let seen = Observation {
            members: current.members.clone(),
            responding: current
                .members
                .iter()
                .filter(responding)
                .map(|it| it.id)
                .collect(),
            lost_id_is_used: reports.iter().any(|report| report.connected.contains(&lost)),
            has_caught_up: false,
            waited: self.started.elapsed(),
            now_secs: unix_secs(),
            is_held: self.is_held,
        };
        let step = self.replacement.next_step(&seen, self.limits);
        match step {
            Step::Change(MemberChange::Remove(_)) => self.check_no_other_process().await?,
            Step::Change(MemberChange::Add(_)) if !self.has_removed || self.additions == ADDITIONS_MAX => {
                let since = *self.removed_by_other.get_or_insert_with(Instant::now);
                if since.elapsed() < OPERATOR_ADDS_WITHIN {
                    return Ok(None);
                }
                Stored::remove(self.config);
                return Err(Reason::Removed(None));
            }
            _ => {}
        }
        self.log(&step);
        match step {
            Step::IdIsAlive => return Err(Reason::IdIsAlive(lost)),
            Step::AddedByOther(id) => return self.join_as(id, reports).map(Some),
            Step::Wait(Obstacle::ReplacedRecently) if !self.is_held => {
                self.is_held = true;
                self.save(current.cluster_id, !self.has_removed);
            }
            Step::Change(change) => {
                self.additions += u32::from(matches!(change, MemberChange::Add(_)));
                self.propose(&change, current, reports).await;
            }
            Step::Wait(_) | Step::Done => {}
        }
        Ok(None)
    }

    /// Checks that no other process serves the peer URLs of this member. This one does not yet.
    async fn check_no_other_process(&self) -> Result<(), Reason> {
        let own = self.replacement.new.peer_urls.iter().cloned().collect();
        match self.query(&own, false).await.reports.is_empty() {
            true => Ok(()),
            false => Err(Reason::IdIsAlive(self.replacement.lost)),
        }
    }

    /// Takes the ID of a member that was added for this server, unless another process has used it.
    fn join_as(&self, id: MemberId, reports: &[PeerReport]) -> Result<MemberId, Reason> {
        let cluster_id = self.cluster_id.unwrap_or_default();
        let member = replica::unconfirmed_member(self.config, id, cluster_id, LocalData::Empty);
        let knows = |report: &&PeerReport| report.members.iter().any(|member| member.id == id);
        let reports: Vec<PeerReport> = reports.iter().filter(knows).cloned().collect();
        match confirm(&member, &reports) {
            Ok(_) => Ok(id),
            Err(refusal) => Err(refusal.reason),
        }
    }

    /// Stores the replacement. Returns whether that has succeeded.
    fn save(&self, cluster_id: ClusterId, is_held: bool) -> bool {
        let stored = Stored {
            cluster_id: cluster_id.0,
            replacement: self.replacement.clone(),
            urls: self.urls.clone(),
            is_held,
        };
        let saved = stored.save(self.config);
        if let Err(error) = &saved {
            let path = Stored::path(self.config);
            tracing::error!(path = %path.display(), %error, "cannot replace this member");
        }
        saved.is_ok()
    }

    async fn propose(&mut self, change: &MemberChange, current: &PeerReport, reports: &[PeerReport]) {
        if !self.save(current.cluster_id, false) {
            return;
        }
        self.has_removed = true;
        let proposer = Proposer {
            id: self.replacement.new.id,
            cluster_id: current.cluster_id,
            version: VERSION,
        };
        // No member waits for the result, so the request ID does not matter.
        let change = change.to_conf_change(0);
        for report in reports {
            let has_url = |member: &&Member| member.peer_urls.contains(&report.url);
            let Some(to) = current.members.iter().find(has_url) else {
                continue;
            };
            let to = (to.id, report.url.as_str());
            match proposer.propose(self.client, to, &change, REQUEST_TIMEOUT).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(
                        "remote-peer-url" = report.url,
                        error,
                        "a member did not accept the change"
                    );
                }
            }
        }
    }

    /// Logs a step, unless it repeats the previous one.
    fn log(&mut self, step: &Step) {
        if self.logged.as_ref() == Some(step) {
            return;
        }
        self.logged = Some(step.clone());
        let (lost, new) = (self.replacement.lost, self.replacement.new.id);
        match step {
            Step::Wait(reason) => {
                self.waiting.set(advice(*reason));
                tracing::info!("lost-member-id" = %lost, %reason, "waiting before this member is replaced");
            }
            Step::Change(MemberChange::Remove(_)) => {
                tracing::info!("lost-member-id" = %lost, "removing the ID of this member, whose data is lost");
            }
            Step::Change(_) => {
                tracing::info!("new-member-id" = %new, "adding this member as a learner with a new ID");
            }
            Step::AddedByOther(id) => {
                tracing::info!("new-member-id" = %id, "this member was already added with a new ID");
            }
            Step::IdIsAlive | Step::Done => {}
        }
    }
}

/// The reason for a member's wait, and its cure.
fn advice(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Delay => {
            "this member has lost its data, and is replaced after --auto-replace-delay; if the data still exists, \
             stop the member and mount it"
        }
        Obstacle::LostIdIsUsed => {
            "this member has no data, and the other members still have connections of its ID; if a process runs \
             under that ID, this one will end"
        }
        Obstacle::ReplacedRecently => {
            "this member has no data, and waits for an operator, because another member was replaced within an hour \
             before. Check --data-dir and the mounts: if the data still exists, stop this member and correct them. \
             If it is lost, run `etcdctl member replace NAME`, or start this member with --auto-replace-delay=30s"
        }
        Obstacle::NoQuorum => {
            "this member has lost its data, and the other voters have no quorum to replace it; start the other \
             members. If a majority has lost its data, stop all and run `etcdutl recover DIRECTORY... \
             --data-dir=NEW` with what is left. To begin with an empty cluster, move all data directories away"
        }
        Obstacle::TooManyLearners => {
            "this member has lost its data, and the cluster has as many learners as it may have; promote one, or \
             run `etcdctl member remove` for it"
        }
        Obstacle::CatchingUp => "this member replaces one that has lost its data, and is catching up",
    }
}

fn limits(config: &Config) -> Limits {
    Limits {
        delay: config.auto_replace_delay.unwrap_or_default(),
        learners_max: config.max_learners,
        interval: config.limits_replacements.then_some(INTERVAL),
        // The others close a connection that is silent for their read timeout. They may be late on a busy machine.
        connection_timeout: config.peer_read_timeout.saturating_mul(3),
    }
}

/// Makes this member a voter once it has caught up, if it replaces one that has lost its data. Clients should
/// not be served before, because a learner refuses most of their requests.
pub async fn promote(replica: Replica, waiting: &Waiting) {
    let Some(replacement) = unfinished(&replica) else {
        // If there is a file, an operator has replaced this member in another way, or has put its data back.
        return Stored::remove(&replica.config);
    };
    let mut obstacle = None;
    loop {
        // After a read barrier, this member has applied all changes of the membership, and can decide by it.
        let has_caught_up = replica.read_barrier().await.is_ok();
        if has_caught_up {
            match replacement.next_step(&observe(&replica), limits(&replica.config)) {
                Step::Change(change) => match replica.change_members(&change).await {
                    // The leader was faster.
                    Ok(_) | Err(ErrorKind::MemberNotLearner) => {}
                    Err(error) => tracing::warn!(%error, "this member was not promoted yet"),
                },
                Step::Wait(reason) => {
                    if obstacle.replace(reason) != Some(reason) {
                        waiting.set(advice(reason));
                        tracing::info!(%reason, "waiting before this member may vote and serve clients");
                    }
                }
                Step::Done | Step::AddedByOther(_) | Step::IdIsAlive => break,
            }
        }
        tokio::time::sleep(STEP_PAUSE).await;
    }
    Stored::remove(&replica.config);
    let lost = Some(replacement.lost).filter(|id| *id != UNKNOWN_ID);
    tracing::info!(
        "lost-member-id" = lost.map(tracing::field::display),
        "local-member-id" = %replica.id,
        "the member that lost its data is replaced"
    );
}

/// The replacement that has added this member, unless it is known to be complete.
fn unfinished(replica: &Replica) -> Option<Replacement> {
    let stored = Stored::load(&replica.config).map(|stored| stored.replacement);
    if let Some(replacement) = stored.filter(|replacement| replacement.new.id == replica.id) {
        return Some(replacement);
    }
    // The file is gone if the data was lost again before this member had taken part. So is the lost ID.
    let replicated = replica.status.replicated();
    let own = replicated.membership.get(replica.id)?;
    let stamp = Stamp::of(own)?;
    (own.is_learner && !stamp.stays_learner).then(|| Replacement {
        lost: UNKNOWN_ID,
        new: Member {
            is_learner: false,
            ..own.clone()
        },
    })
}

/// The cluster as a member sees it that has caught up.
fn observe(replica: &Replica) -> Observation {
    let replicated = replica.status.replicated();
    let members: Vec<Member> = replicated.membership.members().cloned().collect();
    let ids = members.iter().map(|member| member.id);
    let since = Instant::now().checked_sub(CONNECTED_FOR);
    let is_connected = |id: &MemberId| since.is_some_and(|since| replica.is_connected_since(*id, since));
    Observation {
        responding: ids.filter(is_connected).collect(),
        members,
        has_caught_up: true,
        waited: Duration::MAX,
        ..Observation::default()
    }
}
