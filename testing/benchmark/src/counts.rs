//! Counts of what the servers do during a load. Unlike CPU time, they hardly depend on the machine.
//!
//! | count | source |
//! |---|---|
//! | sleeps | voluntary context switches of the servers' threads, except those that end during the load |
//! | segments | TCP segments with data, SYN or FIN, without retransmissions (`TCPOrigDataSent`) |
//! | connections | TCP connections that were opened (`ActiveOpens`) |
//! | log syncs, store syncs | the servers' metrics |
//!
//! The kernel counts segments and connections for the whole network namespace, which includes this client.
//! All counters run anyway, so reading them before and after a load does not change its CPU time.

use std::collections::BTreeMap;
use std::fs;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::Failure;
use crate::process::ServerProcess;

const LOG_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";
const STORE_SYNCS: &str = "etcd_disk_backend_commit_duration_seconds_count";

/// Each count with its name.
pub(crate) type Counts = Vec<(&'static str, u64)>;

/// The counters at the start of a load.
pub(crate) struct Counting<'a> {
    servers: &'a [ServerProcess],
    metrics_urls: &'a [String],
    syncs: Syncs,
    kernel: KernelCounters,
}

impl<'a> Counting<'a> {
    /// The metrics are read first here and last in `finish`, so that their requests are not counted.
    pub(crate) async fn start(
        servers: &'a [ServerProcess],
        metrics_urls: &'a [String],
    ) -> Result<Self, Failure> {
        Ok(Counting {
            servers,
            metrics_urls,
            syncs: Syncs::read(metrics_urls).await?,
            kernel: KernelCounters::read(servers)?,
        })
    }

    /// The counts since the start.
    pub(crate) async fn finish(self) -> Result<Counts, Failure> {
        let kernel = KernelCounters::read(self.servers)?;
        let syncs = Syncs::read(self.metrics_urls).await?;
        let new_sleeps = |(thread, sleeps): (&u32, &u64)| {
            sleeps.saturating_sub(self.kernel.sleeps.get(thread).copied().unwrap_or(0))
        };
        let mut counts = vec![
            ("sleeps", kernel.sleeps.iter().map(new_sleeps).sum()),
            ("segments", kernel.segments - self.kernel.segments),
            ("connections", kernel.connections - self.kernel.connections),
        ];
        if !self.metrics_urls.is_empty() {
            counts.push(("log syncs", syncs.log.saturating_sub(self.syncs.log)));
            counts.push(("store syncs", syncs.store.saturating_sub(self.syncs.store)));
        }
        Ok(counts)
    }
}

struct KernelCounters {
    /// By thread ID.
    sleeps: BTreeMap<u32, u64>,
    segments: u64,
    connections: u64,
}

impl KernelCounters {
    fn read(servers: &[ServerProcess]) -> Result<Self, Failure> {
        if servers.is_empty() {
            return Err("--counts needs servers that run on this machine".into());
        }
        let mut sleeps = BTreeMap::new();
        for server in servers {
            let ended = || format!("process {} is not running", server.pid());
            sleeps.extend(server.sleeps().ok_or_else(ended)?);
        }
        let read = |file: &str, name: &str| -> Result<u64, Failure> {
            let table = fs::read_to_string(file)?;
            Ok(network_counter(&table, name).ok_or_else(|| format!("{file} has no {name}"))?)
        };
        Ok(KernelCounters {
            sleeps,
            segments: read("/proc/net/netstat", "TCPOrigDataSent")?,
            connections: read("/proc/net/snmp", "ActiveOpens")?,
        })
    }
}

/// A counter of /proc/net/netstat or /proc/net/snmp, in which a line of values follows each line of names.
fn network_counter(table: &str, name: &str) -> Option<u64> {
    let (_, value) = (table.lines().zip(table.lines().skip(1)))
        .flat_map(|(names, values)| names.split(' ').zip(values.split(' ')))
        .find(|(column, _)| *column == name)?;
    value.parse().ok()
}

/// The syncs of all servers.
#[derive(Default)]
struct Syncs {
    log: u64,
    store: u64,
}

impl Syncs {
    async fn read(metrics_urls: &[String]) -> Result<Self, Failure> {
        let mut syncs = Syncs::default();
        for url in metrics_urls {
            let failed = |error| format!("cannot read the metrics of {url}: {error}");
            let page = metrics_page(url).await.map_err(failed)?;
            let read = |name| metric(&page, name).ok_or_else(|| format!("{url} has no metric {name}"));
            syncs.log += read(LOG_SYNCS)?;
            syncs.store += read(STORE_SYNCS)?;
        }
        Ok(syncs)
    }
}

/// The response to `GET /metrics`. With HTTP/1.0 it has no chunks, and ends with the connection.
async fn metrics_page(url: &str) -> Result<String, Failure> {
    let (host, port) = (url.trim_end_matches('/').strip_prefix("http://"))
        .and_then(dialer::split_host_port)
        .ok_or("the URL is not http://HOST:PORT")?;
    let mut socket = dialer::connect(host, port).await?;
    socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    let mut page = String::new();
    socket.read_to_string(&mut page).await?;
    Ok(page)
}

/// The value of a metric without labels. Go writes large counts with an exponent.
fn metric(page: &str, name: &str) -> Option<u64> {
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    value.parse::<f64>().ok().map(|count| count as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_counters_are_found_by_name() {
        let table = "Ip: Forwarding\nIp: 2\nTcp: MaxConn ActiveOpens\nTcp: -1 17\n";
        assert_eq!(network_counter(table, "ActiveOpens"), Some(17));
        assert_eq!(network_counter(table, "Opens"), None);
    }

    #[test]
    fn metrics_are_found_by_their_whole_name() {
        let page = "# TYPE syncs counter\nsyncs_failed 1\nsyncs 1.234567e+06\n";
        assert_eq!(metric(page, "syncs"), Some(1_234_567));
        assert_eq!(metric(page, "sync"), None);
    }
}
