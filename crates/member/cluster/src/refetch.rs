//! Gets a member going again whose files cannot be used. It does not serve or vote meanwhile.
//!
//! * If the log is intact, the store is replaced by the state of another member ([`data_dir::Refetch`]).
//! * If it is damaged, the data is moved aside so that the member can be replaced ([`data_dir::DamagedLog`]).
//!
//! Both need another member of the same lineage. Without one, the member's data stays as it is.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use cluster_policy::id_check::PeerReport;
use cluster_policy::lineage::Identity;
use data_dir::{DamagedLog, Fetched, Fetching, Refetch, StorageError};
use disk::{Disk, RealDisk};
use http::StatusCode;
use replica::data_dir_of;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use settings::Config;

use crate::donor::{STATE_PATH, STATE_TIMEOUT};
use crate::id_check::{RUNNING_TIMEOUT, ReportQuery};
use crate::member_client::MemberClient;
use crate::waiting::Waiting;

/// Time without progress after which the member ends. Other members that were started with it respond by then.
const GIVE_UP_AFTER: Duration = Duration::from_secs(20);

/// Pause after a request that was of no use.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

const FETCHING: &str = "the store of this member cannot be used; it fetches the state of another member";
const ASKING: &str =
    "the raft log of this member is damaged; it asks whether the other members can replace it";

/// The order to replace the store.
pub struct FetchStore {
    /// The fault of the store. The member ends with this text if the store cannot be replaced.
    pub reason: String,
    /// The peer URLs of the members that may be asked. `None`: all in the log.
    pub donors: Option<Vec<String>>,
}

impl FetchStore {
    pub fn from_any_member(reason: impl ToString) -> Self {
        FetchStore {
            reason: reason.to_string(),
            donors: None,
        }
    }

    /// Records the order in the store, so that it holds after a crash or a failed fetch.
    pub fn record(&self, config: &Config) {
        if let Err(error) = disk::replace_file(&RealDisk, &overruled_file(config), &[]) {
            tracing::warn!(%error, "cannot record that the store has to be replaced");
        }
    }

    /// The order that an earlier process has recorded.
    pub fn recorded(config: &Config) -> Option<Self> {
        let path = overruled_file(config);
        path.exists().then(|| {
            FetchStore::from_any_member(format_args!(
                "the contents of this member differ from those of a majority; to serve them anyway, remove {}",
                path.display()
            ))
        })
    }
}

/// Exists while the store is known to differ from those of a majority. It is moved aside with the store.
fn overruled_file(config: &Config) -> PathBuf {
    data_dir_of(config).store().join("OVERRULED")
}

/// Whether the store is a mount point. Then the new one can't take its place.
fn is_store_mounted(config: &Config) -> bool {
    let dir = data_dir_of(config);
    // A bind mount has the device of its source. Only the mount ID reveals it, from Linux 5.8 on.
    let mount = |path| statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID);
    let mounts = [dir.member(), dir.store()]
        .map(|path| mount(path).map(|it| (it.stx_dev_major, it.stx_dev_minor, it.stx_mnt_id)));
    matches!(mounts, [Ok(member), Ok(store)] if member != store)
}

/// Replaces the store. The error is a message for the operator.
pub async fn fetch_store(
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
    order: &FetchStore,
) -> Result<(), String> {
    let failed = |error: StorageError| format!("{}. It cannot be replaced: {error}", order.reason);
    let refetch = Refetch::of(Arc::new(RealDisk), &data_dir_of(config)).map_err(failed)?;
    let Some(refetch) = refetch.filter(|_| !is_store_mounted(config)) else {
        return Err(order.reason.clone());
    };
    let mut donors = order.donors.clone().unwrap_or_else(|| refetch.peer_urls());
    if donors.is_empty() {
        return Err(order.reason.clone());
    }
    tracing::warn!(
        error = order.reason,
        "cannot use the store; fetching the state of another member"
    );
    waiting.set(FETCHING);
    let client = MemberClient::of_stopped(refetch.cluster_id, refetch.id, refetch.lineage, client.clone());
    let fetching = refetch.begin().map_err(failed)?;
    match receive_state(&fetching, &client, &mut donors).await {
        Ok(snapshot) => {
            fetching
                .finish(
                    &snapshot,
                    "the state of another member has replaced it",
                    SystemTime::now(),
                )
                .map_err(failed)?;
            let index = snapshot.metadata.map_or(0, |state| state.index);
            tracing::info!(
                "applied-index" = index,
                "replaced the store by the state of another member"
            );
            Ok(())
        }
        Err(error) => {
            tracing::warn!(error, "no other member has provided its state");
            fetching.abandon().map_err(failed)?;
            let advice = match donors.is_empty() {
                true => "the other members run etcd or an older release, and can't provide their state",
                false => {
                    "no member with a quorum has provided its state, so keep this data directory until the other members serve"
                }
            };
            Err(format!("{advice}: {}", order.reason))
        }
    }
}

