//! Load balancing: all members of a cluster as one gRPC channel.
//!
//! Each endpoint has a [`Subchannel`], which connects to it, and reconnects when the connection breaks. Calls
//! use the connected subchannels round-robin, and wait while none is connected. A call that has certainly not
//! been sent moves to the next subchannel, without an error for the caller.
//!
//! The round begins at a random member. Otherwise all instances of a program would have their watches and
//! leases at the same one.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures_util::future::{BoxFuture, select_all};
use http::header::CONTENT_TYPE;
use http::uri::{Parts, PathAndQuery, Scheme};
use http::{HeaderMap, Request, Response, StatusCode, Uri};
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::body::Body;
use tower_service::Service;
use tracing::{debug, info};

use crate::dial::{Connection, Dialer, SendRequest, last_source};
use crate::endpoint::Endpoint;
use crate::error::{Cause, Lost, Unreachable};

/// The connections to all members. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Channel(Arc<Shared>);

struct Shared {
    dialer: Arc<Dialer>,
    subchannels: watch::Sender<Arc<[Arc<Subchannel>]>>,
    next_index: AtomicUsize,
}

/// An extension of a request, in which the channel records the connection that carries the request.
#[derive(Clone, Default)]
pub(crate) struct Route(Arc<parking_lot::Mutex<Option<Carrier>>>);

type Carrier = (Weak<Subchannel>, Weak<SendRequest>);

impl Route {
    pub(crate) fn is_sent(&self) -> bool {
        self.0.lock().is_some()
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Stops sending new calls on the request's connection. Its member is used again once it has responded
    /// on a new connection.
    pub(crate) fn retire(&self) {
        if let Some((subchannel, sender)) = &*self.0.lock()
            && let (Some(subchannel), Some(sender)) = (subchannel.upgrade(), sender.upgrade())
        {
            subchannel.retire(&sender);
        }
    }
}

impl Channel {
    /// Starts to connect to all endpoints.
    pub(crate) fn new(endpoints: Vec<Endpoint>, dialer: Arc<Dialer>) -> Self {
        Channel::of(subchannels(endpoints, &[], &dialer), dialer)
    }

    fn of(subchannels: Arc<[Arc<Subchannel>]>, dialer: Arc<Dialer>) -> Self {
        Channel(Arc::new(Shared {
            dialer,
            subchannels: watch::Sender::new(subchannels),
            next_index: AtomicUsize::new(fastrand::usize(..)),
        }))
    }

    /// Replaces the endpoints. Connections to endpoints that remain in the list are kept.
    pub(crate) fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        self.0.subchannels.send_modify(|current| *current = subchannels(endpoints, current, &self.0.dialer));
    }

    /// Returns a channel that uses only `endpoints`, and reuses existing connections to them.
    pub(crate) fn only(&self, endpoints: Vec<Endpoint>) -> Self {
        let subchannels = subchannels(endpoints, &self.0.subchannels.borrow(), &self.0.dialer);
        Channel::of(subchannels, self.0.dialer.clone())
    }

    /// Returns a channel to the same endpoints whose connections are marked as coming from an operator. A
    /// member accepts such connections even while it is out of service.
    pub(crate) fn for_operator(&self) -> Self {
        let dialer = Dialer { is_operator: true, ..Dialer::clone(&self.0.dialer) };
        let subchannels = self.0.subchannels.borrow();
        let endpoints = subchannels.iter().map(|it| it.endpoint.clone());
        Channel::new(endpoints.collect(), Arc::new(dialer))
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.0.subchannels.borrow().iter().map(|subchannel| subchannel.endpoint.to_string()).collect()
    }

    /// The number of endpoints.
    pub(crate) fn len(&self) -> usize {
        self.0.subchannels.borrow().len()
    }

