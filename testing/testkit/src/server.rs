//! A server process, Keelson's or etcd's: a cluster of its own, or a member of one.

use std::cell::RefCell;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::login::User;
use crate::network::relays::MemberRelay;
use crate::ports::{MEMBER_NAME, Ports};
use crate::{Flags, http, seeds, tools};

mod calls;
mod observe;

pub use calls::{Call, NO_TOKEN, put_request};

/// The time that a server may take to start or to stop. Both take well below a second, but more on a busy
/// machine.
const TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Gives a debug build log segments of 2 MB instead of 64 MB. Otherwise a start spends most of its CPU time
/// on reading and writing zeros.
const SMALL_LOG_VARIABLE: &str = "KEELSON_TEST_SMALL_LOG";

/// Returns a line for a script that starts a server. With it, the log's segments have their production size,
/// which tests of a member's disk or memory need.
pub fn full_size_log_command() -> String {
    format!("unset {SMALL_LOG_VARIABLE}\n")
}

/// Whether a member with data in `data_dir` starts without its `--initial-*` flags, because
/// `KEELSON_INITIAL_FLAGS=omitted` is set.
pub fn omits_flags_by_request(data_dir: &Path) -> bool {
    std::env::var("KEELSON_INITIAL_FLAGS").is_ok_and(|value| value == "omitted")
        && data_dir.join("member/wal").exists()
}

fn is_initial_flag(flag: &str) -> bool {
    flag.starts_with("--initial-cluster") || flag.starts_with("--initial-advertise-peer-urls")
}

thread_local! {
    static LOG_DIRECTORY: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// From now on, the log of each server that this thread drops is moved to `directory`.
pub fn move_logs_to(directory: &Path) {
    LOG_DIRECTORY.set(Some(directory.to_owned()));
}

/// The directory that this thread has given to [`move_logs_to`].
pub fn log_directory() -> Option<PathBuf> {
    LOG_DIRECTORY.with_borrow(Clone::clone)
}

/// A server process with a temporary directory. When it is dropped, the process is killed and the directory
/// is removed.
#[derive(Debug)]
pub struct Server {
    binary: PathBuf,
    flags: Vec<String>,
    variables: Vec<(String, String)>,
    directory: TempDir,
    /// The ports stay the same after a restart.
    pub ports: Ports,
    /// A change takes effect at the next start.
    pub member: MemberConfig,
    /// Whether the next start lacks `--initial-advertise-peer-urls` and the `--initial-cluster*` flags.
    pub omits_initial_flags: bool,
    client_scheme: &'static str,
    peer_scheme: &'static str,
    child: Option<Child>,
    is_serving: AtomicBool,
    root: Arc<User>,
    is_in_cluster: bool,
    id: Option<u64>,
    relay: Option<MemberRelay>,
}

/// The name and the peers of a member, as its flags describe them.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// The name is not `default`, because both servers log a warning about that one.
    pub name: String,
    /// The port, on the member's host, that its peer URL has. It differs from the port that the member
    /// listens on if there is a relay between them.
    pub advertised_port: u16,
    /// The flag `--initial-cluster`. Empty if other flags say how the member finds its peers.
    pub initial_cluster: String,
    /// Whether the member joins an existing cluster.
    pub joins: bool,
}

impl MemberConfig {
    /// The only member of a new cluster.
    pub fn alone(ports: Ports) -> Self {
        Self { initial_cluster: ports.initial_cluster(), ..Self::discovered(MEMBER_NAME, ports) }
    }

    /// A member of a new cluster that finds its peers without `--initial-cluster`.
    pub fn discovered(name: &str, ports: Ports) -> Self {
        Self {
            name: name.to_owned(),
            advertised_port: ports.peer,
            initial_cluster: String::new(),
            joins: false,
        }
    }

    fn flags(&self) -> Vec<String> {
        let state = if self.joins { "existing" } else { "new" };
        let mut flags = vec![format!("--name={}", self.name), format!("--initial-cluster-state={state}")];
        if !self.initial_cluster.is_empty() {
            flags.push(format!("--initial-cluster={}", self.initial_cluster));
        }
        flags
    }
}

