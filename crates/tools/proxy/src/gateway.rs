//! `etcd gateway`: forwards TCP connections to members of a cluster without reading their content.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use client::srv::Target;
use client::written_endpoints;
use fastrand::Rng;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use types::go;

use crate::accept::Acceptor;
use crate::endpoints::{Discovery, TlsOrigin, discover, refuse_loops, require_known_host};
use crate::{ProxyError, listen};

/// The timeout for connecting to a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A member that sends nothing on a new connection for this long may be starting or hanging.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time between two early attempts to reactivate a member.
const EARLY_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Each client has its own connection to a member.
const FILES_PER_CLIENT: u64 = 2;

/// The bounds for the buffer of one read. A large buffer saves system calls, but a client that stops reading
/// keeps it in use.
const BUFFER_BYTES_MIN: usize = 4 << 10;
const BUFFER_BYTES_MAX: usize = 512 << 10;
/// A buffer has this many times the size of the data that the previous read has returned.
const BUFFER_GROWTH: usize = 4;

/// The default for [`Config::retry_delay`].
const RETRY_DELAY: Duration = Duration::from_secs(300);

#[derive(Clone, Debug)]
pub struct Config {
    /// The address to listen on: `host:port`.
    pub listen: String,
    /// The members to forward to, each as `host:port` or a URL.
    pub endpoints: Vec<String>,
    /// Settings for SRV discovery. If it finds any members, they replace `endpoints`.
    pub discovery: Option<Discovery>,
    /// Time for which an unreachable member is not used while others respond; zero means the default.
    pub retry_delay: Duration,
}

/// Forwards connections until the process ends. Calls `ready` once the gateway is listening.
pub async fn run(config: Config, ready: impl FnOnce() + Send) -> Result<(), ProxyError> {
    run_boxed(config, Box::new(ready)).await
}

/// Not generic, so that the gateway's code is compiled in this crate and not in the caller's.
fn run_boxed<'a>(
    config: Config,
    ready: Box<dyn FnOnce() + Send + 'a>,
) -> Pin<Box<dyn Future<Output = Result<(), ProxyError>> + Send + 'a>> {
    Box::pin(serve(config, ready))
}

async fn serve(config: Config, ready: Box<dyn FnOnce() + Send + '_>) -> Result<(), ProxyError> {
    let targets = targets(&config).await?;
    require_known_host(&targets).await?;
    refuse_loops(&config.listen, &targets).await?;

    let listener = listen::at_address(&config.listen).await?;
    let listener = TcpListener::from_std(listener).map_err(listen::failure_at(&config.listen))?;
    let acceptor = Acceptor::new(listener, listen::make_room_for_clients(FILES_PER_CLIENT));

    let gateway = Arc::new(Gateway::new(targets));
    let addresses: Vec<_> = gateway.members.iter().map(|member| member.target.address()).collect();
    info!(endpoints = addresses.join(","), "ready to proxy client requests");
    ready();
    let delay = match config.retry_delay {
        Duration::ZERO => RETRY_DELAY,
        delay => delay,
    };
    tasks::spawn(gateway.clone().monitor(delay));
    tasks::spawn(gateway.clone().retry_early());
    gateway.accept(acceptor, delay).await;
    Ok(())
}

async fn targets(config: &Config) -> Result<Vec<Target>, ProxyError> {
    let found = match &config.discovery {
        Some(discovery) => discover(discovery, TlsOrigin::Client).await?,
        None => vec![],
    };
    if !found.is_empty() {
        return Ok(found);
    }
    let parse =
        |endpoint: &String| Target::parse(endpoint).ok_or_else(|| ProxyError::Endpoint(endpoint.clone()));
    let given = written_endpoints(&config.endpoints);
    let given = given.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    if given.is_empty() { Err(ProxyError::NoEndpoints) } else { Ok(given) }
}

struct Gateway {
    members: Vec<Backend>,
    turn: AtomicUsize,
    /// Notified when a member has accepted a connection, but has closed it or stayed silent.
    unanswered: Notify,
}

struct Backend {
    target: Target,
    /// Whether the last attempt to connect has failed.
    is_unreachable: AtomicBool,
}

impl Gateway {
    fn new(targets: Vec<Target>) -> Self {
        Gateway {
            members: targets
                .into_iter()
                .map(|target| Backend { target, is_unreachable: AtomicBool::new(false) })
                .collect(),
            turn: AtomicUsize::new(0),
            unanswered: Notify::new(),
        }
    }

    async fn accept(self: Arc<Self>, acceptor: Acceptor, delay: Duration) {
        while let Some((inbound, permit)) = acceptor.accept().await {
            let gateway = self.clone();
            tasks::spawn(async move {
                gateway.forward(inbound, delay).await;
                drop(permit);
            });
        }
    }

