//! Serves an accepted connection: HTTP/2 with crate `http2`, and HTTP/1 with hyper.

use std::convert::Infallible;
use std::future::{Future, pending};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::header::UPGRADE;
use http::{Request, Response};
use http2_limits::{AnySocket, HalfClose, LimitedSocket};
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::client_load::CountedSocket;
use super::connection::{Client, ClientAddress, CloseReason, ConnectionGuard};
use super::detect::{ReadAgain, detect_http2};
use super::http2_connection::Http2Connection;
use super::limits::Limits;
use super::network_body::NetworkBody;
use super::request_body::Uploads;
use super::router::{GrpcService, ResponseBody, Router};
use crate::http::MemberStatus;

/// The last part of the timeout for the first request, here a tenth, is left for closing the connection
/// gracefully.
const CLOSE_TIMEOUT_DIVISOR: u32 = 10;

/// Serves one connection until it ends.
pub(super) async fn serve_connection<G: GrpcService, M: MemberStatus>(
    socket: AnySocket,
    client: Client,
    router: Router<G, M>,
    limits: &Limits,
    mut guard: ConnectionGuard,
) {
    // A client with a certificate is known, so it may be as idle before its first request as after one.
    let deadline = Instant::now()
        + match client.has_certificate {
            true => limits.request_head_timeout,
            false => limits.first_request_timeout,
        };
    let mut socket = CountedSocket {
        socket,
        load: client.load.clone(),
    };
    let uploads = Uploads::new(limits.stall_timeout);
    let router = router.for_connection(client.local_address);
    let detected = tokio::select! {
        detected = timeout_at(deadline, detect_http2(&mut socket)) => detected,
        _ = guard.must_close() => return,
    };
    let (is_http2, read) = match detected {
        Ok(Ok(detected)) => detected,
        Ok(Err(_disconnected)) => return,
        Err(_) => return log_unused(client.address),
    };
    if is_http2 {
        // gRPC clients connect before they have a call, and may keep spare connections.
        let deadline = Some(deadline).filter(|_| !client.has_certificate);
        let (address, has_request) = (client.address, Arc::default());
        let mut connection = Http2Connection::new(
            socket,
            read,
            limits,
            router,
            client,
            uploads,
            Arc::clone(&has_request),
        );
        return serve_http2(&mut connection, address, &has_request, limits, guard, deadline).await;
    }
    if client.tls.as_ref().is_some_and(|tls| tls.selected_http2) {
        // An invalid preface. The client closes its side too, so there is nothing to do about an error.
        let _closed = socket.shutdown().await;
        return;
    }
    let respond = move |request| -> AnyResponse { Box::pin(router.respond(request, &uploads)) };
    let service = ConnectionService {
        respond: Box::new(respond),
        client,
        has_request: Arc::default(),
        guard,
        half_close: HalfClose::default(),
    };
    let served = serve_http1(ReadAgain::new(read, socket), service, limits, deadline);
    // Boxed, because it is many times as large as an idle HTTP/2 connection.
    Box::pin(served).await;
}

/// Serves one HTTP/2 connection until it ends. The first request has to arrive before the deadline.
async fn serve_http2<G: GrpcService, M: MemberStatus>(
    connection: &mut Http2Connection<CountedSocket<AnySocket>, G, M>,
    address: Option<ClientAddress>,
    has_request: &AtomicBool,
    limits: &Limits,
    mut guard: ConnectionGuard,
    deadline: Option<Instant>,
) {
    let close_timeout = limits.first_request_timeout / CLOSE_TIMEOUT_DIVISOR;
    let remaining_time = tokio::select! {
        () = connection.serve() => return,
        reason = guard.must_close() => match reason {
            CloseReason::ServerStops => limits.shutdown_timeout,
            CloseReason::Revoked => return log_revoked(address),
        },
        () = no_request(has_request, address, deadline.map(|deadline| deadline - close_timeout)) => close_timeout,
    };
    let _ = timeout(remaining_time, connection.shut_down()).await;
}

/// Serves one HTTP/1 connection until it ends. The first request has to arrive before the deadline.
async fn serve_http1(
    socket: ReadAgain<CountedSocket<AnySocket>>,
    service: ConnectionService,
    limits: &Limits,
    deadline: Instant,
) {
    let address = service.client.address;
    let (has_request, mut guard) = (Arc::clone(&service.has_request), service.guard.clone());
    let half_close = service.half_close.clone();
    let socket = LimitedSocket::new(socket, limits.frame_limits, limits.stall_timeout, half_close);
    let connection = limits
        .http1_builder()
        .serve_connection(TokioIo::new(socket), service);
    let mut connection = pin!(connection.with_upgrades());
    let close_timeout = limits.first_request_timeout / CLOSE_TIMEOUT_DIVISOR;
    let remaining_time = tokio::select! {
        // Connections may end in any way. The client notices errors itself.
        ended = connection.as_mut() => {
            if ended.is_err_and(|error| error.is_parse_too_large()) {
                http2_limits::HEADERS.reached(address.map(|address| address.0));
            }
            return;
        }
        reason = guard.must_close() => match reason {
            CloseReason::ServerStops => limits.shutdown_timeout,
            CloseReason::Revoked => return log_revoked(address),
        },
        () = no_request(&has_request, address, Some(deadline - close_timeout)) => close_timeout,
    };
    connection.as_mut().graceful_shutdown();
    let _ = timeout(remaining_time, connection).await;
}

/// Logs at level debug only, because healthy clients open spare connections, and connect again when they have a request.
fn log_unused(address: Option<ClientAddress>) {
    let address = address.map(|address| address.0.to_string());
    tracing::debug!(
        "remote-addr" = address,
        "closed a connection that had no request in time"
    );
}

/// Returns at the deadline for the first request, if there was none.
async fn no_request(has_request: &AtomicBool, address: Option<ClientAddress>, deadline: Option<Instant>) {
    if let Some(deadline) = deadline {
        sleep_until(deadline).await;
        if !has_request.load(Relaxed) {
            return log_unused(address);
        }
    }
    pending().await
}

/// Such a connection is closed at once, because responses in progress may contain data that the client may not read any
/// more.
fn log_revoked(address: Option<ClientAddress>) {
    let from = address.map_or_else(|| "@".to_owned(), |address| address.0.to_string());
    tracing::info!(
        "remote-addr" = from,
        "closed a connection: its certificate is revoked"
    );
}

type AnyResponse = Pin<Box<dyn Future<Output = Result<Response<ResponseBody>, Infallible>> + Send>>;

/// Handles the requests of one connection. Records that there was one, and adds what is known about the
/// client to each.
struct ConnectionService {
    /// Behind a pointer, so that hyper is compiled for one service.
    respond: Box<dyn Fn(Request<NetworkBody>) -> AnyResponse + Send>,
    client: Client,
    has_request: Arc<AtomicBool>,
    guard: ConnectionGuard,
    half_close: HalfClose,
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = AnyResponse;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        self.has_request.store(true, Relaxed);
        let extensions = request.extensions_mut();
        extensions.insert(self.half_close.clone());
        if let Some(address) = self.client.address {
            extensions.insert(address);
        }
        if let Some(tls) = &self.client.tls {
            extensions.insert(tls.clone());
        }
        if let Some(load) = &self.client.load {
            load.count_request();
            extensions.insert(load.clone());
        }
        if request.headers().contains_key(UPGRADE) {
            request.extensions_mut().insert(self.guard.clone());
        }
        (self.respond)(request.map(NetworkBody::Hyper))
    }
}
