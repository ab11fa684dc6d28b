//! Metrics, traces and audit records of gRPC calls.
//!
//! [`Metered`] wraps the gRPC services of a connection, so every call passes through it. It counts the start
//! of each call, the messages in both bodies, and the final status code. The status is in the trailers, or in
//! the headers if the response has no messages. A call counts as `Canceled` if the client disconnects or
//! cancels before the response ends.

pub(crate) mod body;
mod call;

use std::cell::{OnceCell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use connections::direct::{CallHead, CallProgress, DirectCall, DirectCalls, DirectMethod, DirectService};
use connections::{Client, ClientLoad, RequestBody, RequestMemory};
use http::{HeaderValue, Request};
use metrics::grpc::Method;
use metrics::{Counter, Metrics};

use crate::audit::{Audit, AuditRecord, Via};
use crate::services::{GrpcRequestBody, GrpcService};
use crate::traces::Tracer;
use body::CallBody;
use call::Call;

pub use body::{MeteredBody, MeteredFuture};

/// Records calls in metrics, and in traces if tracing is enabled.
#[derive(Clone)]
pub struct Telemetry {
    pub metrics: Arc<Metrics>,
    pub tracer: Option<Arc<Tracer>>,
    pub audit: Audit,
}

impl From<Arc<Metrics>> for Telemetry {
    fn from(metrics: Arc<Metrics>) -> Self {
        Telemetry { metrics, tracer: None, audit: Audit::default() }
    }
}

/// Wraps gRPC services to record their calls in metrics, traces and the audit log.
pub struct Metered {
    services: Arc<dyn GrpcService>,
    is_direct: bool,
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

impl Metered {
    pub fn new(services: Arc<dyn GrpcService>, telemetry: Telemetry) -> Self {
        Metered {
            is_direct: telemetry.tracer.is_none() && services.direct().is_some(),
            services,
            telemetry,
            client: RefCell::new(None),
            local_address: None,
        }
    }

    pub fn set_local_address(&mut self, address: Option<SocketAddr>) {
        self.local_address = address;
    }

    /// Returns the handlers that serve the most frequent methods directly, bypassing tonic. `None` if there
    /// are none, or if tracing is on, because traced calls need all their headers.
    #[inline]
    pub fn direct_calls(&self) -> Option<&dyn DirectCalls> {
        self.is_direct.then_some(self)
    }

    fn direct(&self) -> &dyn DirectService<GrpcRequestBody> {
        self.services.direct().expect("`direct_calls` has checked this")
    }

    /// The memory limit for large requests in progress, if there is one.
    pub fn request_memory(&self) -> Option<&Arc<RequestMemory>> {
        self.services.request_memory()
    }

    pub fn audit(&self) -> &Audit {
        &self.telemetry.audit
    }

    /// Starts a call through tonic, as opposed to a direct call.
    pub fn call(&self, mut request: Request<CallBody>) -> MeteredFuture {
        let method = self.telemetry.metrics.grpc.find(request.uri().path());
        let version = request.headers().get("client-api-version");
        self.count_client(method, version.map(HeaderValue::as_bytes));
        let mut call = Call::start(method);
        if let Some(tracer) = &self.telemetry.tracer {
            call.trace(tracer, &mut request, self.local_address);
        }
        if self.audit().is_enabled() {
            // A call from the JSON gateway already has a record.
            let record = request.extensions().get().cloned().or_else(|| {
                AuditRecord::begin(
                    self.audit(),
                    request.uri().path(),
                    Via::Grpc,
                    request.headers(),
                    request.extensions(),
                )
            });
            call.audit(record, request.extensions_mut());
        }
        let request = request.map(|body| MeteredBody::request(method, body));
        MeteredFuture::new(call, self.services.serve(request))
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
        let (kind, calls) =
            if method.is_unary() { ("unary", &clients.unary) } else { ("stream", &clients.stream) };
        let family = &self.telemetry.metrics.server_client_requests_total;
        calls.get_or_init(|| family.with(&[kind, clients.version])).inc();
    }
}

/// Client versions that have their own metric series: all released versions, and some future ones. Other
/// versions share one series, so that clients can't create series without limit.
const CLIENT_VERSIONS: [&str; 16] = [
    "3.0", "3.1", "3.2", "3.3", "3.4", "3.5", "3.6", "3.7", "3.8", "3.9", "3.10", "3.11", "3.12", "3.13",
    "3.14", "3.15",
];
/// Label for clients that send no version, or `unknown`.
const NO_VERSION: &str = "unknown";
/// Label for all other versions.
const OTHER_VERSION: &str = "other";

/// The metric label for a client's version: major and minor, without the patch number.
fn client_label(version: Option<&[u8]>) -> &'static str {
    let Some(version) = version.filter(|version| *version != NO_VERSION.as_bytes()) else {
        return NO_VERSION;
    };
    let is_of = |known: &str| match version.strip_prefix(known.as_bytes()) {
        Some([]) => true,
        Some([b'.', patch @ ..]) => !patch.is_empty() && patch.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    CLIENT_VERSIONS.into_iter().find(|known| is_of(known)).unwrap_or(OTHER_VERSION)
}

impl Clone for Metered {
    fn clone(&self) -> Self {
        Metered {
            local_address: self.local_address,
            ..Metered::new(self.services.clone(), self.telemetry.clone())
        }
    }
}

impl DirectCalls for Metered {
    fn begin(
        &self,
        method: DirectMethod,
        head: &mut CallHead,
        version: Option<&[u8]>,
        client: &Client,
    ) -> Box<dyn CallProgress> {
        let counts = self.telemetry.metrics.grpc.find(method.path());
        self.count_client(counts, version);
        let mut call = Box::new(Call::start(counts));
        if self.audit().is_enabled() {
            if let Some(address) = client.address {
                head.extensions_mut().insert(address);
            }
            let headers = head.metadata().as_ref();
            let record =
                AuditRecord::begin(self.audit(), method.path(), Via::Grpc, headers, head.extensions());
            call.audit(record, head.extensions_mut());
        }
        call
    }
}

impl DirectService<RequestBody> for Metered {
    fn message_bytes_max(&self) -> usize {
        self.direct().message_bytes_max()
    }

    fn call(
        &self,
        method: DirectMethod,
        head: CallHead,
        message: Bytes,
        client: Option<&Arc<ClientLoad>>,
    ) -> DirectCall {
        self.direct().call(method, head, message, client)
    }

    fn call_stream(&self, method: DirectMethod, head: CallHead, body: RequestBody) -> DirectCall {
        let counts = self.telemetry.metrics.grpc.find(method.path());
        self.direct().call_stream(method, head, MeteredBody::request(counts, CallBody::Left(body)))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{HeaderMap, Response};
    use http_body::Frame;
    use http_body_util::{BodyExt, Full, StreamBody};
    use tonic::body::Body;

    use super::*;
    use crate::services::GrpcFuture;
    use settings::Config;

    fn message(length: usize) -> Vec<u8> {
        let mut bytes = vec![0];
        bytes.extend((length as u32).to_be_bytes());
        bytes.resize(5 + length, b'x');
        bytes
    }

    fn data() -> Frame<Bytes> {
        Frame::data(message(20).into())
    }

    fn trailers(code: &'static str) -> Frame<Bytes> {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static(code));
        Frame::trailers(trailers)
    }

    /// Reads the request, and responds with these frames.
    struct Responder(fn() -> Vec<Frame<Bytes>>);

    impl GrpcService for Responder {
        fn serve(&self, request: Request<GrpcRequestBody>) -> GrpcFuture {
            let frames = self.0().into_iter().map(Ok::<_, Infallible>);
            Box::pin(async move {
                request.into_body().collect().await.unwrap();
                Ok(Response::new(Body::new(StreamBody::new(futures_util::stream::iter(frames)))))
            })
        }
    }

    /// Makes a call with one message of ten bytes. The response consists of `frames`.
    async fn call(metrics: &Arc<Metrics>, path: &str, version: &str, frames: fn() -> Vec<Frame<Bytes>>) {
        let request = Request::builder()
            .uri(path)
            .header("client-api-version", version)
            .body(CallBody::Right(Body::new(Full::new(Bytes::from(message(10))))))
            .unwrap();
        let response =
            Metered::new(Arc::new(Responder(frames)), metrics.clone().into()).call(request).await.unwrap();
        response.into_body().collect().await.unwrap();
    }

    #[tokio::test(flavor = "current_thread")]
    async fn rpc_metrics_count_calls_messages_and_status() {
        let config = Config { extensive_metrics: true, ..Config::default() };
        let metrics = Arc::new(Metrics::new(&config));
        call(&metrics, "/etcdserverpb.KV/Put", "3.7", || vec![data(), trailers("0")]).await;
        call(&metrics, "/etcdserverpb.KV/Put", "3.7", || vec![trailers("14")]).await;
        call(&metrics, "/v3lockpb.Lock/Lock", "3.7", || vec![data(), trailers("0")]).await;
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
            call(&metrics, "/etcdserverpb.KV/Put", &format!("made-up-{i}"), response).await;
        }
        call(&metrics, "/etcdserverpb.KV/Put", "3.7", response).await;
        let requests = &metrics.server_client_requests_total;
        assert_eq!(requests.with(&["unary", "other"]).get(), 1000);
        assert_eq!(requests.with(&["unary", "3.7"]).get(), 1);
        assert_eq!(requests.len(), 2);
    }
}
