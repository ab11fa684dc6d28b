//! The machine of one member: its flags, its process with a client, and the directories on its disk.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::rc::Rc;
use std::time::{Duration, Instant};

use testkit::MAJORITY_BOOTSTRAPS;
use testkit::command::run;
use testkit::http;
use testkit::ports::Ports;
use testkit::server::{MemberConfig, Server, omits_flags_by_request};
use testkit::tools::Tools;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;

use super::client::Client;
use super::ledger::{Branch, Data, Ledger, ProcessId, Start, Writes};
use super::step::{ClusterState, Member};
use super::wrong_flag::WrongFlag;
use super::{disks, logs};

/// Time after SIGTERM until a member is killed, as by a service manager.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// A member serves if it has acknowledged a write within this time.
const SERVING_TIME: Duration = Duration::from_millis(700);

/// Short times keep sequences short. The strict check would delay each change of the members by five seconds.
const FLAGS: [&str; 3] =
    ["--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false"];
/// Without syncs, a start takes a fraction of the time. No write is lost, because only processes crash.
const CHEAP_FLAGS: [&str; 2] = ["--unsafe-no-fsync", "--heartbeat-interval=100"];
const REPLACE_SOON: [&str; 2] = ["--auto-replace-delay=500ms", "--auto-replace-interval=0s"];
const SHORT_LOG_FLAGS: [&str; 2] = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];

/// The names of directories on the disk.
pub(crate) const DATA: &str = "data";
pub(crate) const WRONG_DATA: &str = "wrong-data";
pub(crate) const VOLUME: &str = "volume";
/// The name of a file in [`Settings::outside`].
pub(crate) const JWT_KEY: &str = "jwt-key";

/// The settings of a member for its next start.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub is_go: bool,
    pub has_short_log: bool,
    /// Whether it has [`CHEAP_FLAGS`], and a client that reads less often.
    pub saves_cpu: bool,
    /// Whether it has the default of `--wait-for-all-bootstrap-members`. Random sequences turn the wait off,
    /// because they split clusters on purpose, and expect Keelson to serve wherever etcd does.
    pub waits_for_all: bool,
    /// A directory with the JWT key, and for a Unix socket.
    pub outside: Option<PathBuf>,
    pub initial_cluster: String,
    pub token: String,
    pub omits_initial_flags: bool,
    pub clock_offset_hours: i32,
    pub state: ClusterState,
    pub data_dir: &'static str,
    pub forces_new_cluster: bool,
    /// Whether it has the default of `--auto-replace-delay`.
    pub is_replaced_late: bool,
    /// The port on which it listens for peers instead of the advertised one.
    pub wrong_peer_port: Option<u16>,
    /// The ports in its advertised URLs. Only a twin listens on others.
    pub advertised: Ports,
    pub wrong_flag: Option<WrongFlag>,
    /// The ports in wrong URLs.
    pub spare: Ports,
}

pub(crate) struct Machine {
    pub member: Member,
    pub ports: Ports,
    pub settings: Settings,
    /// The writes that were found on the disk, and that the operator has not removed.
    pub found: Writes,
    /// Whether the last directory that was copied here is of Go.
    pub has_log_of_go: bool,
    disk: PathBuf,
    /// The contents of the directories, by their names. That of a running process is in the ledger.
    directories: BTreeMap<String, Data>,
    process: Option<Process>,
    /// The logs of the processes before the last one.
    earlier_logs: Vec<String>,
    ledger: Rc<RefCell<Ledger>>,
    epoch: Instant,
}

struct Process {
    id: ProcessId,
    server: Server,
    client: JoinHandle<()>,
    /// The directory that it uses. `None` after the operator has stopped it.
    directory: Option<String>,
}

impl Machine {
    pub(crate) fn new(
        member: Member,
        ports: Ports,
        settings: Settings,
        disk: PathBuf,
        ledger: Rc<RefCell<Ledger>>,
        epoch: Instant,
    ) -> Self {
        Machine {
            member,
            ports,
            settings,
            found: Writes::new(),
            has_log_of_go: false,
            disk,
            directories: BTreeMap::new(),
            process: None,
            earlier_logs: Vec::new(),
            ledger,
            epoch,
        }
    }

