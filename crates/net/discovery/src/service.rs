//! Finds the members through a registry in another etcd cluster.
//!
//! A member reads the size of the new cluster, registers, and watches the registry until that many members
//! have registered. If the service is unavailable, the member keeps trying, because the service may be a
//! cluster that is still being started. The member gives up if other members have already filled the cluster,
//! or if the registry contains no cluster size.
//!
//! etcd members follow the same protocol, so etcd and Keelson members can form one cluster with one token.

use std::fmt;
use std::time::Duration;

use client::{Client, Config, Error, User, prefix_end};
use futures_util::future::LocalBoxFuture;
use http::Uri;
use proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchResponse};
use proto::mvccpb::KeyValue;
use thiserror::Error;
use tls::{Identity, Trust};
use tokio::time::{sleep, timeout};
use tonic::Code;
use tracing::{error, info, warn};
use types::MemberId;
use types::print::without_user;

use crate::registry::{Entry, Registry, member_key, members_prefix, parse_size, size_key};

/// Interval at which a member that waits for its peers checks that it is still connected to the discovery
/// service.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of times that the retry delay doubles after consecutive failures, which caps the delay
/// at 256 s.
const DOUBLINGS_MAX: u32 = 8;

/// The endpoints of the discovery service and the settings for connections to it.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The service's endpoints: `host:port`, or a URL.
    pub endpoints: Vec<String>,
    /// The token under which the new cluster is registered.
    pub token: String,
    /// The timeout for establishing a connection.
    pub dial_timeout: Duration,
    /// The timeout of a request, not counting the time to connect.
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// The client certificate that this member presents to the discovery service, if any.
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
/// of `--initial-cluster`. Returns the descriptions of all members exactly as they were registered, without
/// validating them.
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
    endpoints: Vec<Uri>,
    /// Selects the endpoint for the next request, modulo the number of endpoints. It advances only after a
    /// failure.
    endpoint_index: usize,
    /// The number of consecutive rounds over all endpoints that have failed.
    failures: u32,
}

