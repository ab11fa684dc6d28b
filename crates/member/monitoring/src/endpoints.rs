//! The endpoints for plain HTTP: version, health, metrics and diagnostics.
//!
//! [`ROUTES`] lists all paths, and [`decide`] says which ports have them and who gets what. Handlers are given that
//! decision and make none of their own. Requests of other members go to [`PeerEndpoints`] and crate `peer`, and those
//! below `/v3/` to the JSON gateway, [`crate::json`], because they need a request body or streams.
//!
//! Response bodies, status codes and headers equal etcd's to the byte, including newlines, because load
//! balancers and probes compare them. On the client port, `request_checks` rejects requests for unlisted host
//! names and from unlisted origins.
//!
//! The endpoints in this module read only the head of a request, never its body. One of the console is an exception.

mod debug;
mod early;
mod health;
mod login;
mod peer_endpoints;
mod policy;
mod request_checks;
mod routes;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use auth::Identity;
use http::header::{ALLOW, HeaderMap, HeaderValue, ORIGIN};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use prefix_usage::PrefixUsage;
use proto::etcdserverpb::AlarmMember;
use serde::Serialize;
use types::{ErrorKind, MemberId};

use crate::access::passwords::LoginError;
use crate::archiver::{self, Archiver};
use crate::audit::{self, Record};
use crate::listen::{ClientAddress, TlsClient};
use crate::node::Node;
use crate::{console, insight};
use cluster::waiting::CATCHING_UP;
use metrics::{self, Metrics, Text};
use settings::{Config, VERSION};

pub use cluster::response::HttpResponse;
pub use debug::{RaftProgress, RaftStatus};
pub use early::EarlyEndpoints;
pub use peer_endpoints::PeerEndpoints;
pub use policy::{
    Caller, Decision, Denial, Distance, Login, decide, warn_about_open_peer_port,
    warn_about_peer_port_beside_users,
};
use request_checks::RequestChecks;
pub use routes::{ConsoleRoute, KeysRoute, ROUTES, Route};

pub(crate) use cluster::response::{PLAIN, text, typed, with_cluster_id};
pub(crate) use login::{as_call, refused, refused_with};
pub(crate) use request_checks::{host, is_same_origin};

/// The kind of listener that received a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// `--listen-client-urls` or `--listen-client-http-urls`.
    Client,
    /// `--listen-metrics-urls`.
    Metrics,
    /// `--listen-peer-urls`.
    Peer,
}

/// The state of a member that the endpoints report.
pub trait MemberStatus: Clone + Send + Sync + 'static {
    /// Active alarms of all members.
    fn alarms(&self) -> Vec<AlarmMember>;
    /// The current leader, if this member knows one.
    fn leader(&self) -> Option<MemberId>;
    fn is_learner(&self) -> bool;
    /// Why this member does not serve clients yet, unless it only lacks a leader.
    fn waits_for(&self) -> Option<String> {
        None
    }
    /// Describes the problems that need an operator, but do not by themselves keep this member from serving.
    fn notices(&self) -> Vec<String> {
        Vec::new()
    }
    /// Checks whether this member can serve a read now.
    fn probe(&self, linearizable: bool) -> impl Future<Output = Result<(), ErrorKind>> + Send;
    /// The version on which the cluster has agreed.
    fn cluster_version(&self) -> Option<String>;
    fn storage_version(&self) -> Option<String>;
    /// Whether authentication is enabled.
    fn has_users(&self) -> bool;
    /// `None` while the member stops.
    fn raft_status(&self) -> impl Future<Output = Option<RaftStatus>> + Send;
    /// `None` if this member has no archive.
    fn archive(&self) -> Option<doctor::Archive> {
        None
    }
    /// The load by prefix.
    fn prefix_usages(&self) -> Vec<PrefixUsage>;
    /// Adds the metrics that only some members have.
    fn write_metrics(&self, _out: &mut Text) {}
    /// Prepares a request to the console before it is checked. Returns its record, if the audit log has one for it.
    fn begin_console_request(&self, _route: ConsoleRoute, _request: &mut Parts) -> Option<Record> {
        None
    }
    /// Checks the password, the token or the certificate of a request.
    fn identify_caller(
        &self,
        port: Port,
        route: Route,
        request: &Parts,
    ) -> impl Future<Output = Result<(Login, Identity), LoginError>> + Send;
    /// Serves a route that etcd does not have: see [`crate::insight`].
    fn respond_as_keelson(
        &self,
        route: Route,
        request: &Parts,
        grant: Grant,
    ) -> impl Future<Output = HttpResponse> + Send;
}

/// The content that a route serves to an accepted caller.
pub struct Grant {
    /// Why the response must have no details. `None` if it may have them.
    pub hidden: Option<Denial>,
    /// Empty unless the route needed a login.
    pub identity: Identity,
}

impl MemberStatus for Node {
    fn alarms(&self) -> Vec<AlarmMember> {
        self.replica.alarms()
    }

    fn leader(&self) -> Option<MemberId> {
        self.replica.leader()
    }