    /// Returns why the last attempt to connect failed, or `None` if any member is connected.
    pub(crate) fn last_failure(&self) -> Option<Unreachable> {
        let subchannels = self.0.subchannels.borrow().clone();
        if subchannels.iter().any(|subchannel| subchannel.sender().is_some()) {
            return None;
        }
        subchannels.iter().find_map(|subchannel| {
            let cause = match &*subchannel.state.borrow() {
                State::Down(cause) => cause.clone()?,
                State::Closed => Cause::Io(SHUTTING_DOWN.into()),
                State::Up(_) => return None,
            };
            Some(Unreachable { endpoint: subchannel.endpoint.to_string(), cause })
        })
    }

    /// Like [`Channel::last_failure`], but attempts to connect that are still running count as timed out.
    pub(crate) fn why_unconnected(&self) -> Option<Unreachable> {
        let subchannels = self.0.subchannels.borrow().clone();
        if subchannels.iter().any(|subchannel| subchannel.sender().is_some()) {
            return None;
        }
        let endpoint = subchannels.first()?.endpoint.to_string();
        Some(self.last_failure().unwrap_or(Unreachable { endpoint, cause: Cause::Timeout }))
    }

    /// Waits until a member is connected. Fails once the latest attempt to connect has failed for every
    /// member.
    pub(crate) async fn reached(&self) -> Result<(), Unreachable> {
        let subchannels = self.0.subchannels.borrow().clone();
        let mut states: Vec<_> = subchannels.iter().map(|subchannel| subchannel.state.subscribe()).collect();
        loop {
            let mut down = 0;
            for state in &mut states {
                match &*state.borrow_and_update() {
                    State::Up(sender) if !sender.is_closed() => return Ok(()),
                    // The connection has closed. The subchannel's task will soon change the state to `Down`.
                    State::Up(_) => {}
                    State::Down(cause) => down += usize::from(cause.is_some()),
                    State::Closed => down += 1,
                }
            }
            if let (true, Some(failure)) = (down == states.len(), self.last_failure()) {
                return Err(failure);
            }
            // Waiting can't fail, because `subchannels` keeps the senders alive.
            let _ = select_all(states.iter_mut().map(|state| Box::pin(state.changed()))).await;
        }
    }

    /// Returns the next connected member in round-robin order.
    fn next_connected(&self) -> Option<(Arc<Subchannel>, Arc<SendRequest>)> {
        let subchannels = self.0.subchannels.borrow();
        let next_index = self.0.next_index.fetch_add(1, Ordering::Relaxed);
        let order = subchannels.iter().cycle().skip(next_index % subchannels.len().max(1));
        order.take(subchannels.len()).find_map(|subchannel| Some((subchannel.clone(), subchannel.sender()?)))
    }

    /// Waits until a member is connected, and returns the next connected one in round-robin order. Fails if
    /// none will ever be.
    async fn ready(&self) -> Result<(Arc<Subchannel>, Arc<SendRequest>), Lost> {
        if let Some(ready) = self.next_connected() {
            return Ok(ready);
        }
        loop {
            let mut news = self.0.subchannels.subscribe();
            let subchannels = news.borrow_and_update().clone();
            let mut states: Vec<_> =
                subchannels.iter().map(|subchannel| subchannel.state.subscribe()).collect();
            // Check again after subscribing, so that a connection made in between is not missed.
            if let Some(ready) = self.next_connected() {
                return Ok(ready);
            }
            if states.iter().all(|state| matches!(*state.borrow(), State::Closed)) {
                return Err(Lost { is_closed: true, ..Lost::default() });
            }
            let changes = states.iter_mut().map(|state| Box::pin(state.changed()));
            tokio::select! {
                _ = news.changed() => {}
                _ = select_all(changes), if !subchannels.is_empty() => {}
            }
        }
    }