    /// Forwards a connection until either end closes it.
    async fn forward(&self, mut inbound: TcpStream, delay: Duration) {
        let Some(mut outbound) = self.connect(delay).await else {
            return;
        };
        let (from_client, to_client) = inbound.split();
        let (mut from_member, to_member) = outbound.split();

        let responses = async {
            let peeked = timeout(SILENCE_TIMEOUT, from_member.peek(&mut [0])).await;
            if !matches!(peeked, Ok(Ok(1))) {
                self.unanswered.notify_one();
            }
            relay(from_member, to_client).await
        };
        // An error means a broken connection, which ends anyway.
        let _ = tokio::try_join!(responses, relay(from_client, to_member));
    }

    async fn connect(&self, delay: Duration) -> Option<TcpStream> {
        loop {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed);
            let Some(member) = self.pick(turn, &mut Rng::new()) else {
                return self.connect_to_any().await;
            };
            let reason = match member.connect().await {
                Ok(outbound) => return Some(outbound),
                Err(reason) => reason,
            };

            member.is_unreachable.store(true, Ordering::Relaxed);
            let address = member.target.address();
            warn!(address, delay = %go::duration(delay), error = reason, "deactivated endpoint");
        }
    }

    /// Tries the members although all are deactivated, as they are after a rolling restart. The attempts run
    /// at the same time, so that a silent machine does not hide a member that is back.
    async fn connect_to_any(&self) -> Option<TcpStream> {
        let mut attempts: FuturesUnordered<_> = self.members.iter().map(Backend::connect).collect();
        while let Some(attempt) = attempts.next().await {
            if let Ok(outbound) = attempt {
                return Some(outbound);
            }
        }
        None
    }

    /// Picks a reachable member with the best SRV priority: at random by weight, or round-robin if no weights
    /// are given.
    fn pick(&self, turn: usize, rng: &mut Rng) -> Option<&Backend> {
        // Read each state only once, because other connections change it.
        let mut best: Vec<_> =
            self.members.iter().filter(|member| !member.is_unreachable.load(Ordering::Relaxed)).collect();
        let priority = best.iter().map(|member| member.target.priority).min()?;
        best.retain(|member| member.target.priority == priority);

        let weight = |member: &&Backend| u32::from(member.target.weight);
        let all: u32 = best.iter().map(weight).sum();
        if all == 0 {
            return best.get(turn % best.len()).copied();
        }
        let mut left = rng.u32(0..all);
        best.into_iter().find(|member| {
            let is_it = left < weight(member);
            left = left.saturating_sub(weight(member));
            is_it
        })
    }

    /// Tries the unreachable members whenever a connection is unanswered, so that the client's next one can
    /// reach a member that is back. The silent member stays active, because its client may only be idle.
    async fn retry_early(self: Arc<Self>) {
        loop {
            self.unanswered.notified().await;
            let mut attempts: FuturesUnordered<_> = self.unreachable().map(Backend::connect).collect();
            while attempts.next().await.is_some() {}
            sleep(EARLY_RETRY_PAUSE).await;
        }
    }

    fn unreachable(&self) -> impl Iterator<Item = &Backend> {
        self.members.iter().filter(|member| member.is_unreachable.load(Ordering::Relaxed))
    }

    /// Every `delay`, tries to connect to the unreachable members, and reactivates those that accept.
    async fn monitor(self: Arc<Self>, delay: Duration) {
        loop {
            sleep(delay).await;
            for member in self.unreachable() {
                if member.connect().await.is_err() {
                    warn!(
                        address = member.target.address(),
                        interval = %go::duration(delay),
                        "failed to activate endpoint (stay inactive for another interval)"
                    );
                }
            }
        }
    }
}

impl Backend {
    /// Connects to the member, and reactivates it if that succeeds.
    async fn connect(&self) -> Result<TcpStream, String> {
        let stream =
            match timeout(CONNECT_TIMEOUT, dialer::connect(&self.target.host, self.target.port)).await {
                Ok(connected) => connected.map_err(|error| error.to_string())?,
                Err(_) => return Err("connection timed out".to_owned()),
            };

        let was_unreachable = self.is_unreachable.swap(false, Ordering::Relaxed);
        if was_unreachable {
            info!(address = self.target.address(), "activated");
        }
        Ok(stream)
    }
}

