//! Measures a cluster under what the API servers of a Kubernetes of one size would send.
//!
//! After the objects are written, the load of module `mix` runs in cycles of five minutes, as in Kubernetes.
//! In each cycle, the history before the previous cycle is compacted, and each API server lists everything
//! once, to check its cache. The first cycle only warms up.
//!
//! The load is an open loop: requests are sent on a schedule, and their latency counts from the time at which
//! they were due. Its lists are harder than those of a real API server, which decodes the objects of each
//! page before it requests the next.

mod api_server;
mod mix;
mod objects;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{sleep, sleep_until};

use crate::process::{self, CpuReading, ServerProcess};
use crate::report::percentile;
use crate::{Failure, Target};
use api_server::ApiServer;
use objects::{Objects, Writes};

const MEMORY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(crate) struct Plan {
    /// Nodes, rounded up to a multiple of 50. Each takes up to 0.5 MB on the disks of three members.
    #[arg(long, default_value_t = 1_250, value_parser = clap::value_parser!(u32).range(1..))]
    nodes: u32,
    /// Seconds between two compactions, and between two lists of an API server.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    cycle_seconds: u32,
    /// Cycles that are measured, after one that warms up.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    cycles: u32,
    /// Lists with RangeStream, which needs etcd 3.7, instead of in pages.
    #[arg(long)]
    range_stream: bool,
    /// Writes the latencies of each second to this CSV file.
    #[arg(long)]
    timeline: Option<PathBuf>,
}

impl Plan {
    fn whole_nodes(&self) -> u64 {
        u64::from(self.nodes).next_multiple_of(mix::GROUP_NODES)
    }

    fn cycle(&self) -> Duration {
        Duration::from_secs(self.cycle_seconds.into())
    }
}

