//! Routes the requests of a connection: gRPC calls to the gRPC services, all others to the gateway and the
//! HTTP endpoints.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, ORIGIN};
use http::{Method, Request, Response, StatusCode, Version};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use http2_limits::{HalfClose, half_closed};
use hyper::service::Service;

use super::clean_path;
use super::drain_on_drop::DrainOnDrop;
use super::network_body::NetworkBody;
use super::request_body::{RequestBody, Uploads};
use crate::audit::Record;
use crate::http::{
    EarlyEndpoints, HttpEndpoints, HttpResponse, MemberStatus, PeerEndpoints, Route, not_found, text,
};
use crate::json::{self, Gateway, JsonLinesBody};
use crate::node::Node;
use crate::rpc::Services;
use crate::rpc::direct::{DirectMethod, DirectService};
use crate::rpc_metrics::{Metered, MeteredBody, MeteredFuture, Telemetry};

/// The body of a gRPC request, with its messages counted.
pub type GrpcRequestBody = MeteredBody<CallBody>;

/// The body of a gRPC request, by origin.
pub enum CallBody {
    /// From a gRPC client.
    Network(RequestBody),
    /// From the JSON gateway in this process.
    Local(tonic::body::Body),
}

impl Body for CallBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut *self {
            CallBody::Network(body) => Pin::new(body).poll_frame(cx).map_err(Into::into),
            CallBody::Local(body) => Pin::new(body).poll_frame(cx).map_err(Into::into),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            CallBody::Network(body) => body.is_end_stream(),
            CallBody::Local(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            CallBody::Network(body) => body.size_hint(),
            CallBody::Local(body) => body.size_hint(),
        }
    }
}

/// All gRPC services of a port. Each connection has a clone, which is called for each request, so cloning and
/// calling should be cheap.
pub trait GrpcService:
    Service<
        Request<GrpcRequestBody>,
        Response = Response<tonic::body::Body>,
        Error = Infallible,
        Future: Unpin + Send + 'static,
    > + DirectService
    + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> GrpcService for S where
    S: Service<
            Request<GrpcRequestBody>,
            Response = Response<tonic::body::Body>,
            Error = Infallible,
            Future: Unpin + Send + 'static,
        > + DirectService
        + Clone
        + Send
        + Sync
        + 'static
{
}

/// Routes requests to everything that a listener serves.
#[derive(Clone)]
pub struct Router<G, M = Node> {
    grpc: Option<Metered<G>>,
    gateway: Option<Gateway<G>>,
    endpoints: Option<HttpEndpoints<M>>,
    /// Instead of `endpoints`, for a port that is served before the member has started.
    early: Option<EarlyEndpoints<M>>,
    peers: Option<PeerRoutes>,
}

/// Paths for requests of other members.
#[derive(Clone)]
pub struct PeerRoutes {
    pub transport: Arc<peer::Transport>,
    pub endpoints: PeerEndpoints,
}

impl PeerRoutes {
    /// Whether this path exists only for other members.
    fn has_path(path: &str) -> bool {
        Route::of(path) == Some(Route::Members)
    }

    async fn respond(self, request: Request<NetworkBody>) -> Response<ResponseBody> {
        match peer::Transport::is_raft_path(request.uri().path()) {
            true => {
                let member = request.extensions().get::<HalfClose>().cloned();
                let response = self.transport.serve(request).await;
                let disconnected = Box::pin(async move { half_closed(member.as_ref()).await });
                response.map(|body| ResponseBody::Raft(body, disconnected))
            }
            false => self.endpoints.respond(request).await.map(ResponseBody::http),
        }
    }
}

// Ports without gRPC have the type of those with it, so that the code for connections is compiled once.
impl<M> Router<Services, M> {
    /// Serves only HTTP endpoints.
    pub fn http(endpoints: HttpEndpoints<M>) -> Self {
        Router {
            grpc: None,
            gateway: None,
            endpoints: Some(endpoints),
            early: None,
            peers: None,
        }
    }

    /// Serves only HTTP endpoints, also before the member has started.
    pub fn early(early: EarlyEndpoints<M>) -> Self {
        Router {
            grpc: None,
            gateway: None,
            endpoints: None,
            early: Some(early),
            peers: None,
        }
    }

    /// Serves other members.
    pub fn peers(endpoints: HttpEndpoints<M>, peers: PeerRoutes) -> Self {
        Router {
            peers: Some(peers),
            ..Router::http(endpoints)
        }
    }
}

