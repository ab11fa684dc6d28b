//! Finds the members through a registry in another etcd cluster.
//!
//! A member reads the size of the new cluster, registers, and watches the registry until that many members
//! have registered. If the service is unavailable, the member keeps trying, because the service may be a
//! cluster that is still being started. It gives up if the cluster already has its full size, or if the
//! registry has no size for it.
//!
//! Go members do the same with the same keys, so both kinds can form one cluster with one token.

use std::fmt;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{once, pending};
use grpc::etcdserverpb::auth_client::AuthClient;
use grpc::etcdserverpb::kv_client::KvClient;
use grpc::etcdserverpb::watch_client::WatchClient;
use http::Uri;
use peer::Connector;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AuthenticateRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::KeyValue;
use thiserror::Error;
use tls::{Identity, Trust};
use tokio::time::{sleep, timeout};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request, Status};
use tracing::{error, info, warn};
use types::MemberId;
use types::print::without_user;

use crate::registry::{Entry, Registry, member_key, members_prefix, parse_size, size_key};

/// The shortest interval between two pings. Go's servers take more frequent ones for an attack.
const KEEPALIVE_MIN: Duration = Duration::from_secs(10);
/// The wait doubles with each consecutive failure, but no more often than this: up to 256 s.
const DOUBLINGS_MAX: u32 = 8;

/// The endpoints of the discovery service and the settings for connections to it.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The service's endpoints: `host:port`, or a URL.
    pub endpoints: Vec<String>,
    /// The token under which the new cluster is registered.
    pub token: String,
    /// The timeout of a connection.
    pub dial_timeout: Duration,
    /// The timeout of a request, without the time for the connection.
    pub request_timeout: Duration,
    /// Idle time after which a ping is sent.
    pub keepalive_interval: Option<Duration>,
    /// Timeout for the response to a ping.
    pub keepalive_timeout: Duration,
    /// The settings for TLS. If they are set, endpoints without a scheme use TLS too.
    pub tls: Option<Tls>,
    /// The user that this member authenticates as, if any.
    pub credentials: Option<Credentials>,
}

/// The TLS settings of connections to the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// The certificate of this member, if it has one.
    pub identity: Option<Identity>,
    pub trust: Trust,
}

/// A user of the discovery service.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub user: String,
    pub password: String,
}

/// Leaves out the password.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({:?}, ...)", self.user)
    }
}

/// Why a member can't join the cluster. Temporary errors are retried and not reported.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum JoinError {
    #[error("discovery: size key not found")]
    SizeNotFound,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: cluster is full")]
    Full,
    #[error("discovery: invalid endpoint {0:?}")]
    Endpoint(String),
    #[error("discovery: {0}")]
    Tls(String),
    #[error("discovery: cannot log in as user {user:?}: {reason}")]
    Credentials { user: String, reason: String },
}

/// Registers a member and waits until the cluster has its full size. `own` describes the member in the format
/// of `--initial-cluster`. Returns the descriptions of all members as they have registered them, without a
/// check.
pub fn join<'a>(
    settings: &'a Settings,
    id: MemberId,
    own: &'a str,
) -> LocalBoxFuture<'a, Result<Vec<String>, JoinError>> {
    Box::pin(join_service(settings, id, own))
}

async fn join_service(settings: &Settings, id: MemberId, own: &str) -> Result<Vec<String>, JoinError> {
    let joined = match Service::new(settings) {
        Ok(mut service) => service.join(&member_key(&settings.token, id), own).await,
        Err(error) => Err(error),
    };
    let (token, endpoints) = (&settings.token, settings.endpoints.join(","));
    match &joined {
        Ok(cluster) => info!(
            "discovery-token" = token,
            "discovery-endpoints" = endpoints,
            cluster = cluster.join(","),
            "discovery joined cluster successfully"
        ),
        Err(problem) => error!(
            "discovery-token" = token,
            "discovery-endpoints" = endpoints,
            error = %problem,
            "discovery failed to join cluster"
        ),
    }
    joined
}

