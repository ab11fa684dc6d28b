//! Measures how abusive clients affect others: runs one kind of abuse after the other, only on this machine,
//! beside a client that writes.
//!
//! Prints a table with the latencies of the writer, the memory of the server, and what happened to the
//! abusive clients. Each kind lasts `--seconds`. Clients that send frames or requests reconnect when the
//! server closes their connection. Clients that only make heavy calls are the `noisy` workloads of `sweep`.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::Args;
use grpc::etcdserverpb::auth_client::AuthClient;
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest, PutRequest, RangeRequest,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

use crate::Failure;
use crate::connect::open;
use crate::http2::{self, Connection};
use crate::load::Clients;
use crate::process::ServerProcess;
use crate::report::percentile;

#[derive(Args, Clone)]
pub(crate) struct Plan {
    /// Seconds for each abuse. With fewer than 12 the server has no time to close those who are silent
    /// for 10.
    #[arg(long, default_value_t = 12)]
    seconds: u64,
    /// Writes per second of the client that is to be undisturbed.
    #[arg(long, default_value_t = 300)]
    rate: u64,
    /// A port for clients with TLS, as HOST:PORT; without it nothing is done there.
    #[arg(long)]
    tls: Option<String>,
    /// Abuses to try, by name; all if none is named.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
}

/// Connections that stay silent.
const SILENT_CONNECTIONS: usize = 1000;
/// Connections that send floods of frames.
const FLOOD_CONNECTIONS: usize = 4;
/// Frames that each of them sends every [`BURST_INTERVAL`].
const FRAMES_PER_BURST: usize = 125;
/// Time between two bursts of a flood.
const BURST_INTERVAL: Duration = Duration::from_millis(10);
/// Number of keys in the range that is read as a whole, and the size of each value in bytes.
const LARGE_KEYS: usize = 32;
const LARGE_VALUE_BYTES: usize = 512 << 10;
/// Concurrent requests for this range.
const LARGE_RANGES: usize = 64;
/// Connections that share these requests.
const LARGE_RANGE_CONNECTIONS: usize = 8;
/// Clients that guess a password.
const GUESSING_CLIENTS: usize = 32;
/// Clients that invent client versions.
const VERSION_CLIENTS: usize = 8;
/// The largest flow-control window.
pub(crate) const WINDOW_MAX: u32 = (1 << 31) - 1;

const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
const PASSWORD: &str = "benchmark";

/// The counts of abusive requests and of the server's reactions.
#[derive(Default)]
struct Tally {
    /// The number of connections, frames or calls.
    done: AtomicU64,
    /// Connections that the server has closed, and those of them for which it sent a reason (GOAWAY).
    ended: AtomicU64,
    with_reason: AtomicU64,
    /// Whether the clients have to stop.
    over: AtomicBool,
}

impl Tally {
    fn add(&self, count: u64) {
        self.done.fetch_add(count, Relaxed);
    }

    fn end(&self, with_reason: bool) {
        self.ended.fetch_add(1, Relaxed);
        self.with_reason.fetch_add(with_reason.into(), Relaxed);
    }

    fn is_over(&self) -> bool {
        self.over.load(Relaxed)
    }
}

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// An abusive client, which runs until [`Tally::is_over`].
type Abuse = fn(Arc<Target>, Arc<Tally>) -> Task;

struct Target {
    /// HOST:PORT, without TLS.
    plain: String,
    tls: Option<String>,
}