impl<G: GrpcService, M> Router<G, M> {
    /// Serves gRPC and, if there are `endpoints`, also HTTP.
    pub fn grpc(services: G, endpoints: Option<HttpEndpoints<M>>, telemetry: Telemetry) -> Self {
        Router {
            grpc: Some(Metered::new(services, telemetry)),
            gateway: None,
            endpoints,
            early: None,
            peers: None,
        }
    }

    /// Adds the local address of a connection.
    pub(super) fn for_connection(self, local_address: Option<SocketAddr>) -> Self {
        Router {
            grpc: self.grpc.map(|grpc| grpc.with_local_address(local_address)),
            gateway: self
                .gateway
                .map(|gateway| gateway.with_local_address(local_address)),
            ..self
        }
    }

    /// Serves HTTP endpoints and the gateway, but not gRPC.
    pub fn gateway(gateway: Option<Gateway<G>>, endpoints: HttpEndpoints<M>) -> Self {
        Router {
            grpc: None,
            gateway,
            endpoints: Some(endpoints),
            early: None,
            peers: None,
        }
    }

    /// Adds the gateway, if there is one and HTTP is served.
    pub fn with_gateway(self, gateway: Option<Gateway<G>>) -> Self {
        Router {
            gateway: gateway.filter(|_| self.endpoints.is_some()),
            ..self
        }
    }

    /// Name for the served protocols in the log.
    pub(super) fn traffic(&self) -> &'static str {
        match (&self.grpc, &self.endpoints) {
            (Some(_), Some(_)) => "grpc+http",
            (Some(_), None) => "grpc",
            (None, _) => "http",
        }
    }
}

impl<G: GrpcService, M: MemberStatus> Router<G, M> {
    /// The gRPC services, if there are any.
    pub(super) fn grpc_services(&self) -> Option<&Metered<G>> {
        self.grpc.as_ref()
    }

    pub(super) fn respond(
        &self,
        request: Request<NetworkBody>,
        uploads: &Uploads,
    ) -> ResponseFuture<G::Future> {
        let may_pause = may_pause(request.uri().path());
        let timed = |body| RequestBody::new(body, uploads, may_pause);
        if let Some(grpc) = self.grpc.as_ref().filter(|_| is_grpc(&request)) {
            return ResponseFuture::Grpc(grpc.call(request.map(timed).map(CallBody::Network)));
        }
        if let Some(peers) = self
            .peers
            .clone()
            .filter(|_| PeerRoutes::has_path(request.uri().path()))
        {
            return ResponseFuture::Http(Box::pin(peers.respond(request)));
        }
        let (head, body) = request.map(timed).map(DrainOnDrop::new).into_parts();
        let early = self.early.as_ref();
        let Some(endpoints) = self.endpoints.clone().or_else(|| early?.started()) else {
            return ResponseFuture::ready(early.map_or_else(not_found, |early| early.respond(&head)));
        };
        // A browser follows no redirection of its preflight request.
        if let Some(mut redirection) =
            clean_path::redirect(&head.uri).filter(|_| head.method != Method::OPTIONS)
        {
            if self.gateway.is_some() {
                endpoints.allow_origin(head.headers.get(ORIGIN), redirection.headers_mut());
            }
            return ResponseFuture::ready(redirection);
        }
        let is_for_gateway = is_gateway_path(head.uri.path());
        let Some(gateway) = self.gateway.clone().filter(|_| is_for_gateway) else {
            return ResponseFuture::Http(Box::pin(async move {
                let mut head = head;
                let record = endpoints.begin(&mut head);
                if endpoints.takes_body(&head) {
                    match read_value(body).await {
                        Ok(value) => drop(head.extensions.insert(value)),
                        Err(refusal) => return audited(record, refusal.map(ResponseBody::http)),
                    }
                }
                audited(record, endpoints.respond(&head).await.map(ResponseBody::http))
            }));
        };
        ResponseFuture::Http(Box::pin(async move {
            let mut head = head;
            let record = gateway.audit(&mut head);
            if let Some(refusal) = endpoints.refuse_gateway_request(&head) {
                return audited(record, refusal.map(ResponseBody::http));
            }
            let origin = head.headers.get(ORIGIN).cloned();
            let mut response = gateway.respond(Request::from_parts(head, body)).await;
            endpoints.allow_origin(origin.as_ref(), response.headers_mut());
            audited(record, response)
        }))
    }
}

