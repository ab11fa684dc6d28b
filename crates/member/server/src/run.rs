//! Starts a server, runs it and stops it.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use logging::QueuedLog;
use peer::Connector;
use tasks::spawn;
use thiserror::Error;
use tokio::runtime::Handle;

use crate::access::TokenProvider;
use crate::access::jwt::JwtError;
use crate::admission::large_reads::{self, LargeReads};
use crate::admission::write_coalescing;
use crate::confine::confine_if_enabled;
use crate::http::{EarlyEndpoints, HttpEndpoints, PeerEndpoints, Port};
use crate::listen::{
    self, ConnectionRuntimes, Limits, ListenError, Listeners, PeerRoutes, Ports, Router,
    make_auto_tls_certificates,
};
use crate::node::Node;
use crate::rpc::Services;
use crate::rpc_metrics::Telemetry;
use crate::traces::Tracer;
use crate::{archiver, insight, times};
use cluster::bootstrap::{self, BootstrapError};
use cluster::empty_data_dir;
use cluster::id_check::{IdCheck, STARTING_TIMEOUT, wait_for_stalled_founding};
use cluster::member_client::MemberClient;
use cluster::refetch::{self, FetchStore};
use cluster::waiting::{CATCHING_UP, OPENING, Waiting};
use cluster::{
    comparison, corruption, damage, full_disk, learners, lineage, nospace, repair, replacement, versions,
};
use cluster_policy::id_check::{LocalData, Reason, Refusal};
use data_dir::{Storage, StorageError};
use metrics::Metrics;
use replica::background;
use replica::loops::apply::CANNOT_APPLY;
use replica::prefix_counts::count_prefixes;
use replica::request_ids::random_seed;
use replica::{Replica, StartError, StartOptions, data_dir_of, start};
use settings::{Config, Discovery, Gate, Tls, Trust};

#[derive(Debug, Error)]
pub enum RunError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The configured authentication tokens can't be used.
    #[error("failed to create token provider: {0}")]
    Tokens(#[from] JwtError),
    /// A member without data can't start as configured.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("cannot write the file of --audit-log: {0}")]
    AuditLog(String),
    #[error("cannot start the connection threads: {0}")]
    Threads(std::io::Error),
    /// Only a check of the configuration fails for this. A member starts without its archive.
    #[error("--archive-url: {0}")]
    Archive(#[from] archive::Error),
    /// The server can't continue.
    #[error("{0}")]
    Failed(String),
}

/// Connection timeout for small requests to other members.
const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for sending the last spans to the collector, and for the last lines of the audit log, when the
/// server stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The TLS client for connections to other members. `None` if no flag configures it.
fn peer_client(tls: &Tls) -> Result<Option<tls::Client>, ListenError> {
    let settings = &tls.settings;
    let is_given = settings.identity.is_some() || settings.trust != Trust::System;
    let client = is_given.then(|| tls::Client::new(settings, tls::NO_ALPN));
    Ok(client.transpose()?)
}

/// Checks the configuration without touching data or ports or connecting to other members: the files of
/// certificates and keys, the initial cluster if there is no data yet, and the bucket of the archive.
pub fn check(config: &Config) -> Result<(), RunError> {
    listen::check(config)?;
    peer_client(&config.peer_tls)?;
    TokenProvider::new(config)?;
    let finds_members = config.discovery.is_some();
    if !finds_members
        && !Storage::is_initialized(&disk::RealDisk, &data_dir_of(config)).map_err(StartError::from)?
    {
        config.check_initial_cluster().map_err(BootstrapError::from)?;
    }
    Ok(config.archive.iter().try_for_each(archiver::check)?)
}

/// Runs a server until `stop` resolves or it fails. Calls `ready` when it has caught up and serves clients.
///
/// Ports are bound before data is touched. Metrics and health are served early, clients only once the member
/// has published its client URLs to the cluster and has caught up. If it replaces one that has lost its data, it
/// also has to be a voter first.
pub async fn run(
    config: Config,
    ready: impl FnOnce(),
    stop: impl Future<Output = ()>,
) -> Result<(), RunError> {
    run_boxed(config, Box::new(ready), Box::pin(stop)).await
}

/// Without type parameters, the whole server is compiled in this crate, with its optimizations.
fn run_boxed<'a>(
    config: Config,
    ready: Box<dyn FnOnce() + 'a>,
    mut stop: Pin<Box<dyn Future<Output = ()> + 'a>>,
) -> Pin<Box<dyn Future<Output = Result<(), RunError>> + 'a>> {
    Box::pin(async move {
        let (mut ready, mut restart) = (Some(ready), None);
        let audit_log = config.audit_log.as_ref().map(QueuedLog::open);
        let audit_log = audit_log.transpose().map_err(RunError::AuditLog)?;
        loop {
            let end = run_member(config.clone(), restart, audit_log.clone(), &mut ready, &mut stop).await;
            if let Some(log) = &audit_log {
                log.flush(FLUSH_TIMEOUT);
            }
            match end? {
                End::Stopped => return Ok(()),
                End::Restart(reason) => restart = Some(reason),
            }
        }
    })
}

