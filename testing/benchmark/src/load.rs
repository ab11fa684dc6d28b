//! Concurrent callers, each of which sends a request when it has received the response to the previous one.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressStyle};
use tonic::transport::Channel;

use crate::connect::{TlsFiles, leader};
use crate::counts::{Counting, Counts};
use crate::process::{self, ServerProcess};
use crate::report::{Measured, print_counts};
use crate::{Failure, Target};

/// The connections, which the callers share.
#[derive(Clone)]
pub(crate) struct Clients {
    channels: Arc<[Channel]>,
    callers: usize,
    round_robin: bool,
}

impl Clients {
    pub(crate) async fn connect(target: &Target) -> Result<Self, Failure> {
        let endpoints = match target.role {
            Some(role) => role.select(&target.tls, &target.endpoints).await?,
            None => target.endpoints.clone(),
        };
        let endpoints: Vec<_> = endpoints.into_iter().cycle().take(target.conns.max(1)).collect();
        Ok(Clients {
            channels: target.tls.open_all(&endpoints).await?.into(),
            callers: target.clients.max(1),
            round_robin: target.round_robin,
        })
    }

    /// The channel for request `number` of a caller.
    pub(crate) fn request_channel(&self, caller: usize, number: u64) -> Channel {
        self.channel(if self.round_robin { number as usize } else { caller })
    }

    /// The channel of a caller or stream.
    pub(crate) fn channel(&self, number: usize) -> Channel {
        self.channels[number % self.channels.len()].clone()
    }

    pub(crate) fn callers(&self) -> usize {
        self.callers
    }
}

/// The role of a member when the load starts.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Role {
    Leader,
    Follower,
}

impl Role {
    /// The endpoints of the members with this role.
    async fn select(self, tls: &TlsFiles, endpoints: &[String]) -> Result<Vec<String>, Failure> {
        let mut followers = endpoints.to_vec();
        let leader = followers.remove(leader(&tls.open_all(endpoints).await?).await?);
        match self {
            Role::Leader => Ok(vec![leader]),
            Role::Follower if followers.is_empty() => Err("no endpoint is a follower".into()),
            Role::Follower => Ok(followers),
        }
    }
}

/// Runs loads and measures them.
pub(crate) struct Load {
    /// Whether to hide the progress bar.
    pub quiet: bool,
    /// The processes of the servers that run on this machine.
    pub servers: Vec<ServerProcess>,
    /// Whether to report the counts of module `counts`.
    pub counts: bool,
    pub metrics_urls: Vec<String>,
}

impl Load {
    /// A progress bar with rate and remaining time.
    pub(crate) fn bar(&self, total: u64) -> ProgressBar {
        if self.quiet {
            return ProgressBar::hidden();
        }
        let style = "{bar:40} {pos}/{len} {per_sec} eta {eta}";
        ProgressBar::new(total)
            .with_style(ProgressStyle::with_template(style).expect("the template is well-formed"))
    }

    /// Runs `total` operations. Each caller takes the next operation's number, and waits until the operation
    /// is complete. `make` returns the operation of a caller, from the caller's number.
    pub(crate) async fn run<Op, Fut>(
        &self,
        clients: &Clients,
        total: u64,
        rate: u64,
        make: impl Fn(usize) -> Op,
    ) -> Result<Measured, Failure>
    where
        Op: FnMut(u64) -> Fut + Send + 'static,
        Fut: Future<Output = Result<(), tonic::Status>> + Send,
    {
        let bar = self.bar(total);
        let next = Arc::new(AtomicU64::new(0));
        let pause = crate::pace(rate);
        let counting = self.start_counting().await?;
        let cpu_before = process::cpu(&self.servers);
        let start = Instant::now();
        let callers: Vec<_> = (0..clients.callers())
            .map(|caller| {
                let (mut operation, next, bar) = (make(caller), next.clone(), bar.clone());
                tokio::spawn(async move {
                    let (mut latencies, mut failed, mut first) = (Vec::new(), 0, None);
                    loop {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        if number >= total {
                            return (latencies, failed, first);
                        }
                        if let Some(pause) = pause {
                            let due = start + pause * u32::try_from(number).unwrap_or(u32::MAX);
                            tokio::time::sleep_until(due.into()).await;
                        }
                        let sent = Instant::now();
                        match operation(number).await {
                            Ok(()) => latencies.push(sent.elapsed()),
                            Err(status) => {
                                failed += 1;
                                first.get_or_insert(status.to_string());
                            }
                        }
                        bar.inc(1);
                    }
                })
            })
            .collect();
        let mut measured = Measured {
            latencies: Vec::new(),
            elapsed: Duration::ZERO,
            server_cpu: None,
            counts: Counts::new(),
            failed: (0, None),
        };
        for caller in callers {
            let (latencies, failed, first) = caller.await.expect("callers do not panic");
            measured.latencies.extend(latencies);
            measured.failed.0 += failed;
            measured.failed.1 = measured.failed.1.or(first);
        }
        measured.elapsed = start.elapsed();
        measured.server_cpu = self.cpu_since(cpu_before);
        if let Some(counting) = counting {
            measured.counts = counting.finish().await?;
        }
        bar.finish_and_clear();
        Ok(measured)
    }

    async fn start_counting(&self) -> Result<Option<Counting<'_>>, Failure> {
        if self.counts {
            Counting::start(&self.servers, &self.metrics_urls).await.map(Some)
        } else {
            Ok(None)
        }
    }

    /// Sends nothing for some seconds, and prints the counts per second.
    pub(crate) async fn wait(&self, seconds: u64) -> Result<(), Failure> {
        let counting = Counting::start(&self.servers, &self.metrics_urls).await?;
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        print_counts(&counting.finish().await?, seconds, "second");
        Ok(())
    }

    /// The servers' CPU time since an earlier reading.
    pub(crate) fn cpu_since(&self, before: Option<Duration>) -> Option<Duration> {
        Some(process::cpu(&self.servers)?.saturating_sub(before?))
    }
}