impl<'a> Service<'a> {
    fn new(settings: &'a Settings) -> Result<Self, JoinError> {
        let endpoints = settings
            .endpoints
            .iter()
            .map(|text| endpoint(text, settings.tls.is_some()))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Self { settings, endpoints, endpoint_index: 0, failures: 0 })
    }

    async fn join(&mut self, key: &str, own: &str) -> Result<Vec<String>, JoinError> {
        // Read the registry first. This fails if the cluster is full, so that a member that is too late does
        // not register.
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
                Err(error) => self.back_off("watch for members", &error).await,
            }
        }
    }

    /// Returns the registered members and the revision at which they were read. Fails if other members have
    /// already filled the cluster. `key` is this member's registry key.
    async fn read_registry(&mut self, key: &str) -> Result<(Registry, i64), JoinError> {
        let token = &self.settings.token;
        let (size_key, prefix) = (size_key(token), members_prefix(token));
        let read = async |client: Client| {
            let request = RangeRequest { key: size_key.clone().into(), ..RangeRequest::default() };
            let size = client.range(request).await?;
            let request = RangeRequest {
                key: prefix.clone().into(),
                range_end: prefix_end(prefix.as_bytes()),
                ..RangeRequest::default()
            };
            Ok((size, client.range(request).await?))
        };
        let (size, members) = self.call_with_retries("cluster status check", read).await?;
        let size = size.kvs.first().ok_or(JoinError::SizeNotFound)?;
        let mut registry = Registry::new(parse_size(&size.value).ok_or(JoinError::BadSize)?);
        for member in members.kvs {
            add_member(&mut registry, member);
        }
        if registry.is_full_without(key) {
            Err(JoinError::Full)
        } else {
            Ok((registry, members.header.unwrap_or_default().revision))
        }
    }

    async fn register(&mut self, key: &str, own: &str) -> Result<(), JoinError> {
        let put = async |client: Client| {
            let request = PutRequest {
                key: key.to_owned().into(),
                value: own.to_owned().into(),
                ..PutRequest::default()
            };
            client.put(request).await
        };
        self.call_with_retries("register member itself", put).await?;
        info!("memberKey" = key, "memberInfo" = own, "register member itself successfully");
        Ok(())
    }

    /// Watches the registry until the cluster has its full size. The inner error means that the watch broke
    /// and can be retried; the outer one is permanent.
    async fn watch(&mut self, registry: &mut Registry, from: i64) -> Result<Result<(), Error>, JoinError> {
        if registry.is_complete() {
            return Ok(Ok(()));
        }
        let prefix = members_prefix(&self.settings.token);
        let open = async |client: Client| {
            let create = WatchCreateRequest {
                key: prefix.clone().into(),
                range_end: prefix_end(prefix.as_bytes()),
                start_revision: from,
                ..WatchCreateRequest::default()
            };
            // Require a leader. Otherwise a member of the discovery service that is cut off from the others
            // would keep the watch open forever.
            Ok((client.requiring_leader().watch(create).await?, client))
        };
        let (mut watcher, client) = self.call_with_retries("watch for members", open).await?;
        while !registry.is_complete() {
            // Check the connection periodically. The watcher alone would wait for its endpoint to come back,
            // although another endpoint may be available.
            let next = match timeout(CONNECTION_CHECK_INTERVAL, watcher.next()).await {
                Ok(events) => {
                    events.unwrap_or(Err(Error::Closed)).map(|events| add_members(registry, events))
                }
                Err(_) => client.reached().await.map_err(Error::Unreachable),
            };
            if next.is_err() {
                return Ok(next);
            }
        }
        info!(
            "clusterSize" = registry.size(),
            "found-peers" = registry.len(),
            "found all needed peers from discovery service"
        );
        Ok(Ok(()))
    }

    /// Tries `call` at each endpoint in turn until it succeeds or fails permanently. Backs off after each
    /// failed round.
    async fn call_with_retries<T>(
        &mut self,
        step: &str,
        call: impl AsyncFn(Client) -> Result<T, Error>,
    ) -> Result<T, JoinError> {
        loop {
            let mut last = Error::Config("no endpoints".to_owned());
            for _ in 0..self.endpoints.len() {
                match self.attempt(&call).await {
                    Ok(response) => {
                        self.failures = 0;
                        return Ok(response);
                    }
                    Err(Failed::Permanent(error)) => return Err(error),
                    Err(Failed::Temporary(error)) => {
                        last = error;
                        self.endpoint_index += 1;
                    }
                }
            }
            self.back_off(step, &last).await;
        }
    }

    /// Connects to the current endpoint and runs `call` once, with a timeout.
    async fn attempt<T>(&self, call: impl AsyncFn(Client) -> Result<T, Error>) -> Result<T, Failed> {
        let time = self.settings.dial_timeout.saturating_add(self.settings.request_timeout);
        let work = async { call(self.connect().await?).await.map_err(Failed::Temporary) };
        timeout(time, work).await.unwrap_or(Err(Failed::Temporary(Error::Deadline(None))))
    }

    /// Connects to the current endpoint, and authenticates if there are credentials.
    async fn connect(&self) -> Result<Client, Failed> {
        let settings = self.settings;
        let endpoint = &self.endpoints[self.endpoint_index % self.endpoints.len()];
        let (scheme, authority) = (endpoint.scheme_str().unwrap_or_default(), endpoint.authority());
        let tls = settings.tls.clone().filter(|_| matches!(scheme, "https" | "unixs"));
        let credentials = settings.credentials.clone();
        let config = Config {
            tls: tls.map(|Tls { identity, trust }| tls::Settings { identity, trust, ..Default::default() }),
            user: credentials.map(|Credentials { user, password }| User::Password { name: user, password }),
            dial_timeout: settings.dial_timeout.saturating_add(settings.request_timeout),
            keep_alive_interval: settings.keepalive_interval,
            keep_alive_timeout: settings.keepalive_timeout,
            max_attempts: 1,
            ..Config::new(authority.map(|authority| format!("{scheme}://{authority}")))
        };
        let client = Client::connect(config).await.map_err(|error| match (error, &settings.credentials) {
            (Error::Config(problem), _) => Failed::Permanent(JoinError::Tls(problem)),
            (Error::Server { code: Code::InvalidArgument, message }, Some(credentials)) => {
                Failed::Permanent(JoinError::Credentials { user: credentials.user.clone(), reason: message })
            }
            (error, _) => Failed::Temporary(error),
        })?;
        let reached = timeout(settings.dial_timeout, client.reached()).await;
        let reached =
            reached.map_or(Err(Error::Deadline(None)), |reached| reached.map_err(Error::Unreachable));
        reached.map_err(Failed::Temporary)?;
        Ok(client)
    }

    async fn back_off(&mut self, step: &str, error: &Error) {
        self.failures = self.failures.saturating_add(1);
        let wait = pause(self.failures);
        warn!(
            reason = step,
            %error,
            backoff = format!("{}s", wait.as_secs()),
            "retry connecting to discovery service"
        );
        sleep(wait).await;
    }
}

/// The retry delay after `failures` consecutive failures.
fn pause(failures: u32) -> Duration {
    Duration::from_secs(1 << failures.min(DOUBLINGS_MAX))
}

enum Failed {
    /// The call may succeed at another endpoint, or later.
    Temporary(Error),
    Permanent(JoinError),
}

/// Parses an endpoint. If `text` has no scheme, `https` is assumed if `tls` is set, and `http` otherwise.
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

fn add_members(registry: &mut Registry, response: WatchResponse) {
    for member in response.events.into_iter().filter_map(|event| event.kv) {
        add_member(registry, member);
    }
}

fn add_member(registry: &mut Registry, member: KeyValue) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    let (key, value) = (text(&member.key), text(&member.value));
    let entry = Entry { key: key.clone(), value: value.clone(), created: member.create_revision };
    match registry.add(entry) {
        Ok(()) => info!("memberKey" = key, "memberInfo" = value, "found peer from discovery service"),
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
        let credentials = Credentials { user: "root".into(), password: "s3cret".into() };
        assert!(!format!("{credentials:?}").contains("s3cret"));
    }
}