/// A client of the discovery service.
struct Service<'a> {
    settings: &'a Settings,
    http: peer::Client,
    endpoints: Vec<Uri>,
    /// Counts the endpoints that were tried. The next request goes to the one that responded last, or to the
    /// one after an endpoint that failed.
    endpoint_index: usize,
    /// The number of consecutive rounds over all endpoints that have failed.
    failures: u32,
}

impl<'a> Service<'a> {
    fn new(settings: &'a Settings) -> Result<Self, JoinError> {
        let endpoints = settings
            .endpoints
            .iter()
            .map(|text| endpoint(text, settings.tls.is_some()));
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        // An `https://` endpoint uses TLS even if there are no settings for it.
        let tls = settings.tls.clone().unwrap_or(Tls {
            identity: None,
            trust: Trust::System,
        });
        let wants_tls = endpoints
            .iter()
            .any(|uri| matches!(uri.scheme_str(), Some("https" | "unixs")));
        let tls = match wants_tls {
            true => {
                let settings = ::tls::Settings {
                    identity: tls.identity,
                    trust: tls.trust,
                    ..Default::default()
                };
                let client = ::tls::Client::new(&settings, ::tls::HTTP2);
                Some(client.map_err(|error| JoinError::Tls(error.to_string()))?)
            }
            false => None,
        };
        let http = peer::Client::for_grpc(
            Connector::new(tls, settings.dial_timeout),
            settings.keepalive_interval.map(|time| time.max(KEEPALIVE_MIN)),
            settings.keepalive_timeout,
        );
        Ok(Self {
            settings,
            http,
            endpoints,
            endpoint_index: 0,
            failures: 0,
        })
    }

    async fn join(&mut self, key: &str, own: &str) -> Result<Vec<String>, JoinError> {
        // This fails if the cluster is full, so that a member that is too late does not register.
        self.read_registry(key).await?;
        self.register(key, own).await?;
        loop {
            let (mut registry, revision) = self.read_registry(key).await?;
            info!(
                "clusterSize" = registry.size(),
                "found-peers" = registry.len(),
                "waiting for peers from discovery service"
            );
            match self.watch(&mut registry, revision + 1).await? {
                Ok(()) => return Ok(registry.members()),
                Err(status) => self.back_off("watch for members", &status).await,
            }
        }
    }

    /// Reads the registered members, and the revision of this read.
    async fn read_registry(&mut self, key: &str) -> Result<(Registry, i64), JoinError> {
        let token = &self.settings.token;
        let (size_key, prefix) = (size_key(token), members_prefix(token));
        let read = async |session: Session| {
            let request = RangeRequest {
                key: size_key.clone().into(),
                ..RangeRequest::default()
            };
            let size = session.kv().range(session.request(request)).await?.into_inner();
            let request = RangeRequest {
                key: prefix.clone().into(),
                range_end: end_of(&prefix).into(),
                ..RangeRequest::default()
            };
            let members = session.kv().range(session.request(request)).await?;
            Ok((size, members.into_inner()))
        };
        let (size, members) = self.call_with_retries("cluster status check", read).await?;
        let size = size.kvs.first().ok_or(JoinError::SizeNotFound)?;
        let mut registry = Registry::new(parse_size(&size.value).ok_or(JoinError::BadSize)?);
        for member in members.kvs {
            add_member(&mut registry, member);
        }
        match registry.is_full_without(key) {
            true => Err(JoinError::Full),
            false => Ok((registry, members.header.unwrap_or_default().revision)),
        }
    }

    async fn register(&mut self, key: &str, own: &str) -> Result<(), JoinError> {
        let put = async |session: Session| {
            let request = PutRequest {
                key: key.to_owned().into(),
                value: own.to_owned().into(),
                ..PutRequest::default()
            };
            session.kv().put(session.request(request)).await
        };
        self.call_with_retries("register member itself", put).await?;
        info!(
            "memberKey" = key,
            "memberInfo" = own,
            "register member itself successfully"
        );
        Ok(())
    }