/// Asks one member until it fails, and then the next. Removes the donors that lack the route. Returns the last error if none
/// is of use.
async fn receive_state(
    fetching: &Fetching,
    client: &MemberClient,
    donors: &mut Vec<String>,
) -> Result<proto::raftpb::Snapshot, String> {
    // Members that don't respond can take all the time, but each gets a request.
    let (mut deadline, mut not_asked) = (Instant::now() + GIVE_UP_AFTER, donors.len());
    loop {
        let request = fetching.request().map_err(|error| error.to_string())?;
        let response = client
            .fetch(&donors[..1], STATE_PATH, request, STATE_TIMEOUT)
            .await;
        let lacks_path = response
            .as_ref()
            .is_ok_and(|it| it.status() == StatusCode::NOT_FOUND);
        let fetched = response.and_then(|response| match response.status() {
            StatusCode::OK => fetching
                .receive(response.into_body())
                .map_err(|error| error.to_string()),
            status => Err(format!(
                "{status}: {}",
                String::from_utf8_lossy(response.body()).trim()
            )),
        });
        match fetched {
            Ok(Fetched::All(snapshot)) => return Ok(snapshot),
            Ok(Fetched::Part) => (deadline, not_asked) = (Instant::now() + GIVE_UP_AFTER, donors.len()),
            Err(error) => {
                let url = donors.remove(0);
                let error = format!("{url}: {error}");
                donors.extend((!lacks_path).then_some(url));
                not_asked = not_asked.saturating_sub(1);
                if donors.is_empty() || not_asked == 0 && deadline <= Instant::now() {
                    return Err(error);
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Moves the data aside if the log is damaged and the others have a quorum without this member. Returns their peer URLs,
/// or `None` if nothing was changed.
pub async fn give_up_log(
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
    error: &StorageError,
) -> Result<Option<Vec<String>>, StorageError> {
    let (disk, dir): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), data_dir_of(config));
    let Some(log) = config
        .auto_replace_delay
        .and_then(|_| DamagedLog::of(&disk, &dir))
    else {
        return Ok(None);
    };
    let own: BTreeSet<String> = config.advertise_peer.iter().map(ToString::to_string).collect();
    let mut urls = log.peer_urls.clone();
    urls.retain(|url| !own.contains(url));
    // A member that is not listed as started would be taken for a new one, and keep its ID.
    let can_replace = |report: &PeerReport| {
        let mut members = report.members.iter();
        report.is_current
            && report.lineage == Some(Identity::Known(log.lineage))
            && members.any(|member| Some(member.id) == report.owner_of_urls && !member.client_urls.is_empty())
    };
    let query = ReportQuery {
        client,
        peer_urls: &config.advertise_peer,
        recorded_urls: &[],
        process: None,
        timeout: RUNNING_TIMEOUT,
        wants_current: true,
    };
    waiting.set(ASKING);
    let deadline = Instant::now() + GIVE_UP_AFTER;
    while !urls.is_empty() && Instant::now() < deadline {
        if query.send(&urls).await.reports.iter().any(can_replace) {
            tracing::warn!(%error, "cannot use the raft log; moving the data aside so that this member is replaced");
            log.give_up(&disk, &dir, SystemTime::now())?;
            return Ok(Some(urls));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(None)
}