/// The way in which a member has ended, if not with an error.
enum End {
    Stopped,
    Restart(Restart),
}

/// The reason for a restart within the same process.
enum Restart {
    /// It founded a cluster in which it had taken part before it lost its data. Its new log is removed, so it can
    /// be replaced.
    DataLost(Refusal),
    /// It joins the cluster at these peer URLs. It had founded one of its own, or its log is damaged. Its data is moved
    /// aside, unless a write to its own cluster came first.
    Yielded(Vec<String>),
    /// Its store is damaged or differs from those of the others, and is replaced first.
    FetchStore(FetchStore),
    /// See [`wait_for_stalled_founding`].
    CheckId,
}

async fn run_member(
    mut config: Config,
    restart: Option<Restart>,
    audit_log: Option<Arc<QueuedLog>>,
    ready: &mut Option<Box<dyn FnOnce() + '_>>,
    mut stop: &mut Pin<Box<dyn Future<Output = ()> + '_>>,
) -> Result<End, RunError> {
    make_auto_tls_certificates(&mut config)?;
    // The flag was for the start of the process. Members may have been added since.
    config.force_new_cluster &= !matches!(restart, Some(Restart::FetchStore(_)));
    let config = Arc::new(config);
    let data_dir = data_dir_of(&config);
    let has_data = Storage::is_initialized(&disk::RealDisk, &data_dir).map_err(StartError::from)?;
    config.log_start(has_data);
    crate::http::warn_about_open_peer_port(&config);
    let mut listeners = Listeners::bind(&config)?;
    // Read the token keys now. Later their files may be out of reach.
    let tokens = TokenProvider::new(&config)?;
    if config.pprof {
        diagnostics::set_profiler_directory(&config.member_dir());
    }
    if restart.is_none() {
        // Restrictions stay in force when a member starts again in the same process.
        confine_if_enabled(&config);
    }
    if let Some(log) = &audit_log {
        log.start().map_err(RunError::Threads)?;
    }
    let metrics = Arc::new(Metrics::new(&config));
    let cores = ConnectionRuntimes::per_core();
    let runtimes = ConnectionRuntimes::start(cores, large_reads::threads(cores));
    let runtimes = Arc::new(runtimes.map_err(RunError::Threads)?);
    let waiting = Waiting::default();
    let early = EarlyEndpoints::new(waiting.clone(), metrics.clone());
    let metrics_ports = Ports::new(runtimes.clone(), Limits::new(&config));
    metrics_ports.serve_metrics(&mut listeners, &Router::early(early.clone()));
    let large_reads = LargeReads::start(cores).map_err(RunError::Threads)?;
    let mut tracer = None;
    if let Some(settings) = &config.tracing {
        let (new, exporter) = Tracer::new(settings, random_seed());
        runtimes.spawn(exporter.run());
        tracer = Some(new);
    }
    // A runtime of its own, so that raft messages don't wait for clients' requests.
    let peer_runtimes = Arc::new(ConnectionRuntimes::start(1, 0).map_err(RunError::Threads)?);
    let tls = peer_client(&config.peer_tls)?;
    let source_ip = config.peer_source_ip();
    if config.gates.enabled(Gate::SetMemberLocalAddr) {
        let address = source_ip.map(|ip| ip.to_string()).unwrap_or_default();
        tracing::info!(LocalAddr = address, "setting member local address");
    }
    let connector = Connector::new(tls.clone(), PEER_CONNECT_TIMEOUT).with_source_ip(source_ip);
    let client = peer::Client::with_connector(connector);
    if let (true, Some(Discovery::Service(register))) = (has_data, &config.discovery) {
        tracing::warn!(
            "discovery-token" = register.token,
            "discovery token is ignored since cluster already initialized; valid logs are found"
        );
    }
    let restart = restart.or_else(|| FetchStore::recorded(&config).map(Restart::FetchStore));
    if let Some(Restart::FetchStore(order)) = &restart {
        tokio::select! {
            fetched = refetch::fetch_store(&config, &client, &waiting, order) => fetched.map_err(RunError::Failed)?,
            () = &mut stop => return Ok(End::Stopped),
        }
    }
    let may_repair = has_data && restart.is_none() && !config.force_new_cluster;
    let bootstrap = match has_data {
        true => None,
        false => {
            empty_data_dir::check(&config)?;
            // This may take long if the member has to be replaced.
            let begin = async {
                match restart {
                    None | Some(Restart::FetchStore(_) | Restart::CheckId) => {
                        bootstrap::begin(&config, &client, &waiting, None).await
                    }
                    Some(Restart::DataLost(refusal)) => {
                        bootstrap::begin(&config, &client, &waiting, Some(refusal)).await
                    }
                    Some(Restart::Yielded(urls)) => {
                        bootstrap::rejoin(&config, &client, &waiting, &urls).await
                    }
                }
            };
            tokio::select! {
                bootstrap = begin => Some(bootstrap?),
                error = empty_data_dir::wait_for_data(&config) => return Err(error.into()),
                () = &mut stop => return Ok(End::Stopped),
            }
        }
    };
    waiting.set(OPENING);
    let started = start(
        config.clone(),
        StartOptions {
            metrics: metrics.clone(),
            runtimes: runtimes.count(),
            peer_runtime: peer_runtimes.handle(0),
            client: client.clone(),
            tls,
            tokens: tokens.shared_tokens(),
            bootstrap,
        },
    );
    let running = match started {
        Ok(running) => running,
        Err(error) if may_repair => {
            let end = tokio::select! {
                restart = restart_after(error, &config, &client, &waiting) => End::Restart(restart?),
                () = &mut stop => End::Stopped,
            };
            metrics_ports.stop().await;
            return Ok(end);
        }
        Err(error) => return Err(error.into()),
    };
    let replica = &running.replica;
    let node = &Node::new(replica.clone(), tokens, large_reads, waiting.clone(), audit_log);
    waiting.set(CATCHING_UP);
    for number in 0..runtimes.count() {
        runtimes.spawn_on(number, node.pending.clone().deliver_results(number));
        runtimes.spawn_on(number, write_coalescing::enable(node.pending.clone()));
        runtimes.spawn_on(number, node.watches.clone().wake_streams(number));
    }
    runtimes.spawn(replica.clone().expire_proposals());

    let unconfirmed = running.unconfirmed.clone();
    let mut id_check = unconfirmed.map(|member| IdCheck::new(node, &waiting, member));
    if has_data
        && let Some(check) = id_check.as_mut().filter(|check| check.is_of_founder())
        && let Err(refusal) = check.run_once(STARTING_TIMEOUT).await
    {
        metrics_ports.stop().await;
        running.stop();
        return end_refused(&config, refusal, &check.urls, node);
    }
    let member_client = MemberClient::of(node);
    if has_data
        && config.gates.enabled(Gate::InitialCorruptCheck)
        && let Err(reason) = corruption::check_at_start(node, &member_client).await
    {
        tracing::error!(error = reason, "checkInitialHashKV failed");
        running.stop();
        return Err(RunError::Failed(reason));
    }
    if has_data && let Err(reason) = versions::check_other_members(node, &member_client).await {
        running.stop();
        return Err(RunError::Failed(reason));
    }

    let ports = Ports::new(runtimes.clone(), Limits::new(&config))
        .with_client_loads(node.insight.client_loads.clone());
    let endpoints = |port| HttpEndpoints::new(port, node.clone(), metrics.clone(), &config);
    let peer_ports = Ports::new(peer_runtimes, Limits::new(&config));
    let peer_routes = PeerRoutes {
        transport: node.peers.transport().clone(),
        endpoints: PeerEndpoints(node.clone()),
    };
    peer_ports.serve_peers(&mut listeners, &Router::peers(endpoints(Port::Peer), peer_routes));
    early.pass_to(endpoints(Port::Metrics));
    spawn_periodic_tasks(&runtimes.handle(0), node, &member_client);
    crate::console::address::log(&config);

    let telemetry = Telemetry {
        metrics: metrics.clone(),
        tracer: tracer.clone(),
        audited: node.audit_log.is_some().then(|| node.clone()),
    };
    let serve = async {
        let mut serve_clients = || {
            waiting.end();
            let (services, endpoints) = (Services::new(node), endpoints(Port::Client));
            ports.serve_clients(&mut listeners, services, endpoints, telemetry.clone(), &config);
        };
        let catch_up = async {
            background::publish(replica.clone()).await;
            replacement::promote(replica.clone(), &waiting).await;
            crate::first_user::create(node).await;
            times::mark_start(node);
            runtimes.spawn_on(0, times::keep(node.clone()));
            if let Some(archiver) = &node.archiver {
                archiver.start(node, &runtimes.handle(0));
            }
            corruption::warn_about_alarm(node);
        };
        let let_operators_read = async {
            background::wait_for_contradiction(replica).await;
            serve_clients();
            std::future::pending().await
        };
        tokio::select! {
            () = catch_up => {}
            () = let_operators_read => {}
        }
        tracing::info!("ready to serve client requests");
        serve_clients();
        ready.take().into_iter().for_each(|ready| ready());
        lineage::learn_identity(node).await;
        std::future::pending::<()>().await
    };
    let refused = async {
        match &mut id_check {
            Some(check) => check.wait_for_refusal().await,
            None => std::future::pending().await,
        }
    };
    let (mut refusal, mut yielded_to, mut restart) = (None, None, None);
    let failed = tokio::select! {
        () = serve => None,
        () = stop => {
            node.transfer_leader_on_shutdown().await;
            None
        }
        () = background::wait_for_removal(replica.clone()) => None,
        refused = refused => {
            refusal = Some(refused);
            None
        }
        urls = lineage::wait_to_yield(node) => {
            yielded_to = Some(urls);
            None
        }
        order = comparison::wait_for_difference(node, &member_client) => {
            order.record(&config);
            node.transfer_leader_on_shutdown().await;
            restart = Some(Restart::FetchStore(order));
            None
        }
        () = wait_for_stalled_founding(node) => {
            restart = Some(Restart::CheckId);
            None
        }
        reason = running.failure.wait() => Some(reason),
    };
    tracing::info!(name = %config.name, "data-dir" = %config.data_dir.display(), "closing etcd server");
    tokio::join!(ports.stop(), metrics_ports.stop());
    if let Some(tracer) = &tracer {
        // Spans that are not sent by then are lost.
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, tracer.flush()).await;
    }
    times::mark_stop(node);
    if let Some(archiver) = &node.archiver {
        archiver.stop();
    }
    node.peers.stop();
    peer_ports.stop().await;
    running.stop();
    if let Some((refusal, check)) = refusal.zip(id_check) {
        return end_refused(&config, refusal, &check.urls, node);
    }
    if let Some(urls) = yielded_to {
        let own = node.lineages.summary();
        if !own.is_written {
            empty_data_dir::give_up(&config, own.identity.lineage())?;
        }
        return Ok(End::Restart(Restart::Yielded(urls)));
    }
    match failed {
        None => Ok(restart.map_or(End::Stopped, End::Restart)),
        // The others may have compacted the value that the entry needs.
        Some(reason) if reason.starts_with(CANNOT_APPLY) && node.store.has_known_damage() => Ok(
            End::Restart(Restart::FetchStore(FetchStore::from_any_member(reason))),
        ),
        Some(reason) => Err(RunError::Failed(reason)),
    }
}

