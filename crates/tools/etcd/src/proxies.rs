//! `etcd gateway start` and `etcd grpc-proxy start`: their flags, parsed as cobra does in etcd.

use std::ffi::OsStr;
use std::io::{Write, stderr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use diagnostics::secrets::command_line;
use logging::Log;
use logging::fields::json;
use proxy::grpc_proxy::{self, Register};
use proxy::{Discovery, ProxyError, client, gateway};
use settings::flags::{file, parse_time, positive};
use tls::{Identity, Protocols, Suite, Trust, Version};
use tracing::{info, warn};
use types::go;

use crate::config::{tls_version, trust};
use crate::systemd::Systemd;

/// Proxies of etcd.
#[derive(Debug, Parser)]
#[command(name = "etcd", disable_version_flag = true)]
struct CommandLine {
    #[command(subcommand)]
    mode: Mode,
}

#[derive(Debug, Subcommand)]
enum Mode {
    /// gateway related command
    #[command(subcommand)]
    Gateway(GatewayCommand),
    /// grpc-proxy related command
    #[command(subcommand)]
    GrpcProxy(GrpcProxyCommand),
}

#[derive(Debug, Subcommand)]
enum GatewayCommand {
    /// start the gateway
    Start(GatewayFlags),
}

#[derive(Args, Debug)]
struct GatewayFlags {
    /// Listen address.
    #[arg(long, default_value = "127.0.0.1:23790")]
    listen_addr: String,
    #[command(flatten)]
    cluster: ClusterFlags,
    /// File with the trusted CA certificates for discovered endpoints.
    #[arg(long, default_value = "", hide_default_value = true)]
    trusted_ca_file: String,
    /// Delay before a failed endpoint is tried again.
    #[arg(long, default_value = "1m0s", value_parser = parse_time)]
    retry_delay: Duration,
    #[arg(hide = true)]
    extra_arguments: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum GrpcProxyCommand {
    /// start the grpc proxy
    Start(Box<GrpcProxyFlags>),
}

#[derive(Args, Debug)]
struct GrpcProxyFlags {
    /// Listen address.
    #[arg(long, default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// An additional address to listen on for metrics and health.
    #[arg(long, default_value = "", hide_default_value = true)]
    metrics_addr: String,
    #[command(flatten)]
    cluster: ClusterFlags,
    /// Interval for updating the endpoints from the member list; 0 disables it.
    #[arg(long, default_value = "0s", value_parser = parse_time)]
    endpoints_auto_sync_interval: Duration,
    /// Idle time after which a ping is sent to the cluster; 0 disables pings.
    #[arg(long, default_value = "0s", value_parser = parse_time)]
    dial_keepalive_time: Duration,
    /// Timeout for the response to a ping.
    #[arg(long, default_value = "20s", value_parser = parse_time)]
    dial_keepalive_timeout: Duration,
    /// Send pings even if there are no calls.
    #[arg(long)]
    permit_without_stream: bool,
    /// Address for clients, which the proxy registers.
    #[arg(long, default_value = "127.0.0.1:23790")]
    advertise_client_url: String,
    /// Prefix of the keys of registered proxies. It must be the same for all proxies of a cluster.
    #[arg(long, default_value = "", hide_default_value = true)]
    resolver_prefix: String,
    /// Time to live of the registration in seconds.
    #[arg(long, default_value = "0", value_parser = number::<i64>)]
    resolver_ttl: i64,
    /// Prefix that is added to all keys of clients.
    #[arg(long, default_value = "", hide_default_value = true)]
    namespace: String,
    /// Directory for generated certificates.
    #[arg(long, default_value = "default.proxy")]
    data_dir: String,
    /// Maximum size of a request in bytes.
    #[arg(long, default_value = "1572864", value_parser = number::<i64>)]
    max_send_bytes: i64,
    /// Maximum size of a response in bytes.
    #[arg(long, default_value = "2147483647", value_parser = number::<i64>)]
    max_recv_bytes: i64,
    #[command(flatten)]
    upstream: UpstreamFlags,
    #[command(flatten)]
    downstream: DownstreamFlags,
    /// Idle time after which a ping is sent to a client; 0 selects the default.
    #[arg(long, default_value = "2h", value_parser = parse_time)]
    grpc_keepalive_interval: Duration,
    /// Timeout for the response to a ping; 0 selects the default.
    #[arg(long, default_value = "20s", value_parser = parse_time)]
    grpc_keepalive_timeout: Duration,
    /// Minimum interval between pings of a client. It is enforced only if it is set.
    #[arg(long, value_parser = parse_time)]
    grpc_keepalive_min_time: Option<Duration>,
    /// Serve CPU profiles under /debug/pprof/.
    #[arg(long)]
    enable_pprof: bool,
    /// Log debug messages.
    #[arg(long)]
    debug: bool,
    /// Prefix of the keys with which proxies lease keys for cached reads. All writers must use the same
    /// prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    experimental_leasing_prefix: String,
    /// Never return an older revision to a serializable read than to an earlier one.
    #[arg(long)]
    experimental_serializable_ordering: bool,
    /// Log every call.
    #[arg(long)]
    experimental_enable_grpc_logging: bool,
    /// Maximum number of concurrent calls on a connection; 0 means no limit.
    #[arg(long, default_value = "4294967295", value_parser = number::<u32>)]
    max_concurrent_streams: u32,
    #[arg(hide = true)]
    extra_arguments: Vec<String>,
}

/// TLS for connections to the cluster.
#[derive(Args, Debug)]
struct UpstreamFlags {
    /// File with the client certificate.
    #[arg(long, default_value = "", hide_default_value = true)]
    cert: String,
    /// File with the private key.
    #[arg(long, default_value = "", hide_default_value = true)]
    key: String,
    /// File with the trusted CA certificates of the cluster.
    #[arg(long, default_value = "", hide_default_value = true)]
    cacert: String,
    /// Do not verify the certificates of servers. For tests only.
    #[arg(long)]
    insecure_skip_tls_verify: bool,
}

impl UpstreamFlags {
    fn settings(&self) -> Result<Option<tls::Settings>, ProxyError> {
        let identity = identity(&self.cert, &self.key, "--cert and --key")?;
        let trust = if self.insecure_skip_tls_verify { Trust::Anyone } else { trust(&self.cacert) };
        Ok((identity.is_some() || trust != Trust::System).then(|| tls::Settings {
            client_identity: identity,
            trust,
            ..tls::Settings::default()
        }))
    }
}

fn identity(cert: &str, key: &str, flags: &str) -> Result<Option<Identity>, ProxyError> {
    match (file(cert), file(key)) {
        (Some(cert), Some(key)) => Ok(Some(Identity { cert, key })),
        (None, None) => Ok(None),
        _ => Err(ProxyError::Invalid(format!("{flags} must both be set"))),
    }
}

/// Parses an integer in Go's syntax.
fn number<T: TryFrom<i64>>(text: &str) -> Result<T, String> {
    let number = go::parse_int(text).map_err(|_| "write a whole number, without a unit")?;
    T::try_from(number).map_err(|_| "value out of range".into())
}

/// Ignores positional arguments, as etcd does. A stray `false` while an `--insecure-…` flag is on
/// (`skips_checks`) is an error, because the user probably meant to turn that flag off.
fn ignore_arguments(arguments: &[String], skips_checks: bool) -> Result<(), ProxyError> {
    if skips_checks && arguments.iter().any(|word| go::parse_bool(word) == Some(false)) {
        let problem = "an --insecure-… switch is on, and `false` is a separate argument; write --flag=false";
        return Err(ProxyError::Invalid(problem.into()));
    }
    let count = arguments.iter().filter(|word| !word.trim().is_empty()).count();
    if count > 0 {
        warn!(count, "arguments that are not flags are ignored");
    }
    Ok(())
}

/// TLS for connections of clients.
#[derive(Args, Debug)]
struct DownstreamFlags {
    /// File with the server certificate.
    #[arg(long, default_value = "", hide_default_value = true)]
    cert_file: String,
    /// File with the private key.
    #[arg(long, default_value = "", hide_default_value = true)]
    key_file: String,
    /// File with the trusted CA certificates of clients. Client certificates are then required.
    #[arg(long, default_value = "", hide_default_value = true)]
    trusted_ca_file: String,
    /// Generate a self-signed certificate.
    #[arg(long)]
    auto_tls: bool,
    /// File with the revoked client certificates.
    #[arg(long, default_value = "", hide_default_value = true)]
    client_crl_file: String,
    /// Validity of the generated certificate in years.
    #[arg(long, default_value = "1", value_parser = number::<u64>)]
    self_signed_cert_validity: u64,
    /// Minimum TLS version: TLS1.2 or TLS1.3.
    #[arg(long, default_value = "TLS1.2", value_parser = |text: &str| version(text, Version::Tls12))]
    tls_min_version: Version,
    /// Maximum TLS version: TLS1.2 or TLS1.3 (the default).
    #[arg(long, default_value = "", hide_default_value = true)]
    #[arg(value_parser = |text: &str| version(text, Version::Tls13))]
    tls_max_version: Version,
    /// Cipher suites of TLS 1.2, separated by commas.
    #[arg(long, value_delimiter = ',')]
    listen_cipher_suites: Vec<String>,
}

impl DownstreamFlags {
    fn settings(&self, listen: &str, data: &Path) -> Result<Option<tls::Settings>, ProxyError> {
        let identity = match identity(&self.cert_file, &self.key_file, "--cert-file and --key-file")? {
            Some(identity) => identity,
            None if self.auto_tls => {
                let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host).to_owned();
                tls::self_signed(&data.join("fixtures/proxy"), &[host], self.self_signed_cert_validity)
                    .map_err(|error| ProxyError::Tls(error.to_string()))?
            }
            None if self.trusted_ca_file.is_empty() => return Ok(None),
            None => {
                let problem =
                    "--trusted-ca-file needs --cert-file and --key-file: without TLS, any client is served";
                return Err(ProxyError::Invalid(problem.into()));
            }
        };
        Suite::warn_of_unsafe("--listen-cipher-suites", &self.listen_cipher_suites);
        let suites = Suite::parse_list(&self.listen_cipher_suites)
            .map_err(|error| ProxyError::Invalid(error.to_string()))?;
        Ok(Some(tls::Settings {
            identity: Some(identity),
            trust: trust(&self.trusted_ca_file),
            requires_certificate: !self.trusted_ca_file.is_empty(),
            revoked: file(&self.client_crl_file),
            protocols: Protocols { min: self.tls_min_version, max: self.tls_max_version, suites },
            ..tls::Settings::default()
        }))
    }

    fn check(&self) -> Result<(), ProxyError> {
        let invalid = |problem: &str| Err(ProxyError::Invalid(problem.to_owned()));
        if self.auto_tls && self.self_signed_cert_validity == 0 {
            return invalid("selfSignedCertValidity is invalid,it should be greater than 0");
        }
        if self.tls_min_version > self.tls_max_version {
            return invalid("min version (TLS1.3) is greater than max version (TLS1.2)");
        }
        if self.tls_min_version == Version::Tls13 && !self.listen_cipher_suites.is_empty() {
            return invalid("cipher suites cannot be configured when only TLS1.3 is enabled");
        }
        Ok(())
    }
}

fn version(text: &str, default: Version) -> Result<Version, String> {
    tls_version(text, default).map_err(|_| "must be TLS1.2 or TLS1.3".into())
}

impl GrpcProxyFlags {
    fn config(self) -> Result<grpc_proxy::Config, ProxyError> {
        self.downstream.check()?;
        let skips_checks = self.cluster.insecure_discovery || self.upstream.insecure_skip_tls_verify;
        ignore_arguments(&self.extra_arguments, skips_checks)?;
        let text = |text: String| (!text.is_empty()).then_some(text);
        let bytes =
            |flag: i64, usual: usize| usize::try_from(flag).ok().filter(|flag| *flag > 0).unwrap_or(usual);
        let usual = client::Config::new(self.cluster.endpoints.clone());
        let member = settings::flags::Flags::default();
        let register = self.register()?;
        let upstream = self.upstream.settings()?;
        Ok(grpc_proxy::Config {
            tls: self.downstream.settings(&self.listen_addr, Path::new(&self.data_dir))?,
            discovery: self.cluster.discovery(file(&self.upstream.cacert)),
            cluster: client::Config {
                tls: upstream,
                keep_alive_interval: positive(self.dial_keepalive_time),
                keep_alive_timeout: positive(self.dial_keepalive_timeout).unwrap_or(usual.keep_alive_timeout),
                keep_alive_while_idle: self.permit_without_stream,
                max_send_bytes: bytes(self.max_send_bytes, usual.max_send_bytes),
                max_receive_bytes: bytes(self.max_recv_bytes, usual.max_receive_bytes),
                namespace: self.namespace.into(),
                auto_sync_interval: positive(self.endpoints_auto_sync_interval),
                ..usual
            },
            listen: self.listen_addr,
            listen_metrics: text(self.metrics_addr),
            advertised: text(self.advertise_client_url),
            register,
            streams_max: Some(self.max_concurrent_streams).filter(|max| !matches!(*max, 0 | u32::MAX)),
            keep_alive_interval: positive(self.grpc_keepalive_interval)
                .or(Some(member.grpc_keepalive_interval)),
            keep_alive_timeout: positive(self.grpc_keepalive_timeout).or(Some(member.grpc_keepalive_timeout)),
            ping_interval_min: self.grpc_keepalive_min_time.and_then(positive),
            profiles: self.enable_pprof,
            keeps_order: self.experimental_serializable_ordering,
            leasing_prefix: text(self.experimental_leasing_prefix),
            logs_calls: self.experimental_enable_grpc_logging,
        })
    }

    fn register(&self) -> Result<Option<Register>, ProxyError> {
        let invalid = |problem: String| Err(ProxyError::Invalid(problem));
        match (self.resolver_prefix.as_str(), self.resolver_ttl) {
            ("", ttl) if ttl > 0 => invalid("invalid resolver-prefix \"\"".into()),
            ("", _) => Ok(None),
            (_, ttl) if ttl < 1 => invalid(format!("invalid resolver-ttl {ttl}")),
            _ if self.advertise_client_url.is_empty() => invalid("invalid advertise-client-url \"\"".into()),
            (prefix, ttl_secs) => Ok(Some(Register { prefix: prefix.to_owned(), ttl_secs })),
        }
    }
}

/// The endpoints of the cluster, or how to discover them.
#[derive(Args, Debug)]
struct ClusterFlags {
    /// Endpoints of the cluster, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// Domain with SRV records that list the endpoints.
    #[arg(long, default_value = "", hide_default_value = true)]
    discovery_srv: String,
    /// Suffix of the service name in these records.
    #[arg(long, default_value = "", hide_default_value = true)]
    discovery_srv_name: String,
    /// Accept endpoints from SRV records without checking their certificates.
    #[arg(long)]
    insecure_discovery: bool,
}

impl ClusterFlags {
    fn discovery(&self, authorities: Option<PathBuf>) -> Option<Discovery> {
        (!self.discovery_srv.is_empty()).then(|| Discovery {
            domain: self.discovery_srv.clone(),
            service_name: self.discovery_srv_name.clone(),
            is_insecure: self.insecure_discovery,
            authorities,
        })
    }
}

/// Whether the command line runs a proxy, that is, whether its first argument is `gateway` or `grpc-proxy`.
pub fn are_requested(args: &[String]) -> bool {
    args.get(1).is_some_and(|mode| matches!(mode.as_str(), "gateway" | "grpc-proxy"))
}

fn parse(words: &[impl AsRef<OsStr>]) -> Result<CommandLine, clap::Error> {
    cli::parse(&[], words.iter().map(|word| word.as_ref().to_owned()))
}

/// The `--listen-addr` in the command line of a proxy.
pub fn listen_address(args: &[String]) -> Result<String, String> {
    Ok(match parse(args).map_err(|error| error.to_string())?.mode {
        Mode::Gateway(GatewayCommand::Start(flags)) => flags.listen_addr,
        Mode::GrpcProxy(GrpcProxyCommand::Start(flags)) => flags.listen_addr,
    })
}

pub fn run(args: &[String]) -> ExitCode {
    let line = match parse(args) {
        Ok(line) => line,
        Err(refusal) => {
            // If printing fails, there is nowhere left to report that.
            let _ = refusal.print();
            return if refusal.use_stderr() { ExitCode::FAILURE } else { ExitCode::SUCCESS };
        }
    };
    match &line.mode {
        Mode::GrpcProxy(GrpcProxyCommand::Start(flags)) if flags.debug => Log::detailed().start(),
        _ => Log::fallback().start(),
    }
    info!(args = json(&command_line(args.iter().cloned())), "Running: ");
    let threads = settings::Threads::from_environment().runtimes;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    let ended = match runtime {
        Ok(runtime) => runtime.block_on(start(line.mode)),
        Err(error) => Err(ProxyError::Invalid(error.to_string())),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(stderr(), "{error}");
            ExitCode::FAILURE
        }
    }
}

