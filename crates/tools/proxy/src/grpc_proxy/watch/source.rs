//! The watchers in the cluster that several clients' watchers share.
//!
//! A source broadcasts every event after its revision `seen`. So a follower can subscribe as soon as its own
//! next revision is higher: it skips the events that it has already sent, and misses none. That comparison
//! makes a move safe. Everything else here only decides when to try one.
//!
//! A source is never replaced while it runs, because a newcomer's watcher may be at a member that is cut off.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use client::{Client, Error, Watcher};
use parking_lot::Mutex;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::sync::{Notify, broadcast};
use tokio::task::JoinHandle;

use super::progress_order::ProgressOrder;

/// How many responses a client's watcher may lag behind a shared watcher. If it lags further, it gets its own
/// watcher in the cluster.
const LAG_MAX: usize = 128;

/// The shared watchers in the cluster, by key range, and a count of the responses that sharing has saved.
#[derive(Default)]
pub(crate) struct Sources {
    ranges: Mutex<HashMap<SourceKey, Weak<Source>>>,
    /// Responses that the cluster didn't have to send, because one was enough for several watchers.
    pub events: Arc<AtomicU64>,
    pub(super) progress_order: ProgressOrder,
}

/// The properties that watchers must have in common to share a source.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct SourceKey {
    pub key: Bytes,
    pub range_end: Bytes,
    /// Watchers that require a leader can't share with those that don't, because only a source that requires
    /// a leader notices when its member loses the leader.
    pub requires_leader: bool,
}

/// A watcher in the cluster. It has all events of its range with their previous values, whatever its first
/// follower wants, so that it can become a source.
pub(super) struct ClusterWatcher {
    watcher: Box<Watcher>,
    /// The watcher has yet to deliver exactly the events after this revision.
    pub seen: i64,
    /// A revision that the watcher's member is known to have.
    pub reached: i64,
}

/// The members that may serve a watcher in the cluster.
#[derive(Clone, Copy)]
pub(super) enum Members {
    Any,
    WithLeader,
}

impl ClusterWatcher {
    /// Opens a watcher. If `start_revision` is 0, it starts after the current revision of its member.
    pub(super) async fn open(
        client: &Client,
        members: Members,
        key: &SourceKey,
        start_revision: i64,
    ) -> Result<Self, Error> {
        let create = WatchCreateRequest {
            key: key.key.clone(),
            range_end: key.range_end.clone(),
            start_revision,
            progress_notify: true,
            prev_kv: true,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let watcher = Box::new(match members {
            Members::Any => client.watch(create).await?,
            Members::WithLeader => client.watch_with_quorum(create).await?,
        });
        let reached = watcher.created().header.unwrap_or_default().revision;
        let seen = if start_revision == 0 { reached } else { start_revision.saturating_sub(1) };
        Ok(ClusterWatcher { watcher, seen, reached })
    }

    /// Whether the watcher has delivered all events that existed when it was created.
    pub(super) fn has_caught_up(&self) -> bool {
        self.seen >= self.watcher.created().header.unwrap_or_default().revision
    }

    pub(super) async fn next(&mut self) -> Result<WatchResponse, Error> {
        let response = self.watcher.next().await.unwrap_or(Err(Error::Closed))?;
        self.seen = self.seen.max(last_revision(&response));
        self.reached = self.reached.max(response.header.unwrap_or_default().revision);
        Ok(response)
    }

    pub(super) async fn request_progress(&self) {
        // Ignore errors: if the watcher has ended, `next` reports that.
        let _ = self.watcher.request_progress().await;
    }
}

/// A watcher in the cluster whose events go to several client watchers (its followers).
struct Source {
    /// The revision of the last event that was broadcast, or else the one after which the source started.
    /// Progress reports do not raise it, because a lower value lets more followers subscribe.
    seen: Arc<Mutex<i64>>,
    /// See [`ClusterWatcher::reached`].
    reached: Arc<AtomicI64>,
    /// Weak, because the source's task must hold the only strong sender: followers then notice when the task
    /// ends.
    messages: broadcast::WeakSender<Arc<WatchResponse>>,
    /// Notified when a follower needs a progress report.
    progress_requested: Arc<Notify>,
    task: JoinHandle<()>,
}

/// The subscription of a client's watcher to a source, which keeps the source alive.
pub(super) struct Subscription {
    messages: broadcast::Receiver<Arc<WatchResponse>>,
    source: Arc<Source>,
    /// The subscription receives all events after this revision, and no others.
    pub seen: i64,
}

impl Subscription {
    /// Returns `None` if the source has ended, or is too far ahead.
    pub(super) async fn next(&mut self) -> Option<Arc<WatchResponse>> {
        self.messages.recv().await.ok()
    }

    /// Whether the source's member is known to have `revision`.
    pub(super) fn has_reached(&self, revision: i64) -> bool {
        self.source.reached.load(Ordering::Relaxed) >= revision
    }

    /// Whether the source has discarded messages that this subscription has not read.
    pub(super) fn has_overflowed(&self) -> bool {
        self.messages.len() > LAG_MAX
    }

