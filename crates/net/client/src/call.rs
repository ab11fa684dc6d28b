//! Calls with a single response, and their retries.
//!
//! Whether a failed attempt is retried depends on how it failed:
//!
//! * The request has certainly not reached a server: every call is repeated (mostly in [`crate::channel`]).
//! * The server reports a timeout or that it is unavailable, the connection broke, or a load balancer ended
//!   the call: reads and idempotent writes are repeated. Other writes are not, because the first attempt may
//!   have been carried out.
//! * The member is a learner, or the endpoint is a web server that refuses the call: every call is repeated
//!   if there is another endpoint.
//! * The member refuses the call because it knows no leader: every call is repeated. A call that needs a
//!   leader sends `hasleader` even if the client does not require one. It waits for a leader only after it
//!   has found no member with one.
//! * The token is no longer valid: the call is repeated with a new one. For a token that gets no
//!   response at all, see [`crate::void_token`].
//!
//! An attempt that times out also makes later calls avoid its endpoint; see [`crate::health`].
//!
//! Attempts are made in rounds, with a wait after each round. A round has as many attempts as a majority of
//! the endpoints. All limits are those of etcd's own client.

use std::any::Any;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use grpc_encoding::EncodedCodec;
use http::uri::PathAndQuery;
use prost::Message;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::{Code, IntoStreamingRequest, Request, Response, Status};
use tonic_prost::ProstCodec;
use tracing::{debug, warn};
use types::ErrorKind;

use crate::channel::{Channel, HAS_LEADER, PrefersLeader, Route, is_no_leader};
use crate::error::{Failure, Lost};
use crate::{Client, Error};

/// When a failed call may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Always, because the call only reads or is idempotent.
    Always,
    /// Only if the failed attempt has certainly not been carried out.
    IfUnsent,
}

/// An encoded request, and how to send it.
pub(crate) struct Call {
    pub path: &'static str,
    pub request: Bytes,
    pub retry: Retry,
    pub needs_leader: bool,
    /// A metadata key that the request carries, with the value `true`.
    pub flag: Option<&'static str>,
}

impl Call {
    pub(crate) fn new<Q: Message + 'static>(path: &'static str, request: &Q, retry: Retry) -> Self {
        Call {
            path,
            request: request.encode_to_vec().into(),
            retry,
            needs_leader: needs_leader(path, request),
            flag: None,
        }
    }
}

/// Whether a call should avoid a member that has no leader. Calls about members work without one, and so do
/// serializable reads. The server's locks are left out, because they may fail after their first write.
pub(crate) fn needs_leader(path: &str, request: &dyn Any) -> bool {
    if let Some(range) = request.downcast_ref::<RangeRequest>() {
        return !range.serializable;
    }
    if let Some(txn) = request.downcast_ref::<TxnRequest>() {
        let is_serializable = |op: &RequestOp| match &op.request {
            Some(Operation::RequestRange(range)) => range.serializable,
            _ => false,
        };
        return !txn.success.iter().chain(&txn.failure).all(is_serializable);
    }
    [KV_SERVICE, "/etcdserverpb.Lease/", "/etcdserverpb.Auth/"].iter().any(|it| path.starts_with(it))
}

/// A call is redirected after `no leader` at most once per endpoint, plus this many times, because a gateway
/// is one endpoint for several members.
const EXTRA_DETOURS: usize = 2;
/// How long a call waits for a new connection when all others lack a leader.
const DETOUR_WAIT: Duration = Duration::from_millis(250);
/// A server's timer may end this much before the client's, because a timeout is sent in whole milliseconds.
const DEADLINE_SLACK: Duration = Duration::from_millis(2);

/// The maximum number of attempts for a read that a learner refuses, if the client has no other endpoint. All
/// attempts together take a fraction of a second.
pub(crate) const LEARNER_ATTEMPTS_MAX: u32 = 10;

/// The version of etcd's API that the client supports. It is sent with every call.
const API_VERSION: &str = "3.7";

const KV_SERVICE: &str = "/etcdserverpb.KV/";

/// The reaction to a failed attempt.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    Retry,
    RenewToken,
    GiveUp,
}