/// Figures with their names.
type Figures = Vec<(&'static str, f64)>;

/// Prints a line for each figure.
pub(crate) async fn run(target: &Target, plan: Plan) -> Result<(), Failure> {
    // The API servers' caches have their own thread, so that decoding a list does not delay the writes.
    let caches = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let figures = measure(target, &plan, caches.handle()).await;
    caches.shutdown_background();

    for (name, value) in figures? {
        println!("{name}: {value:.1}");
    }
    Ok(())
}

async fn measure(target: &Target, plan: &Plan, caches: &Handle) -> Result<Figures, Failure> {
    let objects = Arc::new(Objects::connect(target).await?);
    objects.grow(plan.whole_nodes()).await?;
    let revision = objects.revision().await?;
    let mut api_servers = Vec::new();
    for endpoint in &target.endpoints {
        api_servers.push(ApiServer::start(caches, &target.tls, endpoint, revision).await?);
    }

    let start = Instant::now() + plan.cycle();
    let length = plan.cycle() * plan.cycles;
    let (stop, stopped) = oneshot::channel::<()>();
    let usage = async {
        let _stop_load_at_the_end = stop;
        sleep_until(start.into()).await;
        Ok(usage_until(start + length, &target.servers()).await)
    };
    let (writes, slowest_list, usage) = tokio::try_join!(
        objects.send_load(start, stopped),
        compact_and_list(plan, &objects, &api_servers, revision),
        usage,
    )?;
    for api_server in &mut api_servers {
        api_server.catch_up(&objects).await?;
    }

    if writes.is_empty() {
        return Err("no write was due".into());
    }
    if let Some(path) = &plan.timeline {
        std::fs::write(path, timeline(start, &writes))?;
    }

    let mut latencies: Vec<_> = writes.iter().map(|(_, latency)| *latency).collect();
    latencies.sort_unstable();
    let mut figures = vec![
        ("writes per second", latencies.len() as f64 / length.as_secs_f64()),
        ("p50 of writes, ms", millis(percentile(&latencies, 50.0))),
        ("p99 of writes, ms", millis(percentile(&latencies, 99.0))),
        ("slowest write, ms", millis(percentile(&latencies, 100.0))),
        ("slowest list of everything, ms", millis(slowest_list)),
    ];
    figures.extend(usage);
    Ok(figures)
}

/// Spreads the compaction and the lists evenly over each cycle. Returns the time of the slowest list after
/// the first cycle.
async fn compact_and_list(
    plan: &Plan,
    objects: &Objects,
    api_servers: &[ApiServer],
    mut revision: i64,
) -> Result<Duration, Failure> {
    let gap = plan.cycle() / (api_servers.len() as u32 + 1);
    let mut turns = tokio::time::interval_at((Instant::now() + gap / 2).into(), gap);
    let mut slowest = Duration::ZERO;

    for cycle in 0..=plan.cycles {
        for api_server in api_servers {
            turns.tick().await;
            let began = Instant::now();
            api_server.list_all(plan.range_stream).await?;
            if cycle > 0 {
                slowest = slowest.max(began.elapsed());
            }
        }

        // The compaction comes last, so that the first measured one has nearly a whole cycle to remove.
        turns.tick().await;
        objects.compact(revision).await?;
        revision = objects.revision().await?;
    }
    Ok(slowest)
}

/// Measures the CPU time and memory of the servers, summed over all of them.
async fn usage_until(end: Instant, servers: &[ServerProcess]) -> Figures {
    let generator = [ServerProcess::new(std::process::id())];
    let generator_before = CpuReading::of(&generator);
    let servers_before = CpuReading::of(servers);

    let mut resident = Vec::new();
    let mut anonymous = Vec::new();
    while resident.is_empty() || Instant::now() < end {
        resident.push(process::memory_field(servers, "VmRSS"));
        anonymous.push(process::memory_field(servers, "RssAnon"));
        sleep(MEMORY_INTERVAL.min(end.saturating_duration_since(Instant::now()))).await;
    }
    resident.sort_unstable();
    anonymous.sort_unstable();

    let cpu = servers_before.usage_since();
    let mebibytes = |sorted: &[u64], percent| (percentile(sorted, percent) >> 20) as f64;
    vec![
        ("memory with mapped files, median MiB", mebibytes(&resident, 50.0)),
        ("memory with mapped files, peak MiB", mebibytes(&resident, 100.0)),
        ("memory without mapped files, median MiB", mebibytes(&anonymous, 50.0)),
        ("memory without mapped files, peak MiB", mebibytes(&anonymous, 100.0)),
        ("CPU, % of a core", cpu.cores * 100.0),
        ("busiest thread, % of a core", cpu.busiest_thread * 100.0),
        ("generator, % of a core", generator_before.usage_since().cores * 100.0),
    ]
}

/// A CSV table of the latencies, by the second in which the writes were due.
fn timeline(start: Instant, writes: &Writes) -> String {
    let mut seconds: BTreeMap<u64, Vec<Duration>> = BTreeMap::new();
    for (due, latency) in writes {
        seconds.entry((*due - start).as_secs()).or_default().push(*latency);
    }

    let mut table = "second,median_ms,slowest_ms\n".to_owned();
    for (second, mut latencies) in seconds {
        latencies.sort_unstable();
        let [median, slowest] = [50.0, 100.0].map(|percent| millis(percentile(&latencies, percent)));
        table += &format!("{second},{median:.2},{slowest:.2}\n");
    }
    table
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_has_whole_groups_of_nodes() {
        let plan = |nodes| Plan { nodes, cycle_seconds: 1, cycles: 1, range_stream: false, timeline: None };
        assert_eq!([1, 1_250, 1_767].map(|nodes| plan(nodes).whole_nodes()), [50, 1_250, 1_800]);
    }

    #[test]
    fn kubernetes_timeline_counts_a_write_when_it_was_due() {
        let start = Instant::now();
        let write = |(due, latency)| (start + Duration::from_millis(due), Duration::from_millis(latency));
        let writes = [(2_000, 7), (900, 1_500), (0, 1), (500, 2)].map(write).to_vec();
        assert_eq!(timeline(start, &writes), "second,median_ms,slowest_ms\n0,2.00,1500.00\n2,7.00,7.00\n");
    }
}
