//! Connections in memory and in virtual time, with the default limits.

use std::convert::Infallible;
use std::future::ready;

use bytes::Bytes;
use call_middleware::access::CallHead;
use connections::direct::{DirectCall, DirectMethod, Message, MessageStream};
use connections::{AnySocket, Client, ConnectionGuard, StopSignal, serve_connection};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use json_api::{Gateway, is_gateway_path};
use prost::Message as _;
use proto::etcdserverpb::{RangeResponse, SnapshotResponse, WatchResponse};
use proto::mvccpb::{Event, KeyValue};
use tokio::io::{AsyncReadExt, DuplexStream, duplex};

use super::http2_calls::{Endless, Replies, framed};
use super::*;

pub(crate) use super::slow_link::{MODEM, slow};

pub(crate) const MIB: usize = 1 << 20;

pub(crate) const HOUR: Duration = Duration::from_hours(1);

pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
/// Unlike `Put`, this is no direct call.
pub(crate) const USER_ADD: &str = "/etcdserverpb.Auth/UserAdd";
pub(crate) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const JSON_RANGE: &str = "/v3/kv/range";
pub(crate) const JSON_PUT: &str = "/v3/kv/put";

/// The protocols that a port serves.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PortKind {
    /// gRPC, the gateway and HTTP endpoints.
    Grpc,
    /// The gateway and HTTP endpoints.
    HttpOnly,
}

pub(crate) fn connect(port: PortKind) -> DuplexStream {
    connect_as(port, Client::default())
}

pub(crate) fn connect_with_certificate(port: PortKind) -> DuplexStream {
    let client = Client { may_stay_unused: true, ..Client::default() };
    connect_as(port, client)
}

fn connect_as(port: PortKind, client: Client) -> DuplexStream {
    let (near, far) = duplex(64 << 10);
    serve_socket(Box::new(far), port, client);
    near
}

/// Serves the server's end of a connection in a new task.
pub(crate) fn serve_socket(socket: AnySocket, port: PortKind, client: Client) {
    let config = Config::default();
    let metrics = Arc::new(Metrics::new(&config));
    let endpoints = HttpEndpoints::new(Port::Client, Arc::new(HealthyMember), Arc::clone(&metrics), &config);
    let services = Metered::new(Arc::new(Services), metrics.into());
    let gateway = Gateway::new(services.clone(), &config, StopSignal::default());
    let router = match port {
        PortKind::Grpc => Router::grpc(services, endpoints),
        PortKind::HttpOnly => Router::http(endpoints),
    };
    let router = Box::new(router.with_gateway(Some(gateway)));
    tasks::spawn(async move {
        let (limits, guard) = (crate::ports::limits(&config), ConnectionGuard::default());
        serve_connection(socket, client, router, &limits, guard).await;
        // A websocket continues in another task.
        std::future::pending::<()>().await;
    });
}

/// The flow-control windows of a client, for each stream and for the connection.
pub(crate) type Windows = (u32, u32);

/// The initial state of every connection.
pub(crate) const SMALL_WINDOWS: Windows = (65_535, 65_535);
/// As with a proxy that does not let one stream block the others.
pub(crate) const SHARED_WINDOWS: Windows = (65_535, 1 << 30);
/// As with Go's net/http.
pub(crate) const LARGE_WINDOWS: Windows = (4 << 20, 1 << 30);

#[derive(Clone)]
pub(crate) struct Http2Client(SendRequest<Bytes>);

impl Http2Client {
    pub(crate) async fn new(socket: DuplexStream, (stream, connection): Windows) -> Self {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(stream).initial_connection_window_size(connection);
        let (client, connection) = builder.handshake(socket).await.unwrap();
        tasks::spawn(async move { drop(connection.await) });
        Http2Client(client)
    }

    /// Sends the head of a request.
    pub(crate) async fn begin(&self, path: &str, token: &str) -> (ResponseFuture, SendStream<Bytes>) {
        let is_json = is_gateway_path(path);
        let request = Request::post(format!("http://h{path}"))
            .header("content-type", if is_json { "application/json" } else { "application/grpc" })
            .header("token", token);
        let mut client = self.0.clone().ready().await.unwrap();
        client.send_request(request.body(()).unwrap(), false).unwrap()
    }

