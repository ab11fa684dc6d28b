//! Process metrics from the kernel's statistics. They are read from `/proc/self` on each scrape.

use std::fs;

use rustix::process::{Resource, getrlimit};

/// A metric about this process, with the name that Prometheus' client libraries use.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    pub name: &'static str,
    /// `counter` or `gauge`.
    pub kind: &'static str,
    pub help: &'static str,
}

/// Name, kind and help text of each metric.
const METRICS: [(&str, &str, &str); 11] = [
    ("os_fd_limit", "gauge", "The most files this process may have open."),
    ("os_fd_used", "gauge", "Files this process has open."),
    ("process_cpu_seconds_total", "counter", "CPU time in user and system mode."),
    ("process_max_fds", "gauge", "The most files this process may have open."),
    (
        "process_network_receive_bytes_total",
        "counter",
        "Bytes received by this process's network interfaces.",
    ),
    ("process_network_transmit_bytes_total", "counter", "Bytes sent by this process's network interfaces."),
    ("process_open_fds", "gauge", "Files this process has open."),
    ("process_resident_memory_bytes", "gauge", "Memory that is in RAM."),
    ("process_start_time_seconds", "gauge", "Start of this process, in Unix time."),
    ("process_virtual_memory_bytes", "gauge", "Address space in use."),
    ("process_virtual_memory_max_bytes", "gauge", "The most address space there may be."),
];

pub fn metrics() -> impl Iterator<Item = Metric> {
    METRICS.into_iter().map(|(name, kind, help)| Metric { name, kind, help })
}

/// The current values. Metrics that can't be read are left out.
pub fn values() -> Vec<(Metric, f64)> {
    let stat = Stat::read();
    let network = network_bytes();
    let open = open_files().map(|count| count as f64);
    let value = |metric: Metric| {
        let value = match metric.name {
            "os_fd_used" | "process_open_fds" => open?,
            "os_fd_limit" | "process_max_fds" => limit(Resource::Nofile),
            "process_virtual_memory_max_bytes" => limit(Resource::As),
            "process_cpu_seconds_total" => stat?.cpu_secs,
            "process_resident_memory_bytes" => stat?.resident_bytes,
            "process_virtual_memory_bytes" => stat?.virtual_bytes,
            "process_start_time_seconds" => stat?.start_secs,
            "process_network_receive_bytes_total" => network?.0,
            "process_network_transmit_bytes_total" => network?.1,
            _ => return None,
        };
        Some((metric, value))
    };
    metrics().filter_map(value).collect()
}

/// Returns the resident set size of this process in bytes.
pub fn resident_bytes() -> Option<u64> {
    Some(Stat::read()?.resident_bytes as u64)
}

/// Returns the number of files that this process has open, and the limit on that number.
pub fn open_files_and_limit() -> (Option<u64>, Option<u64>) {
    (open_files(), getrlimit(Resource::Nofile).current)
}

/// Returns the number of open file descriptors, including the one used here to list `/proc/self/fd`.
fn open_files() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

/// Returns a resource limit. No limit is reported as `u64::MAX`, as in Prometheus' client libraries.
fn limit(resource: Resource) -> f64 {
    getrlimit(resource).current.unwrap_or(u64::MAX) as f64
}

/// Values from `/proc/self/stat`.
#[derive(Clone, Copy)]
struct Stat {
    cpu_secs: f64,
    virtual_bytes: f64,
    resident_bytes: f64,
    start_secs: f64,
}

impl Stat {
    fn read() -> Option<Self> {
        let boot_secs = fs::read_to_string("/proc/stat").ok()?;
        let boot_secs =
            boot_secs.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()?;
        let ticks = rustix::param::clock_ticks_per_second() as f64;
        let page = rustix::param::page_size() as f64;
        Stat::parse(&fs::read_to_string("/proc/self/stat").ok()?, ticks, page, boot_secs)
    }

    fn parse(stat: &str, ticks: f64, page: f64, boot_secs: f64) -> Option<Self> {
        // The name of the binary may contain spaces and parentheses. The other fields follow the last
        // parenthesis.
        let (_, rest) = stat.rsplit_once(')')?;
        let fields: Vec<f64> =
            rest.split_whitespace().skip(1).map_while(|field| field.parse().ok()).collect();
        // `number` is the field's number in proc(5), which counts from 1. `fields` starts at field 4.
        let field = |number: usize| fields.get(number - 4).copied();
        Some(Stat {
            cpu_secs: (field(14)? + field(15)?) / ticks,
            start_secs: boot_secs + field(22)? / ticks,
            virtual_bytes: field(23)?,
            resident_bytes: field(24)? * page,
        })
    }
}

/// Bytes received and sent by all network interfaces except the loopback.
fn network_bytes() -> Option<(f64, f64)> {
    let table = fs::read_to_string("/proc/self/net/dev").ok()?;
    Some(sum_interfaces(&table))
}

fn sum_interfaces(table: &str) -> (f64, f64) {
    let mut sums = (0.0, 0.0);
    for line in table.lines() {
        let Some((name, columns)) = line.split_once(':') else {
            continue;
        };
        let columns: Vec<f64> = columns.split_whitespace().map_while(|column| column.parse().ok()).collect();
        if let (true, Some(received), Some(sent)) = (name.trim() != "lo", columns.first(), columns.get(8)) {
            sums.0 += received;
            sums.1 += sent;
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_stat_allows_parentheses_in_the_name() {
        let stat = "7 (a (b) c) S 1 7 7 0 -1 4194304 100 0 0 0 250 50 0 0 20 0 9 0 1000 8192 2 0 0";
        let stat = Stat::parse(stat, 100.0, 4096.0, 1e9).unwrap();
        assert_eq!((stat.cpu_secs, stat.start_secs), (3.0, 1e9 + 10.0));
        assert_eq!((stat.virtual_bytes, stat.resident_bytes), (8192.0, 8192.0));
        assert!(Stat::parse("7 (x) S 1", 100.0, 4096.0, 0.0).is_none());
    }

    #[test]
    fn network_bytes_exclude_the_loopback() {
        let table = "Inter-| Receive | Transmit\n face |bytes packets\n    lo: 5 0 0 0 0 0 0 0 5 0\n\
                     eth0: 10 0 0 0 0 0 0 0 20 0\n eth1: 1 0 0 0 0 0 0 0 2 0\n";
        assert_eq!(sum_interfaces(table), (11.0, 22.0));
    }

    #[test]
    fn process_metrics_can_all_be_read() {
        let measured: Vec<_> = values().into_iter().map(|(metric, _)| metric.name).collect();
        assert_eq!(measured, METRICS.map(|(name, _, _)| name));
    }
}
