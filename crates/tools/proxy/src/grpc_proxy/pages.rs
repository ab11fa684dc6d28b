//! Responses to HTTP requests that are not gRPC calls: metrics of the cluster and of the proxy, health checks
//! and profiles.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::srv::Target;
use client::{Client, Error};
use connections::{HalfClose, half_closed};
use http::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use serde::Serialize;
use tokio::time::timeout;
use tonic::Code;
use tonic::body::Body;
use tracing::warn;

use super::ListenerKind;
use super::cache::Cache;
use super::call_metrics::Calls;
use super::watch::Sources;

/// The timeouts for the read and for the watch in health checks.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for the metrics of a member.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

/// Metrics are requested by HTTP/1, because members without TLS accept only gRPC calls by HTTP/2.
pub const HTTP1: tls::Alpn = &[b"http/1.1"];

const METRICS_TYPE: &str = "text/plain; version=0.0.4";
const PLAIN: &str = "text/plain; charset=utf-8";

pub struct Pages {
    pub client: Client,
    /// A client for the proxy itself, if its address is configured.
    pub own: Option<Client>,
    pub tls: Option<tls::Client>,
    pub profiles: bool,
    pub health: HealthCounts,
    pub calls: Calls,
    pub cache: Arc<Cache>,
    pub sources: Arc<Sources>,
}

/// The number of successful and failed health checks.
#[derive(Default)]
pub struct HealthCounts {
    success: AtomicU64,
    failures: AtomicU64,
}

#[derive(Serialize)]
struct Health {
    health: &'static str,
    reason: String,
}

impl Pages {
    pub async fn handle(&self, request: Parts, listener_kind: ListenerKind) -> Response<Body> {
        let path = request.uri.path();
        let profile = path
            .strip_prefix("/debug/pprof/")
            .filter(|_| self.profiles && listener_kind == ListenerKind::All);
        if let Some(name) = profile {
            let query = request.uri.query().unwrap_or_default();
            return tokio::select! {
                page = diagnostics::page(name, query) => page.map(|body| Body::new(Full::new(body))),
                // A profile takes as long as the request says, and the next one has to wait for it. Therefore
                // it ends when the client disconnects.
                () = half_closed(request.extensions.get::<HalfClose>()) => not_found(),
            };
        }
        match path {
            "/metrics" => self.cluster_metrics().await,
            "/proxy/metrics" => page(StatusCode::OK, METRICS_TYPE, self.metrics()),
            "/health" | "/proxy/health" if request.method != Method::GET => method_not_allowed(),
            "/health" => self.show(read(&self.client).await),
            "/proxy/health" => self.show(self.own_health().await),
            _ => not_found(),
        }
    }

