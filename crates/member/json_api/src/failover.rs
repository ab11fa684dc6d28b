//! Makes a JSON client try another member when this member can't serve it.
//!
//! Patroni and similar clients use every URL in the member list, and leave a member only if the connection
//! fails. An error response would keep them on a learner for as long as the learner runs. So the connection
//! is closed without a response. The call has had no effect, so the client may safely repeat it.
//!
//! Calls of the maintenance service concern one particular member, and keep their error. So do websockets,
//! and calls over HTTP/2, whose connection may carry other calls.

use connections::{ClientAddress, ResponseBody};
use futures_util::stream;
use http::request::Parts;
use http::{Response, StatusCode, Version};
use http_body_util::StreamBody;
use logging::Throttle;
use tonic::Status;

use crate::{is_gateway_path, route, websocket};

static LOG_LINES: Throttle = Throttle::new();

/// Marks the response to a call that was refused because this member is a learner.
#[derive(Clone, Copy)]
pub(crate) struct RefusedByLearner;

/// Returns a response that closes the connection, or `None` if the request should get an error instead.
/// `reason` says in the log why this member can't serve the request.
pub fn close_for_failover(request: &Parts, reason: &'static str) -> Option<Response<ResponseBody>> {
    let path = request.uri.path();
    let is_for_any_member = is_gateway_path(path) && !route(path).starts_with("/v3/maintenance/");
    let is_plain_http1 = request.version < Version::HTTP_2 && !websocket::is_requested(&request.headers);
    if !is_for_any_member || !is_plain_http1 {
        return None;
    }

    if let Some(times) = LOG_LINES.count() {
        let address = request.extensions.get::<ClientAddress>();
        tracing::info!(
            "remote-addr" = address.map(|address| address.0.to_canonical().to_string()),
            reason,
            times,
            "closed a JSON client's connection, so that it tries another member"
        );
    }

    // When a body fails at once, hyper closes the connection without sending the head.
    let failure = stream::iter([Err(Status::unavailable(reason))]);
    let mut response = Response::new(ResponseBody::stream(StreamBody::new(failure)));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    Some(response)
}