    fn is_learner(&self) -> bool {
        self.replica.is_learner()
    }

    fn waits_for(&self) -> Option<String> {
        match (
            self.waiting.reason()?,
            self.received.progress(self.mvcc.current()),
        ) {
            (CATCHING_UP, _) if self.replica.leader().is_none() => None,
            (_, Some(progress)) => Some(format!("receiving missing changes: {progress}")),
            (reason, None) => Some(reason.to_owned()),
        }
    }

    fn notices(&self) -> Vec<String> {
        cluster::notices(self)
    }

    fn probe(&self, linearizable: bool) -> impl Future<Output = Result<(), ErrorKind>> + Send {
        self.replica.probe(linearizable)
    }

    fn cluster_version(&self) -> Option<String> {
        self.replica.cluster_version()
    }

    fn storage_version(&self) -> Option<String> {
        self.replica.storage_version()
    }

    fn has_users(&self) -> bool {
        self.status.auth_enabled()
    }

    fn raft_status(&self) -> impl Future<Output = Option<RaftStatus>> + Send {
        self.raft_status()
    }

    fn archive(&self) -> Option<doctor::Archive> {
        self.archiver.as_ref().map(Archiver::facts)
    }

    fn prefix_usages(&self) -> Vec<PrefixUsage> {
        self.prefix_counts.report(self.now_ms())
    }

    fn write_metrics(&self, out: &mut Text) {
        if let Some(log) = &self.audit_log {
            audit::write_metrics(log, out);
        }
    }

    fn begin_console_request(&self, route: ConsoleRoute, request: &mut Parts) -> Option<Record> {
        console::begin(self, route, request)
    }

    async fn identify_caller(
        &self,
        port: Port,
        route: Route,
        request: &Parts,
    ) -> Result<(Login, Identity), LoginError> {
        login::identify(self, port, route, request).await
    }

    async fn respond_as_keelson(&self, route: Route, request: &Parts, grant: Grant) -> HttpResponse {
        let shows_details = grant.hidden.is_none();
        match route {
            Route::Console(route) => console::respond(self, route, request, grant).await,
            _ if request.method != Method::GET => method_not_allowed(),
            Route::Insight => insight::json(&insight::Report::of(self, shows_details)),
            Route::Overview => console::state::respond(self, request, grant.hidden).await,
            Route::Report => insight::json(&insight::MemberReport::of(self).with_details(shows_details)),
            _ => not_found(),
        }
    }
}

/// The endpoints of one port. Cheap to clone.
pub struct HttpEndpoints<M = Node>(Arc<Inner<M>>);

impl<M> Clone for HttpEndpoints<M> {
    fn clone(&self) -> Self {
        HttpEndpoints(Arc::clone(&self.0))
    }
}

struct Inner<M> {
    port: Port,
    member: M,
    metrics: Arc<Metrics>,
    config: Config,
    request_checks: RequestChecks,
    /// Timeout for the read of a health check.
    read_timeout: Duration,
}

impl<M: MemberStatus> HttpEndpoints<M> {
    pub fn new(port: Port, member: M, metrics: Arc<Metrics>, config: &Config) -> Self {
        HttpEndpoints(Arc::new(Inner {
            port,
            member,
            metrics,
            config: config.clone(),
            request_checks: RequestChecks::new(config),
            read_timeout: config.request_timeout(),
        }))
    }

    /// Prepares a request before anything can refuse it. Returns its record, if the audit log has one for it.
    pub fn begin(&self, request: &mut Parts) -> Option<Record> {
        match Route::of(request.uri.path())? {
            Route::Console(route) if self.0.port == Port::Metrics && self.0.config.console => {
                self.0.member.begin_console_request(route, request)
            }
            _ => None,
        }
    }

    /// Whether the endpoint of this request reads its body, as a [`ReceivedValue`](crate::listen::ReceivedValue).
    pub fn takes_body(&self, request: &Parts) -> bool {
        self.0.port == Port::Metrics && self.0.config.console && console::takes_body(request)
    }

    pub async fn respond(&self, request: &Parts) -> HttpResponse {
        let endpoints = &*self.0;
        if endpoints.port != Port::Client {
            return endpoints.route(request).await;
        }
        // A name that is added to `--host-whitelist` for the console must not lock out probes and `etcdctl top`.
        let route = Route::of(request.uri.path());
        let is_monitoring = matches!(
            route,
            Some(Route::Health | Route::Checks | Route::Metrics | Route::Insight)
        );
        if !(is_monitoring && insight::host::is_known(request, &endpoints.config))
            && let Some(refusal) = endpoints.request_checks.refuse_host(request)
        {
            return refusal;
        }
        let mut response = match request.method {
            Method::OPTIONS => Response::default(),
            _ => endpoints.route(request).await,
        };
        // These have names of keys, which a web page can't get otherwise while the gateway is off.
        if !matches!(route, Some(Route::Insight | Route::Overview)) {
            self.allow_origin(request.headers.get(ORIGIN), response.headers_mut());
        }
        response
    }