    fn show(&self, health: Result<(), String>) -> Response<Body> {
        let counts = &self.health;
        let counter = match &health {
            Ok(()) => &counts.success,
            Err(_) => &counts.failures,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        health_page(health)
    }

    async fn own_health(&self) -> Result<(), String> {
        let own = self.own.as_ref().ok_or("no connection to proxy")?;
        read(own).await?;
        let create = WatchCreateRequest {
            key: Bytes::from_static(b"a"),
            ..WatchCreateRequest::default()
        };
        match timeout(WATCH_TIMEOUT, own.watch(create)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(format!("WATCH ERROR:{error}")),
            Err(_) => Err("WATCH TIMEOUT".into()),
        }
    }

    /// The proxy's own metrics. etcd's proxy also shows the names of its servers' metrics, all of them zero.
    fn metrics(&self) -> String {
        let mut text = String::new();
        for (name, kind, help, value) in self.numbers() {
            write_number(&mut text, &format!("etcd_{name}"), kind, help, value as f64);
        }
        self.calls.write(&mut text);
        for (metric, value) in diagnostics::process::values() {
            write_number(&mut text, metric.name, metric.kind, metric.help, value);
        }
        text
    }

    fn numbers(&self) -> [(&'static str, &'static str, &'static str, u64); 7] {
        let counts = self.cache.counts();
        [
            (
                "grpc_proxy_cache_hits_total",
                "gauge",
                "Total number of cache hits",
                counts.hits,
            ),
            (
                "grpc_proxy_cache_keys_total",
                "gauge",
                "Total number of keys/ranges cached",
                counts.keys as u64,
            ),
            (
                "grpc_proxy_cache_misses_total",
                "gauge",
                "Total number of cache misses",
                counts.misses,
            ),
            (
                "grpc_proxy_events_coalescing_total",
                "counter",
                "Total number of events coalescing",
                self.sources.events.load(Ordering::Relaxed),
            ),
            (
                "grpc_proxy_watchers_coalescing_total",
                "gauge",
                "Total number of current watchers coalescing",
                self.sources.coalescing() as u64,
            ),
            (
                "server_health_failures",
                "counter",
                "The total number of failed health checks",
                self.health.failures.load(Ordering::Relaxed),
            ),
            (
                "server_health_success",
                "counter",
                "The total number of successful health checks",
                self.health.success.load(Ordering::Relaxed),
            ),
        ]
    }

    async fn cluster_metrics(&self) -> Response<Body> {
        match timeout(SCRAPE_TIMEOUT, self.scrape()).await.ok().flatten() {
            Some(text) => page(StatusCode::OK, METRICS_TYPE, without_prefixes(&text)),
            None => page(
                StatusCode::INTERNAL_SERVER_ERROR,
                PLAIN,
                "Internal server error\n".into(),
            ),
        }
    }

    /// Reads the metrics of the first endpoint.
    async fn scrape(&self) -> Option<String> {
        let endpoint = self.client.endpoints().into_iter().next()?;
        let mut target = Target::parse(&endpoint)?;
        target.is_secure |= !endpoint.contains("://") && self.tls.is_some();
        let client = if target.is_secure {
            Some(self.tls.clone()?)
        } else {
            None
        };
        let server = probe::Server {
            tls: client.map(|client| probe::Tls {
                client,
                server_name: target.host.clone(),
            }),
            host: target.host,
            port: target.port,
            connect_timeout: SCRAPE_TIMEOUT,
        };
        Some(server.get("/metrics", None).await.ok()?.into_body())
    }
}

/// Removes the metrics by prefix. The member shows these parts of keys to the proxy, which has a certificate, but not
/// to everybody who can reach the proxy's port for metrics.
fn without_prefixes(metrics: &str) -> String {
    let lines = metrics.split_inclusive('\n');
    lines
        .filter(|line| !line.starts_with("keelson_prefix_"))
        .collect()
}

/// Checks that the cluster responds to a read. If the permission is denied, that is a response as well.
async fn read(client: &Client) -> Result<(), String> {
    let range = RangeRequest {
        key: Bytes::from_static(b"a"),
        ..RangeRequest::default()
    };
    match client.with_timeout(READ_TIMEOUT).range(range).await {
        Ok(_) => Ok(()),
        Err(Error::Server {
            code: Code::PermissionDenied,
            ..
        }) => Ok(()),
        Err(error) => Err(format!("GET ERROR:{error}")),
    }
}

fn health_page(health: Result<(), String>) -> Response<Body> {
    let text = |health, reason| {
        // This type can be written as JSON.
        serde_json::to_string(&Health { health, reason }).unwrap_or_default()
    };
    match health {
        Ok(()) => page(StatusCode::OK, PLAIN, text("true", String::new())),
        Err(reason) => {
            warn!(reason, "serving /health false");
            let text = format!("{}\n", text("false", reason));
            page(StatusCode::SERVICE_UNAVAILABLE, PLAIN, text)
        }
    }
}

fn not_found() -> Response<Body> {
    page(StatusCode::NOT_FOUND, PLAIN, "404 page not found\n".into())
}

fn method_not_allowed() -> Response<Body> {
    let mut page = page(
        StatusCode::METHOD_NOT_ALLOWED,
        PLAIN,
        "Method Not Allowed\n".into(),
    );
    page.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    page
}

fn write_number(text: &mut String, name: &str, kind: &str, help: &str, value: f64) {
    // Writing to a string can't fail.
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
}

fn page(code: StatusCode, kind: &'static str, text: String) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(text))));
    *response.status_mut() = code;
    let kind = HeaderValue::from_static(kind);
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}