    async fn send(self, mut request: Request<Body>) -> Result<Response<ResponseBody>, Lost> {
        let route = request.extensions_mut().remove::<Route>();
        loop {
            let (subchannel, sender) = self.ready().await?;
            if let Some(route) = &route {
                *route.0.lock() = Some((Arc::downgrade(&subchannel), Arc::downgrade(&sender)));
            }
            subchannel.set_target(&mut request);
            match SendRequest::clone(&sender).try_send_request(request).await {
                Ok(response) if !is_grpc(&response) => return Err(subchannel.not_grpc(response.status())),
                Ok(response) => {
                    let has_status = has_status(response.headers());
                    return Ok(response.map(|body| ResponseBody { body, subchannel, has_status }));
                }
                Err(mut error) => match error.take_message() {
                    Some(unsent) => {
                        subchannel.retire(&sender);
                        request = unsent;
                        if let Some(route) = &route {
                            route.clear();
                        }
                    }
                    None => {
                        let error = error.into_error();
                        return Err(Lost {
                            is_unprocessed: is_unprocessed(&error),
                            ..subchannel.lost(last_source(&error))
                        });
                    }
                },
            }
        }
    }
}

fn subchannels(
    endpoints: Vec<Endpoint>,
    current: &[Arc<Subchannel>],
    dialer: &Arc<Dialer>,
) -> Arc<[Arc<Subchannel>]> {
    endpoints
        .into_iter()
        .map(|endpoint| {
            current
                .iter()
                .find(|subchannel| subchannel.endpoint == endpoint)
                .cloned()
                .unwrap_or_else(|| Subchannel::new(endpoint, dialer.clone()))
        })
        .collect()
}

impl Service<Request<Body>> for Channel {
    type Response = Response<ResponseBody>;
    type Error = Lost;
    type Future = BoxFuture<'static, Result<Response<ResponseBody>, Lost>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Lost>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

/// One endpoint and the state of the connection to it.
struct Subchannel {
    endpoint: Endpoint,
    state: watch::Sender<State>,
    /// The task that keeps the endpoint connected. It is aborted when the subchannel is dropped.
    task: parking_lot::Mutex<Option<JoinHandle<()>>>,
}

enum State {
    /// Not connected, with the cause if an attempt has failed.
    Down(Option<Cause>),
    Up(Arc<SendRequest>),
    /// The task that connects has ended with its runtime.
    Closed,
}

/// Closes a subchannel when its task is dropped, so that calls from another runtime don't wait forever.
struct CloseOnDrop(watch::Sender<State>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.send_replace(State::Closed);
    }
}

const SHUTTING_DOWN: &str = "the runtime is shutting down";

/// The wait before reconnecting after the first failure. Each further failure multiplies the wait by 1.6, up
/// to `PAUSE_MAX`.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A connection that closes sooner than this counts as a failure, since a server may accept connections only
/// to drop them.
const STABLE_AFTER: Duration = Duration::from_secs(1);

impl Subchannel {
    fn new(endpoint: Endpoint, dialer: Arc<Dialer>) -> Arc<Self> {
        let subchannel = Arc::new(Subchannel {
            endpoint,
            state: watch::Sender::new(State::Down(None)),
            task: parking_lot::Mutex::new(None),
        });
        let state = CloseOnDrop(subchannel.state.clone());
        let task = tasks::spawn(keep_connected(subchannel.endpoint.clone(), state, dialer));
        *subchannel.task.lock() = Some(task);
        subchannel
    }

    fn sender(&self) -> Option<Arc<SendRequest>> {
        match &*self.state.borrow() {
            State::Up(sender) if !sender.is_closed() => Some(sender.clone()),
            _ => None,
        }
    }

    /// Stops sending new calls on the connection `failed`. Calls that are already on it may still get a
    /// response.
    fn retire(&self, failed: &Arc<SendRequest>) {
        self.state.send_if_modified(|state| {
            let is_it = matches!(state, State::Up(sender) if Arc::ptr_eq(sender, failed));
            if is_it {
                *state = State::Down(None);
            }
            is_it
        });
    }