    /// Returns a response if the request must not reach the gateway: because a check rejects it, or because
    /// it is the preflight request of a browser.
    pub fn refuse_gateway_request(&self, request: &Parts) -> Option<HttpResponse> {
        let Inner {
            request_checks,
            member,
            ..
        } = &*self.0;
        let preflight = || {
            let mut response = Response::default();
            self.allow_origin(request.headers.get(ORIGIN), response.headers_mut());
            (request.method == Method::OPTIONS).then_some(response)
        };
        request_checks
            .refuse_host(request)
            .or_else(|| request_checks.refuse_certificate(request, member.has_users()))
            .or_else(preflight)
            .or_else(|| request_checks.refuse_origin(request))
    }

    /// Adds the CORS headers that allow pages of this origin to read the response.
    pub fn allow_origin(&self, origin: Option<&HeaderValue>, response: &mut HeaderMap) {
        self.0.request_checks.allow_origin(origin, response);
    }
}

impl<M: MemberStatus> Inner<M> {
    async fn route(&self, request: &Parts) -> HttpResponse {
        let path = request.uri.path();
        let Some(route) = Route::of(path) else {
            return not_found();
        };
        let grant = match self.authorize(route, request).await {
            Ok(grant) => grant,
            Err(refusal) => return refusal,
        };
        match route {
            Route::Version if request.method == Method::GET => self.version(),
            Route::Version => method_not_allowed(),
            Route::Health => self.health(request).await,
            Route::Checks => match self.checks(path) {
                Some(checks) => self.run_checks(checks, request).await,
                None => not_found(),
            },
            Route::Metrics => self.scrape(&grant),
            Route::Debug => self.debug(request).await,
            Route::Insight | Route::Overview | Route::Report | Route::Console(_) => {
                self.member.respond_as_keelson(route, request, grant).await
            }
            // The router has their handlers, unless they are turned off.
            Route::Gateway | Route::Members => not_found(),
        }
    }

    /// Applies [`decide`] to a request. A password or a token is checked only if nothing else is missing.
    async fn authorize(&self, route: Route, request: &Parts) -> Result<Grant, HttpResponse> {
        let address = request.extensions.get::<ClientAddress>();
        let mut caller = Caller {
            port: self.port,
            distance: Distance::of(address.map(|address| address.0)),
            has_tls: request.extensions.get::<TlsClient>().is_some(),
            is_host_known: insight::host::is_known(request, &self.config),
            login: match self.member.has_users() {
                true => Login::Anonymous,
                false => Login::NoUsers,
            },
        };
        let mut identity = Identity::default();
        if let Decision::Refuse(Denial::NeedsLogin) | Decision::WithoutDetails(Denial::NeedsLogin) =
            decide(&self.config, route, caller)
        {
            match self.member.identify_caller(self.port, route, request).await {
                Ok(identified) => (caller.login, identity) = identified,
                // Monitoring continues with an outdated password.
                Err(_) if route == Route::Metrics => {}
                Err(error) => {
                    let status = error.status();
                    if let Some(record) = request.extensions.get::<Record>() {
                        record.end(&status);
                    }
                    return Err(refused(&status));
                }
            }
        }
        let hidden = match decide(&self.config, route, caller) {
            Decision::NotFound => return Err(not_found()),
            Decision::Refuse(denial) => return Err(login::denied(denial)),
            Decision::WithoutDetails(denial) => Some(denial),
            Decision::Serve => None,
        };
        Ok(Grant { hidden, identity })
    }

    fn version(&self) -> HttpResponse {
        #[derive(Serialize)]
        struct Versions {
            etcdserver: &'static str,
            etcdcluster: String,
            storage: String,
        }
        let or = |version: Option<String>, otherwise: &str| version.unwrap_or_else(|| otherwise.into());
        let versions = Versions {
            etcdserver: VERSION,
            etcdcluster: or(self.member.cluster_version(), "not_decided"),
            storage: or(self.member.storage_version(), "unknown"),
        };
        let body = serde_json::to_vec(&versions).expect("three texts are JSON");
        typed(StatusCode::OK, "application/json", body)
    }

    fn scrape(&self, grant: &Grant) -> HttpResponse {
        let usages = match grant.hidden {
            None => self.member.prefix_usages(),
            Some(_) => Vec::new(),
        };
        self.metrics.scrapes_in_flight.add(1);
        let body = self.metrics.encode_with(|text| {
            insight::metrics::write(&usages, text);
            if let Some(archive) = self.member.archive() {
                archiver::write_metrics(&archive, text);
            }
            self.member.write_metrics(text);
        });
        self.metrics.scrapes_in_flight.add(-1);
        self.metrics.scrapes.with(&["200"]).inc();
        typed(StatusCode::OK, metrics::CONTENT_TYPE, body)
    }
}

/// 404 with the text of Go's HTTP server.
pub fn not_found() -> HttpResponse {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

pub(crate) fn method_not_allowed() -> HttpResponse {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

#[cfg(test)]
pub(crate) mod tests;
