//! Helpers shared by all commands: clients configured from the global flags, output in the chosen format, and
//! checks of positional arguments.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client::{Client, Config, User};

use crate::arguments::Global;
use crate::failure::{ExitReason, Failure};
use crate::output::{Format, Output, Style, write_failure};
use crate::parse::{GivenFlags, HELP};
use crate::run::connection::{self, Wait};
use crate::run::{password, prompt, shell, srv};

pub struct Context {
    pub global: Global,
    pub style: Style,
    /// The TLS secrets in the environment. Without `--cacert`, the members that have one of them are trusted.
    pub tls_secrets: Option<Arc<tls::Secrets>>,
    /// Whether the command calls the cluster right after connecting, and then ends.
    pub is_short_command: bool,
    given: GivenFlags,
    typed_password: OnceLock<String>,
}

/// The TLS files and the user for one cluster. `make-mirror` connects to two clusters, each with its own
/// flags.
pub struct Credentials<'a> {
    pub cert: &'a str,
    pub key: &'a str,
    pub cacert: &'a str,
    pub insecure_transport: bool,
    pub skip_verify: bool,
    pub token: &'a str,
    pub user: &'a str,
    pub password: &'a str,
    /// The prompt for the password if none is given.
    pub prompt: &'static str,
    /// Caches the password that the user typed, so that the prompt appears only once even if a command
    /// creates several clients.
    pub typed_password: &'a OnceLock<String>,
    /// The name that server certificates must be valid for, if it differs from the endpoint's host.
    pub server_name: Option<String>,
}

impl Context {
    pub fn new(mut global: Global, given: GivenFlags) -> Result<Self, Failure> {
        password::choose(&mut global, &given)?;
        let style = Style {
            format: Format::parse(&global.write_out).ok_or_else(|| {
                Failure::new(ExitReason::Feature, "unsupported output format").advice(Format::ADVICE)
            })?,
            hex: global.hex,
            values_only: false,
        };
        for (flag, value) in [("cert", &global.cert), ("key", &global.key), ("cacert", &global.cacert)] {
            if given.has(flag) && value.is_empty() {
                return Err(Failure::arguments(format!("empty string is passed to --{flag} option")));
            }
        }

        // A member's container has the secret, but no CA file and no shell to write one. A secret that can't
        // be read is no error here, because the member's variables may be set for a user who may not read its
        // files.
        let tls_secrets = tls::Secrets::load_for_tool(None).ok().flatten().map(Arc::new);
        Ok(Self {
            global,
            style,
            tls_secrets,
            is_short_command: false,
            given,
            typed_password: OnceLock::new(),
        })
    }

    pub fn show(&self, output: &Output) -> Result<(), Failure> {
        self.style.print(output)
    }

    /// Whether the output format is `simple`, in which commands may print additional messages for people.
    pub fn is_simple(&self) -> bool {
        self.style.format == Format::Simple
    }

    /// Connects a client whose calls time out after `--command-timeout`, and are retried while there is no
    /// leader.
    pub async fn connect(&self) -> Result<Client, Failure> {
        Ok(self.connect_without_leader().await?.requiring_leader())
    }

    /// Like [`connect`](Self::connect), but it waits at least `while_down` for a server that is down.
    pub async fn connect_within(&self, while_down: Duration) -> Result<Client, Failure> {
        let config = self.config(self.endpoints().await?, true, &self.credentials())?;
        connection::wait_for_login(self, &config, while_down).await;
        Ok(self.open(config, while_down).await?.requiring_leader())
    }

    /// Like [`connect`](Self::connect), but only the server limits the size of requests, unless
    /// `--max-request-bytes` is given.
    pub async fn connect_for_any_size(&self) -> Result<Client, Failure> {
        let mut config = self.config(self.endpoints().await?, true, &self.credentials())?;
        if self.global.max_request_bytes <= 0 {
            config.max_send_bytes = i32::MAX as usize;
        }
        Ok(self.open(config, Duration::ZERO).await?.requiring_leader())
    }

    /// The size limit of a request: `--max-request-bytes`, or the client's default.
    pub fn max_request_bytes(&self) -> usize {
        size_limit(self.global.max_request_bytes, Config::default().max_send_bytes)
    }

    /// Like [`connect`](Self::connect), but for calls that need no leader or can wait for one.
    pub async fn connect_without_leader(&self) -> Result<Client, Failure> {
        let endpoints = self.endpoints().await?;
        self.connect_to(endpoints, true).await
    }

    /// Whether the user has limited the time for logging in.
    pub fn has_login_timeout(&self) -> bool {
        self.given.has("dial_timeout") || self.given.has("command_timeout")
    }

