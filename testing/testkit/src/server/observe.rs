//! Reads a server's log, health, metrics and process state.

use std::fs;
use std::net::SocketAddr;

use serde_json::Value;

use super::Server;
use crate::metrics::Scrape;
use crate::{ensure, eventually, http, text};

impl Server {
    pub fn has_logged(&self, text: &str) -> bool {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&log).contains(text)
    }

    pub fn log_lines(&self) -> Vec<String> {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().map(str::to_owned).collect()
    }

    /// The last lines of the log, for error messages.
    pub fn log_end(&self) -> String {
        let lines = self.log_lines();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }

    /// Waits for a line of the log that contains all of these parts, and returns the first such line.
    pub async fn wait_for_log(&self, parts: &[&str]) -> Result<String, String> {
        eventually(&format!("{} logs {parts:?}", self.name()), async || {
            let mut lines = self.log_lines().into_iter();
            lines.find(|line| parts.iter().all(|part| line.contains(part))).ok_or_else(|| self.log_end())
        })
        .await
    }

    /// Like [`Server::wait_for_log`], but returns the fields of the line.
    pub async fn wait_for_log_fields(&self, parts: &[&str]) -> Result<Value, String> {
        serde_json::from_str(&self.wait_for_log(parts).await?).map_err(text)
    }

    /// Waits for a line of the log whose field `msg` is exactly `message`, and returns all such lines.
    pub async fn logged(&self, message: &str) -> Result<Vec<Value>, String> {
        eventually(&format!("{} logs {message:?}", self.name()), async || {
            let lines = self.log_lines().into_iter().filter(|line| line.contains(message));
            let lines = lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok());
            let found = Vec::from_iter(lines.filter(|line| line["msg"] == message));
            if found.is_empty() { Err(self.log_end()) } else { Ok(found) }
        })
        .await
    }

    /// The address for metrics and health checks.
    pub fn metrics_address(&self) -> SocketAddr {
        self.ports.at(self.ports.metrics)
    }

    /// The body of a page on the metrics port, whatever its HTTP status is.
    pub async fn page(&self, path: &str) -> Result<String, String> {
        let response = http::request(self.metrics_address(), "GET", path, "").await;
        Ok(response.map_err(text)?.text())
    }

    /// Waits until `/health` contains all of these parts.
    pub async fn wait_for_health(&self, parts: &[&str]) -> Result<(), String> {
        eventually(&format!("the health of {} has {parts:?}", self.name()), async || {
            let health = self.page("/health").await?;
            ensure(parts.iter().all(|part| health.contains(part)), &health)
        })
        .await
    }

    /// The value of a metric without labels.
    pub async fn metric(&self, name: &str) -> Result<f64, String> {
        let scrape = Scrape::of(self).await?;
        let value = scrape.of_family(name).next().map(|sample| sample.value);
        value.ok_or_else(|| format!("{} has no metric {name}", self.name()))
    }

    /// The number of snapshots that the member has received since it was started.
    pub async fn snapshots_received(&self) -> Result<u64, String> {
        let scrape = Scrape::of(self).await?;
        Ok(scrape.of_family("etcd_network_snapshot_receive_success").map(|sample| sample.value as u64).sum())
    }

    /// Reads the member's ID from its metrics, which need no login and no certificate.
    pub(super) async fn read_id(&self) -> Option<u64> {
        let metrics = self.page("/metrics").await.ok()?;
        let (_, rest) = metrics.split_once("\netcd_server_id{server_id=\"")?;
        u64::from_str_radix(rest.split_once('"')?.0, 16).ok()
    }

    /// The number of the process's open files (`fd`) or threads (`task`).
    pub fn count(&self, what: &str) -> Result<usize, String> {
        let pid = self.pid().ok_or("the server is not running")?;
        Ok(fs::read_dir(format!("/proc/{pid}/{what}")).map_err(text)?.count())
    }
}
