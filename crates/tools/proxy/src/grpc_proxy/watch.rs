//! Watches. Many watchers of the same keys need only one watcher in the cluster.
//!
//! Each watched range has one *source*, which is a watcher in the cluster. Its events go to all *followers*,
//! which are the clients' watchers. Each follower knows the next revision that it has to send, so it can
//! leave the source at any time and continue with its own watcher in the cluster. A follower leaves if it
//! can't keep up, or if the source ends. A follower that starts at a past revision has its own watcher from
//! the beginning.
//!
//! For each new watcher, the proxy first reads the watched keys with the caller's token, to check the
//! caller's permission. A watcher without a start revision starts after the revision of this read, so that it
//! doesn't receive writes that were acknowledged before its creation.
//!
//! No watcher ends silently. If the cause, such as a compaction, concerns only one watcher, that watcher is
//! canceled with the reason. If a new stream may succeed, at another proxy or with a new token, the whole
//! stream ends with code `Unavailable`, after which clients resume their watchers.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use client::{Client, Error, Watcher};
use grpc::etcdserverpb::watch_server::Watch;
use logging::Limit;
use parking_lot::Mutex;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::*;
use proto::mvccpb::event::EventType;
use tokio::sync::{Notify, broadcast, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::ErrorKind;

use super::calls::{for_call, requires_leader, status};

/// How many responses a client's watcher may lag behind a shared watcher. If it lags further, it gets its own
/// watcher in the cluster.
const LAG_MAX: usize = 128;
/// The limit for responses that a client has not read. At the limit, the client's watchers wait.
const UNREAD_RESPONSES_MAX: usize = 64;
/// The limit for watchers on one stream.
const WATCHERS_MAX: usize = 64 << 10;
static WATCHERS: Limit = Limit::new("watchers of a stream", "cancel unused watchers, or use several streams");
/// The limit for pending progress requests of one stream. Further ones are dropped, since clients repeat
/// them.
const PROGRESS_MAX: usize = 16;

pub(crate) struct WatchService {
    pub client: Client,
    pub sources: Arc<Sources>,
}

/// The shared watchers in the cluster, by key range, and a count of the responses that sharing has saved.
#[derive(Default)]
pub(crate) struct Sources {
    ranges: Mutex<HashMap<SourceKey, Weak<Source>>>,
    /// Responses that the cluster didn't have to send, because one was enough for several watchers.
    pub events: Arc<AtomicU64>,
}

/// The properties that watchers must have in common to share a source.
#[derive(PartialEq, Eq, Hash)]
struct SourceKey {
    key: Bytes,
    range_end: Bytes,
    /// Watchers that require a leader can't share with those that don't, because only a source that requires
    /// a leader notices when its member loses the leader.
    requires_leader: bool,
}

/// A watcher in the cluster whose events go to several client watchers (its followers).
struct Source {
    /// The revision up to which the source has broadcast all events. A new follower receives only later ones.
    seen: Arc<Mutex<i64>>,
    /// Weak, because the source's task must hold the only strong sender: followers then notice when the task
    /// ends.
    events: broadcast::WeakSender<Arc<WatchResponse>>,
    /// Notified when a follower needs a progress report.
    progress_requested: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Drop for Source {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = ReceiverStream<Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (responses, stream) = mpsc::channel(UNREAD_RESPONSES_MAX);
        let client = for_call(&self.client, &request);
        let watchers = Watchers {
            client,
            requires_leader: requires_leader(&request),
            sources: self.sources.clone(),
            responses,
            watchers: HashMap::new(),
            #[allow(clippy::disallowed_methods, reason = "each watcher sends one ID")]
            ended: mpsc::unbounded_channel(),
            next: 0,
            progress: JoinSet::new(),
        };
        tasks::spawn(watchers.serve(request.into_inner()));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

type Responses = mpsc::Sender<Result<WatchResponse, Status>>;

/// The watchers of one stream.
struct Watchers {
    /// A client that sends the token of the caller that opened the stream.
    client: Client,
    requires_leader: bool,
    sources: Arc<Sources>,
    responses: Responses,
    watchers: HashMap<i64, Running>,
    /// Carries the IDs of watchers that have ended by themselves. The channel is drained when the next
    /// watcher is created.
    ended: (mpsc::UnboundedSender<i64>, mpsc::UnboundedReceiver<i64>),
    next: i64,
    /// Progress requests that wait for the cluster.
    progress: JoinSet<()>,
}

/// The handle of a running watcher's task. Dropping it aborts the task.
struct Running {
    task: JoinHandle<()>,
    /// The latest progress report for this watcher.
    latest_progress: watch::Receiver<Progress>,
    /// Notified to request a new progress report from the watcher.
    progress_requested: Arc<Notify>,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The number of reports so far.
    reports: u64,
    /// All events up to this revision have been sent; 0 for a watcher whose start revision is in the future.
    revision: i64,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Watchers {
    async fn serve(mut self, mut requests: Streaming<WatchRequest>) {
        let responses = self.responses.clone();
        loop {
            let request = tokio::select! {
                request = requests.next() => request,
                // The client doesn't read the responses any more.
                () = responses.closed() => return,
            };
            let union = match request {
                Some(Ok(request)) => request.request_union,
                // A client that has closed only its side of the stream still receives events.
                None => return self.wait_until_unused().await,
                Some(Err(status)) => return drop(responses.send(Err(status)).await),
            };
            let response = match union {
                Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
                Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id).map(Ok),
                Some(RequestUnion::ProgressRequest(_)) => {
                    self.report_progress();
                    None
                }
                None => None,
            };
            if let Some(response) = response
                && responses.send(response).await.is_err()
            {
                return;
            }
        }
    }

    /// Waits until the last watcher has ended, or the client is gone.
    async fn wait_until_unused(mut self) {
        for running in self.watchers.values_mut() {
            tokio::select! {
                _ = &mut running.task => {}
                () = self.responses.closed() => return,
            }
        }
    }

    /// Creates a watcher. Its events are held back until the `created` response has been sent.
    async fn create(&mut self, mut create: WatchCreateRequest) -> Option<Result<WatchResponse, Status>> {
        self.remove_ended();
        if self.watchers.len() >= WATCHERS_MAX {
            WATCHERS.reached(None);
            return Some(Ok(refused("etcdserver: too many requests".into())));
        }
        let Some(id) = self.id(create.watch_id) else {
            return Some(Ok(refused("mvcc: duplicate watch ID provided on the WatchStream".into())));
        };
        if create.key.is_empty() {
            create.key = Bytes::from_static(b"\0");
        }
        match self.begin(id, create).await {
            Ok((header, running, begin)) => {
                let created = WatchResponse {
                    header: Some(header),
                    watch_id: id,
                    created: true,
                    ..WatchResponse::default()
                };
                if self.responses.send(Ok(created)).await.is_ok() {
                    begin.notify_one();
                }
                self.watchers.insert(id, running);
                None
            }
            Err(Error::WatchCanceled { reason }) => Some(Ok(refused(reason))),
            Err(error) if error.is_transient() || error.is_unsent() => Some(Err(status(error))),
            Err(error) => Some(Ok(refused(reason(error)))),
        }
    }

    /// Removes the watchers that have reported their end through `ended`, which avoids scanning all watchers.
    fn remove_ended(&mut self) {
        // Check that the watcher under this ID has really ended, because the client may have canceled the old
        // one and reused its ID. An ended follower has dropped its progress sender.
        let has_ended = |running: &Running| running.latest_progress.has_changed().is_err();
        while let Ok(id) = self.ended.1.try_recv() {
            if self.watchers.get(&id).is_some_and(has_ended) {
                self.watchers.remove(&id);
            }
        }
    }

    /// Returns the ID for a new watcher: `wanted`, or the next free one if `wanted` is 0. Returns `None` if
    /// `wanted` is in use.
    fn id(&mut self, wanted: i64) -> Option<i64> {
        if wanted != 0 {
            return (!self.watchers.contains_key(&wanted)).then_some(wanted);
        }
        while self.watchers.contains_key(&self.next) {
            self.next += 1;
        }
        self.next += 1;
        Some(self.next - 1)
    }

    async fn begin(
        &self,
        id: i64,
        create: WatchCreateRequest,
    ) -> Result<(ResponseHeader, Running, Arc<Notify>), Error> {
        let read = RangeRequest {
            key: create.key.clone(),
            range_end: create.range_end.clone(),
            limit: 1,
            keys_only: true,
            ..RangeRequest::default()
        };
        let mut header = self.client.range(read).await?.header.unwrap_or_default();
        let is_from_now = create.start_revision == 0;
        let next = if is_from_now { header.revision + 1 } else { create.start_revision };
        let (reports, latest_progress) = watch::channel(Progress::default());
        let progress_requested = Arc::new(Notify::new());
        let mut follower = Follower {
            id,
            client: self.client.clone(),
            responses: self.responses.clone(),
            latest_progress: reports,
            progress_requested: progress_requested.clone(),
            is_progress_pending: false,
            next,
            create,
        };
        let is_in_the_future = next > header.revision;
        let subscription = if is_in_the_future {
            let key = SourceKey {
                key: follower.create.key.clone(),
                range_end: follower.create.range_end.clone(),
                requires_leader: self.requires_leader,
            };
            Some(self.sources.follow(&self.client, key, header.revision).await?)
        } else {
            None
        };
        let feed = match subscription {
            Some(subscription) if is_from_now || subscription.seen < next => {
                if is_from_now {
                    // The source may already have broadcast events that are newer than the read, so start
                    // after those.
                    follower.next = next.max(subscription.seen + 1);
                    header.revision = follower.next - 1;
                }
                Feed::Source(subscription)
            }
            _ => Feed::Own(follower.own_watcher().await?),
        };
        let begin = Arc::new(Notify::new());
        let begins = begin.clone();
        let ended = self.ended.0.clone();
        let task = tasks::spawn(async move {
            begins.notified().await;
            follower.run(feed).await;
            // Sending fails only if the stream has ended.
            let _ = ended.send(id);
        });
        let running = Running { task, latest_progress, progress_requested };
        Ok((header, running, begin))
    }

    fn cancel(&mut self, id: i64) -> Option<WatchResponse> {
        self.watchers.remove(&id)?;
        Some(canceled(id))
    }

    /// Sends the progress of the whole stream, after the cluster has reported the progress of each watcher.
    /// Watchers that have ended are ignored. Nothing is sent if the start revision of a watcher is in the
    /// future.
    fn report_progress(&mut self) {
        while self.progress.try_join_next().is_some() {}
        let running = self.watchers.values().filter(|running| !running.task.is_finished());
        let progress_requested: Vec<_> = running
            .map(|running| {
                running.progress_requested.notify_one();
                let latest_progress = running.latest_progress.clone();
                let before = latest_progress.borrow().reports;
                (latest_progress, before)
            })
            .collect();
        if self.progress.len() >= PROGRESS_MAX {
            return;
        }
        let responses = self.responses.clone();
        self.progress.spawn(async move {
            let mut least = None;
            for (mut latest_progress, before) in progress_requested {
                // An error means that the watcher has ended meanwhile.
                if let Ok(now) = latest_progress.wait_for(|now| now.reports > before).await {
                    least = Some(least.map_or(now.revision, |least: i64| least.min(now.revision)));
                }
            }
            if let Some(revision @ 1..) = least {
                // Sending fails only if the client has disconnected.
                let _ = responses.send(Ok(progress(revision))).await;
            }
        });
    }
}

/// The subscription of a client's watcher to a shared watcher in the cluster.
struct Subscription {
    events: broadcast::Receiver<Arc<WatchResponse>>,
    source: Arc<Source>,
    /// The source broadcast the events up to this revision before the subscription began, so the follower
    /// won't get them.
    seen: i64,
}

impl Sources {
    /// The number of cluster watchers that sharing saves: for each source, all its followers but one.
    pub(crate) fn coalescing(&self) -> usize {
        let ranges = self.ranges.lock();
        ranges
            .values()
            .filter_map(Weak::upgrade)
            .filter_map(|source| source.events.upgrade())
            .map(|events| events.receiver_count().saturating_sub(1))
            .sum()
    }

    /// Subscribes to the shared watcher for `key`. If there is none, opens one that starts after `revision`.
    async fn follow(&self, client: &Client, key: SourceKey, revision: i64) -> Result<Subscription, Error> {
        let source = self.ranges.lock().get(&key).and_then(Weak::upgrade);
        if let Some(subscription) = source.and_then(|source| source.follow()) {
            return Ok(subscription);
        }
        let open = WatchCreateRequest {
            key: key.key.clone(),
            range_end: key.range_end.clone(),
            start_revision: revision + 1,
            progress_notify: true,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let watcher = client.watch(open).await?;
        let (sender, receiver) = broadcast::channel(LAG_MAX);
        let events = sender.downgrade();
        let (seen, progress_requested) = (Arc::new(Mutex::new(revision)), Arc::new(Notify::new()));
        let feed = feed(watcher, sender, seen.clone(), progress_requested.clone(), self.events.clone());
        let task = tasks::spawn(feed);
        let source = Arc::new(Source { seen, events, progress_requested, task });
        let mut ranges = self.ranges.lock();
        sweep_if_full(&mut ranges, |source| source.strong_count() > 0);
        // If two sources were opened at the same time, new followers use the later one.
        ranges.insert(key, Arc::downgrade(&source));
        Ok(Subscription { source, events: receiver, seen: revision })
    }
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

impl Source {
    /// Subscribes to the source, unless it has ended.
    fn follow(self: &Arc<Self>) -> Option<Subscription> {
        // Hold the lock while subscribing. The source broadcasts under the same lock, so `seen` matches the
        // subscription.
        let seen = self.seen.lock();
        Some(Subscription { events: self.events.upgrade()?.subscribe(), seen: *seen, source: self.clone() })
    }
}

/// Broadcasts the responses of `watcher`, a shared watcher in the cluster, to the clients' watchers. Returns
/// after an error. Each client's watcher then opens its own watcher in the cluster.
async fn feed(
    mut watcher: Watcher,
    events: broadcast::Sender<Arc<WatchResponse>>,
    seen: Arc<Mutex<i64>>,
    progress_requested: Arc<Notify>,
    saved: Arc<AtomicU64>,
) {
    loop {
        tokio::select! {
            next = watcher.next() => {
                let Some(Ok(response)) = next else {
                    return;
                };
                let mut seen = seen.lock();
                *seen = (*seen).max(last_revision(&response));
                // Sending fails if there are no followers, in which case the source is about to be dropped.
                let followers = events.send(Arc::new(response)).unwrap_or(0) as u64;
                saved.fetch_add(followers.saturating_sub(1), Ordering::Relaxed);
            }
            () = progress_requested.notified() => {
                // Ignore errors: if the watcher has ended, `watcher.next()` reports that.
                let _ = watcher.request_progress().await;
            }
        }
    }
}

/// The last revision for which a response contains all events.
fn last_revision(response: &WatchResponse) -> i64 {
    let last = response.events.last().and_then(|event| event.kv.as_ref());
    let header = response.header.unwrap_or_default().revision;
    last.map_or(header, |kv| kv.mod_revision)
}

/// The origin of a follower's events: a shared source, or its own watcher in the cluster.
enum Feed {
    /// A subscription to a shared source, which keeps the source alive.
    Source(Subscription),
    Own(Watcher),
}

enum Next {
    Response(WatchResponse),
    Failed(Error),
    /// The client's watcher must open its own watcher in the cluster, because the shared one is too far ahead
    /// or has ended.
    NeedsOwnWatcher,
}

impl Feed {
    async fn next(&mut self) -> Next {
        match self {
            Feed::Source(subscription) => match subscription.events.recv().await {
                Ok(response) => Next::Response(WatchResponse::clone(&response)),
                Err(_) => Next::NeedsOwnWatcher,
            },
            Feed::Own(watcher) => match watcher.next().await.unwrap_or(Err(Error::Closed)) {
                Ok(response) => Next::Response(response),
                Err(error) => Next::Failed(error),
            },
        }
    }

    /// Requests a progress report. Errors are ignored: if the feed has ended, `next` reports that.
    async fn request_progress(&self) {
        match self {
            Feed::Source(subscription) => subscription.source.progress_requested.notify_one(),
            Feed::Own(watcher) => drop(watcher.request_progress().await),
        }
    }
}

/// A client's watcher.
struct Follower {
    id: i64,
    client: Client,
    create: WatchCreateRequest,
    responses: Responses,
    /// The first revision that has not been sent.
    next: i64,
    /// Publishes this watcher's latest progress report, from which the progress of the whole stream is
    /// computed.
    latest_progress: watch::Sender<Progress>,
    /// Notified when the client requests the progress.
    progress_requested: Arc<Notify>,
    /// Whether a progress report was requested and has not arrived yet.
    is_progress_pending: bool,
}

impl Follower {
    /// Opens a watcher in the cluster for this follower only.
    async fn own_watcher(&self) -> Result<Watcher, Error> {
        let create = WatchCreateRequest {
            start_revision: self.next,
            fragment: false,
            watch_id: 0,
            ..self.create.clone()
        };
        self.client.watch(create).await
    }

    async fn run(mut self, mut feed: Feed) {
        let progress_requested = self.progress_requested.clone();
        let error = loop {
            let next = tokio::select! {
                next = feed.next() => next,
                () = progress_requested.notified() => {
                    self.is_progress_pending = true;
                    feed.request_progress().await;
                    continue;
                }
            };
            let response = match next {
                Next::Response(response) => response,
                Next::Failed(error) => break error,
                Next::NeedsOwnWatcher => match self.own_watcher().await {
                    Ok(watcher) => {
                        feed = Feed::Own(watcher);
                        if self.is_progress_pending {
                            feed.request_progress().await;
                        }
                        continue;
                    }
                    Err(error) => break error,
                },
            };
            if self.send(response).await.is_err() {
                return;
            }
        };
        // Sending fails only if the client has disconnected.
        let _ = self.responses.send(ended(self.id, error)).await;
    }

    /// Filters `response` by this watcher's next revision and options, and sends what remains to the client.
    async fn send(
        &mut self,
        mut response: WatchResponse,
    ) -> Result<(), mpsc::error::SendError<Result<WatchResponse, Status>>> {
        let is_progress = response.events.is_empty();
        let seen = last_revision(&response);
        response.events.retain(|event| {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let unwanted = match event.r#type() {
                EventType::Put => FilterType::Noput,
                EventType::Delete => FilterType::Nodelete,
            };
            revision >= self.next && !self.create.filters.contains(&unwanted.into())
        });
        if !self.create.prev_kv {
            for event in &mut response.events {
                event.prev_kv = None;
            }
        }
        let is_wanted = if is_progress {
            self.create.progress_notify && seen + 1 >= self.next
        } else {
            !response.events.is_empty()
        };
        if is_wanted {
            response.watch_id = self.id;
            // Set the header to the last revision that this response covers. With a long backlog, etcd puts a
            // later revision there, whose events are still to come.
            if let Some(header) = &mut response.header {
                header.revision = seen;
            }
            self.responses.send(Ok(response)).await?;
        }
        self.next = self.next.max(seen + 1);
        if is_progress {
            self.is_progress_pending = false;
            self.latest_progress.send_modify(|latest_progress| {
                latest_progress.reports += 1;
                latest_progress.revision = if seen >= self.create.start_revision { seen } else { 0 };
            });
        }
        Ok(())
    }
}

/// A progress response for a whole stream, not for one watcher.
fn progress(revision: i64) -> WatchResponse {
    WatchResponse {
        header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
        watch_id: -1,
        ..WatchResponse::default()
    }
}

fn canceled(watch_id: i64) -> WatchResponse {
    WatchResponse {
        header: Some(ResponseHeader::default()),
        watch_id,
        canceled: true,
        ..WatchResponse::default()
    }
}

fn refused(cancel_reason: String) -> WatchResponse {
    WatchResponse { created: true, cancel_reason, ..canceled(-1) }
}

/// Converts a watcher's error into its final cancel response, or into a status that ends the whole stream if
/// a new stream may succeed.
fn ended(id: i64, error: Error) -> Result<WatchResponse, Status> {
    if error.is_transient() || error.is_unsent() || needs_new_token(&error) {
        return Err(Status::unavailable(status(error).message()));
    }
    let mut ended = canceled(id);
    match error {
        Error::Compacted { revision } => ended.compact_revision = revision,
        Error::WatchCanceled { reason } => ended.cancel_reason = reason,
        error => ended.cancel_reason = reason(error),
    }
    Ok(ended)
}

/// Whether the error means that the stream's token is no longer valid, for instance because the member has
/// restarted. The proxy can't renew the token; only the client can log in again.
fn needs_new_token(error: &Error) -> bool {
    let kinds = [ErrorKind::InvalidAuthToken, ErrorKind::AuthOldRevision, ErrorKind::UserEmpty];
    error.kind().is_some_and(|kind| kinds.contains(&kind))
}

/// Formats an error as etcd's servers do in `cancel_reason`.
fn reason(error: Error) -> String {
    let status = status(error);
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream with the most watchers, and the senders of their followers.
    async fn full_stream() -> (Watchers, Vec<watch::Sender<Progress>>) {
        let silent_member = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = client::Config::new([silent_member.local_addr().unwrap().to_string()]);
        let followers: Vec<_> = (0..WATCHERS_MAX).map(|_| watch::channel(Progress::default()).0).collect();
        let running = followers.iter().map(|follower| Running {
            task: tasks::spawn(std::future::pending()),
            latest_progress: follower.subscribe(),
            progress_requested: Arc::default(),
        });
        let stream = Watchers {
            client: Client::connect(config).await.unwrap(),
            requires_leader: false,
            sources: Arc::default(),
            responses: mpsc::channel(1).0,
            watchers: (0..).zip(running).collect(),
            #[allow(clippy::disallowed_methods, reason = "each watcher sends one ID")]
            ended: mpsc::unbounded_channel(),
            next: 0,
            progress: JoinSet::new(),
        };
        (stream, followers)
    }

    #[tokio::test]
    async fn watcher_beyond_the_limit_is_refused_and_logged() {
        let (mut stream, _followers) = full_stream().await;
        let response = stream.create(WatchCreateRequest::default()).await;
        assert_eq!(response.unwrap().unwrap().cancel_reason, "etcdserver: too many requests");
        assert!(Limit::was_logged("watchers of a stream"));
    }

    #[tokio::test]
    async fn creation_examines_only_watchers_that_have_reported_their_end() {
        let (mut stream, mut followers) = full_stream().await;
        // A scan would remove all but the first ten.
        followers.truncate(10);
        for id in 10..WATCHERS_MAX as i64 {
            let task = &mut stream.watchers.get_mut(&id).unwrap().task;
            task.abort();
            task.await.unwrap_err();
        }
        // The report for 5 is of an earlier watcher with that ID.
        for id in [5, 10, 11, 12] {
            stream.ended.0.send(id).unwrap();
        }
        let duplicate = WatchCreateRequest { watch_id: 5, ..WatchCreateRequest::default() };
        let response = stream.create(duplicate).await.unwrap().unwrap();
        assert!(response.cancel_reason.contains("duplicate watch ID"));
        assert_eq!(stream.watchers.len(), WATCHERS_MAX - 3);
    }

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
