//! `etcd-benchmark`: puts load on an etcd server, and measures what it costs.
//!
//! Most subcommands are those of etcd's own benchmark tool. Besides throughput and latency, it reports the
//! server's CPU time per operation, which is comparable even between runs on a busy machine. The servers'
//! processes are given by `--server-pid`, or found by their ports if they run on this machine. `--counts`
//! adds figures that hardly depend on the machine (`counts`).

mod abuse;
mod backup;
mod connect;
mod counts;
mod http2;
mod idle;
mod kubernetes;
mod load;
mod process;
mod renewals;
mod report;
mod values;
mod workload;
mod write_gap;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use connect::TlsFiles;
use load::{Clients, Load, Role};
use process::ServerProcess;
use values::Content;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Puts load on an etcd server and reports throughput, latency and the server's CPU time.
#[derive(Parser)]
#[command(name = "etcd-benchmark", version)]
struct Options {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: Command,
}

#[derive(Args)]
struct Target {
    /// Servers to use, round robin by connection.
    #[arg(long, value_delimiter = ',', default_value = "http://127.0.0.1:2379", global = true)]
    endpoints: Vec<String>,
    /// Use only the endpoints of the members with this role.
    #[arg(long, value_enum, global = true)]
    role: Option<Role>,
    #[command(flatten)]
    tls: TlsFiles,
    /// Connections.
    #[arg(long, default_value_t = 1, global = true)]
    conns: usize,
    /// Callers, spread over the connections; each has one request under way.
    #[arg(long, default_value_t = 1, global = true)]
    clients: usize,
    /// Send each put, transaction or range on the next connection, as etcd's client does, instead of the
    /// caller's.
    #[arg(long, global = true)]
    round_robin: bool,
    /// Processes whose CPU time and memory are summed; found by the first endpoint's port if left out.
    #[arg(long, value_delimiter = ',', global = true)]
    server_pid: Vec<u32>,
    /// Report the CPU time and memory of the servers behind all endpoints, not only the first one's.
    #[arg(long, global = true)]
    all_servers: bool,
    /// Report the servers' sleeps, and the TCP segments and connections of this network namespace, per
    /// operation.
    #[arg(long, global = true)]
    counts: bool,
    /// The servers' --listen-metrics-urls, as http://HOST:PORT. Adds their syncs to the counts.
    #[arg(long, value_delimiter = ',', global = true)]
    metrics_urls: Vec<String>,
    /// Threads of the load generator.
    #[arg(long, default_value_t = 1, global = true)]
    threads: usize,
    /// No progress bar.
    #[arg(long, global = true)]
    quiet: bool,
}

impl Target {
    /// The processes that are measured.
    fn servers(&self) -> Vec<ServerProcess> {
        if !self.server_pid.is_empty() {
            return self.server_pid.iter().copied().map(ServerProcess::new).collect();
        }
        let counted = if self.all_servers { self.endpoints.len() } else { 1 };
        let find = |endpoint: &String| ServerProcess::find(None, endpoint);
        self.endpoints[..counted].iter().filter_map(find).collect()
    }
}

#[derive(Args, Clone)]
struct Keys {
    /// Requests in all.
    #[arg(long, default_value_t = 10_000)]
    total: u64,
    /// Bytes of a key.
    #[arg(long, default_value_t = 8)]
    key_size: usize,
    /// Bytes of a value.
    #[arg(long, default_value_t = 8)]
    val_size: usize,
    /// The content of generated values.
    #[arg(long, value_enum, default_value_t = Content::Fixed)]
    values: Content,
    /// Different keys.
    #[arg(long, default_value_t = 1)]
    key_space_size: u64,
    /// Number of the first key, if they are in order. Otherwise, another number selects other random keys.
    #[arg(long, default_value_t = 0)]
    first_key: u64,
    /// Keys in order instead of by chance.
    #[arg(long)]
    sequential_keys: bool,
    /// Requests per second at most; 0: as many as possible.
    #[arg(long, default_value_t = 0)]
    rate: u64,
}