    /// Like [`connect_without_leader`](Self::connect_without_leader), but the login may take `limit`.
    pub async fn connect_with_slow_login(&self, limit: Duration) -> Result<Client, Failure> {
        let config = self.config(self.endpoints().await?, true, &self.credentials())?;
        let config = Config { dial_timeout: limit, call_timeout: Some(limit), ..config };
        Ok(self.open(config, Duration::ZERO).await?.with_timeout(self.global.command_timeout))
    }

    /// Connects a client whose calls have no timeout, and waits indefinitely for a server that is down. An
    /// explicit `--command-timeout` limits both the calls and the wait.
    pub async fn connect_for_long_job(&self) -> Result<Client, Failure> {
        self.connect_for_long_job_within(Duration::MAX).await
    }

    /// Like [`connect_for_long_job`](Self::connect_for_long_job), but without `--command-timeout` the wait
    /// for a server that is down is limited by `while_down`.
    pub async fn connect_for_long_job_within(&self, while_down: Duration) -> Result<Client, Failure> {
        let endpoints = self.endpoints().await?;
        self.connect_for_long_job_as(&self.credentials(), endpoints, while_down).await
    }

    /// Like [`connect_for_long_job_within`](Self::connect_for_long_job_within), but the login may take
    /// `login`.
    pub async fn connect_for_long_job_with_slow_login(
        &self,
        while_down: Duration,
        login: Duration,
    ) -> Result<Client, Failure> {
        if self.has_login_timeout() {
            return self.connect_for_long_job_within(while_down).await;
        }
        let config = self.config(self.endpoints().await?, false, &self.credentials())?;
        self.open(Config { dial_timeout: login, ..config }, while_down).await
    }

    /// Like [`connect_for_long_job_within`](Self::connect_for_long_job_within), but with the given endpoints
    /// and credentials.
    pub async fn connect_for_long_job_as(
        &self,
        credentials: &Credentials<'_>,
        endpoints: Vec<String>,
        while_down: Duration,
    ) -> Result<Client, Failure> {
        let has_timeout = self.long_job_timeout().is_some();
        let while_down = if has_timeout { Duration::ZERO } else { while_down };
        self.open(self.config(endpoints, has_timeout, credentials)?, while_down).await
    }

    /// The time limit for long jobs: `--command-timeout` if it was given, else none.
    pub fn long_job_timeout(&self) -> Option<Duration> {
        let is_given = self.given.has("command_timeout");
        is_given.then_some(self.global.command_timeout)
    }

    /// Connects a client to `endpoints`. With `has_timeout`, its calls time out after `--command-timeout`.
    pub async fn connect_to(&self, endpoints: Vec<String>, has_timeout: bool) -> Result<Client, Failure> {
        if endpoints == [""] {
            return Err(Failure::error("--endpoints has an empty entry"));
        }
        let config = self.config(endpoints, has_timeout, &self.credentials())?;
        self.open(config, Duration::ZERO).await
    }

    /// Connects to one member, even if that member refuses clients because its contents differ.
    pub async fn connect_for_repair(
        &self,
        endpoint: &str,
        has_timeout: bool,
        while_down: Duration,
    ) -> Result<Client, Failure> {
        let config = self.config(vec![endpoint.to_owned()], has_timeout, &self.credentials())?;
        let while_down = if has_timeout { Duration::ZERO } else { while_down };
        connection::open_for_repair(self, config, self.wait(while_down)).await
    }

    /// Creates a client and waits until it is connected.
    async fn open(&self, config: Config, while_down: Duration) -> Result<Client, Failure> {
        connection::open(self, config, self.wait(while_down)).await
    }

    /// The wait for a connection is limited by `--command-timeout` if the user set that flag, else by the
    /// longer of the command and dial timeouts. While the server is down, the limit is at least `while_down`.
    fn wait(&self, while_down: Duration) -> Wait {
        let longer = self.global.command_timeout.max(self.global.dial_timeout);
        let usual = self.long_job_timeout().unwrap_or(longer);
        Wait { usual, while_down: while_down.max(usual) }
    }

    /// Returns the flags that another etcdctl command needs to reach the same cluster as the same user.
    /// Passwords and tokens are omitted.
    pub fn connection_flags(&self) -> Vec<String> {
        let global = &self.global;
        let user = global.user.split(':').next().filter(|_| global.password.is_empty());
        let flags = [
            ("endpoints", types::print::without_user(&global.endpoints.join(","))),
            ("discovery_srv", global.discovery_srv.clone()),
            ("discovery_srv_name", global.discovery_srv_name.clone()),
            ("insecure_discovery", global.insecure_discovery.to_string()),
            ("insecure_transport", global.insecure_transport.to_string()),
            ("insecure_skip_tls_verify", global.insecure_skip_tls_verify.to_string()),
            ("max_request_bytes", global.max_request_bytes.to_string()),
            ("cacert", global.cacert.clone()),
            ("cert", global.cert.clone()),
            ("key", global.key.clone()),
            ("password_file", global.password_file.clone()),
            ("user", user.unwrap_or(&global.user).to_owned()),
        ];
        flags
            .iter()
            .filter(|(flag, _)| self.given.is_on_command_line(flag))
            .map(|(flag, value)| format!("--{}={value}", flag.replace('_', "-")))
            .collect()
    }

