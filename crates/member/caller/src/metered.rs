//! Metrics, traces and audit records of gRPC calls.
//!
//! [`Metered`] wraps the gRPC services of a connection, so every call passes through it. It counts a call
//! when it starts, the messages while the bodies are transferred, and the status code when the response ends.
//! The status is in the trailers, or in the headers if the response has no messages. It is `Canceled` if the
//! client disconnects or cancels the call before that.

use std::cell::{OnceCell, RefCell};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::{Extensions, HeaderMap, HeaderValue, Request, Response};
use http_body::{Body, Frame, SizeHint};
use hyper::service::Service;
use proto::otlp::any_value::Value;
use types::{CODE_NAMES, Code};

use metrics::grpc::Method;
use metrics::{Counter, Metrics};

use crate::admission::response_memory::{Reservation, UNCOUNTED_BYTES_MAX, release_when_sent};
use crate::audit::{Record, Via};
use crate::node::Node;
use crate::rpc::direct::DirectService;
use crate::traces::{ActiveSpan, Tracer};

/// Records calls in metrics, and in traces if tracing is enabled.
#[derive(Clone)]
pub struct Telemetry {
    pub metrics: Arc<Metrics>,
    pub tracer: Option<Arc<Tracer>>,
    /// The member, if it has an audit log.
    pub audited: Option<Node>,
}

impl From<Arc<Metrics>> for Telemetry {
    fn from(metrics: Arc<Metrics>) -> Self {
        Telemetry {
            metrics,
            tracer: None,
            audited: None,
        }
    }
}

/// Services whose calls are recorded.
pub struct Metered<S> {
    inner: S,
    telemetry: Telemetry,
    /// The client version of the last call, and its counters. All calls of a connection usually have the same
    /// version.
    client: RefCell<Option<(Option<Vec<u8>>, ClientCounters)>>,
    /// The address to which the client has connected.
    local_address: Option<SocketAddr>,
}

/// Counters for the calls of one client version. Each is created when it is first needed.
struct ClientCounters {
    version: &'static str,
    unary: OnceCell<Arc<Counter>>,
    stream: OnceCell<Arc<Counter>>,
}

impl<S> Metered<S> {
    pub fn new(inner: S, telemetry: Telemetry) -> Self {
        Metered {
            inner,
            telemetry,
            client: RefCell::new(None),
            local_address: None,
        }
    }

    /// Sets the local address of the connection.
    pub fn with_local_address(self, local_address: Option<SocketAddr>) -> Self {
        Metered {
            local_address,
            ..self
        }
    }

    /// Whether hot methods may be called directly. Traced calls need all of their headers.
    pub fn is_direct(&self) -> bool
    where
        S: DirectService,
    {
        self.telemetry.tracer.is_none() && self.inner.is_direct()
    }

    /// The services without metrics.
    pub fn service(&self) -> &S {
        &self.inner
    }

    /// The member, if it has an audit log.
    pub fn audited(&self) -> Option<&Node> {
        self.telemetry.audited.as_ref()
    }

    /// Starts to record a call that does not pass through [`Service::call`].
    pub fn begin_call(&self, path: &str, client_version: Option<&[u8]>) -> Call {
        let method = self.telemetry.metrics.grpc.find(path);
        self.count_client(method, client_version);
        Call::start(method)
    }

    fn count_client(&self, method: &Method, version: Option<&[u8]>) {
        let mut client = self.client.borrow_mut();
        let clients = match &mut *client {
            Some((known, clients)) if known.as_deref() == version => clients,
            stale => {
                let clients = ClientCounters {
                    version: client_label(version),
                    unary: OnceCell::new(),
                    stream: OnceCell::new(),
                };
                &mut stale.insert((version.map(<[u8]>::to_vec), clients)).1
            }
        };
        let (kind, calls) = match method.is_unary() {
            true => ("unary", &clients.unary),
            false => ("stream", &clients.stream),
        };
        let family = &self.telemetry.metrics.server_client_requests_total;
        calls.get_or_init(|| family.with(&[kind, clients.version])).inc();
    }
}

