//! Repairs the damaged segments of a running member with changes from the others. [`store::Repair`] verifies them.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use peer::HISTORY_HEADER;
use state_transfer::{decode_records, record_requests};
use store::{Copies, LostChange, Repair};
use tasks::join_all;
use types::print;

use super::donor::{RECORDS_PATH, RECORDS_TIMEOUT};
use super::member_client::MemberClient;
use crate::node::Node;

/// Interval at which to look for known damage. An entry that needs a damaged value waits this long.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between two attempts for one segment doubles up to this limit. Each reads the segment.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Most keys that the log names for one segment.
const LOGGED_KEYS_MAX: usize = 1000;

/// The attempts to repair one segment.
struct Attempts {
    next_at: Instant,
    pause: Duration,
    /// The number of changes that were missing when their keys were logged.
    logged_missing: usize,
}

/// Runs as long as the member does.
pub async fn run(node: Node, client: MemberClient) {
    let mut files: HashMap<PathBuf, Attempts> = HashMap::new();
    loop {
        tasks::next_period(CHECK_INTERVAL).await;
        let damaged = node.store.damaged_files();
        files.retain(|path, _| damaged.contains(path));
        for path in damaged {
            let attempts = files.entry(path.clone()).or_insert(Attempts {
                next_at: Instant::now(),
                pause: CHECK_INTERVAL,
                logged_missing: 0,
            });
            if attempts.next_at > Instant::now() {
                continue;
            }
            if let Err(error) = attempt(&node, &client, &path, &mut attempts.logged_missing).await {
                tracing::warn!(path = %path.display(), error, "failed to replace a damaged segment; will try again");
            }
            attempts.pause = (2 * attempts.pause).min(RETRY_PAUSE_MAX);
            attempts.next_at = Instant::now() + attempts.pause;
        }
    }
}

async fn attempt(
    node: &Node,
    client: &MemberClient,
    path: &Path,
    logged_missing: &mut usize,
) -> Result<(), String> {
    let file = path.to_owned();
    let Some(mut repair) = blocking(node, move |node| node.store.begin_repair(&file)).await? else {
        return Ok(());
    };
    let damaged = repair.missing();
    for request in record_requests(&damaged) {
        let offered = fetch_copies(node, client, request).await;
        let restore = move |node: &Node| {
            repair.restore(&node.mvcc, &offered);
            repair
        };
        repair = blocking(node, restore).await?;
    }
    let missing = repair.missing().len();
    if missing > 0 {
        if std::mem::replace(logged_missing, missing) != missing {
            let path = path.to_owned();
            blocking(node, move |node| log_lost(node, &repair, &path)).await?;
        }
        return Ok(());
    }
    let is_replaced = blocking(node, move |node| repair.finish(&node.store)).await?;
    if is_replaced.map_err(|error| error.to_string())? {
        tracing::warn!(
            path = %path.display(),
            "fetched-changes" = damaged.len(),
            cure = "check the disk of this member",
            "repaired a damaged segment"
        );
    }
    Ok(())
}

/// Sends a request to all other members. One that fails offers nothing.
async fn fetch_copies(node: &Node, client: &MemberClient, request: Bytes) -> Vec<Copies> {
    let mut others = node.members();
    others.retain(|member| member.id != node.id);
    let requests = others.iter().map(async |member| {
        let response = client.fetch(&member.peer_urls, RECORDS_PATH, request.clone(), RECORDS_TIMEOUT);
        let response = response.await.ok().filter(|it| it.status() == StatusCode::OK)?;
        Some(Copies {
            is_same_history: node.histories.is_same(response.headers().get(HISTORY_HEADER)),
            kvs: decode_records(response.into_body()).ok()?,
        })
    });
    join_all(requests).await.into_iter().flatten().collect()
}

fn log_lost(node: &Node, repair: &Repair, path: &Path) {
    let lost = repair.lost(&node.mvcc);
    let describe = |change: &LostChange| {
        let age = if change.is_current { "current" } else { "old" };
        format!(
            "{} ({age}, revision {})",
            print::quoted(&change.key),
            change.rev.main
        )
    };
    let keys: Vec<String> = lost.iter().take(LOGGED_KEYS_MAX).map(describe).collect();
    tracing::error!(
        path = %path.display(),
        changes = lost.len(),
        keys = keys.join(", "),
        cure = "start the other members. If they all run etcd or an older release, run `etcdctl member replace` for \
                this one. If it is the only member, restore a backup, or put or delete the current keys and compact the history",
        "no other member has provided the damaged changes; these keys cannot be read"
    );
}

async fn blocking<T: Send + 'static>(
    node: &Node,
    work: impl FnOnce(&Node) -> T + Send + 'static,
) -> Result<T, String> {
    let node = node.clone();
    let done = tasks::run_blocking(move || work(&node)).await;
    done.map_err(|error| error.to_string())
}
