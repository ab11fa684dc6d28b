//! Another member: its URLs, its queues and the state of its streams.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use parking_lot::Mutex;
use prost::Message as _;
use proto::raftpb::{Message, MessageType};
use proto::{PADDED_PROBE_TYPE, PROBE_TYPE};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tracing::{info, warn};
use types::MemberId;

use crate::client::{CallError, Client, post_request};
use crate::codec::Codec;
use crate::handshake::{self, CLUSTER_ID, LINEAGE_HEADER};
use crate::outbox::{Outbox, Pushed, is_urgent};
use crate::{Config, Incoming, PeerMetrics};

/// The maximum number of concurrent POST requests with messages to one peer, the same as in etcd.
const POSTS_MAX: usize = 4;
/// The maximum number of messages that wait to be sent by POST or are being sent, the same as in etcd. POST
/// is used only while no stream is open.
const POST_QUEUE_MESSAGES: usize = 64;
/// The same for heartbeats and their responses, which are sent one at a time. If a POST takes longer than the
/// heartbeat interval, this queue stays full, and each read on the leader waits for all of its messages.
const URGENT_POST_QUEUE_MESSAGES: usize = 4;
/// The timeout for sending a message by POST: long enough for a large message on a slow connection, and short
/// enough that a silent host doesn't block the queue.
const POST_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit for the response to a POST, which is one line.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of distinct errors that are logged while a peer is unreachable, which allows several
/// for each of its URLs. Some errors contain text from the peer, so their number is otherwise unbounded.
const LOGGED_ERRORS_MAX: usize = 32;

/// State that all peers share.
pub(crate) struct Shared {
    pub config: Config,
    /// The headers that all requests have.
    pub request_headers: HeaderMap,
    pub client: Client,
    pub handle: Handle,
    pub incoming: Arc<dyn Incoming>,
    pub logged_refusals: handshake::LoggedRefusals,
}

impl Shared {
    /// The common request headers, plus the header with this member's current lineage (see `LINEAGE_HEADER`).
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = self.request_headers.clone();
        self.add_lineage(&mut headers);
        headers
    }

    pub(crate) fn add_lineage(&self, headers: &mut HeaderMap) {
        if let Some(lineage) = self.incoming.lineage() {
            headers.insert(LINEAGE_HEADER, lineage);
        }
    }

    /// Calls `Incoming::unreachable` from a separate task, since the caller may hold locks that the callback
    /// needs.
    pub(crate) fn report_unreachable(self: &Arc<Self>, id: MemberId) {
        let shared = Arc::clone(self);
        tasks::spawn_on(&self.handle, async move { shared.incoming.unreachable(id) });
    }

    /// Calls `Incoming::snapshot_sent` from a separate task, for a snapshot that can't be sent.
    pub(crate) fn report_snapshot_failed(self: &Arc<Self>, id: MemberId) {
        let shared = Arc::clone(self);
        tasks::spawn_on(&self.handle, async move { shared.incoming.snapshot_sent(id, false) });
    }
}

/// The URLs of a peer, and which one is in use.
struct Urls {
    all: Vec<String>,
    current: usize,
}

/// Tracks the open streams from a peer.
#[derive(Default)]
struct Activity {
    streams: usize,
    since: Option<Instant>,
    /// Whether a stream has been open since the last call of `Incoming::peer_lost`.
    was_connected: bool,
}

/// Limits the messages that are sent by POST because no stream is open.
struct PostQueue {
    /// Each message holds a permit from when it is queued until its POST has ended.
    message_permits: Arc<Semaphore>,
    /// One permit for each request in progress.
    request_permits: Arc<Semaphore>,
}

impl PostQueue {
    fn new(message_permits: usize, request_permits: usize) -> Self {
        PostQueue {
            message_permits: Arc::new(Semaphore::new(message_permits)),
            request_permits: Arc::new(Semaphore::new(request_permits)),
        }
    }
}