    /// Waits until the cluster has its full size. The inner error is that of a watch that broke.
    async fn watch(&mut self, registry: &mut Registry, from: i64) -> Result<Result<(), Status>, JoinError> {
        if registry.is_complete() {
            return Ok(Ok(()));
        }
        let prefix = members_prefix(&self.settings.token);
        let open = async |session: Session| {
            let create = WatchCreateRequest {
                key: prefix.clone().into(),
                range_end: end_of(&prefix).into(),
                start_revision: from,
                ..WatchCreateRequest::default()
            };
            let create = WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create)),
            };
            // The stream of requests stays open until the watch ends.
            let requests = once(async { create }).chain(pending());
            let mut request = session.request(requests);
            // Without this, a member that is disconnected from the others would keep the watch open forever.
            let metadata = request.metadata_mut();
            metadata.insert("hasleader", MetadataValue::from_static("true"));
            session.watch().watch(request).await
        };
        let mut events = self
            .call_with_retries("watch for members", open)
            .await?
            .into_inner();
        while !registry.is_complete() {
            match events.message().await {
                Ok(Some(response)) if !response.canceled => add_members(registry, response),
                Ok(Some(response)) => return Ok(Err(Status::cancelled(response.cancel_reason))),
                Ok(None) => return Ok(Err(Status::unavailable("the watch has ended"))),
                Err(status) => return Ok(Err(status)),
            }
        }
        info!(
            "clusterSize" = registry.size(),
            "found-peers" = registry.len(),
            "found all needed peers from discovery service"
        );
        Ok(Ok(()))
    }

    /// Makes a call at one endpoint after the other, until one responds.
    async fn call_with_retries<T>(
        &mut self,
        step: &str,
        call: impl AsyncFn(Session) -> Result<T, Status>,
    ) -> Result<T, JoinError> {
        loop {
            let mut last = Status::unavailable("no endpoints");
            for _ in 0..self.endpoints.len() {
                match self.attempt(&call).await {
                    Ok(answer) => {
                        self.failures = 0;
                        return Ok(answer);
                    }
                    Err(Failed::Permanent(error)) => return Err(error),
                    Err(Failed::Temporary(status)) => {
                        last = status;
                        self.endpoint_index += 1;
                    }
                }
            }
            self.back_off(step, &last).await;
        }
    }

    /// Makes a call at the current endpoint.
    async fn attempt<T>(&self, call: impl AsyncFn(Session) -> Result<T, Status>) -> Result<T, Failed> {
        let time = self
            .settings
            .dial_timeout
            .saturating_add(self.settings.request_timeout);
        let work = async {
            let session = self.session().await?;
            call(session).await.map_err(Failed::Temporary)
        };
        let answer = timeout(time, work).await;
        answer.unwrap_or_else(|_| Err(Failed::Temporary(Status::deadline_exceeded("request timed out"))))
    }

    /// Authenticates at the current endpoint, if there are credentials. Each call does this again, because
    /// members may have to wait for longer than a token is valid.
    async fn session(&self) -> Result<Session, Failed> {
        let mut session = Session {
            http: self.http.clone(),
            endpoint: self.endpoints[self.endpoint_index % self.endpoints.len()].clone(),
            token: None,
        };
        let Some(Credentials { user, password }) = &self.settings.credentials else {
            return Ok(session);
        };
        let request = AuthenticateRequest {
            name: user.clone(),
            password: password.clone(),
        };
        match session.auth().authenticate(request).await {
            Ok(response) => session.token = response.into_inner().token.parse().ok(),
            // While authentication is disabled, no token is needed.
            Err(status) if status.code() == Code::FailedPrecondition => {}
            Err(status) if status.code() == Code::InvalidArgument => {
                return Err(Failed::Permanent(JoinError::Credentials {
                    user: user.clone(),
                    reason: status.message().to_owned(),
                }));
            }
            Err(status) => return Err(Failed::Temporary(status)),
        }
        Ok(session)
    }

    async fn back_off(&mut self, step: &str, status: &Status) {
        self.failures = self.failures.saturating_add(1);
        let wait = pause(self.failures);
        warn!(
            reason = step,
            error = %status,
            backoff = format!("{}s", wait.as_secs()),
            "retry connecting to discovery service"
        );
        sleep(wait).await;
    }
}