/// Copies one direction of a connection, and passes its end on. An idle connection holds no buffer.
async fn relay(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let mut buffer_bytes = BUFFER_BYTES_MIN;
    loop {
        from.readable().await?;
        let mut buffer = Vec::with_capacity(buffer_bytes);
        if from.read_buf(&mut buffer).await? == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer).await?;
        buffer_bytes = (buffer.len() * BUFFER_GROWTH).clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gateway(targets: &[(u16, u16)]) -> Gateway {
        let target = |(port, (priority, weight)): (usize, &(u16, u16))| Target {
            host: "a".into(),
            port: port as u16,
            priority: *priority,
            weight: *weight,
            is_secure: false,
        };
        Gateway::new(targets.iter().enumerate().map(target).collect())
    }

    /// Counts how often each member is picked.
    fn turns(gateway: &Gateway, count: usize) -> Vec<usize> {
        let mut rng = Rng::with_seed(7);
        let mut turns = vec![0; gateway.members.len()];
        for turn in 0..count {
            let picked = gateway.pick(turn, &mut rng).unwrap();
            turns[usize::from(picked.target.port)] += 1;
        }
        turns
    }

    #[test]
    fn gateway_rotates_among_reachable_members() {
        let gateway = gateway(&[(0, 0), (0, 0), (0, 0)]);
        assert_eq!(turns(&gateway, 30), [10, 10, 10]);
        gateway.members[1].is_unreachable.store(true, Ordering::Relaxed);
        assert_eq!(turns(&gateway, 30), [15, 0, 15]);
        gateway.members.iter().for_each(|member| member.is_unreachable.store(true, Ordering::Relaxed));
        assert!(gateway.pick(0, &mut Rng::with_seed(7)).is_none());
    }

    #[test]
    fn gateway_follows_srv_priorities_and_weights() {
        let gateway = gateway(&[(1, 10), (1, 30), (2, 100)]);
        let [first, second, third] = turns(&gateway, 4000)[..] else { panic!("three members") };
        assert!((900..1100).contains(&first) && (2900..3100).contains(&second), "{first} {second}");
        assert_eq!(third, 0);
        gateway.members[0].is_unreachable.store(true, Ordering::Relaxed);
        gateway.members[1].is_unreachable.store(true, Ordering::Relaxed);
        assert_eq!(turns(&gateway, 10), [0, 0, 10]);
    }

    #[tokio::test]
    async fn gateway_finds_a_member_that_is_back_if_the_active_one_does_not_serve() {
        let listen = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = |at: &TcpListener| Target::parse(&at.local_addr().unwrap().to_string()).unwrap();
        for closes in [true, false] {
            let active = listen().await;
            let back = listen().await;
            let gateway = Arc::new(Gateway::new(vec![target(&active), target(&back)]));
            gateway.members[1].is_unreachable.store(true, Ordering::Relaxed);
            tasks::spawn(gateway.clone().retry_early());

            let front = listen().await;
            let _client = TcpStream::connect(front.local_addr().unwrap()).await.unwrap();
            tasks::spawn(gateway.clone().accept(Acceptor::new(front, 2), RETRY_DELAY));
            if closes {
                drop(active.accept().await.unwrap());
            }

            let is_active = async || gateway.unreachable().next().map_or(Ok(()), |_| Err("inactive".into()));
            testkit::eventually("the member is activated", is_active).await.unwrap();
        }
    }

    #[tokio::test]
    async fn gateway_relays_large_transfers_and_a_half_close() {
        let listen = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (member, front) = (listen().await, listen().await);
        let target = Target::parse(&member.local_addr().unwrap().to_string()).unwrap();
        let mut client = TcpStream::connect(front.local_addr().unwrap()).await.unwrap();
        tasks::spawn(Arc::new(Gateway::new(vec![target])).accept(Acceptor::new(front, 2), RETRY_DELAY));

        let mut sent = vec![0; 20 * BUFFER_BYTES_MAX + 1];
        Rng::with_seed(7).fill(&mut sent);
        let echo_after_end = async {
            let (mut stream, mut received) = (member.accept().await.unwrap().0, Vec::new());
            stream.read_to_end(&mut received).await.unwrap();
            stream.write_all(&received).await.unwrap();
        };
        let mut echoed = Vec::new();
        let exchange = async {
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
            client.read_to_end(&mut echoed).await.unwrap();
        };
        tokio::join!(echo_after_end, exchange);
        assert!(echoed == sent);
    }

    #[tokio::test]
    async fn gateway_without_active_members_finds_one_that_is_back() {
        // A bound socket refuses connections until it listens.
        let sockets = [(); 2].map(|()| tokio::net::TcpSocket::new_v4().unwrap());
        let targets = sockets.iter().map(|socket| {
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            Target::parse(&socket.local_addr().unwrap().to_string()).unwrap()
        });
        let gateway = Gateway::new(targets.collect());
        assert!(gateway.connect(RETRY_DELAY).await.is_none());

        let [_down, back] = sockets;
        let back = back.listen(1).unwrap();
        let outbound = gateway.connect(RETRY_DELAY).await.unwrap();
        assert_eq!(outbound.peer_addr().unwrap(), back.local_addr().unwrap());

        let active = gateway.pick(0, &mut Rng::with_seed(7)).unwrap();
        assert_eq!(active.target, gateway.members[1].target);
    }
}