    pub(crate) fn start(&mut self, tools: &Tools) -> Result<(), String> {
        self.kill();
        let settings = &self.settings;
        let mut config = MemberConfig {
            name: self.member.to_string(),
            advertised_port: settings.advertised.peer,
            initial_cluster: settings.initial_cluster.clone(),
            joins: settings.state == ClusterState::Existing,
        };
        let mut flags = self.flags();
        if let Some(wrong) = settings.wrong_flag {
            flags.extend(wrong.apply(self.member, &mut config, settings.spare));
        }
        let omits_flags = (settings.omits_initial_flags || omits_flags_by_request(&self.data_dir()))
            && !settings.wrong_flag.is_some_and(WrongFlag::needs_initial_flags);
        // A member that omits its flags by habit lists others only through its data.
        let lists_others = config.initial_cluster.contains(',') && !settings.omits_initial_flags;
        let start = Start { time: self.epoch.elapsed(), lists_others };
        let binary = if settings.is_go { &tools.reference } else { &tools.ours };
        let mut server = Server::new(binary, &flags, self.ports, config)?;
        server.omits_initial_flags = omits_flags;
        if settings.clock_offset_hours != 0 {
            // A killed process leaves a semaphore of faketime behind, which blocks its process ID.
            let find_library = |_| run(Path::new("faketime"), &["-f", "+0", "printenv", "LD_PRELOAD"]);
            let library = find_library(String::new()).or_else(find_library).or_else(find_library);
            let library = library.map_err(|error| format!("install the package faketime: {error}"))?;
            server.set_variable("LD_PRELOAD", library.trim());
            server.set_variable("FAKETIME", &format!("{:+}h", settings.clock_offset_hours));
            server.set_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        (self.settings.forces_new_cluster, self.settings.is_replaced_late) = (false, false);
        let data = self.saved_data()?;
        server.spawn()?;
        let id = self.ledger.borrow_mut().start(self.member, data, start);
        let client = Client {
            ledger: self.ledger.clone(),
            process: id,
            ports: self.settings.advertised,
            epoch: self.epoch,
            reads_rarely: self.settings.saves_cpu,
        };
        let is_twin = self.ports.peer != client.ports.peer;
        self.earlier_logs.extend(self.log());
        self.process = Some(Process {
            id,
            server,
            client: spawn_local(async move {
                if !is_twin {
                    client.run().await;
                }
            }),
            directory: Some(self.settings.data_dir.to_owned()),
        });
        Ok(())
    }

    fn flags(&self) -> Vec<String> {
        let settings = &self.settings;
        let mut flags = FLAGS.to_vec();
        if !settings.is_go && !settings.is_replaced_late {
            flags.extend(REPLACE_SOON);
        }
        if !settings.is_go && !settings.waits_for_all {
            flags.push(MAJORITY_BOOTSTRAPS);
        }
        if settings.has_short_log {
            // The second flag is newer than the reference.
            flags.extend(&SHORT_LOG_FLAGS[..if settings.is_go { 1 } else { 2 }]);
        }
        if settings.saves_cpu {
            flags.extend(CHEAP_FLAGS);
        }
        if settings.forces_new_cluster {
            flags.push("--force-new-cluster");
        }
        let client = settings.advertised.at(settings.advertised.client);
        let mut own = vec![
            format!("--initial-cluster-token={}", settings.token),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--advertise-client-urls=http://{client}"),
        ];
        if let Some(port) = settings.wrong_peer_port {
            own.push(format!("--listen-peer-urls=http://{}", self.ports.at(port)));
        }
        if let Some(outside) = settings.outside.as_ref().map(|it| it.display()) {
            let (address, port) = (self.ports.at(self.ports.client), self.ports.client);
            own.push(format!("--auth-token=jwt,sign-method=HS256,priv-key={outside}/{JWT_KEY}"));
            // The reference takes only a socket in its working directory.
            if !settings.is_go {
                own.push(format!("--listen-client-urls=http://{address},unix://{outside}/socket:{port}"));
            }
        }
        flags.into_iter().map(str::to_owned).chain(own).collect()
    }

    pub(crate) async fn stop(&mut self) {
        if self.is_running()
            && let Some(process) = &mut self.process
        {
            // It is killed if it does not stop.
            let _ = timeout(STOP_TIMEOUT, process.server.stop()).await;
        }
        self.kill();
    }

    pub(crate) fn kill(&mut self) {
        if let Some(process) = &mut self.process
            && let Some(directory) = process.directory.take()
        {
            process.server.kill();
            process.client.abort();
            self.directories.insert(directory, self.ledger.borrow().data(process.id));
        }
    }

    /// Whether a process ended between the two steps of its replacement, and the next one bootstraps a
    /// cluster of one. Once the removal is committed, no member calls it, so it can't know of its former
    /// cluster.
    pub(crate) fn has_left_its_cluster(&self) -> bool {
        let log = self.all_logs();
        let mut while_alone = log.iter().rev().take_while(|line| !line.contains("peer became active"));
        while_alone.any(|line| line.contains("removing the ID of this member"))
            && !self.settings.initial_cluster.contains(',')
            && !self.data_dir().join("member").exists()
    }

    pub(crate) fn is_running(&mut self) -> bool {
        let process = self.process.as_mut();
        process.is_some_and(|process| matches!(process.server.try_exit_status(), Ok(None)))
    }

    /// The status of a process that has ended by itself.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.server.try_exit_status().ok()?
    }

    /// The branch on which this member acknowledges writes. `None` if it does not.
    pub(crate) fn serving(&self) -> Option<Branch> {
        self.serving_since(Instant::now().checked_sub(SERVING_TIME)?)
    }

