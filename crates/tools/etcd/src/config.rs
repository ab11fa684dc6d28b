//! Builds the server's configuration from the flags: sets defaults that depend on other flags, and runs
//! etcd's checks, in etcd's order and with its messages. Nothing here reads from the machine: the address of
//! its default route is passed in as an argument.

mod advice;
mod archive;
mod chart_variables;
mod discovery;
mod invalid;
mod tls;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use logging::fields;
use server::traces;
use settings::flags::positive;
use settings::{
    AuthToken, AutoCompaction, BCRYPT_COST_DEFAULT, BCRYPT_COSTS, Config, Discovery, Gate, GivenFlags,
    InitialCluster, JwtOptions, Keepalive, PEER_TIMEOUT_MIN, Tracing, Url, parse_initial_cluster,
};
use tracing::{info, warn};
use types::go;

use crate::flags::{FLAGS, Flags, Settings, parse_time, without_url_extras};

pub use advice::{advise, warn_adjusted};
use discovery::{discovery, endpoints};
pub use invalid::{Invalid, explain_problem, explain_start_error};
use tls::{check_tls, client_tls, peer_tls};
pub use tls::{tls_version, trust};

/// The longest allowed election timeout. With a longer timeout, a cluster could be without a leader for a
/// minute.
const ELECTION_MAX_MS: u64 = 50_000;
/// Smallest number of heartbeat intervals in an election timeout.
const ELECTION_HEARTBEATS_MIN: u64 = 5;
/// The interval between downgrade checks if `--downgrade-check-time` is negative. With such a value, etcd
/// checks without a pause.
const DOWNGRADE_CHECK_MIN: Duration = Duration::from_millis(100);
/// Lifetime of a JWT if `--auth-token` has no option `ttl`.
const JWT_TTL_DEFAULT: Duration = Duration::from_secs(300);

pub fn log_options(flags: &Flags) -> logging::Options {
    logging::Options {
        logger: flags.logger.clone(),
        log_outputs: flags.log_outputs.clone(),
        log_level: flags.log_level.clone(),
        log_format: flags.log_format.clone(),
        enable_log_rotation: flags.enable_log_rotation,
        log_rotation_config_json: flags.log_rotation_config_json.clone(),
        audit_log: flags.audit_log.clone(),
    }
}

/// Validates the settings and fills in derived defaults.
///
/// `default_host` returns the address from which this machine reaches the network. It is called only if a
/// listener is bound to `0.0.0.0` and the URLs to advertise have their default value.
pub fn build(settings: &Settings, default_host: impl Fn() -> Option<IpAddr>) -> Result<Config, Invalid> {
    let flags = &settings.flags;
    check(settings)?;
    let advertise_peer = advertised(
        &flags.listen_peer_urls,
        &flags.initial_advertise_peer_urls,
        "initial_advertise_peer_urls",
        &default_host,
    );
    let advertise_client = advertised(
        &flags.listen_client_urls,
        &client_urls_or_default(flags),
        "advertise_client_urls",
        &default_host,
    );
    let discovery = discovery(flags)?;
    let initial_cluster_token = match &discovery {
        Some(Discovery::Service(register)) => register.token.clone(),
        _ => flags.initial_cluster_token.clone(),
    };
    let initial_cluster = match flags.initial_cluster.as_str() {
        // An explicitly empty list may come from a template with a missing value. It must not bootstrap a
        // single-member cluster.
        "" if settings.is_given("initial_cluster") => BTreeMap::new(),
        // An empty `--name` may come from an unset variable, so it must not bootstrap a cluster either.
        "" if flags.name.is_empty() && discovery.is_none() => BTreeMap::new(),
        "" => [(flags.name.clone(), advertise_peer.clone())].into(),
        // An invalid list matters only to a member without data: see `listed_members`.
        _ => listed_members(flags).unwrap_or_default(),
    };
    let unchecked = Config::from_flags(flags);
    Ok(Config {
        client_tls: client_tls(flags)?,
        peer_tls: peer_tls(flags)?,
        self_signed_cert_validity: match flags.self_signed_cert_validity {
            // As in etcd, 0 means the default in a configuration file, but not on the command line.
            0 if settings.file.is_some() => Flags::default().self_signed_cert_validity,
            years => years,
        },
        initial_advertise_peer_urls: advertise_peer,
        given: given_flags(settings),
        possible_members: chart_variables::possible_members(),
        hold_url: chart_variables::hold_url(),
        advertise_client_urls: advertise_client,
        initial_cluster,
        discovery,
        initial_cluster_token,
        max_learners: usize::try_from(flags.max_learners)
            .map_err(|_| Invalid::MaxLearnersNegative(flags.max_learners))?,
        wait_for_all_bootstrap_members: settings
            .is_given("wait_for_all_bootstrap_members")
            .then_some(flags.wait_for_all_bootstrap_members),
        raft_read_timeout: peer_timeout("read", flags.raft_read_timeout),
        raft_write_timeout: peer_timeout("write", flags.raft_write_timeout),
        keepalive: Keepalive {
            ping_interval_min: positive(flags.grpc_keepalive_min_time)
                .filter(|_| settings.is_given("grpc_keepalive_min_time")),
            ..unchecked.keepalive
        },
        auth_token: auth_token(&flags.auth_token)?,
        bcrypt_cost: bcrypt_cost(flags.bcrypt_cost),
        auto_compaction: auto_compaction(&flags.auto_compaction_mode, &flags.auto_compaction_retention)?,
        archive: archive::archive(flags)?,
        downgrade_check_time: match settings.given("downgrade_check_time") {
            Some(given) if given.text.starts_with('-') => DOWNGRADE_CHECK_MIN,
            _ => flags.downgrade_check_time,
        },
        tracing: tracing(flags)?,
        threads: settings::Threads::from_environment(),
        tests_want_small_log: cfg!(debug_assertions) && std::env::var_os("KEELSON_TEST_SMALL_LOG").is_some(),
        ..unchecked
    })
}