/// Client versions that have a metric series of their own: those that exist, and some future ones. All other
/// versions share one series, so that clients can't create any number of series.
const CLIENT_VERSIONS: [&str; 16] = [
    "3.0", "3.1", "3.2", "3.3", "3.4", "3.5", "3.6", "3.7", "3.8", "3.9", "3.10", "3.11", "3.12", "3.13",
    "3.14", "3.15",
];
/// Label for clients that send no version, or `unknown`.
const NO_VERSION: &str = "unknown";
/// Label for all other versions.
const OTHER_VERSION: &str = "other";

/// The label for a client's version, which is its minor version without the patch number.
fn client_label(version: Option<&[u8]>) -> &'static str {
    let Some(version) = version.filter(|version| *version != NO_VERSION.as_bytes()) else {
        return NO_VERSION;
    };
    let is_of = |known: &str| match version.strip_prefix(known.as_bytes()) {
        Some([]) => true,
        Some([b'.', patch @ ..]) => !patch.is_empty() && patch.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    let known = CLIENT_VERSIONS.into_iter().find(|known| is_of(known));
    known.unwrap_or(OTHER_VERSION)
}

impl<S: Clone> Clone for Metered<S> {
    fn clone(&self) -> Self {
        Metered {
            local_address: self.local_address,
            ..Metered::new(self.inner.clone(), self.telemetry.clone())
        }
    }
}

impl<S, B, A> Service<Request<B>> for Metered<S>
where
    S: Service<Request<MeteredBody<B>>, Response = Response<A>>,
    S::Future: Unpin,
{
    type Response = Response<MeteredBody<A>>;
    type Error = S::Error;
    type Future = MeteredFuture<S::Future>;

    fn call(&self, mut request: Request<B>) -> Self::Future {
        let method = self.telemetry.metrics.grpc.find(request.uri().path());
        let version = request.headers().get("client-api-version");
        self.count_client(method, version.map(HeaderValue::as_bytes));
        let mut call = Call::start(method);
        if let Some(tracer) = &self.telemetry.tracer {
            call.trace(tracer, &mut request, self.local_address);
        }
        if let Some(node) = self.audited() {
            // The gateway has begun the record of its call.
            let record = request.extensions().get().cloned().or_else(|| {
                Record::begin(
                    node,
                    request.uri().path(),
                    Via::Grpc,
                    request.headers(),
                    request.extensions(),
                )
            });
            call.audit(record, request.extensions_mut());
        }
        let request = request.map(|body| MeteredBody {
            body,
            messages: MessageCounter::default(),
            direction: Direction::Request(method),
            reservation: None,
        });
        MeteredFuture {
            inner: self.inner.call(request),
            call: Some(call),
        }
    }
}

/// A call whose response has not begun.
pub struct MeteredFuture<F> {
    inner: F,
    call: Option<Call>,
}

impl<F, A, E> Future for MeteredFuture<F>
where
    F: Future<Output = Result<Response<A>, E>> + Unpin,
{
    type Output = Result<Response<MeteredBody<A>>, E>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = ready!(Pin::new(&mut self.inner).poll(cx))?;
        let mut call = self.call.take().expect("polled once after it was ready");
        // A response without messages has its status in the headers.
        if response.headers().contains_key(tonic::Status::GRPC_STATUS) {
            call.end_with_status(response.headers());
        }
        let reservation = response.extensions_mut().remove();
        Poll::Ready(Ok(response.map(|body| MeteredBody {
            body,
            messages: MessageCounter::default(),
            direction: Direction::Response(call),
            reservation,
        })))
    }
}

/// A call in progress. If it is dropped before it has ended, it counts as canceled.
pub struct Call {
    method: &'static Method,
    started: Option<Instant>,
    span: Option<Box<ActiveSpan>>,
    record: Option<Record>,
    ended: bool,
}

/// Status codes that traces show as errors, because the server is the cause.
const SERVER_ERROR_CODES: [&str; 6] = [
    "UNKNOWN",
    "DEADLINE_EXCEEDED",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
];

/// Names of the status codes in traces.
const TRACED_CODES: [&str; CODE_NAMES.len()] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