/// The wait after this number of consecutive failures.
fn pause(failures: u32) -> Duration {
    Duration::from_secs(1 << failures.min(DOUBLINGS_MAX))
}

/// Why an attempt failed.
enum Failed {
    /// The call may succeed at another endpoint, or later.
    Temporary(Status),
    Permanent(JoinError),
}

/// One endpoint, with the token that is valid there.
struct Session {
    http: peer::Client,
    endpoint: Uri,
    token: Option<MetadataValue<Ascii>>,
}

impl Session {
    fn kv(&self) -> KvClient<peer::Client> {
        KvClient::with_origin(self.http.clone(), self.endpoint.clone())
    }

    fn watch(&self) -> WatchClient<peer::Client> {
        WatchClient::with_origin(self.http.clone(), self.endpoint.clone())
    }

    fn auth(&self) -> AuthClient<peer::Client> {
        AuthClient::with_origin(self.http.clone(), self.endpoint.clone())
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

/// Parses an endpoint. The result has a scheme, which decides whether the connection uses TLS.
fn endpoint(text: &str, tls: bool) -> Result<Uri, JoinError> {
    let whole = match (text.contains("://"), tls) {
        (true, _) => text.to_owned(),
        (false, true) => format!("https://{text}"),
        (false, false) => format!("http://{text}"),
    };
    let uri = whole.parse::<Uri>().ok().filter(|uri| {
        let scheme = uri.scheme_str().unwrap_or_default();
        matches!(scheme, "http" | "https" | "unix" | "unixs") && uri.authority().is_some()
    });
    uri.ok_or_else(|| JoinError::Endpoint(without_user(text)))
}

/// The first key after all that begin with `prefix`.
fn end_of(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        // Every prefix here ends with an ASCII character, so this does not overflow.
        *last += 1;
    }
    end
}

fn add_members(registry: &mut Registry, response: WatchResponse) {
    for member in response.events.into_iter().filter_map(|event| event.kv) {
        add_member(registry, member);
    }
}

fn add_member(registry: &mut Registry, member: KeyValue) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    let (key, value) = (text(&member.key), text(&member.value));
    let entry = Entry {
        key: key.clone(),
        value: value.clone(),
        created: member.create_revision,
    };
    match registry.add(entry) {
        Ok(()) => info!(
            "memberKey" = key,
            "memberInfo" = value,
            "found peer from discovery service"
        ),
        Err(reason) => warn!("memberKey" = key, "memberInfo" = value, "{reason}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discovery_wait_doubles_up_to_256_seconds() {
        let waits: Vec<u64> = (1..=10).map(|failures| pause(failures).as_secs()).collect();
        assert_eq!(waits, [2, 4, 8, 16, 32, 64, 128, 256, 256, 256]);
        assert_eq!(pause(u32::MAX).as_secs(), 256);
    }

    #[test]
    fn discovery_endpoint_scheme_decides_whether_tls_is_used() {
        for (text, tls, uri) in [
            ("a:2379", false, "http://a:2379/"),
            ("a:2379", true, "https://a:2379/"),
            ("http://a:2379", true, "http://a:2379/"),
            ("https://a:2379", false, "https://a:2379/"),
            ("[::1]:2379", false, "http://[::1]:2379/"),
            ("unix://a:1", false, "unix://a:1/"),
        ] {
            assert_eq!(endpoint(text, tls).unwrap().to_string(), uri);
        }
        for text in ["", "ftp://a:1", "http://", "unix:///tmp/a", "a b"] {
            assert!(endpoint(text, false).is_err(), "{text}");
        }
    }

    #[test]
    fn credentials_debug_output_hides_the_password() {
        let credentials = Credentials {
            user: "root".into(),
            password: "s3cret".into(),
        };
        assert!(!format!("{credentials:?}").contains("s3cret"));
    }
}