    /// The same, if it has acknowledged a write since then. A busy machine makes long pauses between writes.
    pub(crate) fn serving_since(&self, since: Instant) -> Option<Branch> {
        let process = self.process.as_ref().filter(|it| it.directory.is_some())?;
        let (branch, time) = self.ledger.borrow().last_write(process.id)?.clone();
        (since < self.epoch + time).then_some(branch)
    }

    pub(crate) fn last_write_time(&self) -> Option<Duration> {
        Some(self.ledger.borrow().last_write(self.process.as_ref()?.id)?.1)
    }

    /// Whether the process responds on its peer port, or has logged that it has ended or serves another one.
    pub(crate) async fn has_started(&self) -> bool {
        let log = self.log();
        let request = http::request(self.ports.at(self.ports.peer), "GET", "/version", "");
        logs::explains_exit(&log)
            || log.iter().any(|line| line.contains("serving peer traffic"))
            || matches!(timeout(SERVING_TIME, request).await, Ok(Ok(_)))
    }

    /// Whether the last process has begun to serve after it had learned of its removal, and has acknowledged
    /// a write.
    pub(crate) fn has_served_after_removal(&self) -> bool {
        let has_written = |process: &Process| self.ledger.borrow().last_write(process.id).is_some();
        let mut after = self.log().into_iter().skip_while(|line| !line.contains("permanently removed"));
        self.process.as_ref().is_some_and(has_written) && after.any(|line| line.contains("ready to serve"))
    }

    /// Whether this member serves, and its last read had these writes.
    pub(crate) fn serves_with(&self, writes: &Writes) -> bool {
        self.serving().is_some() && writes.is_subset(&self.last_read())
    }

    pub(crate) fn last_read(&self) -> Writes {
        let read = |process: &Process| self.ledger.borrow().last_read(process.id).clone();
        self.process.as_ref().map(read).unwrap_or_default()
    }

    pub(crate) fn path(&self, directory: &str) -> PathBuf {
        self.disk.join(directory)
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.path(self.settings.data_dir)
    }

    /// The contents of the data directory.
    pub(crate) fn data(&self) -> Data {
        self.data_in(self.settings.data_dir)
    }

    /// The same, without writes that a process has shown, but had not saved when it was killed.
    pub(crate) fn saved_data(&self) -> Result<Data, String> {
        let mut data = self.data();
        data.writes = &data.writes & &disks::find_writes(&self.data_dir())?;
        Ok(data)
    }

    pub(crate) fn data_in(&self, directory: &str) -> Data {
        match &self.process {
            Some(process) if process.directory.as_deref() == Some(directory) => {
                self.ledger.borrow().data(process.id)
            }
            _ => self.directories.get(directory).cloned().unwrap_or_default(),
        }
    }

    /// Records what the operator has put into the data directory.
    pub(crate) fn set_data(&mut self, data: Data) {
        if let Some(process) = self.process.as_ref().filter(|it| it.directory.is_some()) {
            self.ledger.borrow_mut().offer(process.id, &data);
        }
        self.directories.insert(self.settings.data_dir.to_owned(), data);
    }

    /// Moves the content of the data directory to a new one. A running process keeps the files that it has
    /// open.
    pub(crate) fn move_data_to(&mut self, directory: &str) -> Result<(), String> {
        disks::move_content(&self.data_dir(), &self.path(directory))?;
        let data = self.directories.remove(self.settings.data_dir);
        self.directories.insert(directory.to_owned(), data.unwrap_or_default());
        if let Some(used) = self.process.as_mut().and_then(|it| it.directory.as_mut()) {
            *used = directory.to_owned();
        }
        Ok(())
    }

    pub(crate) fn move_data_aside(&mut self) -> Result<(), String> {
        let number = self.ledger.borrow_mut().next_number();
        self.move_data_to(&format!("aside-{number}"))
    }

    /// Copies the data directory. A running process is frozen meanwhile.
    pub(crate) async fn copy_data(&mut self, to: &Path) -> Result<Data, String> {
        let (data, is_running) = (self.data(), self.is_running());
        let running = self.process.as_ref().filter(|_| is_running);
        running.map(|process| process.server.freeze()).transpose()?;
        let copied = if self.data_dir().exists() {
            disks::copy(&self.data_dir(), to).await
        } else {
            std::fs::create_dir_all(to).map_err(|error| error.to_string())
        };
        running.map(|process| process.server.thaw()).transpose()?;
        copied.map(|()| data)
    }

    pub(crate) fn find_writes(&self) -> Result<Writes, String> {
        disks::find_writes(&self.disk)
    }

    /// The log of the last process.
    pub(crate) fn log(&self) -> Vec<String> {
        let process = self.process.as_ref();
        process.map(|process| process.server.log_lines()).unwrap_or_default()
    }

    pub(crate) fn all_logs(&self) -> Vec<String> {
        [self.earlier_logs.clone(), self.log()].concat()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}
