//! The `check` commands: `perf` writes at a fixed rate for a minute, `datascale` writes many keys and
//! measures the memory that the server needs for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use cli::progress::{Progress, Unit};
use client::Client;
use proto::etcdserverpb::{CompactionRequest, DefragmentRequest, PutRequest, RangeRequest};
use tokio::sync::{Mutex, mpsc};

use super::context::{self, Context, unknown_value};
use super::interrupt::Signals;
use super::memory;
use crate::arguments::{Check, CheckOptions};
use crate::failure::{ExitReason, Failure};
use crate::output::quoted;
use crate::ranges;

/// Duration of `check perf`.
const PERF_SECONDS: u64 = 60;
/// Sizes of key and value in bytes.
const PERF_BYTES: [usize; 2] = [256, 1024];
const SCALE_BYTES: [usize; 2] = [512, 512];
/// `check perf` fails if the slowest request or the standard deviation is above these limits.
const SLOWEST_MAX: Duration = Duration::from_millis(500);
const DEVIATION_MAX: Duration = Duration::from_millis(100);
/// The timeout for each request of the cleanup after a check.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of concurrent writers that share one connection.
const CALLERS_PER_CONNECTION: usize = 20;

/// The load of a check: writes per second for `perf`, the number of keys for `datascale`, and concurrent
/// callers.
struct Load {
    rate: u64,
    keys: u64,
    callers: usize,
}

fn load(name: &str) -> Result<Load, Failure> {
    let (rate, keys, callers) = match name {
        "s" | "small" => (150, 10_000, 50),
        "m" | "medium" => (1000, 100_000, 200),
        "l" | "large" => (8000, 1_000_000, 500),
        "xl" | "xLarge" => (15_000, 3_000_000, 1000),
        other => {
            return Err(unknown_value("load", format!("unknown load option {other}")));
        }
    };
    Ok(Load { rate, keys, callers })
}

/// Fails if keys already exist under `prefix`, where the check will write.
async fn check_no_keys(client: &Client, prefix: &str) -> Result<(), Failure> {
    let request = RangeRequest { limit: 1, ..ranges::under(prefix.as_bytes()).into() };
    if client.range(request).await?.kvs.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(
            ExitReason::Input,
            format!("prefix {prefix:?} has keys. Delete with 'etcdctl del --prefix {prefix}' first"),
        ))
    }
}

pub async fn run(context: &Context, check: Check) -> Result<(), Failure> {
    match check {
        Check::Perf { options, prefix } => perf(context, &options, &prefix).await,
        Check::Datascale { options, prefix } => datascale(context, &options, &prefix).await,
    }
}

async fn perf(context: &Context, options: &CheckOptions, prefix: &str) -> Result<(), Failure> {
    let load = load(&options.load)?;
    let writers = Writers::start(context, load.callers).await?;
    check_no_keys(&writers.client, prefix).await?;
    let began = Instant::now();
    let written = async {
        let mut progress = Progress::new("writing", Unit::Seconds, PERF_SECONDS);
        let mut tick = tokio::time::interval(Duration::from_millis(5));
        let mut queued = 0;
        // Loop by time rather than by count, so that the check ends on time even if the cluster cannot keep
        // up.
        while began.elapsed() < Duration::from_secs(PERF_SECONDS) {
            progress.set_done(began.elapsed().as_secs());
            let due = (began.elapsed().as_secs_f64() * load.rate as f64) as u64;
            if queued < due {
                queued += 1;
                writers.enqueue(put(prefix, PERF_BYTES)).await;
            } else {
                tick.tick().await;
            }
        }
    };
    let mut signals = Signals::new()?;
    let interrupted = tokio::select! {
        () = written => false,
        () = signals.next() => true,
    };
    drop(signals);
    let (client, times) = writers.end().await;
    let took = began.elapsed();
    clean(&client, prefix, options).await?;
    if interrupted {
        Err(Failure::new(ExitReason::Interrupted, "interrupted"))
    } else {
        print_results(&times, took, load.rate)
    }
}

/// Prints the results in etcd's format. Fails if a write failed or a measurement is beyond its limit.
fn print_results(times: &Measured, took: Duration, rate: u64) -> Result<(), Failure> {
    let throughput = times.took.len() as f64 / took.as_secs_f64();
    let seconds = |duration: Duration| format!("{:.6}s", duration.as_secs_f64());
    let (slowest, deviation) = (times.slowest(), times.deviation());
    let mut lines = Vec::new();
    let writes = throughput as u64 + 1;
    lines.push(if throughput / rate as f64 > 0.9 {
        (true, format!("PASS: Throughput is {writes} writes/s"))
    } else {
        (false, format!("FAIL: Throughput too low: {writes} writes/s"))
    });
    lines.push(if slowest > SLOWEST_MAX {
        (false, format!("Slowest request took too long: {}", seconds(slowest)))
    } else {
        (true, format!("PASS: Slowest request took {}", seconds(slowest)))
    });
    lines.push(if deviation > DEVIATION_MAX {
        (false, format!("Stddev too high: {}", seconds(deviation)))
    } else {
        (true, format!("PASS: Stddev is {}", seconds(deviation)))
    });
    let passed = times.errors.is_empty() && lines.iter().all(|(passed, _)| *passed);
    lines.push((passed, if passed { "PASS" } else { "FAIL" }.into()));
    let text: String = lines.into_iter().map(|(_, line)| line + "\n").collect();
    context::print(times.error_lines() + &text)?;
    if passed { Ok(()) } else { Err(Failure::silent(1)) }
}