impl Client {
    /// Makes a call and repeats it if necessary, within the client's timeout.
    pub(crate) async fn call<Q, A>(&self, path: &'static str, request: Q, retry: Retry) -> Result<A, Error>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (size, max) = (request.encoded_len(), self.core.config.max_send_bytes);
        if size > max {
            return Err(Error::TooLarge { size, max });
        }
        decode(self.call_encoded(Call::new(path, &request, retry)).await?.into_inner())
    }

    /// Makes a call with an encoded request. The future is boxed, so that its code is compiled only in this
    /// crate.
    pub(crate) fn call_encoded(&self, call: Call) -> BoxFuture<'_, Result<Response<Bytes>, Error>> {
        Box::pin(self.call_before_deadline(call))
    }

    async fn call_before_deadline(&self, call: Call) -> Result<Response<Bytes>, Error> {
        let route = Route::default();
        let Some(deadline) = self.deadline() else {
            return self.call_with_retries(&call, None, &route).await;
        };
        match timeout_at(deadline, self.call_with_retries(&call, Some(deadline), &route)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                let error = deadline_first(error, Instant::now(), deadline);
                if error == Error::Deadline(None) {
                    self.check_token();
                }
                Err(error)
            }
            Err(_) if route.is_sent() => Err(Error::Deadline(None)),
            Err(_) => Err(Error::Deadline(self.core.channel.why_unconnected())),
        }
    }

    /// The deadline of a call that begins now.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        Instant::now().checked_add(self.timeout?)
    }

    /// Waits for the result of a background task, within the client's timeout.
    pub(crate) async fn within_timeout<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(limit) = self.timeout else {
            return work.await;
        };
        timeout(limit, work).await.unwrap_or_else(|_| Err(Error::Deadline(self.core.channel.last_failure())))
    }

    /// Returns an error once the client's timeout has passed and no member is connected. This limits the
    /// opening of a stream, whose first message may take any time.
    pub(crate) async fn unreachable_after_timeout(&self) -> Error {
        let Some(limit) = self.timeout else {
            return std::future::pending().await;
        };
        loop {
            sleep(limit).await;
            if let Some(why) = self.core.channel.why_unconnected() {
                return Error::Deadline(Some(why));
            }
        }
    }

    async fn call_with_retries(
        &self,
        call: &Call,
        deadline: Option<Instant>,
        route: &Route,
    ) -> Result<Response<Bytes>, Error> {
        let mut attempt = 0;
        loop {
            let token_generation = self.token_generation();
            let failure = match self.unless_token_is_void(self.attempt(call, deadline, route)).await {
                Ok(Ok(response)) => {
                    // Some other services respond without looking at the token.
                    if call.path.starts_with(KV_SERVICE) {
                        self.core.login.postpone_check();
                    }
                    return Ok(response);
                }
                Ok(Err(failure)) => failure,
                Err(void) => Failure::Status(void),
            };
            route.clear();
            attempt += 1;
            self.recover(call.path, failure, call.retry, attempt, token_generation, deadline).await?;
        }
    }

    /// Prepares a retry after attempt number `attempt` has failed: renews the token if necessary, and waits.
    /// Returns the error if the call should not be retried.
    pub(crate) async fn recover(
        &self,
        path: &'static str,
        failure: Failure,
        retry: Retry,
        attempt: u32,
        token_generation: u64,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let next = self.next(&failure, retry, attempt);
        let error = Error::from(failure);
        // Without a leader, every attempt fails at once, so a proxy would log a hundred lines per call.
        if attempt > 1 && error.kind() == Some(ErrorKind::NoLeader) {
            debug!(method = path, attempt, %error, "call failed");
        } else {
            warn!(method = path, attempt, %error, "call failed");
        }
        // Don't retry shortly before the deadline. If the deadline interrupted the retry, the caller would
        // get a bare timeout instead of this error, which names the cause.
        let needed = self.core.config.retry_wait.saturating_mul(2);
        let is_late =
            deadline.is_some_and(|deadline| deadline.saturating_duration_since(Instant::now()) < needed);
        let lacks_quorum = matches!(error.kind(), Some(ErrorKind::NoLeader | ErrorKind::Timeout));
        let has_tried_all = self.tries_each_endpoint_once && attempt as usize >= self.core.channel.len();
        match next {
            _ if attempt >= self.max_attempts || lacks_quorum && has_tried_all => return Err(error),
            Next::GiveUp => return Err(error),
            Next::Retry if is_late => return Err(error),
            Next::RenewToken => self.renew_token(token_generation).await?,
            Next::Retry => {}
        }
        self.wait(attempt).await;
        Ok(())
    }

    /// Makes one attempt of a call, and records what it shows about the health of its endpoint.
    pub(crate) async fn attempt(
        &self,
        call: &Call,
        deadline: Option<Instant>,
        route: &Route,
    ) -> Result<Response<Bytes>, Failure> {
        // Only a call that needs the leader shows whether a member works, and others may take any time.
        if call.needs_leader {
            self.check_endpoints_once().await;
        }
        let attempt = self.attempt_with_detours(call, deadline, route);
        let is_read = call.path.strip_prefix(KV_SERVICE) == Some("Range");
        let result = self.observe_call(call.needs_leader.then_some(route), is_read, pin!(attempt)).await;
        if let Err(Failure::Status(status)) = &result {
            self.avoid_if_learner(route, ErrorKind::from_text(status.message()));
        }
        result
    }

    /// If the channel has added `hasleader` by itself, a `no leader` error redirects the call to another
    /// connection within the same attempt.
    async fn attempt_with_detours(
        &self,
        call: &Call,
        deadline: Option<Instant>,
        route: &Route,
    ) -> Result<Response<Bytes>, Failure> {
        let prefers_leader = call.needs_leader && !self.requires_leader;
        let mut detours_left = if prefers_leader { self.core.channel.len() + EXTRA_DETOURS } else { 0 };
        loop {
            let mut request = self.request(call.request.clone());
            if let Some(key) = call.flag {
                request.metadata_mut().insert(key, MetadataValue::from_static("true"));
            }
            request.extensions_mut().insert(route.clone());
            if detours_left > 0 {
                request.extensions_mut().insert(PrefersLeader);
            }
            if let Some(deadline) = deadline {
                request.set_timeout(deadline.saturating_duration_since(Instant::now()));
            }
            match self.grpc().unary(request, PathAndQuery::from_static(call.path), EncodedCodec).await {
                Err(status) if is_no_leader(&status) && route.has_asked_for_leader() => route.clear(),
                result => return Ok(result?),
            }

            detours_left -= 1;
            // If this times out, the call uses a last-resort connection, and waits there for a leader.
            let _ = timeout(DETOUR_WAIT, self.core.channel.wait_for_connection_in_use()).await;
        }
    }

    fn next(&self, failure: &Failure, retry: Retry, attempt: u32) -> Next {
        let kind = |status: &Status| ErrorKind::from_text(status.message());
        let retry_if = |may| if may { Next::Retry } else { Next::GiveUp };
        match failure {
            Failure::Lost(lost) if lost.is_closed => Next::GiveUp,
            Failure::Lost(lost) if lost.is_not_etcd && self.core.channel.len() == 1 => Next::GiveUp,
            Failure::Lost(Lost { is_unprocessed, .. }) => retry_if(*is_unprocessed || retry == Retry::Always),
            Failure::Status(status) if self.may_renew(kind(status)) => Next::RenewToken,
            // The member refused the call without executing it, so a retry is safe. Another member may know a
            // leader, or this member may know one soon.
            Failure::Status(status) if self.requires_leader && is_no_leader(status) => Next::Retry,
            // Retry at another member. With only one endpoint, retry reads briefly, because a learner that
            // was just promoted may not know that yet.
            Failure::Status(status) if kind(status) == Some(ErrorKind::NotSupportedForLearner) => retry_if(
                self.core.channel.len() > 1 || retry == Retry::Always && attempt < LEARNER_ATTEMPTS_MAX,
            ),
            Failure::Status(status) => {
                let passes = matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded);
                retry_if(passes && retry == Retry::Always)
            }
        }
    }

    /// Waits if `attempt` was the last one of a round. A round has as many attempts as a majority of the
    /// endpoints.
    pub(crate) async fn wait(&self, attempt: u32) {
        let majority = self.core.channel.len() as u32 / 2 + 1;
        if attempt.is_multiple_of(majority) {
            sleep(jittered(self.core.config.retry_wait)).await;
        }
    }

    /// Whether a call that failed with `error` may be repeated with a new token. A token from
    /// [`Client::on_behalf_of`] belongs to another user, so this client can't renew that token.
    pub(crate) fn may_renew(&self, error: Option<ErrorKind>) -> bool {
        self.token.is_none() && self.core.login.may_renew(error)
    }

    /// Returns the number of token renewals so far, which identifies the current token.
    pub(crate) fn token_generation(&self) -> u64 {
        self.core.login.generation()
    }

    /// Wraps `message` in a request with the metadata that every call carries: the API version and, if set,
    /// the token and `hasleader`.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", MetadataValue::from_static(API_VERSION));
        if let Some(token) = self.token.clone().or_else(|| self.core.login.token()) {
            metadata.insert("token", token);
        }
        if self.requires_leader {
            metadata.insert(HAS_LEADER, MetadataValue::from_static("true"));
        }
        request
    }

    pub(crate) fn grpc(&self) -> Grpc<Channel> {
        Grpc::new(self.core.channel.clone())
            .max_encoding_message_size(self.core.config.max_send_bytes)
            .max_decoding_message_size(self.max_receive_bytes)
    }

    /// Returns the responses on a bidirectional stream, which opens while it is read.
    pub(crate) fn open<Q, A, S>(
        self,
        reopen: Reopen,
        path: &'static str,
        messages: S,
        route: Option<Route>,
    ) -> Responses<A>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
        S: tokio_stream::Stream<Item = Q> + Send + 'static,
    {
        let opening = async move {
            sleep(reopen.wait).await;
            self.check_endpoints_once().await;
            if reopen.renew_token {
                self.renew_token(self.token_generation()).await?;
            }
            let mut request = self.request(messages).into_streaming_request();
            let route = route.unwrap_or_default();
            request.extensions_mut().insert(route.clone());

            // Only a message shows that the token works, because a proxy may send the headers by itself.
            let begin = async {
                let codec = ProstCodec::<Q, A>::default();
                let path = PathAndQuery::from_static(path);
                let mut rest = self.grpc().streaming(request, path, codec).await?.into_inner();
                let first = rest.message().await?.ok_or_else(stream_ended)?;
                Ok::<_, Error>(stream::iter([Ok(first)]).chain(rest.map_err(Error::from)))
            };
            let opened = self.unless_token_is_void(begin).await?;
            opened.inspect_err(|error| self.avoid_if_learner(&route, error.kind()))
        };
        stream::once(opening).try_flatten().boxed()
    }
}

