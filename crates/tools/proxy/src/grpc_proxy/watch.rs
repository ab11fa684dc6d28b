//! Watches. Many watchers of the same keys need only one watcher in the cluster.
//!
//! Each watched range has one *source*, which is a watcher in the cluster. Its events go to all *followers*,
//! which are the clients' watchers. A follower that starts at a past revision, or that can't keep up, has its
//! own watcher in the cluster until it has caught up. It then moves to the source, or its watcher becomes the
//! source.
//!
//! For each new watcher, the proxy first reads the watched keys with the caller's token, to check the
//! caller's permission. A watcher without a start revision starts after the revision of this read, so that it
//! doesn't receive writes that were acknowledged before its creation.
//!
//! No watcher ends silently. If the cause, such as a compaction, concerns only one watcher, that watcher is
//! canceled with the reason. If a new stream may succeed, at another proxy or with a new token, the whole
//! stream ends with code `Unavailable`, after which clients resume their watchers.

mod follower;
mod progress_order;
mod responses;
mod source;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error};
use grpc::etcdserverpb::watch_server::Watch;
use logging::Limit;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::*;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio_stream::StreamExt;
use tonic::{Request, Response, Status, Streaming};
use types::ErrorKind;

use super::calls::{for_call, requires_leader, status};
use follower::{Follower, Progress};
use responses::{ResponseStream, Responses, canceled, progress, reason, refused};
use source::SourceKey;

pub(crate) use source::Sources;

/// The limit for watchers on one stream.
const WATCHERS_MAX: usize = 64 << 10;
static WATCHERS: Limit = Limit::new("watchers of a stream", "cancel unused watchers, or use several streams");
/// The limit for pending progress requests of one stream. Further ones are dropped, since clients repeat
/// them.
const PROGRESS_MAX: usize = 16;
/// The limit for the attempts to answer one progress request. An attempt fails if an event overtakes the
/// cluster's report.
const PROGRESS_ATTEMPTS_MAX: u32 = 8;
/// How long a new watcher waits for the cluster's current revision. A member that has just lost its quorum
/// does not know that yet, and would let the read wait.
const CURRENT_REVISION_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct WatchService {
    pub client: Client,
    pub sources: Arc<Sources>,
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = ResponseStream;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (responses, stream) = Responses::new();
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
        Ok(Response::new(stream))
    }
}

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
    /// Progress requests that wait for the cluster. Each yields the number of its attempts so far.
    progress: JoinSet<u32>,
}

/// The handle of a running watcher's task. Dropping it aborts the task.
struct Running {
    task: JoinHandle<()>,
    /// The latest progress report for this watcher.
    latest_progress: watch::Receiver<Progress>,
    /// Notified to request a new progress report from the watcher.
    progress_requested: Arc<Notify>,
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
                Some(Ok(attempts)) = self.progress.join_next() => {
                    self.report_progress(attempts).await;
                    continue;
                }
                // The client doesn't read the responses any more.
                () = responses.closed() => return,
            };
            let union = match request {
                Some(Ok(request)) => request.request_union,
                // A client that has closed only its side of the stream still receives events.
                None => return self.wait_until_unused().await,
                Some(Err(status)) => {
                    // Sending fails only if the client has disconnected.
                    let _ = responses.send(Err(status)).await;
                    return;
                }
            };
            let response = match union {
                Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
                Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id).map(Ok),
                Some(RequestUnion::ProgressRequest(_)) => {
                    self.request_progress(0);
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
        loop {
            tokio::select! {
                attempts = self.progress.join_next() => match attempts {
                    Some(Ok(attempts)) => self.report_progress(attempts).await,
                    _ => break,
                },
                () = self.responses.closed() => return,
            }
        }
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
        let mut header = self.check_permission(&create).await?;
        let is_from_now = create.start_revision == 0;
        let (reports, latest_progress) = watch::channel(Progress::default());
        let progress_requested = Arc::new(Notify::new());
        let mut follower = Follower {
            id,
            client: self.client.clone(),
            key: SourceKey {
                key: create.key.clone(),
                range_end: create.range_end.clone(),
                requires_leader: self.requires_leader,
            },
            sources: self.sources.clone(),
            responses: self.responses.clone(),
            next: if is_from_now { header.revision + 1 } else { create.start_revision },
            created_at: header.revision,
            latest_progress: reports,
            progress_requested: progress_requested.clone(),
            create,
        };
        let feed = follower.first_feed().await?;
        if is_from_now {
            header.revision = follower.next - 1;
        }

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

    /// Reads the watched keys with the caller's token, and returns the header of the response. Like a member,
    /// the proxy creates watchers without a quorum, unless the caller requires a leader.
    async fn check_permission(&self, create: &WatchCreateRequest) -> Result<ResponseHeader, Error> {
        let read = |serializable| RangeRequest {
            key: create.key.clone(),
            range_end: create.range_end.clone(),
            limit: 1,
            keys_only: true,
            serializable,
            ..RangeRequest::default()
        };
        // Only a watcher without a start revision needs the current revision.
        let is_from_now = create.start_revision == 0;
        if is_from_now && !self.requires_leader {
            let client = self.client.requiring_leader().trying_each_endpoint_once();
            match client.with_timeout(CURRENT_REVISION_TIMEOUT).range(read(false)).await {
                Err(error) if error.is_transient() || error.may_have_taken_effect() || error.is_unsent() => {}
                Err(error) if error.kind() == Some(ErrorKind::NotSupportedForLearner) => {}
                found => return Ok(found?.header.unwrap_or_default()),
            }
        }
        let is_linearizable = is_from_now && self.requires_leader;
        Ok(self.client.range(read(!is_linearizable)).await?.header.unwrap_or_default())
    }

    fn cancel(&mut self, id: i64) -> Option<WatchResponse> {
        self.watchers.remove(&id)?;
        Some(canceled(id))
    }

    /// Asks the cluster for the progress of each watcher. [`Self::report_progress`] runs when all have it.
    fn request_progress(&mut self, attempts: u32) {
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
        self.progress.spawn(async move {
            for (mut latest_progress, before) in progress_requested {
                // An error means that the watcher has ended meanwhile.
                let _ = latest_progress.wait_for(|now| now.reports > before).await;
            }
            attempts + 1
        });
    }

    /// Sends the revision that all watchers have reached, or asks again if one of them has sent a later
    /// event. Nothing is sent if the start revision of a watcher is in the future.
    ///
    /// This runs in the task that creates watchers, so it also covers those created since the request.
    async fn report_progress(&mut self, attempts: u32) {
        let running = self.watchers.values().map(|running| &running.latest_progress);
        let reports = running.filter(|latest| latest.has_changed().is_ok()).map(|latest| *latest.borrow());
        let Some(least) = reports.min_by_key(|report| report.revision) else {
            return;
        };
        let is_done = match least.revision {
            // A watcher without a report is new.
            0 => least.reports > 0,
            revision => self.responses.send_progress(progress(revision)).await.unwrap_or(true),
        };
        if !is_done && attempts < PROGRESS_ATTEMPTS_MAX {
            self.request_progress(attempts);
        }
    }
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
            responses: Responses::new().0,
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
}
