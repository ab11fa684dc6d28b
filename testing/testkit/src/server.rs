//! A server process, Keelson's or etcd's: a cluster of its own, or a member of one.

use std::cell::RefCell;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::ports::{MEMBER_NAME, Ports};
use crate::{http, tools};

/// The time that a server may take to start or to stop. Both take well below a second, but more on a busy
/// machine.
const TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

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
    member: MemberConfig,
    child: Option<Child>,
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
    pub async fn start(binary: &Path, flags: &[String]) -> Result<Self, String> {
        let ports = Ports::free();
        let mut server = Self::new(binary, flags, ports, MemberConfig::alone(ports))?;
        server.launch().await?;
        Ok(server)
    }

    /// Starts the only member of a cluster with existing data, which are moved into the server's directory.
    /// They have to be made for the peer URL of `ports`.
    pub async fn start_with_data(binary: &Path, data: &Path, ports: Ports) -> Result<Self, String> {
        let mut server = Self::new(binary, &[], ports, MemberConfig::alone(ports))?;
        fs::rename(data, server.data_dir()).map_err(|e| format!("{}: {e}", data.display()))?;
        server.launch().await?;
        Ok(server)
    }

    /// Starts the members `a` and `b` of a new cluster, which has no quorum without either. `prepare` may
    /// change them before.
    pub async fn start_pair(
        binary: &Path,
        prepare: impl FnOnce(&mut [Self; 2]),
    ) -> Result<[Self; 2], String> {
        let [a, b] = [("a", Ports::free()), ("b", Ports::free())];
        let urls = [a, b].map(|(name, ports)| format!("{name}=http://{}", ports.at(ports.peer)));
        let new = |(name, ports)| {
            let member =
                MemberConfig { initial_cluster: urls.join(","), ..MemberConfig::discovered(name, ports) };
            Self::new(binary, &[], ports, member)
        };
        let mut servers = [new(a)?, new(b)?];
        prepare(&mut servers);
        servers.iter_mut().try_for_each(Self::spawn)?;
        for server in &mut servers {
            server.ready().await?;
        }
        Ok(servers)
    }

    /// Sets an environment variable for the next start.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// A server without data that is not started yet.
    pub fn new(binary: &Path, flags: &[String], ports: Ports, member: MemberConfig) -> Result<Self, String> {
        Ok(Self {
            binary: binary.to_owned(),
            flags: flags.to_vec(),
            variables: Vec::new(),
            directory: tempfile::tempdir().map_err(|e| e.to_string())?,
            ports,
            member,
            child: None,
        })
    }

    /// Starts the process and waits until it is ready. It continues with the data it has written before.
    pub async fn launch(&mut self) -> Result<(), String> {
        self.spawn()?;
        self.ready().await
    }

    /// Starts the process without waiting for it.
    pub fn spawn(&mut self) -> Result<(), String> {
        let [client, peer, metrics] =
            [self.ports.client, self.ports.peer, self.ports.metrics].map(|port| self.ports.at(port));
        let log = File::options().create(true).append(true).open(self.log()).map_err(|e| e.to_string())?;
        let child = self
            .ports
            .host
            .command(&self.binary)
            .args(self.member.flags())
            .arg(format!("--data-dir={}", self.data_dir().display()))
            .arg(format!("--listen-client-urls=http://{client}"))
            .arg(format!("--advertise-client-urls=http://{client}"))
            .arg(format!("--listen-peer-urls=http://{peer}"))
            .arg(format!("--initial-advertise-peer-urls={}", self.peer_url()))
            .arg(format!("--listen-metrics-urls=http://{metrics}"))
            .args(self.flags.iter().map(|flag| tools::flag_for(&self.binary, flag)))
            .envs(self.variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(|e| format!("{}: {e}", self.binary.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Waits until `/health` responds with success, which needs an elected leader and a linearizable read.
    /// Alarms are excluded, because a server that has one is ready as well.
    pub async fn ready(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = self.try_exit_status()? {
                return Err(format!("the server ended with {status}; its log ends with\n{}", self.log_end()));
            }
            // The client port accepts connections before it responds.
            let path = "/health?exclude=NOSPACE&exclude=CORRUPT";
            match tokio::time::timeout(TIMEOUT, http::request(self.address(), "GET", path, "")).await {
                Ok(Ok(response)) if response.status == "200 OK" => return Ok(()),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        Err(format!("the server does not get ready; its log ends with\n{}", self.log_end()))
    }

    /// Ends the process with SIGTERM, as a service manager does, and waits for it.
    pub async fn stop(&mut self) -> Result<ExitStatus, String> {
        self.terminate()?;
        self.wait_for_exit().await
    }

    /// Sends SIGTERM, and does not wait.
    pub fn terminate(&self) -> Result<(), String> {
        self.signal(Signal::TERM)
    }

    /// Ends the process with SIGKILL. Writes that it has not passed to the kernel are lost.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Both calls fail only if the process has already ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Stops the process with SIGSTOP, like a machine that hangs: its connections stay open. [`Server::thaw`]
    /// continues it.
    pub fn freeze(&self) -> Result<(), String> {
        self.signal(Signal::STOP)
    }

    pub fn thaw(&self) -> Result<(), String> {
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
                self.child = None;
                return Ok(status);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err("the server does not stop".into())
    }

    /// Changes the flags about the member for the next start.
    pub fn set_member(&mut self, member: MemberConfig) {
        self.member = member;
    }

    /// Adds a flag for the next start.
    pub fn add_flag(&mut self, flag: String) {
        self.flags.push(flag);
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
        format!("http://{}", self.ports.at(self.member.advertised_port))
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

    pub fn has_logged(&self, text: &str) -> bool {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&log).contains(text)
    }

    pub fn log_lines(&self) -> Vec<String> {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().map(str::to_owned).collect()
    }

    /// The last lines of the log, for error messages.
    pub fn log_end(&self) -> String {
        let lines = self.log_lines();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if let Some(directory) = log_directory() {
            // Names repeat within a test. A server that was never started has no log.
            let unique = self.directory().file_name().unwrap_or_default().display();
            let _ = fs::rename(self.log(), directory.join(format!("{}{unique}.log", self.name())));
        }
    }
}
