//! The etcd server binary: reads flags, environment and configuration file, then runs the server until it is
//! stopped.
//!
//! Exit codes are etcd's: 2 for a command line that can't be parsed and for a panic, 1 for invalid settings
//! and for a failed start. After SIGTERM or SIGINT the process shuts down gracefully and then ends by that
//! same signal, as supervisors expect. As process 1 of a container it exits with 0 instead.

// A binary exports nothing, so `pub` needs no restriction.
#![allow(unreachable_pub)]

mod allocator;
mod check;
mod config;
mod container;
mod exact_paths;
mod flags;
mod host_names;
mod initial_users;
mod member_settings;
mod misread;
mod password;
mod permissions;
mod protection;
mod proxies;
mod root_password;
mod systemd;
mod tls_secret;

use std::io::{Write, stderr, stdout};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::process;
use std::process::ExitCode;
use std::sync::Arc;

use diagnostics::secrets::command_line;
use logging::fields::json;
use logging::{Log, LogSetup};
use rustix::process::Signal;
use server::RunError;
use server::bootstrap::BootstrapError;
use server::bootstrap::JoinError;
use settings::{Config, Discovery, GIT_SHA, KEELSON_VERSION, RUNTIME, VERSION, go_arch};
use signal_hook::low_level::emulate_default_handler;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{error, info, warn};

use config::Invalid;
use container::{bitnami, default_data_dir, healthcheck};
use flags::{FlagError, Invocation, Note, OutputFormat, Settings, USAGE};
use systemd::Systemd;

/// Signals that end a process by default. etcd ignores them, because Go does.
const IGNORED_SIGNALS: &[Signal] = &[
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    #[cfg(target_os = "linux")]
    Signal::POWER,
    Signal::XCPU,
    Signal::XFSZ,
];

fn main() -> ExitCode {
    cli::signals::end_as_process_1();
    // Disable transparent huge pages. If they are set to `always`, each thread's heap and stack would take at
    // least 2 MiB.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    for signal in IGNORED_SIGNALS {
        // Install a no-op handler instead of `SIG_IGN`, which child processes would inherit.
        let _ = signal_hook::flag::register(signal.as_raw(), Arc::default());
    }

    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let mut args: Vec<_> = std::env::args_os().map(lossy).collect();
    let env: Vec<_> = std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value))).collect();
    match args.get(1).map(String::as_str) {
        Some("healthcheck") => return healthcheck::run(&args[2..], &env),
        Some("demo") => return demo::run(&args[2..]),
        Some(server::PROBE_COMMAND) => return server::probe_landlock(),
        Some(types::MEMBER_SETTINGS_COMMAND) => return member_settings::print(&env),
        Some(demo::MEMBER_COMMAND) => {
            demo::become_member();
            args.remove(1);
        }
        _ => {}
    }

    allocator::configure();
    if proxies::are_requested(&args) {
        return proxies::run(&args);
    }

    match flags::parse(args.get(1..).unwrap_or_default(), &env, flags::read_file) {
        Ok(Invocation::Help) => {
            let _ = stderr().write_all(USAGE.as_bytes());
            let _ = stdout().write_all(flags::help().as_bytes());
            ExitCode::SUCCESS
        }
        Ok(Invocation::Version) => {
            let _ = stdout().write_all(version().as_bytes());
            ExitCode::SUCCESS
        }
        Ok(Invocation::Serve(settings)) => serve(&settings, &args),
        Ok(Invocation::Check(settings, output_format)) => match check_config(&settings, output_format) {
            Ok(()) => ExitCode::SUCCESS,
            Err(problem) => failed_check(&problem, output_format),
        },
        Err(refusal) => refuse(refusal, &args),
    }
}

/// Returns the output of `--version`. The first four lines have etcd's format, because scripts and kubeadm
/// parse them.
fn version() -> String {
    let os = std::env::consts::OS;
    let arch = go_arch();
    format!(
        "etcd Version: {VERSION}\nGit SHA: {GIT_SHA}\nGo Version: {RUNTIME}\nGo OS/Arch: {os}/{arch}\n\
         Keelson Version: {KEELSON_VERSION}\n"
    )
}