async fn start(mode: Mode) -> Result<(), ProxyError> {
    let systemd = Systemd::new(|name| std::env::var(name).ok(), std::process::id());
    let ready = || systemd.ready();
    match mode {
        Mode::Gateway(GatewayCommand::Start(flags)) => {
            ignore_arguments(&flags.extra_arguments, flags.cluster.insecure_discovery)?;
            let config = gateway::Config {
                discovery: flags.cluster.discovery(file(&flags.trusted_ca_file)),
                endpoints: flags.cluster.endpoints,
                listen: flags.listen_addr,
                retry_delay: flags.retry_delay,
            };
            gateway::run(config, ready).await
        }
        Mode::GrpcProxy(GrpcProxyCommand::Start(flags)) => {
            let config = flags.config()?;
            check_tls_secret(&config)?;
            grpc_proxy::run(config, ready).await
        }
    }
}

/// Only members use the TLS secret. A proxy that has TLS settings of its own may share their variables.
fn check_tls_secret(config: &grpc_proxy::Config) -> Result<(), ProxyError> {
    let has_secret = std::env::var_os(tls::SECRET_VARIABLE).is_some_and(|secret| !secret.is_empty());
    let has_https_endpoint = config.cluster.endpoints.iter().any(|url| url.starts_with("https://"));
    if has_secret && config.tls.is_none() && config.cluster.tls.is_none() && !has_https_endpoint {
        return Err(ProxyError::Invalid(format!(
            "{0} is set, but the proxy does not use it, and would run without TLS; set --cacert for TLS to \
             the members, or --cert-file and --key-file for TLS from clients. To run without TLS, unset {0}",
            tls::SECRET_VARIABLE
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// The flags of etcd 3.7.5 with their defaults. `grpc-keepalive-min-time` has none here, because its `5s`
    /// applies only if it is set explicitly.
    const GRPC_PROXY: &str = "advertise-client-url 127.0.0.1:23790, auto-tls false, cacert, cert, cert-file, \
        client-crl-file, data-dir default.proxy, debug false, dial-keepalive-time 0s, dial-keepalive-timeout \
        20s, discovery-srv, discovery-srv-name, enable-pprof false, endpoints 127.0.0.1:2379, \
        endpoints-auto-sync-interval 0s, experimental-enable-grpc-logging false, \
        experimental-leasing-prefix, experimental-serializable-ordering false, grpc-keepalive-interval 2h, \
        grpc-keepalive-min-time, grpc-keepalive-timeout 20s, insecure-discovery false, \
        insecure-skip-tls-verify false, key, key-file, listen-addr 127.0.0.1:23790, listen-cipher-suites, \
        max-concurrent-streams 4294967295, max-recv-bytes 2147483647, max-send-bytes 1572864, metrics-addr, \
        namespace, permit-without-stream false, resolver-prefix, resolver-ttl 0, self-signed-cert-validity \
        1, tls-max-version, tls-min-version TLS1.2, trusted-ca-file";
    const GATEWAY: &str = "discovery-srv, discovery-srv-name, endpoints 127.0.0.1:2379, insecure-discovery \
        false, listen-addr 127.0.0.1:23790, retry-delay 1m0s, trusted-ca-file";

    /// The flags of a command with their defaults, sorted by name.
    fn flags(mode: &str) -> String {
        let mut command = cli::with_go_flags(CommandLine::command());
        let start = command
            .find_subcommand_mut(mode)
            .and_then(|mode| mode.find_subcommand_mut("start"))
            .expect("there is such a proxy");
        let mut flags: Vec<_> = start
            .get_arguments()
            .filter_map(|flag| {
                let defaults = flag.get_default_values().iter();
                let shown = defaults.map(|value| value.to_string_lossy()).collect::<String>();
                Some(format!("{} {shown}", flag.get_long()?).trim().to_owned())
            })
            .collect();
        flags.sort();
        flags.join(", ")
    }

    fn grpc_proxy(flags: &[&str]) -> Result<grpc_proxy::Config, String> {
        let line = [&["etcd", "grpc-proxy", "start"][..], flags].concat();
        let line = parse(&line).map_err(|error| error.to_string())?;
        match line.mode {
            Mode::GrpcProxy(GrpcProxyCommand::Start(flags)) => {
                flags.config().map_err(|error| error.to_string())
            }
            Mode::Gateway(_) => Err("another proxy".into()),
        }
    }

    #[test]
    fn proxies_have_etcds_flags_and_defaults() {
        assert_eq!(flags("grpc-proxy"), GRPC_PROXY);
        assert_eq!(flags("gateway"), GATEWAY);
    }

    #[test]
    fn grpc_proxy_flags_have_an_effect() {
        let secs = Duration::from_secs;
        let tls = |config: &grpc_proxy::Config| config.tls.clone().unwrap_or_default();
        let upstream = |config: &grpc_proxy::Config| config.cluster.tls.clone().unwrap_or_default();
        type Check<'a> = &'a dyn Fn(&grpc_proxy::Config) -> bool;
        let table: &[(&[&str], Check)] = &[
            (&["--listen-addr=:1"], &|config| config.listen == ":1"),
            (&["--metrics-addr=http://a:1"], &|config| {
                config.listen_metrics.as_deref() == Some("http://a:1")
            }),
            (&["--endpoints=a:1,b:2", "--endpoints=c:3"], &|config| {
                config.cluster.endpoints == ["a:1", "b:2", "c:3"]
            }),
            (&["--advertise-client-url="], &|config| config.advertised.is_none()),
            (&["--discovery-srv=d", "--discovery-srv-name=n", "--cacert=c"], &|config| {
                config.discovery.as_ref().is_some_and(|discovery| {
                    (&*discovery.domain, &*discovery.service_name, discovery.is_insecure) == ("d", "n", false)
                        && discovery.authorities.as_deref() == Some(Path::new("c"))
                })
            }),
            (&["--discovery-srv=d", "--insecure-discovery"], &|config| {
                config.discovery.as_ref().is_some_and(|discovery| discovery.is_insecure)
            }),
            (&["--endpoints-auto-sync-interval=3s"], &|config| {
                config.cluster.auto_sync_interval == Some(secs(3))
            }),
            (&["--dial-keepalive-time=3s", "--dial-keepalive-timeout=4s"], &|config| {
                (config.cluster.keep_alive_interval, config.cluster.keep_alive_timeout)
                    == (Some(secs(3)), secs(4))
            }),
            (&["--dial-keepalive-timeout=0"], &|config| config.cluster.keep_alive_timeout == secs(20)),
            (&["--permit-without-stream"], &|config| config.cluster.keep_alive_while_idle),
            (&["--resolver-prefix=p", "--resolver-ttl=7"], &|config| {
                config
                    .register
                    .as_ref()
                    .is_some_and(|register| register.prefix == "p" && register.ttl_secs == 7)
            }),
            (&["--namespace=n/"], &|config| config.cluster.namespace == "n/"),
            (&["--enable-pprof"], &|config| config.profiles),
            (&["--max-send-bytes=5", "--max-recv-bytes=6"], &|config| {
                (config.cluster.max_send_bytes, config.cluster.max_receive_bytes) == (5, 6)
            }),
            (&["--max-send-bytes=0", "--max-recv-bytes=-1"], &|config| {
                let usual = client::Config::default();
                config.cluster.max_send_bytes == usual.max_send_bytes
                    && config.cluster.max_receive_bytes == usual.max_receive_bytes
            }),
            (&["--cert=c", "--key=k", "--cacert=a"], &|config| {
                let identity = upstream(config).client_identity;
                identity
                    .is_some_and(|identity| identity.cert == Path::new("c") && identity.key == Path::new("k"))
                    && upstream(config).trust == Trust::Authorities("a".into())
            }),
            (&["--insecure-skip-tls-verify"], &|config| upstream(config).trust == Trust::Anyone),
            (&["--cert-file=c", "--key-file=k"], &|config| {
                let identity = tls(config).identity;
                identity
                    .is_some_and(|identity| identity.cert == Path::new("c") && identity.key == Path::new("k"))
                    && !tls(config).requires_certificate
            }),
            (&["--cert-file=c", "--key-file=k", "--trusted-ca-file=a", "--client-crl-file=r"], &|config| {
                tls(config).requires_certificate
                    && tls(config).trust == Trust::Authorities("a".into())
                    && tls(config).revoked.as_deref() == Some(Path::new("r"))
            }),
            (
                &["--cert-file=c", "--key-file=k", "--tls-min-version=TLS1.3", "--tls-max-version="],
                &|config| {
                    (tls(config).protocols.min, tls(config).protocols.max) == (Version::Tls13, Version::Tls13)
                },
            ),
            (
                &[
                    "--cert-file=c",
                    "--key-file=k",
                    "--tls-max-version=TLS1.2",
                    "--listen-cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\
                     TLS_RSA_WITH_AES_128_CBC_SHA",
                ],
                &|config| {
                    tls(config).protocols.max == Version::Tls12 && tls(config).protocols.suites.len() == 1
                },
            ),
            (&["--experimental-serializable-ordering"], &|config| config.keeps_order),
            (&["--experimental-leasing-prefix=l/"], &|config| config.leasing_prefix.as_deref() == Some("l/")),
            (&["--experimental-enable-grpc-logging"], &|config| config.logs_calls),
            (&["--max-concurrent-streams=0"], &|config| config.streams_max.is_none()),
            (&["--max-send-bytes=0x10"], &|config| config.cluster.max_send_bytes == 16),
            (&["--dial-keepalive-time=-1s"], &|config| config.cluster.keep_alive_interval.is_none()),
            (&["", "--enable-pprof", "true", "\r"], &|config| config.profiles),
            (
                &[
                    "--cert=",
                    "--key=",
                    "--cacert=",
                    "--cert-file=",
                    "--key-file=",
                    "--trusted-ca-file=",
                    "--data-dir=",
                ],
                &|config| config.tls.is_none() && config.cluster.tls.is_none(),
            ),
            (&["--max-concurrent-streams=9"], &|config| config.streams_max == Some(9)),
            (&["--grpc-keepalive-interval=3s", "--grpc-keepalive-timeout=4s"], &|config| {
                (config.keep_alive_interval, config.keep_alive_timeout) == (Some(secs(3)), Some(secs(4)))
            }),
            (&["--grpc-keepalive-interval=0", "--grpc-keepalive-timeout=0"], &|config| {
                (config.keep_alive_interval, config.keep_alive_timeout) == (Some(secs(7200)), Some(secs(20)))
            }),
            (&["--grpc-keepalive-min-time=3s"], &|config| config.ping_interval_min == Some(secs(3))),
            (&["--grpc-keepalive-min-time=0"], &|config| config.ping_interval_min.is_none()),
            (&[], &|config| {
                let is_plain = config.tls.is_none() && config.cluster.tls.is_none();
                is_plain
                    && config.ping_interval_min.is_none()
                    && config.streams_max.is_none()
                    && !config.profiles
            }),
        ];
        for (flags, check) in table {
            match grpc_proxy(flags) {
                Ok(config) => assert!(check(&config), "{flags:?} {config:?}"),
                Err(refusal) => panic!("{flags:?} {refusal}"),
            }
        }
        let folder = tempfile::tempdir().expect("a folder");
        let data = format!("--data-dir={}", folder.path().display());
        let config = grpc_proxy(&["--auto-tls", &data]).expect("a certificate is made");
        assert!(tls(&config).identity.is_some_and(|made| made.cert.starts_with(folder.path())));
    }

    #[test]
    fn grpc_proxy_refuses_invalid_and_unsafe_settings() {
        for (flags, refusal) in [
            (&["--resolver-prefix=p"][..], "invalid resolver-ttl 0"),
            (&["--cert=c", "--key="], "--cert and --key must both be set"),
            (
                &["--trusted-ca-file=a"],
                "--trusted-ca-file needs --cert-file and --key-file: without TLS, any client is served",
            ),
            (
                &["--insecure-skip-tls-verify", "false"],
                "an --insecure-… switch is on, and `false` is a separate argument; write --flag=false",
            ),
            (&["--resolver-ttl=1"], "invalid resolver-prefix \"\""),
            (
                &["--resolver-prefix=p", "--resolver-ttl=1", "--advertise-client-url="],
                "invalid advertise-client-url \"\"",
            ),
            (
                &["--auto-tls", "--self-signed-cert-validity=0"],
                "selfSignedCertValidity is invalid,it should be greater than 0",
            ),
            (
                &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
                "min version (TLS1.3) is greater than max version (TLS1.2)",
            ),
            (
                &["--tls-min-version=TLS1.3", "--listen-cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"],
                "cipher suites cannot be configured when only TLS1.3 is enabled",
            ),
        ] {
            assert_eq!(grpc_proxy(flags).err().as_deref(), Some(refusal), "{flags:?}");
        }
    }
}