impl Call {
    fn start(method: &'static Method) -> Self {
        method.counts.local().started.fetch_add(1, Relaxed);
        let is_timed = method.is_unary() || method.seconds.is_some();
        let started = is_timed.then(Instant::now);
        Call {
            method,
            started,
            span: None,
            record: None,
            ended: false,
        }
    }

    /// Starts a span for the call if it is sampled, and passes the context to the handler. The attributes
    /// follow version 1.40 of OpenTelemetry's semantic conventions, as in etcd 3.7.
    fn trace<B>(
        &mut self,
        tracer: &Arc<Tracer>,
        request: &mut Request<B>,
        local_address: Option<SocketAddr>,
    ) {
        if !self.method.is_known() {
            return;
        }
        let path = request.uri().path().trim_start_matches('/');
        let Some(mut span) = tracer.begin_call(request.headers(), path) else {
            return;
        };
        let text = |text: &str| Value::StringValue(text.to_owned());
        span.attribute("rpc.method", text(path));
        span.attribute("rpc.system.name", text("grpc"));
        if let Some(local_address) = local_address {
            span.attribute(
                "server.address",
                text(&local_address.ip().to_canonical().to_string()),
            );
            span.attribute("server.port", Value::IntValue(local_address.port().into()));
        }
        request.extensions_mut().insert(span.context());
        self.span = Some(Box::new(span));
    }

    /// Passes a record of the audit log to the handler, and keeps it for the status.
    pub fn audit(&mut self, record: Option<Record>, request: &mut Extensions) {
        if let Some(record) = &record {
            request.insert(record.clone());
        }
        self.record = record;
    }

    pub fn end_with_error(&mut self, error: &tonic::Status) {
        if let Some(record) = self.record.take() {
            record.end(error);
        }
        self.end(error.code() as usize);
    }

    /// Ends the call with the status in these headers or trailers.
    fn end_with_status(&mut self, headers: &HeaderMap) {
        let code = status(headers).unwrap_or(Code::Unknown as usize);
        if let Some(span) = &mut self.span
            && SERVER_ERROR_CODES.contains(&TRACED_CODES[code])
        {
            let status = tonic::Status::from_header_map(headers);
            span.fail(status.as_ref().map_or("", tonic::Status::message));
        }
        if let Some(record) = &self.record
            && let Some(status) = tonic::Status::from_header_map(headers)
        {
            record.end(&status);
        }
        self.end(code);
    }

    /// Counts the messages of a stream of requests while the handler reads them.
    pub fn count_request<B>(&self, body: B) -> MeteredBody<B> {
        MeteredBody {
            body,
            messages: MessageCounter::default(),
            direction: Direction::Request(self.method),
            reservation: None,
        }
    }