fn given_flags(settings: &Settings) -> GivenFlags {
    let flags = &settings.flags;
    let cluster_fields = [
        "initial_cluster",
        "initial_cluster_state",
        "initial_cluster_token",
        "discovery_srv",
        "discovery_endpoints",
    ];
    GivenFlags {
        listen_peer_urls: settings.is_given("listen_peer_urls"),
        // An empty value names no URL. It usually comes from a template whose variable is not set.
        initial_advertise_peer_urls: settings.is_given("initial_advertise_peer_urls")
            && !flags.initial_advertise_peer_urls.is_empty(),
        initial_cluster: cluster_fields.iter().any(|field| settings.is_given(field)),
    }
}

/// As in etcd, an empty `--advertise-client-urls` means the default. A member must publish at least one URL:
/// that is how its peers know that it has run, and so must not vote again after it has lost its data.
fn client_urls_or_default(flags: &Flags) -> Vec<Url> {
    if flags.advertise_client_urls.is_empty() {
        Flags::default().advertise_client_urls
    } else {
        flags.advertise_client_urls.clone()
    }
}

/// Parses `--initial-cluster`. A member with data starts even if this fails, as etcd does: start scripts
/// compute the list, and may get garbage while other members are down.
pub fn listed_members(flags: &Flags) -> Result<InitialCluster, Invalid> {
    parse_initial_cluster(&without_url_extras(&flags.initial_cluster)).map_err(Invalid::InitialCluster)
}

/// Runs the checks that need only the settings, in etcd's order.
fn check(settings: &Settings) -> Result<(), Invalid> {
    let flags = &settings.flags;
    let listened = [
        &flags.listen_peer_urls,
        &flags.listen_client_urls,
        &flags.listen_client_http_urls,
        &flags.listen_metrics_urls,
    ];
    let bindable = |url: &&Url| url.scheme().is_unix() || url.host() == "localhost" || url.ip().is_some();
    if let Some(url) = listened.into_iter().flatten().find(|url| !bindable(url)) {
        return Err(Invalid::ListenHost(url.clone()));
    }
    if let Some(url) = without_host(&flags.initial_advertise_peer_urls) {
        return Err(Invalid::AdvertisePeer(join(&flags.initial_advertise_peer_urls), url));
    }
    if let Some(url) = without_host(&flags.advertise_client_urls) {
        return Err(Invalid::AdvertiseClient(join(&flags.advertise_client_urls), url));
    }
    let bootstraps = [
        !flags.initial_cluster.is_empty(),
        !flags.discovery_srv.is_empty(),
        !flags.discovery_endpoints.is_empty(),
    ];
    if bootstraps.into_iter().filter(|given| *given).count() > 1 {
        return Err(Invalid::ManyBootstraps);
    }
    if flags.discovery_token.is_empty() != flags.discovery_endpoints.is_empty() {
        return Err(Invalid::DiscoveryHalf);
    }
    if !flags.discovery_endpoints.is_empty() && endpoints(flags).any(str::is_empty) {
        return Err(Invalid::DiscoveryEndpointEmpty);
    }
    check_timing(flags)?;
    if flags.force_new_cluster_bump_revision > types::Revision::BUMP_MAX {
        return Err(Invalid::BumpTooLarge);
    }
    // As in etcd, a configuration file may set `listen-client-urls` without `advertise-client-urls`. The
    // default then applies.
    let is_by_flags = settings.file.is_none();
    if is_by_flags && settings.is_given("listen_client_urls") && !settings.is_given("advertise_client_urls") {
        return Err(Invalid::AdvertiseClientMissing);
    }
    match flags.auto_compaction_mode.as_str() {
        "periodic" | "revision" => {}
        "" => return Err(Invalid::CompactionModeMissing),
        unknown => return Err(Invalid::CompactionMode(unknown.into())),
    }
    if flags.enable_distributed_tracing {
        sampling_rate(flags)?;
    }
    let gate = |gate| flags.feature_gates.enabled(gate);
    if gate(Gate::LeaseCheckpointPersist) && !gate(Gate::LeaseCheckpoint) {
        return Err(Invalid::CheckpointPersist);
    }
    if flags.compact_hash_check_time.is_zero() {
        return Err(Invalid::HashCheckZero);
    }
    check_tls(flags)
}