    pub(super) fn request_progress(&self) {
        self.source.progress_requested.notify_one();
    }
}

impl Sources {
    /// The number of cluster watchers that sharing saves: for each source, all its followers but one.
    pub(crate) fn coalescing(&self) -> usize {
        let ranges = self.ranges.lock();
        ranges
            .values()
            .filter_map(Weak::upgrade)
            .filter_map(|source| source.messages.upgrade())
            .map(|messages| messages.receiver_count().saturating_sub(1))
            .sum()
    }

    /// Subscribes to the source of a range, if it has one.
    pub(super) fn subscribe(&self, key: &SourceKey) -> Option<Subscription> {
        self.ranges.lock().get(key)?.upgrade()?.subscribe()
    }

    /// Subscribes a follower that has caught up with its `own` watcher. The watcher becomes the source if the
    /// range has none, and is returned otherwise.
    pub(super) fn merge(
        &self,
        key: &SourceKey,
        own: ClusterWatcher,
    ) -> (Subscription, Option<ClusterWatcher>) {
        let mut ranges = self.ranges.lock();
        if let Some(subscription) = ranges.get(key).and_then(|source| source.upgrade()?.subscribe()) {
            return (subscription, Some(own));
        }

        let subscription = Source::start(own, self.events.clone());
        sweep_if_full(&mut ranges, |source| source.strong_count() > 0);
        ranges.insert(key.clone(), Arc::downgrade(&subscription.source));
        (subscription, None)
    }
}

impl Source {
    /// Makes `watcher` a source, and returns its first subscription.
    fn start(watcher: ClusterWatcher, saved: Arc<AtomicU64>) -> Subscription {
        let seen = watcher.seen;
        let shared_seen = Arc::new(Mutex::new(seen));
        let reached = Arc::new(AtomicI64::new(watcher.reached));
        let progress_requested = Arc::new(Notify::new());
        let (sender, receiver) = broadcast::channel(LAG_MAX);
        let messages = sender.downgrade();
        let task = tasks::spawn(feed(
            watcher,
            sender,
            shared_seen.clone(),
            reached.clone(),
            progress_requested.clone(),
            saved,
        ));
        let source = Arc::new(Source { seen: shared_seen, reached, messages, progress_requested, task });
        Subscription { messages: receiver, source, seen }
    }

    /// Subscribes to the source, unless it has ended.
    fn subscribe(self: &Arc<Self>) -> Option<Subscription> {
        // Hold the lock while subscribing. The source broadcasts under the same lock, so `seen` matches the
        // subscription.
        let seen = self.seen.lock();
        let messages = self.messages.upgrade()?.subscribe();
        Some(Subscription { messages, seen: *seen, source: self.clone() })
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Broadcasts the responses of `watcher` to the followers. Returns after an error. Each follower then opens
/// its own watcher in the cluster.
async fn feed(
    mut watcher: ClusterWatcher,
    messages: broadcast::Sender<Arc<WatchResponse>>,
    seen: Arc<Mutex<i64>>,
    reached: Arc<AtomicI64>,
    progress_requested: Arc<Notify>,
    saved: Arc<AtomicU64>,
) {
    loop {
        tokio::select! {
            next = watcher.next() => {
                let Ok(response) = next else {
                    return;
                };
                reached.store(watcher.reached, Ordering::Relaxed);
                let mut seen = seen.lock();
                if !response.events.is_empty() {
                    *seen = watcher.seen;
                }
                // Sending fails if there are no followers, in which case the source is about to be dropped.
                let followers = messages.send(Arc::new(response)).unwrap_or(0) as u64;
                saved.fetch_add(followers.saturating_sub(1), Ordering::Relaxed);
            }
            () = progress_requested.notified() => watcher.request_progress().await,
        }
    }
}

/// The last revision for which a response contains all events.
pub(super) fn last_revision(response: &WatchResponse) -> i64 {
    let last = response.events.last().and_then(|event| event.kv.as_ref());
    let header = response.header.unwrap_or_default().revision;
    last.map_or(header, |kv| kv.mod_revision)
}

/// Removes unused entries if the next insertion would grow the map. Afterwards the map has room for twice the
/// remaining entries, so insertions take amortized constant time.
fn sweep_if_full<K: Eq + Hash, V>(map: &mut HashMap<K, V>, mut is_used: impl FnMut(&V) -> bool) {
    if map.len() == map.capacity() {
        map.retain(|_, value| is_used(value));
        let used = map.len();
        map.shrink_to(2 * used);
        map.reserve(used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_of_sources_are_linear_and_bound_the_unused_ones() {
        const INSERTIONS: usize = 20_000;
        // Each insertion ends the oldest used entry. 895 entries nearly fill a table, which has room for 896.
        for used in [1, 895, INSERTIONS] {
            let (mut map, mut examined) = (HashMap::new(), 0);
            for new in 0..INSERTIONS {
                sweep_if_full(&mut map, |old: &usize| {
                    examined += 1;
                    old + used >= new
                });
                map.insert(new, new);
                assert!(map.len() <= 8 * used, "{used}: {}", map.len());
            }
            assert!(examined <= 3 * INSERTIONS, "{used}: {examined}");
        }
    }
}