    /// Counts a message of the client.
    pub fn received(&self, bytes: usize) {
        let counts = self.method.counts.local();
        counts.received.fetch_add(1, Relaxed);
        counts.received_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts a message of the server.
    pub fn sent(&self, bytes: usize) {
        let counts = self.method.counts.local();
        counts.sent.fetch_add(1, Relaxed);
        counts.sent_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Ends the call with this status code.
    pub fn end(&mut self, code: usize) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        self.method.counts.local().handled[code].fetch_add(1, Relaxed);
        if let Some(took) = self.started.map(|started| started.elapsed()) {
            if self.method.is_unary() {
                self.method.latencies.observe(took);
            }
            if let Some(seconds) = &self.method.seconds {
                seconds.observe_duration(took);
            }
        }
        if let Some(record) = self.record.take() {
            record.end(&tonic::Status::new(tonic::Code::from(code as i32), ""));
        }
        if let Some(mut span) = self.span.take() {
            let code = TRACED_CODES[code].to_owned();
            span.attribute("rpc.response.status_code", Value::StringValue(code));
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(Code::Canceled as usize);
    }
}

fn status(headers: &HeaderMap) -> Option<usize> {
    let code = headers.get("grpc-status")?.to_str().ok()?.parse::<usize>().ok();
    Some(
        code.filter(|code| *code < CODE_NAMES.len())
            .unwrap_or(Code::Unknown as usize),
    )
}

/// A body whose messages are counted while it is transferred.
pub struct MeteredBody<B> {
    body: B,
    messages: MessageCounter,
    direction: Direction,
    /// Memory that is reserved for the response, until its large chunks are sent.
    reservation: Option<Reservation>,
}

/// Whether a body belongs to a request or to a response.
enum Direction {
    Request(&'static Method),
    Response(Call),
}

impl<B: Body<Data = Bytes> + Unpin> Body for MeteredBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = &mut *self;
        let reserve = |data: Bytes| match data.len() as u64 > UNCOUNTED_BYTES_MAX {
            true => release_when_sent(data, this.reservation.clone()),
            false => data,
        };
        let frame = Pin::new(&mut this.body).poll_frame(cx);
        let frame = ready!(frame.map_ok(|frame| frame.map_data(reserve)));
        match (&mut this.direction, &frame) {
            (Direction::Request(method), Some(Ok(frame))) => {
                if let Some(data) = frame.data_ref() {
                    let (messages, bytes) = this.messages.feed(data);
                    let counts = method.counts.local();
                    counts.received.fetch_add(messages, Relaxed);
                    counts.received_bytes.fetch_add(bytes, Relaxed);
                }
            }
            (Direction::Request(_), _) => {}
            (Direction::Response(call), Some(Ok(frame))) => {
                if let Some(data) = frame.data_ref() {
                    let (messages, bytes) = this.messages.feed(data);
                    let counts = call.method.counts.local();
                    counts.sent.fetch_add(messages, Relaxed);
                    counts.sent_bytes.fetch_add(bytes, Relaxed);
                } else if let Some(trailers) = frame.trailers_ref() {
                    call.end_with_status(trailers);
                }
            }
            (Direction::Response(call), _) => call.end(Code::Unknown as usize),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Finds the messages in a body. Each message is a flag, a big-endian length of four bytes, and that many
/// bytes. HTTP/2 frames may split them anywhere.
#[derive(Default)]
struct MessageCounter {
    /// Number of bytes of the prefix that have arrived.
    prefix: u8,
    length: u32,
    /// Number of bytes of the message that are still to come.
    left: usize,
}

impl MessageCounter {
    const PREFIX: u8 = 5;

    /// Reads a chunk. Returns the number of messages that end in it, and of the bytes in it that belong to
    /// messages.
    fn feed(&mut self, mut data: &[u8]) -> (u64, u64) {
        let (mut messages, mut bytes) = (0, 0);
        while let Some((first, rest)) = data.split_first() {
            if self.prefix < Self::PREFIX {
                // The four bytes of the length shift out the flag.
                self.length = self.length << 8 | u32::from(*first);
                self.prefix += 1;
                data = rest;
                if self.prefix < Self::PREFIX {
                    continue;
                }
                self.left = self.length as usize;
            }
            let taken = self.left.min(data.len());
            data = &data[taken..];
            self.left -= taken;
            bytes += taken as u64;
            if self.left == 0 {
                messages += 1;
                *self = MessageCounter::default();
            }
        }
        (messages, bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::{BodyExt, Full, StreamBody};
    use hyper::service::service_fn;

    use super::*;
    use settings::Config;

    fn message(length: usize) -> Vec<u8> {
        let mut bytes = vec![0];
        bytes.extend((length as u32).to_be_bytes());
        bytes.resize(5 + length, b'x');
        bytes
    }

    #[test]
    fn message_counter_handles_any_chunk_size() {
        let body: Vec<u8> = [message(3), message(0), message(300), message(0)].concat();
        for step in 1..body.len() {
            let mut frames = MessageCounter::default();
            let total = body.chunks(step).fold((0, 0), |(messages, bytes), piece| {
                let (more_messages, more_bytes) = frames.feed(piece);
                (messages + more_messages, bytes + more_bytes)
            });
            assert_eq!(total, (4, 303), "in pieces of {step}");
        }
    }

    fn data() -> Frame<Bytes> {
        Frame::data(message(20).into())
    }

    fn trailers(code: &'static str) -> Frame<Bytes> {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static(code));
        Frame::trailers(trailers)
    }

    /// Makes a call with one message of ten bytes. The response consists of `frames`.
    async fn call(metrics: &Arc<Metrics>, path: &str, version: &str, frames: fn() -> Vec<Frame<Bytes>>) {
        let service = service_fn(move |request: Request<MeteredBody<Full<Bytes>>>| {
            Box::pin(async move {
                request.into_body().collect().await.unwrap();
                let frames = frames().into_iter().map(Ok::<_, Infallible>);
                let body = StreamBody::new(futures_util::stream::iter(frames));
                Ok::<_, Infallible>(Response::new(body))
            })
        });
        let request = Request::builder()
            .uri(path)
            .header("client-api-version", version)
            .body(Full::new(message(10).into()))
            .unwrap();
        let response = Metered::new(service, metrics.clone().into())
            .call(request)
            .await
            .unwrap();
        response.into_body().collect().await.unwrap();
    }

    #[tokio::test(flavor = "current_thread")]
    async fn rpc_metrics_count_calls_messages_and_status() {
        let config = Config {
            extensive_metrics: true,
            ..Config::default()
        };
        let metrics = Arc::new(Metrics::new(&config));
        call(&metrics, "/etcdserverpb.KV/Put", "3.7", || {
            vec![data(), trailers("0")]
        })
        .await;
        call(&metrics, "/etcdserverpb.KV/Put", "3.7", || vec![trailers("14")]).await;
        call(&metrics, "/v3lockpb.Lock/Lock", "3.7", || {
            vec![data(), trailers("0")]
        })
        .await;
        call(&metrics, "/nobody/Knows", "3.7", || vec![trailers("12")]).await;
        let text = metrics.encode();
        let put = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
        for line in [
            format!("grpc_server_started_total{{{put} 2"),
            format!("grpc_server_msg_received_total{{{put} 2"),
            format!("grpc_server_msg_sent_total{{{put} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"OK\",{put} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Unavailable\",{put} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{put} 0"),
            format!("grpc_server_handling_seconds_count{{{put} 2"),
            "etcd_network_client_grpc_received_bytes_total 40".into(),
            "etcd_network_client_grpc_sent_bytes_total 40".into(),
            "etcd_server_client_requests_total{client_api_version=\"3.7\",type=\"unary\"} 4".into(),
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line}");
        }
        assert!(text.contains("grpc_method=\"Lock\"") && !text.contains("Unlock"));
        assert!(!text.contains("Knows"));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn rpc_metrics_count_dropped_calls_as_canceled() {
        let metrics = Arc::new(Metrics::new(&Config::default()));
        let method = metrics.grpc.find("/etcdserverpb.Watch/Watch");
        drop(Call::start(method));
        let line = "grpc_server_handled_total{grpc_code=\"Canceled\",grpc_method=\"Watch\",\
                    grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 1\n";
        assert!(metrics.encode().contains(line));
    }

    #[test]
    fn client_version_label_is_a_known_minor_version() {
        for (said, label) in [
            (None, "unknown"),
            (Some("unknown"), "unknown"),
            (Some("3.7"), "3.7"),
            (Some("3.5.30"), "3.5"),
            (Some("3.1"), "3.1"),
            (Some("3.15"), "3.15"),
            (Some("3.16"), "other"),
            (Some("3.7."), "other"),
            (Some("3.7.x"), "other"),
            (Some("4.0"), "other"),
            (Some(""), "other"),
        ] {
            assert_eq!(client_label(said.map(str::as_bytes)), label, "{said:?}");
        }
        assert_eq!(client_label(Some(b"\xff")), "other");
    }

    #[tokio::test(flavor = "current_thread")]
    async fn client_version_metrics_group_unknown_versions() {
        let metrics = Arc::new(Metrics::new(&Config::default()));
        let response = || vec![trailers("0")];
        for i in 0..1000 {
            call(
                &metrics,
                "/etcdserverpb.KV/Put",
                &format!("made-up-{i}"),
                response,
            )
            .await;
        }
        call(&metrics, "/etcdserverpb.KV/Put", "3.7", response).await;
        let requests = &metrics.server_client_requests_total;
        assert_eq!(requests.with(&["unary", "other"]).get(), 1000);
        assert_eq!(requests.with(&["unary", "3.7"]).get(), 1);
        assert_eq!(requests.len(), 2);
    }
}