/// Returns the tracing configuration. If tracing is disabled, returns `None` without checking the other
/// tracing flags.
fn tracing(flags: &Flags) -> Result<Option<Tracing>, Invalid> {
    if !flags.enable_distributed_tracing {
        return Ok(None);
    }
    let address = &flags.distributed_tracing_address;
    // Also accept the address as gRPC writes it (`dns:///`) and as OpenTelemetry's variables do (`http://`).
    let bare = ["dns:///", "http://"].iter().find_map(|scheme| address.strip_prefix(scheme));
    let Some(collector) = Tracing::collector_at(bare.unwrap_or(address).trim_end_matches('/')) else {
        warn_adjusted("distributed-tracing-address", "it is not host:port, so no traces are sent");
        return Ok(None);
    };
    Ok(Some(Tracing {
        sampling_per_million: sampling_rate(flags)?,
        collector,
        service_name: flags.distributed_tracing_service_name.clone(),
        instance_id: flags.distributed_tracing_instance_id.clone(),
    }))
}

fn sampling_rate(flags: &Flags) -> Result<u32, Invalid> {
    let rate = match u32::try_from(flags.distributed_tracing_sampling_rate) {
        _ if flags.distributed_tracing_sampling_rate < 0 => Err("tracing sampling rate must be positive"),
        Ok(rate @ ..=traces::ALL) => Ok(rate),
        _ => Err("tracing sampling rate must be less than 1000000"),
    };
    rate.map_err(Invalid::Tracing)
}

fn check_timing(flags: &Flags) -> Result<(), Invalid> {
    let (heartbeat, election) = (flags.heartbeat_interval, flags.election_timeout);
    if heartbeat == 0 {
        return Err(Invalid::HeartbeatZero);
    }
    if election == 0 {
        return Err(Invalid::ElectionZero);
    }
    if heartbeat.saturating_mul(ELECTION_HEARTBEATS_MIN) > election {
        return Err(Invalid::ElectionTooShort { election, heartbeat });
    }
    if election > ELECTION_MAX_MS {
        return Err(Invalid::ElectionTooLong(election));
    }
    Ok(())
}

/// Parses `--auth-token`: the token type, then its options, as in `jwt,sign-method=RS256,priv-key=FILE`.
fn auth_token(text: &str) -> Result<AuthToken, Invalid> {
    let invalid = |why: String| Invalid::AuthToken(text.to_owned(), why);
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = BTreeMap::new();
    for option in parts {
        let pair = option.split_once('=').filter(|(_, value)| !value.contains('='));
        let (name, value) =
            pair.ok_or_else(|| invalid(format!("option {option:?} must have the form name=value")))?;
        if options.insert(name, value).is_some() {
            return Err(invalid(format!("option {name} is set twice")));
        }
    }
    match kind {
        "" => Ok(AuthToken::None),
        "simple" => Ok(AuthToken::Simple),
        "jwt" => jwt(options).map(AuthToken::Jwt).map_err(invalid),
        _ => Err(invalid("the token type must be simple or jwt".to_owned())),
    }
}