/// Passes a refusal to the audit log, which has no status yet if no handler has run.
fn audited(record: Option<Record>, response: Response<ResponseBody>) -> Response<ResponseBody> {
    if let Some(record) = record {
        record.end_if_refused(response.status());
    }
    response
}

/// Whether the call at a path has a stream of requests. Its client may be silent, and may leave responses unread, for
/// any time. Other limits apply to it.
pub(super) fn may_pause(path: &str) -> bool {
    DirectMethod::find(path.as_bytes()).is_some_and(DirectMethod::is_stream)
        || is_gateway_path(path) && json::takes_stream(path)
}

/// Whether the path belongs to the JSON gateway.
pub fn is_gateway_path(path: &str) -> bool {
    let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    path.starts_with("/v3/") || path.starts_with("/v3beta/")
}

/// The body of a request that the console sends, as an extension of its head.
#[derive(Clone, Debug)]
pub struct ReceivedValue(pub Bytes);

/// Maximum size of a value from the console. The page is for values that people edit.
const VALUE_BYTES_MAX: usize = 1 << 20;

async fn read_value(body: DrainOnDrop) -> Result<ReceivedValue, HttpResponse> {
    match Limited::new(body, VALUE_BYTES_MAX).collect().await {
        Ok(value) => Ok(ReceivedValue(value.to_bytes())),
        Err(error) if error.is::<LengthLimitError>() => Err(text(
            StatusCode::PAYLOAD_TOO_LARGE,
            "the value is larger than 1 MiB\n",
        )),
        Err(_) => Err(text(StatusCode::REQUEST_TIMEOUT, "the value took too long\n")),
    }
}

/// Whether a request is a gRPC call. gRPC needs HTTP/2, so HTTP/1 requests for paths of the gateway always go
/// to the gateway, whatever their content type is.
fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE);
    let is_grpc_type = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    is_grpc_type && (request.version() == Version::HTTP_2 || !is_gateway_path(request.uri().path()))
}

/// Returns the response to a request.
pub enum ResponseFuture<F> {
    Grpc(MeteredFuture<F>),
    /// From the gateway or an HTTP endpoint.
    Http(Pin<Box<dyn Future<Output = Response<ResponseBody>> + Send>>),
}

impl<F> ResponseFuture<F> {
    fn ready(response: HttpResponse) -> Self {
        ResponseFuture::Http(Box::pin(std::future::ready(response.map(ResponseBody::http))))
    }
}

impl<F> Future for ResponseFuture<F>
where
    F: Future<Output = Result<Response<tonic::body::Body>, Infallible>> + Unpin,
{
    type Output = Result<Response<ResponseBody>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            ResponseFuture::Grpc(response) => Pin::new(response)
                .poll(cx)
                .map_ok(|response| response.map(ResponseBody::Grpc)),
            ResponseFuture::Http(response) => response.as_mut().poll(cx).map(Ok),
        }
    }
}

/// The body of a response.
pub enum ResponseBody {
    Grpc(MeteredBody<tonic::body::Body>),
    /// From an HTTP endpoint or the gateway.
    Http(Full<Bytes>),
    /// From a stream of the gateway.
    JsonLines(JsonLinesBody),
    /// From the transport of raft. The stream ends when the future returns, because the other member has
    /// disconnected.
    Raft(peer::ResponseBody, Pin<Box<dyn Future<Output = ()> + Send>>),
}

impl ResponseBody {
    pub fn http(body: Bytes) -> Self {
        ResponseBody::Http(body.into())
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        match &mut *self {
            ResponseBody::Grpc(body) => Pin::new(body).poll_frame(cx),
            ResponseBody::Http(body) => Pin::new(body).poll_frame(cx).map_err(|never| match never {}),
            ResponseBody::JsonLines(body) => Pin::new(body).poll_frame(cx).map_err(|never| match never {}),
            ResponseBody::Raft(body, disconnected) => match Pin::new(body).poll_frame(cx) {
                Poll::Pending => disconnected.as_mut().poll(cx).map(|()| None),
                frame => frame.map_err(|never| match never {}),
            },
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ResponseBody::Grpc(body) => body.is_end_stream(),
            ResponseBody::Http(body) => body.is_end_stream(),
            ResponseBody::JsonLines(body) => body.is_end_stream(),
            ResponseBody::Raft(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ResponseBody::Grpc(body) => body.size_hint(),
            ResponseBody::Http(body) => body.size_hint(),
            ResponseBody::JsonLines(body) => body.size_hint(),
            ResponseBody::Raft(body, _) => body.size_hint(),
        }
    }
}
