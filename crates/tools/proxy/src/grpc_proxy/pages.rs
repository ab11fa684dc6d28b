//! Responses to HTTP requests that are not gRPC calls: metrics of the cluster and of the proxy, health checks
//! and profiles.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use client::srv::Target;
use client::{Client, Error};
use connections::response::{HttpResponse, PLAIN, method_not_allowed, not_found, typed};
use connections::{HalfClose, Port, half_closed};
use http::request::Parts;
use http::{Method, StatusCode};
use metrics::Text;
use metrics::grpc::Grpc;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use serde::Serialize;
use tokio::time::timeout;
use tonic::Code;
use tracing::warn;

use super::cache::Cache;
use super::watch::Watches;

/// The timeouts for the read and for the watch in health checks.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for fetching a member's metrics. Each endpoint gets an equal part of it.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

/// Metrics are requested over HTTP/1, because a member without TLS accepts only gRPC calls over HTTP/2.
pub(crate) const HTTP1: tls::Alpn = &[b"http/1.1"];

const METRICS_TYPE: &str = "text/plain; version=0.0.4";

pub(crate) struct Pages {
    pub client: Client,
    /// A client that connects to this proxy itself, for `/proxy/health`. Set if the proxy has an advertised
    /// address.
    pub own: Option<Client>,
    pub tls: Option<tls::Client>,
    pub profiles: bool,
    pub health: HealthCounts,
    pub calls: Grpc,
    pub cache: Arc<Cache>,
    pub watches: Arc<Watches>,
}

#[derive(Default)]
pub(crate) struct HealthCounts {
    success: AtomicU64,
    failures: AtomicU64,
}

#[derive(Serialize)]
struct Health {
    health: &'static str,
    reason: String,
}

impl Pages {
    pub(crate) async fn handle(&self, request: Parts, port: Port) -> HttpResponse {
        let path = request.uri.path();
        let profile = path.strip_prefix("/debug/pprof/").filter(|_| self.profiles && port == Port::Client);
        if let Some(name) = profile {
            let query = request.uri.query().unwrap_or_default();
            return tokio::select! {
                page = diagnostics::page(name, query) => page,
                // Stop profiling when the client disconnects. Otherwise the profile would run for the
                // requested time, and block the next profile request.
                () = half_closed(request.extensions.get::<HalfClose>()) => not_found(),
            };
        }
        match path {
            "/metrics" => self.cluster_metrics().await,
            "/proxy/metrics" => typed(StatusCode::OK, METRICS_TYPE, self.metrics()),
            "/health" | "/proxy/health" if request.method != Method::GET => method_not_allowed(),
            "/health" => self.show(read(&self.client).await),
            "/proxy/health" => self.show(self.own_health().await),
            _ => not_found(),
        }
    }

    fn show(&self, health: Result<(), String>) -> HttpResponse {
        let counter = if health.is_ok() { &self.health.success } else { &self.health.failures };
        counter.fetch_add(1, Relaxed);
        health_page(health)
    }

    async fn own_health(&self) -> Result<(), String> {
        let own = self.own.as_ref().ok_or("no connection to proxy")?;
        read(own).await?;
        let create = WatchCreateRequest { key: Bytes::from_static(b"a"), ..WatchCreateRequest::default() };
        match timeout(WATCH_TIMEOUT, own.watch(create)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(format!("WATCH ERROR:{error}")),
            Err(_) => Err("WATCH TIMEOUT".into()),
        }
    }

    /// Renders the proxy's own metrics. Server metrics are omitted: etcd's proxy lists them, but they are all
    /// zero.
    fn metrics(&self) -> String {
        let counts = self.cache.counts();
        let (saved_responses, saved_watchers) = self.watches.savings();
        let numbers = [
            ("etcd_grpc_proxy_cache_hits_total", "gauge", "Total number of cache hits", counts.hits),
            (
                "etcd_grpc_proxy_cache_keys_total",
                "gauge",
                "Total number of keys/ranges cached",
                counts.keys as u64,
            ),
            ("etcd_grpc_proxy_cache_misses_total", "gauge", "Total number of cache misses", counts.misses),
            (
                "etcd_grpc_proxy_events_coalescing_total",
                "counter",
                "Total number of events coalescing",
                saved_responses,
            ),
            (
                "etcd_grpc_proxy_watchers_coalescing_total",
                "gauge",
                "Total number of current watchers coalescing",
                saved_watchers as u64,
            ),
            (
                "etcd_server_health_failures",
                "counter",
                "The total number of failed health checks",
                self.health.failures.load(Relaxed),
            ),
            (
                "etcd_server_health_success",
                "counter",
                "The total number of successful health checks",
                self.health.success.load(Relaxed),
            ),
        ];
        let mut text = Text::default();
        for (name, kind, help, value) in numbers {
            text.family(name, kind, help);
            text.sample(value as f64);
        }
        self.calls.write_for_proxy(&mut text);
        text.add_process();
        text.finish()
    }

    /// The metrics of the first endpoint that responds. The order is fixed, so that counters do not jump
    /// between members.
    async fn cluster_metrics(&self) -> HttpResponse {
        let endpoints = self.client.endpoints();
        for endpoint in &endpoints {
            let share = SCRAPE_TIMEOUT / endpoints.len() as u32;
            if let Ok(Some(text)) = timeout(share, self.scrape(endpoint)).await {
                return typed(StatusCode::OK, METRICS_TYPE, without_prefixes(&text));
            }
        }
        typed(StatusCode::INTERNAL_SERVER_ERROR, PLAIN, "Internal server error\n")
    }

    async fn scrape(&self, endpoint: &str) -> Option<String> {
        let mut target = Target::parse(endpoint)?;
        target.is_secure |= !endpoint.contains("://") && self.tls.is_some();
        let client = if target.is_secure { Some(self.tls.clone()?) } else { None };
        let server = http_probe::Server {
            tls: client.map(|client| http_probe::Tls { client, server_name: target.host.clone() }),
            host: target.host,
            port: target.port,
            connect_timeout: SCRAPE_TIMEOUT,
        };
        Some(server.get("/metrics", None).await.ok()?.into_body())
    }
}

/// Removes the `keelson_prefix_*` metrics, which reveal key prefixes. The member serves them because the
/// proxy has a certificate, but they are not meant for everyone who can reach the proxy's metrics port.
fn without_prefixes(metrics: &str) -> String {
    metrics.split_inclusive('\n').filter(|line| !line.starts_with("keelson_prefix_")).collect()
}

/// Checks that the cluster responds to a read. "Permission denied" also counts as healthy.
async fn read(client: &Client) -> Result<(), String> {
    let range = RangeRequest { key: Bytes::from_static(b"a"), ..RangeRequest::default() };
    match client.with_timeout(READ_TIMEOUT).range(range).await {
        Ok(_) => Ok(()),
        Err(Error::Server { code: Code::PermissionDenied, .. }) => Ok(()),
        Err(error) => Err(format!("GET ERROR:{error}")),
    }
}

fn health_page(health: Result<(), String>) -> HttpResponse {
    let text = |health, reason| {
        // Serializing `Health` can't fail.
        serde_json::to_string(&Health { health, reason }).unwrap_or_default()
    };
    match health {
        Ok(()) => typed(StatusCode::OK, PLAIN, text("true", String::new())),
        Err(reason) => {
            warn!(reason, "serving /health false");
            let text = format!("{}\n", text("false", reason));
            typed(StatusCode::SERVICE_UNAVAILABLE, PLAIN, text)
        }
    }
}