    /// Sets the scheme and the authority of a request to those of the endpoint.
    fn set_target(&self, request: &mut Request<Body>) {
        let path = request.uri().path_and_query().cloned();
        let scheme = if self.endpoint.is_secure { Scheme::HTTPS } else { Scheme::HTTP };
        let mut parts = Parts::default();
        parts.scheme = Some(scheme);
        parts.authority = Some(self.endpoint.authority.clone());
        parts.path_and_query = path.or(Some(PathAndQuery::from_static("/")));
        // `from_parts` can't fail, because all three parts are set.
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    }

    /// Builds the error for a call that failed on this subchannel and may have been carried out.
    fn lost(&self, cause: String) -> Lost {
        Lost { endpoint: self.endpoint.to_string(), cause, ..Lost::default() }
    }

    /// Builds the error for a call whose response is plain HTTP instead of gRPC.
    ///
    /// Status 5xx, 408 or 429 comes from a load balancer whose server is down, slow or busy, so the call may
    /// have been forwarded. Any other status comes from a web server without etcd's API, such as a peer port
    /// or a metrics port. Only a refusal by such a web server proves that the call had no effect.
    fn not_grpc(&self, status: StatusCode) -> Lost {
        let is_temporary = status.is_server_error()
            || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
        Lost {
            is_unprocessed: !is_temporary && !status.is_success(),
            is_not_etcd: !is_temporary,
            ..self.lost(format!("it responded with {status}"))
        }
    }
}

impl Drop for Subchannel {
    fn drop(&mut self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
    }
}

/// Whether `response` is a gRPC response. A `grpc-status` header is sufficient whatever the HTTP status or
/// content type, because load balancers may add that header to any response.
fn is_grpc(response: &Response<Incoming>) -> bool {
    let kind = response.headers().get(CONTENT_TYPE);
    let has_messages = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    has_status(response.headers()) || has_messages && response.status() == StatusCode::OK
}

fn has_status(headers: &HeaderMap) -> bool {
    headers.contains_key("grpc-status")
}

/// Whether the server has reported that it did not start the call: it refused the stream or was shutting
/// down.
fn is_unprocessed(error: &hyper::Error) -> bool {
    let mut source = std::error::Error::source(error);
    while let Some(error) = source {
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            let is_refused = error.reason() == Some(h2::Reason::REFUSED_STREAM);
            return error.is_remote() && (is_refused || error.is_go_away());
        }
        source = error.source();
    }
    false
}

/// Connects to `endpoint`, and reconnects whenever the connection is lost.
async fn keep_connected(endpoint: Endpoint, state: CloseOnDrop, dialer: Arc<Dialer>) {
    let state = &state.0;
    let mut failures = 0;
    loop {
        let overdue = |cause| drop(state.send_replace(State::Down(Some(cause))));
        match dialer.dial(&endpoint, overdue).await {
            Ok(connection) => {
                let begin = Instant::now();
                debug!(%endpoint, "connected");
                offer(&endpoint, connection, state).await;
                failures = if begin.elapsed() < STABLE_AFTER { failures + 1 } else { 0 };
            }
            Err(cause) => {
                info!(%endpoint, %cause, "cannot connect");
                state.send_replace(State::Down(Some(cause)));
                failures += 1;
            }
        }
        let pause = pause(failures, &mut Rng::new());
        sleep(pause).await;
    }
}

/// Makes a connection available to calls until it breaks or is taken out of use.
async fn offer(endpoint: &Endpoint, connection: Connection, state: &watch::Sender<State>) {
    let sender = Arc::new(connection.sender);
    state.send_replace(State::Up(sender.clone()));
    let mut states = state.subscribe();
    tokio::select! {
        ended = connection.ended => {
            let cause = ended.unwrap_or_else(|_| SHUTTING_DOWN.into());
            info!(%endpoint, %cause, "connection lost");
            state.send_replace(State::Down(Some(Cause::Io(cause))));
        }
        // Waiting can't fail, because the sender `state` outlives it.
        _ = states.wait_for(|state| {
            !matches!(state, State::Up(current) if Arc::ptr_eq(current, &sender))
        }) => {}
    }
}