    /// Sends a request of about this size, and waits for the head of its response.
    pub(crate) async fn request(&self, path: &str, bytes: usize) -> RecvStream {
        let (response, mut body) = self.begin(path, "").await;
        body.send_data(request_body(path, bytes).into(), true).unwrap();
        let response = response.await.expect(path);
        assert!(response.status() == 200 && !response.headers().contains_key("grpc-status"), "{response:?}");
        response.into_body()
    }

    /// Makes a whole call. Returns the size of the response.
    pub(crate) async fn call(&self, path: &str, bytes: usize) -> usize {
        read(self.request(path, bytes).await).await.expect(path)
    }
}

pub(crate) fn request_body(path: &str, bytes: usize) -> Vec<u8> {
    if is_gateway_path(path) { format!("{{{}}}", " ".repeat(bytes)).into() } else { framed(&vec![0; bytes]) }
}

/// Reads a response to its end, and returns its size.
pub(crate) async fn read(mut body: RecvStream) -> Result<usize, h2::Error> {
    let mut size = 0;
    while let Some(data) = body.data().await.transpose()? {
        size += data.len();
        body.flow_control().release_capacity(data.len())?;
    }
    Ok(size)
}

/// The head of an HTTP/1 request with a body of this size, after which the connection ends.
pub(crate) fn http1_post(path: &str, bytes: usize) -> String {
    format!("POST {path} HTTP/1.1\r\nhost: h\r\nconnection: close\r\ncontent-length: {bytes}\r\n\r\n")
}

/// Reads until the server closes the connection.
pub(crate) async fn read_until_closed(mut socket: DuplexStream) -> String {
    let mut all = Vec::new();
    let closed = tokio::time::timeout(HOUR, socket.read_to_end(&mut all)).await;
    closed.expect("the connection stays open").unwrap();
    String::from_utf8_lossy(&all).into_owned()
}

/// `Range` returns a MiB, and `Snapshot` two in small messages. `Watch` replies to each part of its request,
/// and `LeaseKeepAlive` sends messages without end. Over JSON, `Watch` returns two MiB. Other calls return an
/// empty message after the whole request.
struct Services;

fn messages(path: &str) -> Vec<Bytes> {
    let pair = KeyValue { value: vec![0; MIB].into(), ..KeyValue::default() };
    let chunk = SnapshotResponse { blob: vec![0; 32 << 10].into(), ..SnapshotResponse::default() };
    let event = Event { kv: Some(pair.clone()), ..Event::default() };
    let events = WatchResponse { events: vec![event], ..WatchResponse::default() };
    let range = RangeResponse { kvs: vec![pair], ..RangeResponse::default() };
    match path {
        RANGE => vec![framed(&range.encode_to_vec()).into()],
        SNAPSHOT => vec![framed(&chunk.encode_to_vec()).into(); 64],
        WATCH => vec![framed(&events.encode_to_vec()).into(); 2],
        _ => vec![framed(&[]).into()],
    }
}

impl DirectService<GrpcRequestBody> for Services {
    fn message_bytes_max(&self) -> usize {
        2 * MIB
    }

    fn call(&self, method: DirectMethod, _: CallHead, _: Bytes, _: Option<&Arc<ClientLoad>>) -> DirectCall {
        DirectCall::Unary(Box::pin(ready(Ok(Message::Whole(messages(method.path()).concat())))))
    }

    fn call_stream(&self, method: DirectMethod, _: CallHead, body: GrpcRequestBody) -> DirectCall {
        let messages: Box<dyn MessageStream> = match method {
            DirectMethod::Watch => Box::new(Replies(body)),
            _ => Box::new(Endless),
        };
        DirectCall::Stream(Box::pin(ready(Ok(messages))))
    }
}

impl GrpcService for Services {
    fn direct(&self) -> Option<&dyn DirectService<GrpcRequestBody>> {
        Some(self)
    }

    fn serve(&self, request: Request<GrpcRequestBody>) -> GrpcFuture {
        let messages = messages(request.uri().path());
        Box::pin(async move {
            if let Err(error) = request.into_body().collect().await {
                return Ok(tonic::Status::from_error(error).into_http());
            }
            let trailers = HeaderMap::from_iter([(tonic::Status::GRPC_STATUS, 0.into())]);
            let frames = messages.into_iter().map(Frame::data).chain([Frame::trailers(trailers)]);
            let frames = futures_util::stream::iter(frames.map(Ok::<_, Infallible>));
            Ok(Response::new(tonic::body::Body::new(StreamBody::new(frames))))
        })
    }
}