impl Server {
    /// Starts the only member of a new cluster, and waits until it is ready. `flags` come after the usual
    /// ones.
    pub async fn start(binary: &Path, flags: impl Flags) -> Result<Self, String> {
        let mut server = Self::alone(binary, flags)?;
        server.launch().await?;
        Ok(server)
    }

    /// The only member of a new cluster, which is not started yet, so that the test can change it.
    pub fn alone(binary: &Path, flags: impl Flags) -> Result<Self, String> {
        let ports = Ports::free();
        Self::new(binary, flags, ports, MemberConfig::alone(ports))
    }

    /// Starts the only member of a cluster with existing data, which are moved into the server's directory.
    /// They have to be made for the peer URL of `ports`.
    pub async fn start_with_data(binary: &Path, data: &Path, ports: Ports) -> Result<Self, String> {
        let mut server = Self::new(binary, &[], ports, MemberConfig::alone(ports))?;
        fs::rename(data, server.data_dir()).map_err(|e| format!("{}: {e}", data.display()))?;
        server.launch().await?;
        Ok(server)
    }

    /// Sets an environment variable for the next start.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    pub fn unset_variable(&mut self, name: &str) {
        self.variables.retain(|(known, _)| known != name);
    }

    /// A server without data that is not started yet.
    pub fn new(binary: &Path, flags: impl Flags, ports: Ports, member: MemberConfig) -> Result<Self, String> {
        Ok(Self {
            binary: binary.to_owned(),
            flags: flags.to_strings(),
            variables: Vec::new(),
            directory: tempfile::tempdir().map_err(|e| e.to_string())?,
            ports,
            member,
            omits_initial_flags: false,
            client_scheme: "http",
            peer_scheme: "http",
            child: None,
            is_serving: AtomicBool::new(false),
            root: Arc::new(User::root()),
            is_in_cluster: false,
            id: None,
            relay: None,
        })
    }

    pub(crate) fn put_into_cluster(&mut self, root: Arc<User>, relay: Option<MemberRelay>) {
        if relay.is_some() {
            self.member.advertised_port = Ports::next();
        }
        self.root = root;
        self.relay = relay;
        self.is_in_cluster = true;
    }

    /// Serves clients at a URL with `https` from the next start on. Flags or variables have to provide the
    /// certificate. The calls of this type do not use TLS.
    pub fn use_tls_for_clients(&mut self) {
        self.client_scheme = "https";
    }

    /// Makes the client port accept connections with and without TLS from the next start on.
    pub fn accept_tls_from_clients(&mut self) {
        self.add_flag(format!("--listen-client-urls=http://{0},https://{0}", self.address()));
    }

    /// Serves peers at a URL with `https` from the next start on, also in its own `--initial-cluster`.
    pub fn use_tls_for_peers(&mut self) {
        let plain_url = self.peer_url();
        self.peer_scheme = "https";
        self.member.initial_cluster = self.member.initial_cluster.replace(&plain_url, &self.peer_url());
    }

    /// Starts the process and waits until it is ready. It continues with the data it has written before.
    pub async fn launch(&mut self) -> Result<(), String> {
        self.spawn()?;
        self.ready().await
    }

    /// Starts the process without waiting for it.
    pub fn spawn(&mut self) -> Result<(), String> {
        let peer = self.ports.at(self.ports.peer);
        let log = File::options().create(true).append(true).open(self.log()).map_err(|e| e.to_string())?;
        let mut flags = self.member.flags();
        flags.extend([
            format!("--data-dir={}", self.data_dir().display()),
            format!("--listen-client-urls={}", self.client_url()),
            format!("--advertise-client-urls={}", self.client_url()),
            format!("--listen-peer-urls={}://{peer}", self.peer_scheme),
            format!("--initial-advertise-peer-urls={}", self.peer_url()),
            format!("--listen-metrics-urls=http://{}", self.metrics_address()),
        ]);
        flags.extend(self.flags.iter().cloned());
        if self.omits_initial_flags || omits_flags_by_request(&self.data_dir()) {
            flags.retain(|flag| !is_initial_flag(flag));
        }

        let child = self
            .ports
            .host
            .command(&self.binary)
            .args(flags.iter().map(|flag| tools::flag_for(&self.binary, flag)))
            .env(SMALL_LOG_VARIABLE, "1")
            .envs(self.variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(|e| format!("{}: {e}", self.binary.display()))?;
        if let Some(relay) = &mut self.relay {
            relay.open(child.id(), self.member.advertised_port, self.ports.peer);
        }
        self.child = Some(child);
        Ok(())
    }

    /// Waits until `/health` responds with success, which needs an elected leader and a linearizable read.
    /// Alarms are excluded, because a server that has one is ready as well.
    pub async fn ready(&mut self) -> Result<(), String> {
        let address = if self.client_scheme == "http" { self.address() } else { self.metrics_address() };
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = self.try_exit_status()? {
                return Err(format!("the server ended with {status}; its log ends with\n{}", self.log_end()));
            }
            // The client port accepts connections before it responds.
            let path = "/health?exclude=NOSPACE&exclude=CORRUPT";
            match tokio::time::timeout(TIMEOUT, http::request(address, "GET", path, "")).await {
                Ok(Ok(response)) if response.status == "200 OK" => {
                    if self.is_in_cluster {
                        self.id = self.read_id().await;
                    }
                    self.set_serving(true);
                    return Ok(());
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        Err(format!("the server does not get ready; its log ends with\n{}", self.log_end()))
    }

    /// Whether the server has become ready, and has not been stopped, frozen, unplugged or removed since.
    pub fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Relaxed)
    }

    /// A [`Cluster`](crate::Cluster) sends its own requests only to members that serve.
    pub fn set_serving(&self, is_serving: bool) {
        self.is_serving.store(is_serving, Ordering::Relaxed);
    }

    /// The ID that a member of a [`Cluster`](crate::Cluster) had when it last became ready.
    ///
    /// # Panics
    /// If the server is not in a `Cluster`, or has never been ready.
    pub fn id(&self) -> u64 {
        self.id.expect("the member of a cluster has been ready")
    }

    /// Ends the process with SIGTERM, as a service manager does, and waits for it.
    pub async fn stop(&mut self) -> Result<ExitStatus, String> {
        self.terminate()?;
        self.wait_for_exit().await
    }

    /// Sends SIGTERM, and does not wait.
    pub fn terminate(&self) -> Result<(), String> {
        self.set_serving(false);
        self.signal(Signal::TERM)
    }

    /// Ends the process with SIGKILL. Writes that it has not passed to the kernel are lost.
    pub fn kill(&mut self) {
        if let Some(child) = &mut self.child {
            // Both calls fail only if the process has already ended.
            let _ = child.kill();
            let _ = child.wait();
        }
        self.forget_process();
    }

    /// Kills the process and removes its data, like the loss of a disk.
    pub fn wipe(&mut self) -> Result<(), String> {
        self.kill();
        self.remove_data()
    }

    fn forget_process(&mut self) {
        self.child = None;
        self.set_serving(false);
        if let Some(relay) = &self.relay {
            relay.close();
        }
    }

    /// Stops the process with SIGSTOP, like a machine that hangs: its connections stay open. [`Server::thaw`]
    /// continues it.
    pub fn freeze(&self) -> Result<(), String> {
        self.set_serving(false);
        self.signal(Signal::STOP)
    }

    pub fn thaw(&self) -> Result<(), String> {
        self.set_serving(true);
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<(), String> {
        let child = self.child.as_ref().ok_or("the server is not running")?;
        kill_process(Pid::from_child(child), signal).map_err(|e| e.to_string())
    }

    /// The process ID, if the process runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Waits until the process ends by itself.
    pub async fn wait_for_exit(&mut self) -> Result<ExitStatus, String> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = self.try_exit_status()? {
                self.forget_process();
                return Ok(status);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err("the server does not stop".into())
    }

    /// Starts a server that must refuse to run, and returns the last line of its log.
    pub async fn refusal(&mut self) -> Result<String, String> {
        self.spawn()?;
        self.wait_for_failure().await
    }

    /// Waits until the process ends with exit code 1, and returns the last line of its log.
    pub async fn wait_for_failure(&mut self) -> Result<String, String> {
        let status = self.wait_for_exit().await?;
        if status.code() != Some(1) {
            return Err(format!("the server ended with {status}; its log ends with\n{}", self.log_end()));
        }
        Ok(self.log_lines().pop().unwrap_or_default())
    }

    /// Changes the flags about the member for the next start.
    pub fn set_member(&mut self, member: MemberConfig) {
        self.member = member;
    }

    /// Adds a flag for the next start.
    pub fn add_flag(&mut self, flag: impl Into<String>) {
        self.flags.push(flag.into());
    }

    pub fn add_flags(&mut self, flags: impl Flags) {
        self.flags.extend(flags.to_strings());
    }

    /// Lets the member replace itself as soon as it starts without its data, however often that happens.
    pub fn enable_immediate_replacement(&mut self) {
        self.add_flag("--auto-replace-delay=1ms");
        self.add_flag("--auto-replace-interval=0s");
    }

    /// Removes the flags that the test has added and that begin with `start`, for the next start.
    pub fn remove_flag(&mut self, start: &str) {
        self.flags.retain(|flag| !flag.starts_with(start));
    }

    /// Changes the binary for the next start.
    pub fn set_binary(&mut self, binary: &Path) {
        self.binary = binary.to_owned();
    }

    /// Removes the data of a stopped server.
    pub fn remove_data(&self) -> Result<(), String> {
        fs::remove_dir_all(self.data_dir()).map_err(|e| e.to_string())
    }

    /// The exit status, if the process has ended by itself.
    pub fn try_exit_status(&mut self) -> Result<Option<ExitStatus>, String> {
        let child = self.child.as_mut().ok_or("the server is not running")?;
        child.try_wait().map_err(|e| e.to_string())
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.ports.at(self.ports.client)
    }

    /// The address for clients, as a flag or a client's configuration has it.
    pub fn endpoint(&self) -> String {
        self.address().to_string()
    }

    /// The server's temporary directory. Tests may put their own files there.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn name(&self) -> &str {
        &self.member.name
    }

    /// The port of its peer URL.
    pub fn advertised_port(&self) -> u16 {
        self.member.advertised_port
    }

    pub fn peer_url(&self) -> String {
        format!("{}://{}", self.peer_scheme, self.ports.at(self.member.advertised_port))
    }

    pub fn client_url(&self) -> String {
        format!("{}://{}", self.client_scheme, self.address())
    }

    /// How the flag `--initial-cluster` lists this member.
    pub fn initial_cluster_entry(&self) -> String {
        format!("{}={}", self.name(), self.peer_url())
    }

    /// Replaces this server's addresses and directory in `text` by names that end with `suffix`.
    pub fn masked(&self, text: &str, suffix: &str) -> String {
        let directory = self.directory.path().to_string_lossy();
        let text = text.replace(&*directory, &format!("DIRECTORY{suffix}"));
        self.ports.masked(&text, suffix)
    }

    pub fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    fn log(&self) -> PathBuf {
        self.directory.path().join("log")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if let Some(directory) = log_directory() {
            // Names repeat within a test. A server that was never started has no log.
            let unique = self.directory().file_name().unwrap_or_default().display();
            let _ = fs::rename(self.log(), directory.join(format!("{}{unique}.log", self.name())));
        } else if std::thread::panicking() {
            eprintln!("The log of {} ends with\n{}", self.name(), self.log_end());
            seeds::print_command_after_panic();
        }
    }
}
