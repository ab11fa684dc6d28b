//! Reacts when files of this member are removed or moved while it runs.
//!
//! The member's next start would lack whatever it writes from then on. So it refuses writes, and neither
//! votes nor acknowledges entries for members that still accept writes.
//!
//! The process can still read the removed files, and they are destroyed when it ends. So the member stops
//! only if the voters that have their files form a quorum, which has every acknowledged write. Otherwise it
//! keeps running, so that an operator can save a backup. Members in that state still accept each other's raft
//! messages, because the operator's login needs a quorum.
//!
//! A directory that was only renamed has received every write. If it returns, the member continues.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use data_dir::presence::Presence;
use doctor::Notice;
use futures_util::future::BoxFuture;
use replica::Replica;
use tasks::{Stopped, run_blocking};

use crate::Unfit;
use crate::peer_state::PeerState;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A quorum must report its files this many times in a row. One command may have removed the files of all
/// members, and the others need two checks to notice.
const CONFIRMATIONS: u32 = 4;

const CURE: &str = "this member's files were removed or moved while it ran. It stops by itself if a quorum \
    of other members has the data. Otherwise do not restart it before you have saved its data with `etcdctl \
    snapshot save`; then restore that backup. If a directory was only renamed, rename it back instead";

/// Describes the loss for `/health` and `endpoint status`.
pub fn notice(replica: &Replica) -> Option<String> {
    replica.status.file_loss.is_found().then(|| Notice::FilesLost.with_details(CURE))
}

/// Checks the member's files periodically. Returns when some are lost and the member can safely stop.
pub fn wait_to_stop(replica: &Arc<Replica>) -> BoxFuture<'_, Unfit> {
    Box::pin(async move {
        match wait_for_lasting_loss(replica).await {
            Ok(path) => Unfit::FilesLost(path),
            Err(_) => std::future::pending().await,
        }
    })
}

async fn wait_for_lasting_loss(replica: &Replica) -> Result<PathBuf, Stopped> {
    let dir = replica::data_dir_of(&replica.config);
    let mut presence = run_blocking(move || Presence::hold(&dir)).await?;

    // Until there is a leader, nothing is acknowledged, and the start handles data that arrives late.
    replica.status.wait_leader().await;

    loop {
        let (path, held) = check_until(replica, presence, Presence::missing).await?;
        refuse_writes(replica, &path).await;

        let returned = check_until(replica, held, |held, files| held.is_back(files).then_some(()));
        presence = tokio::select! {
            () = wait_for_quorum_with_files(replica) => return Ok(path),
            returned = returned => returned?.1,
        };
        resume(replica).await;
    }
}

/// Repeats `check` until it has a result. It runs on another thread, because a file system may hang.
async fn check_until<T: Send + 'static>(
    replica: &Replica,
    mut presence: Presence,
    check: fn(&mut Presence, &[PathBuf]) -> Option<T>,
) -> Result<(T, Presence), Stopped> {
    loop {
        let store = replica.store.clone();
        match run_blocking(move || (check(&mut presence, &store.needed_files()), presence)).await? {
            (Some(result), returned) => return Ok((result, returned)),
            (None, returned) => presence = returned,
        }
        tasks::next_period(CHECK_INTERVAL).await;
    }
}

async fn refuse_writes(replica: &Replica, lost: &Path) {
    replica.status.file_loss.set_found();

    // The transfer needs raft's messages, so it comes first. If it fails, the others hold an election.
    let transfer = replica.raft_group().transfer_leader_on_shutdown();
    let _ = tokio::time::timeout(CHECK_INTERVAL, transfer).await;
    replica.status.file_loss.accept_only(BTreeSet::new());
    tracing::error!(path = %lost.display(), cure = CURE, "files of this member are gone; it refuses writes");
}

async fn resume(replica: &Replica) {
    let loss = &replica.status.file_loss;

    // Members whose files are still gone acknowledge this member's entries until their next check.
    if !replica.lineages.is_alone() {
        loss.accept_only(BTreeSet::new());
        loss.stop_reporting();
        tokio::time::sleep(2 * CHECK_INTERVAL).await;
    }

    loss.clear();
    tracing::info!("the files of this member are back; it accepts writes again");
}

/// Waits until the voters that have their files form a quorum. Meanwhile, accepts the raft messages of those
/// that have lost theirs.
async fn wait_for_quorum_with_files(replica: &Replica) {
    let mut confirmations = 0;
    loop {
        let replicated = replica.status.replicated();
        let quorum = replicated.membership.voters().count() / 2 + 1;
        let others = Vec::from_iter(replicated.membership.voters().filter(|voter| voter.id != replica.id));

        let mut with_files = 0;
        let mut without_files = BTreeSet::new();
        for voter in others {
            match PeerState::request(replica, voter).await {
                Some(state) if state.has_lost_files => {
                    without_files.insert(voter.id);
                }
                Some(_) => with_files += 1,
                None => {}
            }
        }
        replica.status.file_loss.accept_only(without_files);

        confirmations = if with_files >= quorum { confirmations + 1 } else { 0 };
        if confirmations == CONFIRMATIONS {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