fn refuse(refusal: FlagError, args: &[String]) -> ExitCode {
    let check_format = match args {
        [_, command, rest @ ..] if command == "check-config" => {
            flags::take_output_format(rest).ok().map(|(output_format, _)| output_format)
        }
        _ => None,
    };
    match refusal {
        FlagError::Usage(problem) => {
            let _ = write!(stderr(), "{problem}\n{USAGE}");
            ExitCode::from(2)
        }
        FlagError::Invalid { problem, notes } => {
            Log::fallback().start();
            log_invocation(&notes, args);
            match check_format {
                Some(output_format) => failed_check(&problem, output_format),
                None => failed_to_verify(&problem),
            }
        }
        FlagError::Conflict { ref flag, ref env } => {
            Log::fallback().start();
            let hint = format!("{env} and --{flag} set the same option; unset {env}, or omit --{flag}");
            error!(
                level = "fatal", "environment-variable" = %env, flag = format!("--{flag}"), cure = hint,
                "{refusal}"
            );
            if let Some(output_format) = check_format {
                print_verdict(check::FAILED, output_format);
            }
            ExitCode::FAILURE
        }
    }
}

fn log_invocation(notes: &[Note], args: &[String]) {
    for note in notes {
        note.log();
    }
    info!(args = json(&command_line(args.iter().cloned())), "Running: ");
}

/// Logs invalid settings at startup and returns the exit code. The log level is `warn`, as in etcd.
fn failed_to_verify(problem: &str) -> ExitCode {
    warn!(error = problem, "failed to verify flags");
    ExitCode::FAILURE
}

/// Logs why `check-config` failed and returns the exit code. The log level is `fatal`, because warnings of
/// `check-config` do not mean failure.
fn failed_check(problem: &str, output_format: OutputFormat) -> ExitCode {
    error!(level = "fatal", error = problem, "failed to verify flags");
    print_verdict(check::FAILED, output_format);
    ExitCode::FAILURE
}

fn print_verdict(verdict: &str, output_format: OutputFormat) {
    if output_format != OutputFormat::Json {
        let _ = writeln!(stdout(), "{verdict}");
    }
}

/// Runs `check-config`. It logs to stderr and leaves the server's own log files alone.
fn check_config(settings: &Settings, output_format: OutputFormat) -> Result<(), String> {
    Log::fallback().start();
    settings.notes.iter().for_each(Note::log);
    let plan = LogSetup::new(&config::log_options(&settings.flags))
        .map_err(|problem| config::explain_problem(settings, &problem))?;
    let mut config = config::build(settings, default_host).map_err(|invalid| invalid.explain(settings))?;
    exact_paths::apply(settings, &mut config)?;
    config::advise(settings, &config);
    plan.advise();
    let _ = stdout().write_all(check::show(settings, &config, output_format).as_bytes());
    check_start(settings, &config)?;
    default_data_dir::check(settings, &config, has_data(&config))?;
    bitnami::warn_if_unreachable(&config);
    read_passwords(settings, &mut config)?;
    config.bootstrap_mistake = bootstrap_mistake(settings, &config);
    misread::check_bootstrap(&config, has_data(&config))?;
    tls_secret::apply(&settings.flags, &mut config)?;
    protection::check(settings, &config)?;
    server::check(&config).map_err(|error| {
        let problem = config::explain_start_error(settings, &error);
        match permissions::explain(&problem, &permissions::directories(&config)) {
            Some(cure) => format!("{problem}; {cure}"),
            None => problem,
        }
    })?;
    plan.check()?;
    if config.archive.is_some() {
        info!("the test of the archive has passed");
    }
    print_verdict(&check::passed(&config, has_data(&config)), output_format);
    Ok(())
}

/// Checks the settings that matter only to a member without data.
fn check_start(settings: &Settings, config: &Config) -> Result<(), String> {
    let has_data = has_data(config);
    match config::listed_members(&settings.flags) {
        Ok(_) => {}
        Err(invalid) if has_data => config::warn_adjusted("initial-cluster", &invalid.to_string()),
        Err(invalid) => return Err(invalid.explain(settings)),
    }
    match settings.bootstrap_problem() {
        Some(problem) if !has_data => Err(problem),
        _ => Ok(()),
    }
}