pub(crate) struct Peer {
    pub id: MemberId,
    pub shared: Arc<Shared>,
    pub metrics: Arc<dyn PeerMetrics>,
    /// One signal per codec, which ends that stream reader's delay before its next connection attempt.
    connect_requests: [Notify; 2],
    urls: Mutex<Urls>,
    message: Outbox,
    msgapp: Outbox,
    post_queue: PostQueue,
    urgent_post_queue: PostQueue,
    activity: Mutex<Activity>,
    stopped: watch::Sender<bool>,
    /// The errors that were logged since the peer was last reached. Each is logged once.
    logged_errors: Mutex<BTreeSet<String>>,
}

impl Peer {
    pub(crate) fn new(
        id: MemberId,
        urls: &[String],
        shared: Arc<Shared>,
        metrics: Arc<dyn PeerMetrics>,
    ) -> Arc<Self> {
        let write_timeout = shared.config.write_timeout;
        Arc::new(Peer {
            id,
            shared,
            metrics,
            connect_requests: Default::default(),
            urls: Mutex::new(Urls { all: urls.to_vec(), current: 0 }),
            message: Outbox::new(write_timeout),
            msgapp: Outbox::new(write_timeout),
            post_queue: PostQueue::new(POST_QUEUE_MESSAGES, POSTS_MAX),
            urgent_post_queue: PostQueue::new(URGENT_POST_QUEUE_MESSAGES, 1),
            activity: Mutex::default(),
            stopped: watch::Sender::new(false),
            logged_errors: Mutex::default(),
        })
    }