/// Returns the wait before reconnecting after `failures` consecutive failures, with a random jitter of up to
/// 20%.
fn pause(failures: u32, chance: &mut Rng) -> Duration {
    if failures == 0 {
        return Duration::ZERO;
    }
    let growth = 1.6_f64.powi(failures.min(32) as i32 - 1);
    PAUSE.mul_f64(growth).min(PAUSE_MAX).mul_f64(0.8 + 0.4 * chance.f64())
}

/// The body of a response, which keeps its subchannel alive. A body that ends without a gRPC status counts as
/// a lost connection, because load balancers end idle streams that way.
pub(crate) struct ResponseBody {
    body: Incoming,
    subchannel: Arc<Subchannel>,
    /// Whether gRPC's status has arrived, in the headers or in the trailers.
    has_status: bool,
}

impl HttpBody for ResponseBody {
    type Data = bytes::Bytes;
    type Error = Lost;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Lost>>> {
        let cut = || "the response ended without a status".to_owned();
        Poll::Ready(match ready!(Pin::new(&mut self.body).poll_frame(context)) {
            Some(Ok(frame)) if frame.is_data() => Some(Ok(frame)),
            Some(Ok(frame)) if frame.trailers_ref().is_some_and(has_status) => {
                self.has_status = true;
                Some(Ok(frame))
            }
            Some(Err(error)) => Some(Err(self.subchannel.lost(last_source(&error)))),
            _ if self.has_status => None,
            _ => Some(Err(self.subchannel.lost(cut()))),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.has_status && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use hyper::client::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;
    use crate::{Config, HttpProxy, dialer, endpoints};

    /// Without an await, waiting for the state to change would block the thread that has to change it.
    #[tokio::test]
    async fn channel_waits_while_a_closed_connection_is_still_listed() {
        let (here, _there) = tokio::io::duplex(1 << 10);
        let handshake = http2::Builder::new(TokioExecutor::new()).handshake(TokioIo::new(here));
        let (sender, connection) = handshake.await.unwrap();
        let state = watch::Sender::new(State::Up(Arc::new(sender)));
        let subchannel = Subchannel {
            endpoint: endpoints(["localhost:2379"], false).unwrap().remove(0),
            state: state.clone(),
            task: parking_lot::Mutex::new(None),
        };
        let channel = Channel(Arc::new(Shared {
            dialer: Arc::new(dialer(HttpProxy::default(), &Config::default(), &[]).unwrap()),
            subchannels: watch::Sender::new([Arc::new(subchannel)].into()),
            next_index: AtomicUsize::new(0),
        }));
        assert!(channel.ready().now_or_never().is_some());
        assert_eq!(channel.reached().now_or_never(), Some(Ok(())));
        drop(connection);
        assert!(channel.ready().now_or_never().is_none());
        assert_eq!(channel.reached().now_or_never(), None);
        state.send_replace(State::Down(Some(Cause::Timeout)));
        assert!(matches!(channel.reached().now_or_never(), Some(Err(_))));
    }

    #[test]
    fn reconnect_wait_grows_up_to_ten_seconds() {
        let mut chance = Rng::with_seed(7);
        assert_eq!(pause(0, &mut chance), Duration::ZERO);
        for (failures, millis) in [(1, 100.0), (2, 160.0), (3, 256.0), (12, 10_000.0), (u32::MAX, 10_000.0)] {
            let wait = pause(failures, &mut chance).as_secs_f64() * 1000.0;
            assert!((0.8 * millis..1.2 * millis + 1.0).contains(&wait), "{failures}: {wait}");
        }
    }
}