    /// Whether `--endpoints` had an empty entry, as an unset shell variable would cause.
    pub fn has_empty_endpoint(&self) -> bool {
        self.given.has_empty_endpoint
    }

    /// The endpoints from the SRV records of `--discovery-srv`. Without such records, those from
    /// `--endpoints`.
    pub async fn endpoints(&self) -> Result<Vec<String>, Failure> {
        let found = match self.global.discovery_srv.as_str() {
            "" => Vec::new(),
            domain => {
                let service = &self.global.discovery_srv_name;
                srv::endpoints(domain, service, self.global.insecure_discovery).await?
            }
        };
        if !found.is_empty() {
            return Ok(found);
        }
        if self.global.endpoints.is_empty() {
            Err(Failure::new(ExitReason::Connection, "etcdclient: no available endpoints"))
        } else {
            Ok(self.global.endpoints.clone())
        }
    }

    /// Returns the name that server certificates must be valid for with `--discovery-srv`: the domain itself,
    /// because a forged SRV record could name any host. `--insecure-discovery` disables this check.
    pub fn discovery_server_name(&self) -> Option<String> {
        let domain = &self.global.discovery_srv;
        (!domain.is_empty() && !self.global.insecure_discovery).then(|| domain.clone())
    }

    /// The TLS settings for this cluster, or `None` for plain text.
    pub fn tls(&self) -> Result<Option<tls::Settings>, Failure> {
        self.credentials().tls()
    }

    pub fn user(&self) -> Result<Option<User>, Failure> {
        self.credentials().user()
    }

    /// Whether `--user` lacks a password, so that connecting prompts for one.
    pub fn needs_password(&self) -> bool {
        let Global { auth_jwt_token, user, password, .. } = &self.global;
        auth_jwt_token.is_empty() && !user.is_empty() && !user.contains(':') && password.is_empty()
    }

    /// Reads the password now if it has to come from a pipe, and omits the prompt, which would go to standard
    /// output.
    pub fn read_piped_password(&self) -> Result<(), Failure> {
        if !io::stdin().is_terminal() {
            Credentials { prompt: "", ..self.credentials() }.user()?;
        }
        Ok(())
    }

    pub fn credentials(&self) -> Credentials<'_> {
        Credentials {
            cert: &self.global.cert,
            key: &self.global.key,
            cacert: &self.global.cacert,
            insecure_transport: self.global.insecure_transport,
            skip_verify: self.global.insecure_skip_tls_verify,
            token: &self.global.auth_jwt_token,
            user: &self.global.user,
            password: &self.global.password,
            prompt: "Password: ",
            typed_password: &self.typed_password,
            server_name: self.discovery_server_name(),
        }
    }

    /// Builds a client configuration. With `has_timeout`, calls time out after `--command-timeout`.
    pub fn config(
        &self,
        endpoints: Vec<String>,
        has_timeout: bool,
        credentials: &Credentials<'_>,
    ) -> Result<Config, Failure> {
        let global = &self.global;
        let defaults = Config::new(endpoints);
        Ok(Config {
            tls: credentials.tls()?,
            server_name: credentials.server_name.clone(),
            user: credentials.user()?,
            // `--dial-timeout=0` means no separate limit for dialing, so the command timeout applies.
            dial_timeout: match global.dial_timeout {
                Duration::ZERO if has_timeout => global.command_timeout,
                timeout => timeout,
            },
            call_timeout: has_timeout.then_some(global.command_timeout),
            // With a timeout, don't limit the number of attempts, so that a cluster without a leader has the
            // whole timeout to elect one.
            max_attempts: if has_timeout { u32::MAX } else { defaults.max_attempts },
            keep_alive_interval: Some(global.keepalive_time).filter(|time| !time.is_zero()),
            keep_alive_timeout: global.keepalive_timeout,
            max_send_bytes: self.max_request_bytes(),
            max_receive_bytes: size_limit(global.max_recv_bytes, defaults.max_receive_bytes),
            ..defaults
        })
    }
}

