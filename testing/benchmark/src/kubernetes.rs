//! Finds the largest Kubernetes that a cluster carries, by sending what its API servers would send.
//!
//! The number of nodes grows in steps, in one store. Each step writes the new objects, and then measures the
//! load of module `mix`, which includes one compaction and one restart of the leader's API server. A size is
//! carried if the p99 of the writes is below the limit, no request fails, and the watches keep up. The
//! search ends at the first size that fails in two attempts.
//!
//! The load is an open loop: requests are sent on a schedule, and their latency counts from the time at which
//! they were due. It is harder than a real cluster in two ways. There, a compaction happens every five
//! minutes, and so does each API server's list of everything, which checks its cache. And a real API server
//! decodes each page of a list before it requests the next.

mod api_server;
mod mix;
mod objects;

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{sleep, sleep_until};

use crate::connect::leader;
use crate::process::{self, CpuReading, ServerProcess};
use crate::report::percentile;
use crate::{Failure, Target};
use api_server::ApiServer;
use objects::Objects;

/// The load runs for this time before it is measured.
const WARM_UP: Duration = Duration::from_secs(2);
/// The attempts at each size. One pause of a shared disk should not end the search.
const ATTEMPTS: usize = 2;

#[derive(Args)]
pub(crate) struct Plan {
    /// Nodes of the first step.
    #[arg(long, default_value_t = 625, value_parser = clap::value_parser!(u32).range(1..))]
    nodes: u32,
    /// Nodes of the last step at most. Each takes up to 0.5 MB on the disks of three members.
    #[arg(long, default_value_t = 40_000)]
    max_nodes: u32,
    /// Steps in which the number of nodes doubles.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    steps_per_doubling: u32,
    /// Seconds that a step measures; longer if the restart has not ended by then.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// The limit for the p99 of writes, in milliseconds.
    #[arg(long, default_value_t = 50)]
    limit_ms: u64,
}

impl Plan {
    /// The nodes of each step.
    fn sizes(&self) -> impl Iterator<Item = u64> {
        let size = |step: u32| {
            let factor = (f64::from(step) / f64::from(self.steps_per_doubling)).exp2();
            ((f64::from(self.nodes) * factor) as u64).next_multiple_of(mix::GROUP_NODES)
        };
        (0..).map(size).take_while(|nodes| *nodes <= self.max_nodes.into())
    }
}

/// Prints a line for each attempt, and then the figures of the largest size that was carried.
pub(crate) async fn run(target: &Target, plan: Plan) -> Result<(), Failure> {
    // The API servers' caches have their own thread, so that decoding a list does not delay the writes.
    let caches = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let outcome = search(target, &plan, caches.handle()).await;
    caches.shutdown_background();
    outcome
}

async fn search(target: &Target, plan: &Plan, caches: &Handle) -> Result<(), Failure> {
    let objects = Arc::new(Objects::connect(target).await?);
    let mut carried = vec![("nodes", 0.0)];
    'sizes: for nodes in plan.sizes() {
        objects.grow(nodes).await?;
        for _ in 0..ATTEMPTS {
            match measure(target, plan, caches, &objects).await {
                Ok((p99, figures)) => {
                    let line = figures.iter().map(|(name, value)| format!("{name}: {value:.0}"));
                    println!("{}", line.collect::<Vec<_>>().join("; "));
                    if p99 < Duration::from_millis(plan.limit_ms) {
                        carried = figures;
                        continue 'sizes;
                    }
                }
                Err(error) => println!("nodes: {nodes}; failed: {error}"),
            }
        }
        break;
    }
    for (name, value) in carried {
        println!("carried {name}: {value:.0}");
    }
    Ok(())
}

/// Each figure of an attempt, with its name.
type Figures = Vec<(&'static str, f64)>;

/// Makes one attempt at the present size. Returns the p99 of the writes, and the figures to print.
async fn measure(
    target: &Target,
    plan: &Plan,
    caches: &Handle,
    objects: &Arc<Objects>,
) -> Result<(Duration, Figures), Failure> {
    let revision = objects.revision().await?;
    let leader = leader(&target.tls.open_all(&target.endpoints).await?).await?;
    let start_api_server = |endpoint, revision| ApiServer::start(caches, &target.tls, endpoint, revision);
    let mut api_servers = Vec::new();
    for endpoint in &target.endpoints {
        api_servers.push(start_api_server(endpoint, Some(revision)).await?);
    }

    let (servers, generator) = (target.servers(), [ServerProcess::new(std::process::id())]);
    let (start, length) = (Instant::now() + WARM_UP, Duration::from_secs(plan.seconds.into()));
    let (stop, stopped) = oneshot::channel::<()>();
    let disturbances = async {
        let _stop_load_at_the_end = stop;
        sleep_until(start.into()).await;
        let before = (CpuReading::of(&servers), CpuReading::of(&generator));
        objects.compact(revision).await?;
        sleep(length / 4).await;

        api_servers.remove(leader);
        let restart = Instant::now();
        api_servers.push(start_api_server(&target.endpoints[leader], None).await?);
        let restart = restart.elapsed();

        sleep_until((start + length).into()).await;
        let (members, generator) = (before.0.usage_since(), before.1.usage_since());
        Ok::<_, Failure>((restart, start.elapsed(), members, generator))
    };
    let (mut latencies, (restart, elapsed, members, generator)) =
        tokio::try_join!(objects.send_load(start, stopped), disturbances)?;
    for api_server in &mut api_servers {
        api_server.catch_up(objects).await?;
    }

    if latencies.is_empty() {
        return Err("no write was due".into());
    }
    latencies.sort_unstable();
    let millis = |percent| percentile(&latencies, percent).as_secs_f64() * 1e3;
    let mebibytes = |field| (process::memory_field(&servers, field) >> 20) as f64;
    let figures = vec![
        ("nodes", objects.nodes() as f64),
        ("writes per second", latencies.len() as f64 / elapsed.as_secs_f64()),
        ("p50, ms", millis(50.0)),
        ("p99, ms", millis(99.0)),
        ("slowest, ms", millis(100.0)),
        ("restart, ms", restart.as_secs_f64() * 1e3),
        ("memory, MiB", mebibytes("VmRSS")),
        ("without mapped files, MiB", mebibytes("RssAnon")),
        ("CPU, % of a core", members.cores * 100.0),
        ("busiest thread, % of a core", members.busiest_thread * 100.0),
        ("generator, % of a core", generator.cores * 100.0),
    ];
    Ok((percentile(&latencies, 99.0), figures))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_grows_in_whole_groups_up_to_the_most_nodes() {
        let plan = Plan { nodes: 1_250, max_nodes: 5_000, steps_per_doubling: 2, seconds: 1, limit_ms: 50 };
        assert!(plan.sizes().eq([1_250, 1_800, 2_500, 3_550, 5_000]));
    }
}