fn jwt(mut options: BTreeMap<&str, &str>) -> Result<JwtOptions, String> {
    let mut take = |name| options.remove(name).filter(|value| !value.is_empty());
    let jwt = JwtOptions {
        method: take("sign-method")
            .ok_or("option sign-method is missing; add one such as sign-method=RS256")?
            .to_owned(),
        public_key: take("pub-key").map(PathBuf::from),
        private_key: take("priv-key").map(PathBuf::from),
        ttl: match take("ttl") {
            Some(ttl) => parse_time(ttl).map_err(|_| "option ttl must be a duration, such as 5m")?,
            None => JWT_TTL_DEFAULT,
        },
    };
    if jwt.ttl.is_zero() {
        warn_adjusted("auth-token", "with this ttl, tokens expire at once");
    }
    if !options.is_empty() {
        let keys: Vec<_> = options.keys().collect();
        warn!(keys = fields::json(&keys), "unknown JWT options");
    }
    Ok(jwt)
}

/// Returns `requested` if bcrypt supports that cost, else the default cost.
fn bcrypt_cost(requested: u64) -> u32 {
    match u32::try_from(requested) {
        Ok(cost) if BCRYPT_COSTS.contains(&cost) => cost,
        _ => {
            warn!(
                "min-cost" = BCRYPT_COSTS.start(),
                "max-cost" = BCRYPT_COSTS.end(),
                "default-cost" = BCRYPT_COST_DEFAULT,
                "given-cost" = requested,
                "use default bcrypt cost instead of the invalid given cost"
            );
            BCRYPT_COST_DEFAULT
        }
    }
}

/// Raises a peer read or write timeout to at least `PEER_TIMEOUT_MIN`. Members send heartbeats on idle
/// connections at a fixed interval, so a shorter timeout would close working connections.
fn peer_timeout(direction: &str, requested: Duration) -> Duration {
    if requested < PEER_TIMEOUT_MIN {
        let least = go::duration(PEER_TIMEOUT_MIN);
        info!("raft-{direction}-timeout increased to minimum value: {least}");
    }
    requested.max(PEER_TIMEOUT_MIN)
}

fn without_host(urls: &[Url]) -> Option<Url> {
    urls.iter().find(|url| url.host().is_empty()).cloned()
}

pub fn join(urls: &[Url]) -> String {
    urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
}

/// Returns the URLs to advertise. If the flag has its default value and the first listener is bound to
/// `0.0.0.0`, this machine's address replaces the default.
fn advertised(
    listened: &[Url],
    advertised: &[Url],
    field: &str,
    default_host: impl Fn() -> Option<IpAddr>,
) -> Vec<Url> {
    let port = listened.first().filter(|url| url.host() == "0.0.0.0").and_then(Url::port);
    let has_default_value = FLAGS.iter().any(|flag| flag.field == field && flag.default == join(advertised));
    match (port, has_default_value.then(&default_host).flatten()) {
        (Some(port), Some(host)) => {
            info!(%host, "detected default host for advertise");
            vec![Url::http(&host.to_string(), port)]
        }
        _ => advertised.to_vec(),
    }
}

/// Parses how much history auto compaction keeps: in periodic mode a number of hours or a duration, in
/// revision mode a number of revisions. 0 keeps everything.
fn auto_compaction(mode: &str, retention: &str) -> Result<AutoCompaction, Invalid> {
    let number = match retention {
        "" => Some(0),
        retention => retention.parse::<u64>().ok(),
    };
    match (mode, number) {
        (_, Some(0)) => Ok(AutoCompaction::Off),
        ("revision", Some(revisions)) => Ok(AutoCompaction::Revision(revisions)),
        (_, Some(hours)) => match hours.checked_mul(3600) {
            Some(seconds) => Ok(AutoCompaction::Periodic(Duration::from_secs(seconds))),
            None => Err(Invalid::Retention(format!("{retention:?} hours are too many"))),
        },
        (_, None) => match parse_time(retention).map_err(Invalid::Retention)? {
            Duration::ZERO => Ok(AutoCompaction::Off),
            time if mode == "revision" => {
                warn_adjusted(
                    "auto-compaction-retention",
                    "in mode revision, a time keeps as many revisions as it has nanoseconds; \
                     write a number, or use --auto-compaction-mode=periodic",
                );
                Ok(AutoCompaction::Revision(time.as_nanos() as u64))
            }
            period => Ok(AutoCompaction::Periodic(period)),
        },
    }
}

#[cfg(test)]
mod tests;