/// Fills in the passwords of the users that a bootstrap creates.
fn read_passwords(settings: &Settings, config: &mut Config) -> Result<(), String> {
    let has_data = has_data(config);
    config.root_password =
        root_password::from_environment(config, has_data).map_err(|error| error.to_string())?;
    config.leaves_root_to_script = bitnami::is_run_by_script();
    config.is_root_password_invalid = config.root_password.is_none()
        && (root_password::present_variable().is_some()
            || protection::unused_password(settings, config).is_some());
    initial_users::read_passwords(config, has_data)
}

/// Returns the value for [`Config::bootstrap_mistake`].
fn bootstrap_mistake(settings: &Settings, config: &Config) -> Option<String> {
    misread::bootstrap_mistake(settings, config).or_else(|| protection::bootstrap_mistake(settings, config))
}

/// An unreadable directory counts as having data, and the start reports the error later.
fn has_data(config: &Config) -> bool {
    server::has_data(config).unwrap_or(true)
}

/// Installs the log that the flags describe. If that fails, installs one on stderr, so that the caller can
/// report the problem.
fn start_log(settings: &Settings) -> Result<LogSetup, String> {
    let started = LogSetup::new(&config::log_options(&settings.flags)).and_then(|plan| {
        plan.open()?.start();
        Ok(plan)
    });
    started.map_err(|problem| {
        Log::fallback().start();
        config::explain_problem(settings, &problem)
    })
}

/// Checks the settings, runs the server, and reports how it has ended.
fn serve(settings: &Settings, args: &[String]) -> ExitCode {
    // The log comes first, because every later step reports its problems there.
    let started = start_log(settings);
    log_invocation(&settings.notes, args);
    if let Some(warning) = misread::hidden_log(settings) {
        let _ = writeln!(stderr(), "etcd: {warning}");
    }
    let plan = match started {
        Ok(plan) => plan,
        Err(problem) => return failed_to_verify(&problem),
    };
    plan.advise();

    if let Err(problem) = failpoint::start() {
        return failed_to_verify(&problem);
    }

    // Check all settings before a port is bound or the data directory is changed.
    let mut config = match config::build(settings, default_host) {
        Ok(config) => config,
        Err(invalid) => {
            let code = failed_to_verify(&invalid.explain(settings));
            if invalid == Invalid::AdvertiseClientMissing {
                warn!(error = %invalid, "advertise client URLs are not set");
            }
            return code;
        }
    };
    config.rotated_log_files = plan.rotated_files();
    config.audit_log = plan.audit_log();
    if let Err(problem) = exact_paths::apply(settings, &mut config) {
        return failed_to_verify(&problem);
    }
    if let Err(problem) = check_start(settings, &config) {
        return failed_to_verify(&problem);
    }

    if let Err(error) = default_data_dir::check(settings, &config, has_data(&config)) {
        error!(level = "fatal", error, "failed to start etcd");
        return ExitCode::FAILURE;
    }
    bitnami::warn_if_unreachable(&config);

    // A password may be in a file, which the server could not read after confining itself.
    if let Err(error) = read_passwords(settings, &mut config) {
        // Log at level `fatal`: etcd would start with this environment, so a script may be waiting for either
        // readiness or a `fatal` log line.
        error!(level = "fatal", error, "failed to start etcd");
        return ExitCode::FAILURE;
    }

    // The certificate that is derived from a TLS secret must name the hosts of the peer URLs.
    server::look_up_listed_peer_urls(&mut config);
    server::settle_forced_bump(&mut config);
    // A member with peers may be about to rejoin them. The server checks it again once it has asked them.
    config.bootstrap_mistake = bootstrap_mistake(settings, &config);
    let is_alone = config.initial_cluster.len() == 1 && config.discovery.is_none();
    if is_alone && let Err(error) = misread::check_bootstrap(&config, has_data(&config)) {
        error!(level = "fatal", error, "failed to start etcd");
        return ExitCode::FAILURE;
    }

    let protected =
        tls_secret::apply(&settings.flags, &mut config).and_then(|()| protection::check(settings, &config));
    if let Err(error) = protected {
        error!(level = "fatal", error, "failed to start etcd");
        return ExitCode::FAILURE;
    }

    config::advise(settings, &config);

    // Only a first start compares the advertised names with `--initial-cluster`, which may need the DNS.
    if !has_data(&config) {
        host_names::wait_until_known(&config);
    }

    // The server takes the configuration, so keep what is needed to explain a failure.
    let discovery = config.discovery.clone();
    let directories = permissions::directories(&config);

    // This runtime starts no thread. Landlock restricts only the calling thread and those that start later.
    let mut has_served = false;
    let ended = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(RunError::Threads)
        .and_then(|runtime| tasks::block_on(&runtime, run(config, &mut has_served)));

    match ended {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(signal)) => end_by_signal(signal),
        Err(error) if has_served => {
            error!(level = "fatal", %error, "etcd has stopped after an error");
            ExitCode::FAILURE
        }
        Err(error) => report_start_failure(&error, settings, discovery.as_ref(), &directories),
    }
}

