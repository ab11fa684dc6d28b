//! `etcd gateway`: forwards TCP connections to members of a cluster without reading their content.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use client::srv::Target;
use client::written_endpoints;
use fastrand::Rng;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use types::go;

use crate::ProxyError;
use crate::accept::Acceptor;
use crate::endpoints::{self, Discovery, TlsOrigin, discover, refuse_loops};

/// The timeout for connecting to a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// Time for which an unreachable member is not used; zero means the default.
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
    refuse_loops(&config.listen, &targets).await?;
    let listener = endpoints::listen(&config.listen, TcpListener::bind).await?;
    let gateway = Arc::new(Gateway::new(targets));
    let addresses: Vec<_> = gateway.members.iter().map(|member| member.target.address()).collect();
    info!(endpoints = addresses.join(","), "ready to proxy client requests");
    ready();
    let delay = match config.retry_delay {
        Duration::ZERO => RETRY_DELAY,
        delay => delay,
    };
    tasks::spawn(gateway.clone().monitor(delay));
    gateway.accept(listener, delay).await;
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
        }
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, delay: Duration) {
        let acceptor = Acceptor::new(listener);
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
        // Errors are ignored: these calls fail only on a broken connection, which ends anyway.
        let _ = inbound.set_nodelay(true);
        let _ = outbound.set_nodelay(true);
        let _ = copy_bidirectional(&mut inbound, &mut outbound).await;
    }

    async fn connect(&self, delay: Duration) -> Option<TcpStream> {
        loop {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed);
            let member = self.pick(turn, &mut Rng::new())?;
            let address = member.target.address();
            let reason = match timeout(CONNECT_TIMEOUT, connect(&member.target)).await {
                Ok(Ok(outbound)) => return Some(outbound),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "connection timed out".to_owned(),
            };
            member.is_unreachable.store(true, Ordering::Relaxed);
            warn!(address, delay = %go::duration(delay), error = reason, "deactivated endpoint");
        }
    }

    /// Picks a reachable member with the best SRV priority: at random by weight, or round-robin if no weights
    /// are given.
    fn pick(&self, turn: usize, rng: &mut Rng) -> Option<&Backend> {
        let there = || self.members.iter().filter(|member| !member.is_unreachable.load(Ordering::Relaxed));
        let best = there().map(|member| member.target.priority).min()?;
        let best: Vec<_> = there().filter(|member| member.target.priority == best).collect();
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

    /// Every `delay`, tries to connect to the unreachable members, and reactivates those that accept.
    async fn monitor(self: Arc<Self>, delay: Duration) {
        loop {
            sleep(delay).await;
            for member in self.members.iter().filter(|member| member.is_unreachable.load(Ordering::Relaxed)) {
                let address = member.target.address();
                match timeout(CONNECT_TIMEOUT, connect(&member.target)).await {
                    Ok(Ok(_)) => {
                        member.is_unreachable.store(false, Ordering::Relaxed);
                        info!(address, "activated");
                    }
                    _ => {
                        warn!(address, interval = %go::duration(delay), "failed to activate endpoint (stay \
                            inactive for another interval)")
                    }
                }
            }
        }
    }
}

async fn connect(target: &Target) -> io::Result<TcpStream> {
    dialer::connect(&target.host, target.port).await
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
}