impl Credentials<'_> {
    fn tls(&self) -> Result<Option<tls::Settings>, Failure> {
        let is_given = !(self.cert.is_empty() && self.key.is_empty() && self.cacert.is_empty());
        if self.insecure_transport && !is_given && !self.skip_verify {
            return Ok(None);
        }
        let identity = match (self.cert, self.key) {
            ("", "") => None,
            (_, "") => return Err(Failure::arguments("--cert is given without --key")),
            ("", _) => return Err(Failure::arguments("--key is given without --cert")),
            (cert, key) => Some(tls::Identity { cert: cert.into(), key: key.into() }),
        };
        let trust = match self.cacert {
            _ if self.skip_verify => tls::Trust::Anyone,
            "" => tls::Trust::System,
            file => tls::Trust::Authorities(file.into()),
        };
        Ok(Some(tls::Settings { identity, trust, ..Default::default() }))
    }

    fn user(&self) -> Result<Option<User>, Failure> {
        if !self.token.is_empty() {
            return Ok(Some(User::Token(self.token.to_owned())));
        }
        if self.user.is_empty() {
            return Ok(None);
        }
        let (name, password) = match self.user.split_once(':') {
            _ if !self.password.is_empty() => (self.user, self.password.to_owned()),
            Some((name, password)) => (name, password.to_owned()),
            None => (self.user, self.prompt_once()?),
        };
        password::note_login(&password);

        // A user without a password cannot log in, so connect without a login.
        Ok((!password.is_empty()).then(|| User::Password { name: name.to_owned(), password }))
    }

    fn prompt_once(&self) -> Result<String, Failure> {
        if let Some(password) = self.typed_password.get() {
            return Ok(password.clone());
        }
        let password = prompt::password(self.prompt).map_err(no_password)?;
        Ok(self.typed_password.get_or_init(|| password).clone())
    }
}

fn size_limit(flag: i64, default: usize) -> usize {
    match usize::try_from(flag) {
        Ok(0) | Err(_) => default,
        Ok(bytes) => bytes,
    }
}

fn no_password(error: io::Error) -> Failure {
    Failure::error(error).advice("Set it with --password, as --user=name:password, or by ETCDCTL_PASSWORD.")
}

/// Writes to standard output and flushes it. If the reader has closed the pipe, the command ends with status
/// 0.
pub fn print(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    cli::sink::print(text.as_ref()).map_err(write_failure)
}

/// Prints a JSON log line in the format of etcd's etcdctl, because scripts search for such lines. Prints
/// nothing if standard error is a terminal.
pub fn print_log_line(level: &str, message: &str, (name, value): (&str, &str)) {
    if !io::stderr().is_terminal() {
        let value = serde_json::Value::from(value);
        crate::notes::print(format!(r#"{{"level":"{level}","msg":"{message}","{name}":{value}}}"#));
    }
}

/// Whether a user at a terminal can see and answer prompts.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

pub fn bytes(word: &OsString) -> Vec<u8> {
    use std::os::unix::ffi::OsStrExt;
    word.as_bytes().to_vec()
}

pub fn text(word: &OsString) -> Result<String, Failure> {
    word.clone()
        .into_string()
        .map_err(|word| Failure::arguments(format!("{} is not UTF-8", word.to_string_lossy())))
}

/// The argument of a command that takes exactly one; `message` is the error for any other number.
pub fn one_argument<'a>(words: &'a [OsString], message: &str) -> Result<&'a OsString, Failure> {
    match words {
        [word] => Ok(word),
        _ => Err(wrong_argument_count(words, 1, message)),
    }
}

/// The error for a wrong number of arguments. If there are too many, the advice is to quote arguments that
/// contain spaces.
pub fn wrong_argument_count(words: &[OsString], max: usize, message: &str) -> Failure {
    let failure = Failure::arguments(message);
    if words.len() <= max {
        return failure.advice(HELP);
    }
    let hint = if words.iter().any(cli::surplus::is_blank) {
        "One of them is empty: is it a variable in quotes?"
    } else {
        "Quote arguments that contain spaces: 'two words'."
    };
    failure.advice(format!("There are {} arguments, but the maximum is {max}. {hint}", words.len()))
}

/// The error for an invalid value of `flag`. The advice lists the valid values.
pub fn unknown_value(flag: &str, text: impl std::fmt::Display) -> Failure {
    let known = shell::values(flag).join(", ");
    Failure::new(ExitReason::Feature, text).advice(format!("--{flag} accepts {known}."))
}

pub fn no_arguments(words: &[OsString], message: &str) -> Result<(), Failure> {
    match words.is_empty() {
        true => Ok(()),
        false if words.iter().any(cli::surplus::is_blank) => {
            Err(Failure::arguments(message).advice("An argument is empty: is it a variable in quotes?"))
        }
        false => Err(Failure::arguments(message)),
    }
}