    /// Spawns a task that is canceled when the peer is stopped.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stopped();
        tasks::spawn_on(&self.shared.handle, async move {
            tokio::select! {
                () = stopped => {}
                () = work => {}
            }
        });
    }

    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut stopped = self.stopped.subscribe();
        async move {
            // An error means that the `Peer` was dropped, which counts as stopped.
            let _ = stopped.wait_for(|stopped| *stopped).await;
        }
    }

    /// Ends all tasks and streams of the peer.
    pub(crate) fn stop(&self) {
        self.stopped.send_replace(true);
        self.message.close();
        self.msgapp.close();
    }

    pub(crate) fn outbox(&self, codec: Codec) -> &Outbox {
        match codec {
            Codec::Message => &self.message,
            Codec::MsgApp => &self.msgapp,
        }
    }

    /// The URL to try next; `None` if the peer has none.
    pub(crate) fn url(&self) -> Option<String> {
        let urls = self.urls.lock();
        urls.all.get(urls.current).cloned()
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        self.urls.lock().all.clone()
    }

    pub(crate) fn url_count(&self) -> usize {
        self.urls.lock().all.len()
    }

    /// Switches to the peer's next URL after `url` has failed, unless another task has already switched.
    pub(crate) fn switch_url(&self, url: &str) {
        let mut urls = self.urls.lock();
        if urls.all.get(urls.current).is_some_and(|current| current == url) {
            urls.current = (urls.current + 1) % urls.all.len();
        }
    }

    pub(crate) fn update(&self, all: &[String]) {
        let mut urls = self.urls.lock();
        if urls.all != all {
            *urls = Urls { all: all.to_vec(), current: 0 };
            self.connect_now();
        }
    }

    /// Makes the readers reconnect without waiting out their retry delay. A reader that is connecting right
    /// now skips its next delay.
    pub(crate) fn connect_now(&self) {
        self.connect_requests.iter().for_each(Notify::notify_one);
    }

    /// Waits for `connect_now`.
    pub(crate) async fn connect_requested(&self, codec: Codec) {
        self.connect_requests[codec as usize].notified().await;
    }

    /// Logs why the peer can't be reached. Each distinct `reason` is logged only once until the peer is
    /// reached again.
    pub(crate) fn log_once(&self, reason: &str) {
        let mut logged_errors = self.logged_errors.lock();
        if logged_errors.len() < LOGGED_ERRORS_MAX && logged_errors.insert(reason.to_owned()) {
            warn!(
                "local-member-id" = %self.shared.config.id,
                "remote-peer-id" = %self.id,
                error = reason,
                "cannot reach peer"
            );
        }
    }

    // Streams from the peer.

    pub(crate) fn active_since(&self) -> Option<Instant> {
        self.activity.lock().since
    }

    /// Counts an open stream from the peer until the returned value is dropped.
    pub(crate) fn connected(self: &Arc<Self>) -> Connected {
        let mut activity = self.activity.lock();
        activity.streams += 1;
        activity.was_connected = true;
        if activity.streams == 1 {
            activity.since = Some(Instant::now());
            self.metrics.connected();
            info!(
                "local-member-id" = %self.shared.config.id,
                "remote-peer-id" = %self.id,
                "peer became active"
            );
        }
        self.logged_errors.lock().clear();
        Connected(Arc::clone(self))
    }

    fn disconnected(&self) {
        let mut activity = self.activity.lock();
        activity.streams -= 1;
        if activity.streams == 0 {
            activity.since = None;
            self.metrics.disconnected();
            warn!(
                "local-member-id" = %self.shared.config.id,
                "remote-peer-id" = %self.id,
                "peer became inactive"
            );
        }
    }

    /// Must be called when all URLs of the peer refuse connections. Reports the peer as lost if it was
    /// connected before and has no open stream now.
    pub(crate) fn report_refused(&self) {
        let mut activity = self.activity.lock();
        let lost = activity.streams == 0 && std::mem::take(&mut activity.was_connected);
        drop(activity);
        if lost {
            self.shared.incoming.peer_lost(self.id);
        }
    }

    // Messages to the peer.

    /// Queues a message for a stream, or sends it by POST if no stream is open. Returns false if the message
    /// was dropped. The caller must wake the wakers that are added to `wakers`.
    pub(crate) fn send(self: &Arc<Self>, message: Message, wakers: &mut Vec<Waker>) -> bool {
        if message.r#type() == MessageType::MsgSnap {
            self.shared.report_snapshot_failed(self.id);
            return false;
        }
        if matches!(message.r#type, PROBE_TYPE | PADDED_PROBE_TYPE) {
            self.send_probe(message, wakers);
            return true;
        }
        let kind = message.r#type();
        let pushed = match kind {
            MessageType::MsgApp => match self.msgapp.push(message) {
                Pushed::NoStream(message) => self.message.push(*message),
                pushed => pushed,
            },
            _ => self.message.push(message),
        };
        match pushed {
            Pushed::Queued(waker) => {
                wakers.extend(waker);
                true
            }
            Pushed::Full => {
                self.log_dropped(kind);
                false
            }
            Pushed::NoStream(message) => self.post(*message),
        }
    }

    /// A probe measures a stream. Without that stream it is dropped, which its sender sees as a timeout.
    fn send_probe(&self, message: Message, wakers: &mut Vec<Waker>) {
        let outbox = if message.r#type == PADDED_PROBE_TYPE { &self.msgapp } else { &self.message };
        if let Pushed::Queued(waker) = outbox.push(message) {
            wakers.extend(waker);
        }
    }

    fn log_dropped(&self, kind: MessageType) {
        warn!(
            "message-type" = kind.as_str_name(),
            "local-member-id" = %self.shared.config.id,
            "remote-peer-id" = %self.id,
            "remote-peer-active" = self.active_since().is_some(),
            "dropped internal Raft message since sending buffer is full (overloaded network)"
        );
    }

    /// Logs that a stream from the peer was opened or, if `lost` holds a reason, that the stream ended.
    pub(crate) fn log_stream(&self, codec: Codec, lost: Option<&str>) {
        let kind = match codec {
            Codec::Message => "stream Message",
            Codec::MsgApp => "stream MsgApp v2",
        };
        let (here, there) = (self.shared.config.id, self.id);
        match lost {
            None => info!(
                "stream-reader-type" = kind,
                "local-member-id" = %here,
                "remote-peer-id" = %there,
                "established TCP streaming connection with remote peer"
            ),
            Some(error) => warn!(
                "stream-reader-type" = kind,
                "local-member-id" = %here,
                "remote-peer-id" = %there,
                error,
                "lost TCP streaming connection with remote peer"
            ),
        }
    }

    /// Spawns a task that sends a message by POST. Returns false if too many messages are waiting.
    fn post(self: &Arc<Self>, message: Message) -> bool {
        let post_queue = if is_urgent(&message) { &self.urgent_post_queue } else { &self.post_queue };
        let Ok(message_permit) = post_queue.message_permits.clone().try_acquire_owned() else {
            return false;
        };
        let (peer, request_permits) = (Arc::clone(self), post_queue.request_permits.clone());
        self.spawn(async move {
            let _message_permit = message_permit;
            let Ok(_request_permit) = request_permits.acquire().await else {
                return;
            };
            if let Err(reason) = peer.post_now(&message).await {
                peer.log_once(&reason);
                peer.metrics.send_failed();
                peer.shared.incoming.unreachable(peer.id);
            }
        });
        true
    }

    async fn post_now(&self, message: &Message) -> Result<(), String> {
        let body = Bytes::from(message.encode_to_vec());
        let len = body.len();
        let url = self.url().ok_or("the peer has no URL")?;
        let request = self.request("/raft", "application/protobuf", body);
        let response = self.shared.client.call(&url, request, POST_TIMEOUT, RESPONSE_BYTES_MAX).await;
        if let Ok(response) = &response {
            handshake::log_cluster_mismatch(
                &self.shared.config,
                &url,
                response,
                &self.shared.logged_refusals,
            );
        }
        let result =
            response.map_err(|error| error.to_string()).and_then(|response| self.check_response(&response));
        match &result {
            Ok(()) => self.metrics.sent(len),
            Err(_) => self.switch_url(&url),
        }
        result
    }

    pub(crate) fn request<B>(&self, path: &'static str, content_type: &'static str, body: B) -> Request<B> {
        let mut request = post_request(path, self.shared.headers(), body);
        let content_type = HeaderValue::from_static(content_type);
        request.headers_mut().insert(header::CONTENT_TYPE, content_type);
        request
    }

    /// Converts the peer's response to a POST into a result.
    pub(crate) fn check_response(&self, response: &Response<Bytes>) -> Result<(), String> {
        let text = String::from_utf8_lossy(response.body());
        let text = text.trim_end();
        match response.status() {
            StatusCode::NO_CONTENT => Ok(()),
            // The status alone doesn't prove a removal: etcd members also respond with 403 to a message that
            // is addressed to another member.
            StatusCode::FORBIDDEN if text.contains("removed") => {
                self.shared.incoming.removed_from_cluster();
                Err("this member was removed from the cluster".into())
            }
            StatusCode::PRECONDITION_FAILED => Err(self.incompatibility(response.headers(), text)),
            status => Err(format!("the peer responded with {status}: {text}")),
        }
    }

    /// Describes why the peer and this member are not compatible.
    pub(crate) fn incompatibility(&self, headers: &HeaderMap, text: &str) -> String {
        let config = &self.shared.config;
        let own = (config.version, config.cluster_id);
        let version = handshake::text(headers, handshake::SERVER_VERSION);
        let cluster = handshake::text(headers, CLUSTER_ID);
        match text {
            handshake::INCOMPATIBLE_VERSION => {
                format!("the peer has an incompatible version: {version:?}, this member has {}", own.0)
            }
            handshake::CLUSTER_MISMATCH => {
                format!("the peer belongs to another cluster: {cluster}, this member to {}", own.1)
            }
            other => format!("the peer refused the request: {other}"),
        }
    }
}

/// An open stream from a peer. Dropping it reports the stream's end.
pub(crate) struct Connected(Arc<Peer>);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.disconnected();
    }
}

/// Allows `?` on a `CallError` in functions that return their error as a `String` for `Peer::log_once`.
impl From<CallError> for String {
    fn from(error: CallError) -> Self {
        error.to_string()
    }
}