/// Every kind of abuse with its name, the unit that it counts, and its number of clients.
const ABUSES: [(&str, &str, usize, Abuse); 9] = [
    ("idle", "connections", SILENT_CONNECTIONS, |target, tally| {
        Box::pin(stay_silent(target.plain.clone(), b"", tally))
    }),
    ("half-preface", "connections", SILENT_CONNECTIONS, |target, tally| {
        Box::pin(stay_silent(target.plain.clone(), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", tally))
    }),
    ("silent-tls", "connections", SILENT_CONNECTIONS, |target, tally| {
        let address = target.tls.clone().unwrap_or_default();
        Box::pin(stay_silent(address, b"\x16\x03\x01\x02\x00\x01", tally))
    }),
    ("rapid-reset", "streams", FLOOD_CONNECTIONS, |target, tally| {
        Box::pin(send_flood(target, tally, |connection| {
            let stream = connection.next_stream();
            let mut pair = http2::headers_frame(stream, PUT, 0);
            pair.extend(http2::frame(http2::RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
            pair
        }))
    }),
    ("ping", "frames", FLOOD_CONNECTIONS, |target, tally| {
        Box::pin(send_flood(target, tally, |_| http2::frame(http2::PING, 0, 0, &[0; 8])))
    }),
    ("settings", "frames", FLOOD_CONNECTIONS, |target, tally| {
        Box::pin(send_flood(target, tally, |_| http2::frame(http2::SETTINGS, 0, 0, &[])))
    }),
    ("continuation", "frames", FLOOD_CONNECTIONS, |target, tally| {
        Box::pin(send_flood(target, tally, |connection| match connection.next_stream() {
            1 => http2::frame(http2::HEADERS, 0, 1, &http2::header_block(PUT)),
            _ => http2::frame(http2::CONTINUATION, 0, 1, b"\x00\x01a\x01b"),
        }))
    }),
    ("window-0", "calls", LARGE_RANGE_CONNECTIONS, |target, tally| {
        Box::pin(stall_large_ranges(target, tally))
    }),
    ("versions", "calls", VERSION_CLIENTS, |target, tally| Box::pin(invent_versions(target, tally))),
];

/// Runs the selected kinds of abuse and prints the table.
pub(crate) async fn run(
    clients: &Clients,
    endpoint: &str,
    pid: Option<u32>,
    plan: Plan,
) -> Result<(), Failure> {
    let plain = endpoint.trim_start_matches("http://").to_owned();
    for address in std::iter::once(&plain).chain(&plan.tls) {
        require_loopback(address)?;
    }
    let server = ServerProcess::find(pid, endpoint).ok_or("the server is not running on this machine")?;
    let target = Arc::new(Target { plain, tls: plan.tls.clone() });
    let mut bench = Bench { channel: clients.channel(0), server, plan, token: None };
    write_large_keys(bench.channel.clone()).await?;
    println!(
        "{:<14}{:>9}{:>9}{:>9}{:>8}{:>8}{:>8}  result",
        "abuse", "put p50", "p99", "failed", "MiB", "peak", "after"
    );
    bench.measure("none", ClientGroup::default()).await?;
    for (name, unit, count, abuse) in ABUSES {
        let is_possible = name != "silent-tls" || target.tls.is_some();
        if is_possible && bench.is_selected(name) {
            let group = ClientGroup::of(count, unit, |tally| abuse(Arc::clone(&target), tally));
            bench.measure(name, group).await?;
        }
    }
    if bench.is_selected("passwords") {
        bench.measure_password_guessing(endpoint).await?;
    }
    Ok(())
}

/// Refuses addresses other than loopback: only servers of this machine may be abused.
pub(crate) fn require_loopback(address: &str) -> Result<(), Failure> {
    let (host, port) = dialer::split_host_port(address).ok_or("the address is not host:port")?;
    let found = dialer::blocking::addresses(host, port)?;
    if found.iter().all(|address| IpAddr::is_loopback(&address.ip())) {
        Ok(())
    } else {
        Err(format!("{address} is not a loopback address").into())
    }
}

/// The clients of one kind of abuse, with their count and its unit.
#[derive(Default)]
struct ClientGroup {
    unit: &'static str,
    tasks: Vec<Task>,
    tally: Arc<Tally>,
}

impl ClientGroup {
    fn of(count: usize, unit: &'static str, one: impl Fn(Arc<Tally>) -> Task) -> Self {
        let tally = Arc::new(Tally::default());
        ClientGroup { unit, tasks: (0..count).map(|_| one(Arc::clone(&tally))).collect(), tally }
    }

    /// Runs the clients on a thread of their own, so that they do not slow down the writer.
    fn run(self) -> Result<std::thread::JoinHandle<()>, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(std::thread::spawn(move || {
            runtime.block_on(async {
                let all: Vec<_> = self.tasks.into_iter().map(tokio::spawn).collect();
                for one in all {
                    let _ = one.await;
                }
            });
        }))
    }
}

struct Bench {
    channel: Channel,
    server: ServerProcess,
    plan: Plan,
    /// The token of the writer while authentication is enabled.
    token: Option<String>,
}

impl Bench {
    fn is_selected(&self, name: &str) -> bool {
        self.plan.only.is_empty() || self.plan.only.iter().any(|only| only == name)
    }

    /// Runs abusive clients beside the writer, and prints a line of the table.
    async fn measure(&self, name: &str, group: ClientGroup) -> Result<(), Failure> {
        let memory = |server: ServerProcess| server.memory().map_or(0, |(now, _)| now >> 20);
        let before = memory(self.server);
        let (unit, tally) = (group.unit, Arc::clone(&group.tally));
        let group = group.run()?;
        let until = Instant::now() + Duration::from_secs(self.plan.seconds);
        let peak = async {
            let mut peak = before;
            while Instant::now() < until {
                peak = peak.max(memory(self.server));
                sleep(Duration::from_millis(20)).await;
            }
            peak
        };
        let ((mut latencies, failed), peak) = tokio::join!(self.write(until), peak);
        tally.over.store(true, Relaxed);
        tokio::task::spawn_blocking(move || group.join()).await?.map_err(|_| "an abusive client panicked")?;
        // Give the server time to release memory.
        sleep(Duration::from_secs(2)).await;
        latencies.sort_unstable();
        let millis = |percent| {
            if latencies.is_empty() {
                "-".into()
            } else {
                format!("{:.2}", percentile(&latencies, percent).as_secs_f64() * 1e3)
            }
        };
        let [done, ended, with_reason] =
            [&tally.done, &tally.ended, &tally.with_reason].map(|count| count.load(Relaxed));
        let outcome = match unit {
            "" => String::new(),
            unit => format!("{done} {unit}, {ended} connections ended, {with_reason} with a reason"),
        };
        println!(
            "{name:<14}{:>9}{:>9}{failed:>9}{before:>8}{peak:>8}{:>8}  {outcome}",
            millis(50.0),
            millis(99.0),
            memory(self.server)
        );
        Ok(())
    }

    /// Writes at the configured rate until `until`. Returns the latencies and the number of failed writes. A
    /// latency counts from the time when the write was due, so that it includes the wait for earlier writes.
    async fn write(&self, until: Instant) -> (Vec<Duration>, u64) {
        let mut kv = KvClient::new(self.channel.clone());
        let pause = Duration::from_secs(1) / u32::try_from(self.plan.rate.max(1)).unwrap_or(u32::MAX);
        let (mut latencies, mut failed, mut due) = (Vec::new(), 0, Instant::now());
        while due < until {
            tokio::time::sleep_until(due.into()).await;
            let put = self.with_token(PutRequest {
                key: "undisturbed".into(),
                value: vec![b'v'; 100].into(),
                ..Default::default()
            });
            match timeout(Duration::from_secs(5), kv.put(put)).await {
                Ok(Ok(_)) => latencies.push(due.elapsed()),
                _ => failed += 1,
            }
            due += pause;
        }
        (latencies, failed)
    }

    fn with_token<T>(&self, request: T) -> Request<T> {
        let mut request = Request::new(request);
        if let Some(Ok(token)) = self.token.as_deref().map(MetadataValue::try_from) {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    /// Measures with authentication enabled, and disables it afterwards.
    async fn measure_password_guessing(&mut self, endpoint: &str) -> Result<(), Failure> {
        let mut auth = AuthClient::new(self.channel.clone());
        // The role and the user may exist from an earlier run.
        let _ = auth.role_add(AuthRoleAddRequest { name: "root".into() }).await;
        let _ = auth
            .user_add(AuthUserAddRequest {
                name: "root".into(),
                password: PASSWORD.into(),
                ..Default::default()
            })
            .await;
        let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        auth.user_grant_role(grant).await?;
        auth.auth_enable(AuthEnableRequest {}).await?;
        let signed_in = auth.authenticate(login(PASSWORD.into())).await?.into_inner();
        self.token = Some(signed_in.token);
        let endpoint = endpoint.to_owned();
        let group = ClientGroup::of(GUESSING_CLIENTS, "guesses", |tally| {
            Box::pin(guess_passwords(endpoint.clone(), tally))
        });
        let measured = self.measure("passwords", group).await;
        auth.auth_disable(self.with_token(AuthDisableRequest {})).await?;
        self.token = None;
        measured
    }
}

/// Writes the keys that are read by [`large_range`].
async fn write_large_keys(channel: Channel) -> Result<(), Failure> {
    let mut kv = KvClient::new(channel);
    for number in 0..LARGE_KEYS {
        let put = PutRequest {
            key: format!("big/{number:03}").into(),
            value: vec![b'v'; LARGE_VALUE_BYTES].into(),
            ..Default::default()
        };
        kv.put(put).await?;
    }
    Ok(())
}

fn large_range() -> RangeRequest {
    RangeRequest { key: "big/".into(), range_end: "big0".into(), serializable: true, ..Default::default() }
}

/// Connects, sends `beginning`, and then stays silent until the server closes the connection.
async fn stay_silent(address: String, beginning: &'static [u8], tally: Arc<Tally>) {
    let Ok(mut socket) = TcpStream::connect(address).await else {
        return tally.end(false);
    };
    tally.add(1);
    let _ = socket.write_all(beginning).await;
    let mut bytes = [0; 1024];
    while !tally.is_over() {
        match timeout(Duration::from_millis(200), socket.read(&mut bytes)).await {
            Ok(Ok(1..)) | Err(_) => {}
            Ok(_) => return tally.end(false),
        }
    }
}

/// Sends a burst of frames every [`BURST_INTERVAL`]. Reconnects if the server has closed the connection.
async fn send_flood(target: Arc<Target>, tally: Arc<Tally>, next: fn(&mut Connection) -> Vec<u8>) {
    let mut connection = None;
    while !tally.is_over() {
        let burst_end = tokio::time::Instant::now() + BURST_INTERVAL;
        let mut open = match connection.take() {
            Some(open) => open,
            None => match Connection::connect(&target.plain, WINDOW_MAX).await {
                Ok(open) => open,
                Err(_) => {
                    sleep(BURST_INTERVAL).await;
                    continue;
                }
            },
        };
        let burst: Vec<u8> = (0..FRAMES_PER_BURST).flat_map(|_| next(&mut open)).collect();
        if open.send(&burst).await.is_ok() {
            tally.add(FRAMES_PER_BURST as u64);
        }
        if receive_until(&mut open, &tally, burst_end).await {
            connection = Some(open);
        } else {
            tokio::time::sleep_until(burst_end).await;
        }
    }
}

/// Receives frames until `until`. Returns false if the connection has ended.
async fn receive_until(connection: &mut Connection, tally: &Tally, until: tokio::time::Instant) -> bool {
    let mut with_reason = false;
    loop {
        match tokio::time::timeout_at(until, connection.next()).await {
            Err(_) => return true,
            Ok(Ok((kind, ..))) => with_reason |= kind == http2::GO_AWAY,
            Ok(Err(_)) => {
                tally.end(with_reason);
                return false;
            }
        }
    }
}

/// Requests large ranges, and does not read the responses.
async fn stall_large_ranges(target: Arc<Target>, tally: Arc<Tally>) {
    while !tally.is_over() {
        let Ok(mut connection) = Connection::connect(&target.plain, 0).await else {
            sleep(BURST_INTERVAL).await;
            continue;
        };
        for _ in 0..LARGE_RANGES / LARGE_RANGE_CONNECTIONS {
            if connection.call(RANGE, &large_range()).await.is_ok() {
                tally.add(1);
            }
        }
        while !tally.is_over() {
            let until = tokio::time::Instant::now() + 20 * BURST_INTERVAL;
            if !receive_until(&mut connection, &tally, until).await {
                break;
            }
        }
    }
}

/// Sends requests, each with a new client version.
async fn invent_versions(target: Arc<Target>, tally: Arc<Tally>) {
    let Ok(channel) = open(&format!("http://{}", target.plain)).await else {
        return;
    };
    let mut kv = KvClient::new(channel);
    while !tally.is_over() {
        // The rate is limited, since this tests the number of versions and not that of requests.
        let next_call = tokio::time::Instant::now() + BURST_INTERVAL;
        let mut range = Request::new(RangeRequest {
            key: "undisturbed".into(),
            serializable: true,
            ..Default::default()
        });
        let number = tally.done.fetch_add(1, Relaxed);
        if let Ok(version) = MetadataValue::try_from(format!("made-up-{number}")) {
            range.metadata_mut().insert("client-api-version", version);
        }
        let _ = kv.range(range).await;
        tokio::time::sleep_until(next_call).await;
    }
}

async fn guess_passwords(endpoint: String, tally: Arc<Tally>) {
    let Ok(channel) = open(&endpoint).await else {
        return;
    };
    let mut auth = AuthClient::new(channel);
    while !tally.is_over() {
        let number = tally.done.fetch_add(1, Relaxed);
        let attempt = auth.authenticate(login(format!("guess-{number}")));
        let _ = timeout(Duration::from_secs(5), attempt).await;
    }
}

fn login(password: String) -> AuthenticateRequest {
    AuthenticateRequest { name: "root".into(), password }
}