fn report_start_failure(
    error: &RunError,
    settings: &Settings,
    discovery: Option<&Discovery>,
    directories: &[PathBuf],
) -> ExitCode {
    match (error, discovery) {
        (
            RunError::Bootstrap(BootstrapError::Register(JoinError::Full)),
            Some(Discovery::Service(register)),
        ) => {
            warn!(
                "discovery-token" = register.token,
                "discovery-endpoints" = json(&register.endpoints),
                %error,
                "failed to bootstrap; discovery token was already used"
            );
            warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
        }
        (RunError::Listen(_) | RunError::Tokens(_) | RunError::Bootstrap(_) | RunError::AuditLog(_), _) => {
            let error = config::explain_start_error(settings, error);
            error!(level = "fatal", error, "failed to start etcd");
        }
        _ => {
            let cure = permissions::explain(&error.to_string(), directories);
            error!(level = "fatal", %error, cure = cure.as_deref(), "failed to start etcd");
        }
    }
    ExitCode::FAILURE
}

/// Runs the server until it ends by itself or a signal stops it. Returns that signal, if there was one.
async fn run(config: Config, has_served: &mut bool) -> Result<Option<SignalKind>, RunError> {
    let systemd = Systemd::new(|name| std::env::var(name).ok(), process::id());
    tasks::spawn(systemd.clone().notify_watchdog());

    let mut caught = None;
    let stop = async {
        let (kind, name) = stop_signal().await;
        info!(signal = name, "received signal; shutting down");
        systemd.stopping();
        caught = Some(kind);
    };
    let ready = || {
        *has_served = true;
        systemd.ready();
    };

    // etcd is ready as soon as a majority runs. An installer that starts one machine after the other would
    // never reach the remaining ones if this member waited for them first.
    let on_quorum = {
        let systemd = systemd.clone();
        move || systemd.ready()
    };

    server::run(config, on_quorum, ready, stop).await?;
    Ok(caught)
}

/// Waits for SIGTERM or SIGINT. Before the future is first polled and after it completes, these signals end
/// the process at once.
async fn stop_signal() -> (SignalKind, &'static str) {
    let (Ok(mut terminate), Ok(mut interrupt)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    let _handled = cli::signals::handle();
    tokio::select! {
        _ = terminate.recv() => (SignalKind::terminate(), "terminated"),
        _ = interrupt.recv() => (SignalKind::interrupt(), "interrupt"),
    }
}

/// Ends the process by the default action of `signal`. Process 1 is immune to that action and exits with code
/// 0 instead.
fn end_by_signal(signal: SignalKind) -> ExitCode {
    if process::id() != 1 {
        let _ = emulate_default_handler(signal.as_raw_value());
    }
    ExitCode::SUCCESS
}

/// The source address of packets that this machine sends to the internet. Nothing is sent: connecting a
/// datagram socket only looks up the route, here to an address reserved for documentation.
fn default_host() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::new(198, 51, 100, 1), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