async fn datascale(context: &Context, options: &CheckOptions, prefix: &str) -> Result<(), Failure> {
    let load = load(&options.load)?;
    let writers = Writers::start(context, load.callers).await?;
    check_no_keys(&writers.client, prefix).await?;
    let before = memory::resident(context).await?;
    let bytes = SCALE_BYTES.iter().sum::<usize>();
    context::print(format!(
        "Start data scale check for work load [{} key-value pairs, {bytes} bytes per key-value, {} \
             concurrent clients].\n",
        load.keys, load.callers
    ))?;
    let mut progress = Progress::new("writing", Unit::Keys, load.keys);
    for _ in 0..load.keys {
        writers.enqueue(put(prefix, SCALE_BYTES)).await;
        progress.set_done(writers.done.load(Relaxed));
    }
    let (client, times) = writers.end().await;
    drop(progress);
    let after = memory::resident(context).await?;
    clean(&client, prefix, options).await?;
    if !times.errors.is_empty() {
        context::print(times.error_lines())?;
        return Err(Failure::silent(1));
    }
    let used = (after - before) / f64::from(1 << 20);
    context::print(format!("PASS: Approximate system memory used : {used:.2} MB.\n"))
}

/// A put with a random key and a value of zeros.
fn put(prefix: &str, [key, value]: [usize; 2]) -> PutRequest {
    let mut name = vec![0; key];
    fastrand::fill(&mut name[..10]);
    PutRequest {
        key: [prefix.as_bytes(), &name].concat().into(),
        value: vec![0; value].into(),
        ..Default::default()
    }
}

/// Deletes the keys that the check wrote, then compacts and defragments if `options` enable that.
async fn clean(client: &Client, prefix: &str, options: &CheckOptions) -> Result<(), Failure> {
    let client = client.with_timeout(CLEANUP_TIMEOUT);
    let deleted = client.delete_range(ranges::under(prefix.as_bytes()).into()).await?;
    let revision = deleted.header.unwrap_or_default().revision;
    if options.auto_compact {
        context::print(format!("Compacting with revision {revision}\n"))?;
        let request = CompactionRequest { revision, physical: true };
        client.compact(request).await?;
        context::print(format!("Compacted with revision {revision}\n"))?;
    }
    if options.auto_defrag {
        for endpoint in client.endpoints() {
            let name = quoted(endpoint.as_bytes());
            context::print(format!("Defragmenting {name}\n"))?;
            client.at(&endpoint)?.defragment(DefragmentRequest {}).await?;
            context::print(format!("Defragmented {name}\n"))?;
        }
    }
    Ok(())
}

/// A pool of concurrent tasks that send the put requests from a queue.
struct Writers {
    client: Client,
    requests: mpsc::Sender<PutRequest>,
    tasks: tokio::task::JoinSet<Measured>,
    done: Arc<AtomicU64>,
}

impl Writers {
    async fn start(context: &Context, callers: usize) -> Result<Self, Failure> {
        let client = context.connect().await?;
        let (requests, waiting) = mpsc::channel(callers);
        let waiting = Arc::new(Mutex::new(waiting));
        let mut tasks = tokio::task::JoinSet::new();
        let done = Arc::new(AtomicU64::new(0));
        let mut connection = client.clone();
        for number in 0..callers {
            if number > 0 && number % CALLERS_PER_CONNECTION == 0 {
                connection = context.connect().await?;
            }
            tasks.spawn(write(connection.clone(), waiting.clone(), done.clone()));
        }
        Ok(Self { client, requests, tasks, done })
    }

    async fn enqueue(&self, request: PutRequest) {
        // Sending cannot fail, because the tasks run until `requests` is dropped.
        let _ = self.requests.send(request).await;
    }

    /// Waits until all queued writes have finished, and returns the merged measurements.
    async fn end(self) -> (Client, Measured) {
        drop(self.requests);
        let mut all = Measured::default();
        for times in self.tasks.join_all().await {
            all.took.extend(times.took);
            for (error, count) in times.errors {
                *all.errors.entry(error).or_default() += count;
            }
        }
        (self.client, all)
    }
}

async fn write(
    client: Client,
    requests: Arc<Mutex<mpsc::Receiver<PutRequest>>>,
    done: Arc<AtomicU64>,
) -> Measured {
    let mut times = Measured::default();
    loop {
        let next = requests.lock().await.recv().await;
        let Some(request) = next else { return times };
        let began = Instant::now();
        match client.put(request).await {
            Ok(_) => times.took.push(began.elapsed()),
            Err(error) => *times.errors.entry(error.to_string()).or_default() += 1,
        }
        done.fetch_add(1, Relaxed);
    }
}

/// The latencies of successful requests, and the number of failed ones by error.
#[derive(Default)]
struct Measured {
    took: Vec<Duration>,
    errors: std::collections::BTreeMap<String, u64>,
}

impl Measured {
    /// The report of the failed writes, which is empty if there are none.
    fn error_lines(&self) -> String {
        if self.errors.is_empty() {
            return String::new();
        }
        let lines = self.errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}\n"));
        format!("FAIL: too many errors\n{}", lines.collect::<String>())
    }

    fn slowest(&self) -> Duration {
        self.took.iter().max().copied().unwrap_or_default()
    }

    fn deviation(&self) -> Duration {
        let seconds = || self.took.iter().map(Duration::as_secs_f64);
        let count = self.took.len().max(1) as f64;
        let mean = seconds().sum::<f64>() / count;
        let variance = seconds().map(|time| (time - mean).powi(2)).sum::<f64>() / count;
        Duration::from_secs_f64(variance.sqrt())
    }
}