pub(crate) type Responses<A> = BoxStream<'static, Result<A, Error>>;

/// Reports a call's own timeout as [`Error::Deadline`]. The server has the same deadline, and may be the
/// first to report it.
fn deadline_first(error: Error, now: Instant, deadline: Instant) -> Error {
    let is_due = now + DEADLINE_SLACK >= deadline;
    if is_due && error.may_have_taken_effect() { Error::Deadline(None) } else { error }
}

pub(crate) fn decode<A: Message + Default + 'static>(response: Bytes) -> Result<A, Error> {
    proto::decode(response).map_err(|error| Status::internal(error.to_string()).into())
}

/// The steps to take before a failed stream is reopened: a wait, and possibly a renewal of the token.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reopen {
    pub wait: Duration,
    pub renew_token: bool,
}

/// Waits for the next message, and treats the end of the stream as an error.
pub(crate) async fn next_message<A>(responses: &mut Responses<A>) -> Result<A, Error> {
    responses.next().await.ok_or_else(stream_ended)?
}

/// The error for the end of a stream that should have gone on.
pub(crate) fn stream_ended() -> Error {
    Status::unavailable("the stream has ended").into()
}

/// Varies a duration randomly by up to a tenth.
pub(crate) fn jittered(wait: Duration) -> Duration {
    wait.mul_f64(0.9 + 0.2 * fastrand::f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_is_a_deadline_even_if_the_server_reports_it_first() {
        let timed_out = Error::from(Status::deadline_exceeded("context deadline exceeded"));
        let refused = Error::from(Status::permission_denied(ErrorKind::PermissionDenied.text()));
        let now = Instant::now();
        let [soon, later] = [1, 1000].map(|millis| now + Duration::from_millis(millis));

        assert_eq!(deadline_first(timed_out.clone(), now, soon), Error::Deadline(None));
        assert_eq!(deadline_first(timed_out.clone(), now, later), timed_out);
        assert_eq!(deadline_first(refused.clone(), now, soon), refused);
    }
}