/// All run on one runtime, so that its thread wakes once for timers that expire together.
fn spawn_periodic_tasks(runtime: &Handle, node: &Node, client: &MemberClient) {
    let _runtime = runtime.enter();
    let replica = Replica::clone(node);
    spawn(versions::maintain_cluster_version(
        replica.clone(),
        client.clone(),
    ));
    spawn(versions::end_downgrade(replica.clone(), client.clone()));
    spawn(corruption::check_periodically(replica.clone(), client.clone()));
    spawn(corruption::check_compactions(replica.clone(), client.clone()));
    spawn(corruption::check_state_hashes(replica.clone(), client.clone()));
    spawn(full_disk::raise_alarm_in_time(replica.clone(), client.clone()));
    spawn(nospace::clear_when_all_have_room(replica.clone(), client.clone()));
    spawn(repair::run(replica.clone(), client.clone()));
    spawn(learners::promote_when_ready(replica.clone(), client.clone()));
    spawn(lineage::check_other_clusters(replica.clone()));
    spawn(damage::monitor(replica.clone()));
    spawn(insight::collect(node.clone()));
    if node.archiver.is_some() {
        spawn(archiver::limit_hold(node.clone()));
    }
    spawn(count_prefixes(replica.clone()));
    spawn(background::expire_leases(
        replica.clone(),
        crate::audit::expiries(node.clone()),
    ));
    spawn(background::checkpoint_leases(replica.clone()));
    spawn(background::compact(replica.clone()));
    spawn(background::warn_before_full(replica.clone()));
    spawn(background::warn_without_leader(replica));
}