#[derive(Subcommand)]
enum Command {
    /// Writes keys.
    Put(Keys),
    /// Reads a key or a range.
    Range {
        /// First key; with {} in it, a number below --key-space-size is put there.
        key: String,
        /// End of the range.
        range_end: Option<String>,
        /// Requests in all.
        #[arg(long, default_value_t = 10_000)]
        total: u64,
        /// `l` linearizable, `s` serializable.
        #[arg(long, default_value = "l")]
        consistency: String,
        /// Keys per answer at most; 0: all.
        #[arg(long, default_value_t = 0)]
        limit: i64,
        /// Numbers put in place of {} in the key.
        #[arg(long, default_value_t = 1)]
        key_space_size: u64,
        /// Digits of these numbers, filled with leading zeros as in the keys of `put`.
        #[arg(long, default_value_t = 1)]
        key_size: usize,
        /// Requests per second at most; 0: as many as possible.
        #[arg(long, default_value_t = 0)]
        rate: u64,
    },
    /// Writes keys inside transactions.
    TxnPut {
        #[command(flatten)]
        keys: Keys,
        /// Puts in each transaction.
        #[arg(long, default_value_t = 1)]
        txn_ops: u64,
    },
    /// Writes keys as Kubernetes does, in transactions that compare the mod revision.
    TxnUpdate(Keys),
    /// Sends nothing, and reports the counts of --counts per second.
    Wait {
        /// Seconds to wait.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
        seconds: u64,
    },
    /// Many watchers, then writes to what they watch: how fast events arrive.
    Watch {
        /// Watch streams.
        #[arg(long, default_value_t = 10)]
        streams: usize,
        /// Watchers on each stream.
        #[arg(long, default_value_t = 100)]
        watch_per_stream: usize,
        /// Different keys that are watched.
        #[arg(long, default_value_t = 1)]
        watched_key_total: usize,
        /// Writes.
        #[arg(long, default_value_t = 1_000)]
        put_total: u64,
        /// Writes per second at most; 0: as many as possible.
        #[arg(long, default_value_t = 0)]
        put_rate: u64,
        /// Bytes of a value.
        #[arg(long, default_value_t = 32)]
        val_size: usize,
    },
    /// Time from a put to its event.
    WatchLatency {
        /// Watch streams.
        #[arg(long, default_value_t = 10)]
        streams: usize,
        /// Watchers on each stream.
        #[arg(long, default_value_t = 10)]
        watchers_per_stream: usize,
        /// Writes.
        #[arg(long, default_value_t = 1_000)]
        put_total: u64,
        /// Writes per second at most.
        #[arg(long, default_value_t = 100)]
        put_rate: u64,
        /// Bytes of a value.
        #[arg(long, default_value_t = 32)]
        val_size: usize,
    },
    /// Ends the leader while a client per member writes, and reports the longest time without a write.
    WriteGap {
        /// `KILL` or `TERM`.
        #[arg(long, default_value = "KILL")]
        signal: String,
    },
    /// Abuses a server of this machine in several ways, and reports the effect on a client that writes.
    Abuse(abuse::Plan),
    /// Reports the memory that idle connections and watchers take in a server of this machine.
    Idle(idle::Plan),
    /// Sends a new cluster the load of a Kubernetes with a given number of nodes.
    Kubernetes(kubernetes::Plan),
    /// Reads a backup, and drops it.
    Backup,
    /// Grants leases of an hour.
    LeaseGrant {
        /// Leases in all.
        #[arg(long, default_value_t = 10_000)]
        total: u64,
        /// Leases per second at most; 0: as many as possible.
        #[arg(long, default_value_t = 0)]
        rate: u64,
    },
    /// Renews one lease per caller, all on the same stream, as etcd's client does.
    LeaseStream {
        /// Renewals in all.
        #[arg(long, default_value_t = 10_000)]
        total: u64,
    },
    /// Renews one lease per caller.
    LeaseKeepalive {
        /// Renewals in all.
        #[arg(long, default_value_t = 10_000)]
        total: u64,
        /// Renewals per second at most; 0: as many as possible.
        #[arg(long, default_value_t = 0)]
        rate: u64,
    },
}

fn main() -> ExitCode {
    let options = Options::parse();
    let runtime = match options.target.threads {
        0 | 1 => tokio::runtime::Builder::new_current_thread().enable_all().build(),
        threads => tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
    };
    let outcome = runtime.map_err(Failure::from).and_then(|runtime| runtime.block_on(run(options)));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("Error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(options: Options) -> Result<(), Failure> {
    let Options { target, command } = options;
    let clients = Clients::connect(&target).await?;
    let load = Load {
        quiet: target.quiet,
        servers: target.servers(),
        counts: target.counts,
        metrics_urls: target.metrics_urls.clone(),
    };
    let first_pid = target.server_pid.first().copied();
    match command {
        Command::Put(keys) => workload::put(&load, &clients, keys, None).await,
        Command::TxnPut { keys, txn_ops } => workload::put(&load, &clients, keys, Some(txn_ops)).await,
        Command::TxnUpdate(keys) => workload::update(&load, &clients, keys).await,
        Command::Wait { seconds } => load.wait(seconds).await,
        Command::Range { key, range_end, total, consistency, limit, key_space_size, key_size, rate } => {
            let serializable = match consistency.as_str() {
                "l" => false,
                "s" => true,
                other => return Err(format!("--consistency must be l or s, not {other:?}").into()),
            };
            let range = workload::Range { key, range_end, limit, serializable, key_space_size, key_size };
            workload::range(&load, &clients, range, total, rate).await
        }
        Command::Watch { streams, watch_per_stream, watched_key_total, put_total, put_rate, val_size } => {
            let plan = workload::Watch {
                streams,
                per_stream: watch_per_stream,
                keys: watched_key_total.max(1),
                puts: put_total,
                rate: put_rate,
                val_size,
            };
            workload::watch(&load, &clients, plan).await
        }
        Command::WatchLatency { streams, watchers_per_stream, put_total, put_rate, val_size } => {
            let plan = workload::Watch {
                streams,
                per_stream: watchers_per_stream,
                keys: 1,
                puts: put_total,
                rate: put_rate,
                val_size,
            };
            workload::watch(&load, &clients, plan).await
        }
        Command::WriteGap { signal } => write_gap::run(&target.tls, &target.endpoints, &signal).await,
        Command::Abuse(plan) => abuse::run(&clients, &target.endpoints[0], first_pid, plan).await,
        Command::Kubernetes(plan) => kubernetes::run(&target, plan).await,
        Command::Backup => backup::run(&clients).await,
        Command::Idle(plan) => idle::run(&target.endpoints[0], first_pid, plan).await,
        Command::LeaseGrant { total, rate } => workload::lease_grant(&load, &clients, total, rate).await,
        Command::LeaseStream { total } => renewals::run(&load, &clients, total).await,
        Command::LeaseKeepalive { total, rate } => {
            workload::lease_keepalive(&load, &clients, total, rate).await
        }
    }
}

/// The time between two requests at this rate; `None` for rate 0, which is no limit.
fn pace(rate: u64) -> Option<Duration> {
    (rate > 0).then(|| Duration::from_secs(1) / u32::try_from(rate).unwrap_or(u32::MAX))
}