/// Decides how a member continues whose files are damaged. Returns the error if it cannot.
async fn restart_after(
    error: StartError,
    config: &Config,
    client: &peer::Client,
    waiting: &Waiting,
) -> Result<Restart, StartError> {
    match &error {
        _ if error.needs_another_store() => Ok(Restart::FetchStore(FetchStore::from_any_member(error))),
        StartError::Storage(cause @ StorageError::Log(_)) => {
            let urls = refetch::give_up_log(config, client, waiting, cause).await?;
            urls.map(Restart::Yielded).ok_or(error)
        }
        _ => Err(error),
    }
}

/// Ends a member that may not take part in raft. `urls` are those of the other members.
fn end_refused(
    config: &Config,
    refusal: Refusal,
    urls: &BTreeSet<String>,
    node: &Node,
) -> Result<End, RunError> {
    // A registration with a discovery service can't be repeated.
    let is_registered = matches!(config.discovery, Some(Discovery::Service(_)));
    let may_restart = !is_registered && config.auto_replace_delay.is_some();
    let restart = match (refusal.member.data, &refusal.reason) {
        (LocalData::Empty, _) => Restart::Yielded(urls.iter().cloned().collect()),
        (LocalData::New, Reason::ExpectedElsewhere(urls)) if may_restart => Restart::Yielded(urls.clone()),
        (LocalData::New, _) if may_restart => Restart::DataLost(refusal),
        _ => return Err(BootstrapError::from(refusal).into()),
    };
    // It may have held an election with other founders that have lost their data.
    match node.status.raft().term > data_dir::BOOTSTRAP_TERM {
        true => empty_data_dir::give_up(config, node.lineages.identity().lineage())?,
        false => empty_data_dir::discard_unused(config)?,
    }
    Ok(End::Restart(restart))
}
