//! Names, ports and files of the demo's members, chosen before anything runs.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;
use tempfile::TempDir;
use thiserror::Error;
use tls::{IssueError, NewCertificate};

/// The maximum number of members, so that a single digit key can select each.
pub(crate) const MEMBERS_MAX: usize = 9;

/// The client ports of the three members in etcd's examples. A member's peer port is its client port + 1, and
/// its metrics port is + 2.
const CLIENT_PORTS: [u16; 3] = [2379, 22379, 32379];

/// The `--auto-replace-delay`: the time until a member whose data was deleted is replaced automatically. The
/// default is longer, to give an operator time to intervene.
const REPLACE_DELAY: &str = "3s";

/// The quota of the store: small enough for the demo to fill within seconds.
const QUOTA_BYTES: u32 = 64 << 20;

/// The `--nospace-clear-delay`: how long the members must have free space before the store accepts writes
/// again. The default is a minute.
const NOSPACE_CLEAR_DELAY: &str = "3s";

/// The validity of the certificates in Unix time: from 1970 until 2100.
const VALIDITY: Range<i64> = 0..4_102_444_800;

/// Prefix of the name of a demo's directory.
const DIRECTORY_PREFIX: &str = "etcd-demo-";

/// File in the directory that is locked while the demo runs.
const LOCK_FILE: &str = "alive";

#[derive(Debug, Error)]
pub(crate) enum PlanError {
    #[error("cannot write to {}: {error}; set TMPDIR to another directory", directory.display())]
    Directory { directory: PathBuf, error: io::Error },
    #[error("cannot find free ports: {0}")]
    Port(#[from] io::Error),
    #[error("cannot create certificates: {0}")]
    Certificate(#[from] IssueError),
}

#[derive(Debug)]
pub(crate) struct PlannedMember {
    pub name: String,
    /// Port for clients.
    pub client: u16,
    /// The advertised peer port. The member's relay, a TCP proxy that simulates partitions, listens there.
    pub peer: u16,
    /// The port on which the member itself listens for peers. The relay forwards connections to this port.
    pub member_port: u16,
    /// Port for metrics and health.
    pub metrics: u16,
}

#[derive(Debug)]
pub(crate) struct DemoPlan {
    /// Directory for data, logs and certificates.
    pub directory: TempDir,
    _lock: File,
    pub planned_members: Vec<PlannedMember>,
    /// Listeners on the members' peer ports, for the relays.
    pub listeners: Vec<TcpListener>,
    /// Whether clients and members use TLS.
    pub tls: bool,
}

impl DemoPlan {
    /// Chooses the ports, and creates the directory and the certificates.
    pub(crate) fn new(members: usize, tls: bool) -> Result<Self, PlanError> {
        let parent = std::env::temp_dir();
        let failed = |error| PlanError::Directory { directory: parent.clone(), error };
        let directory = TempDir::with_prefix_in(DIRECTORY_PREFIX, &parent).map_err(failed)?;
        let lock = lock_directory(directory.path()).map_err(failed)?;
        if tls {
            for (name, text) in certificates()? {
                fs::write(directory.path().join(name), text).map_err(failed)?;
            }
        }
        let (planned_members, listeners) = plan_members(members)?;
        Ok(Self { directory, _lock: lock, planned_members, listeners, tls })
    }

    fn url(&self, port: u16) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }

    /// Returns the client URL of a member.
    pub(crate) fn endpoint(&self, member: &PlannedMember) -> String {
        self.url(member.client)
    }

    pub(crate) fn log(&self, member: &PlannedMember) -> PathBuf {
        self.directory.path().join(format!("{}.log", member.name))
    }

    pub(crate) fn data_dir(&self, member: &PlannedMember) -> PathBuf {
        self.directory.path().join(&member.name)
    }

    /// The directory of the archive. It must be empty when a member starts a new cluster.
    pub(crate) fn archive_dir(&self) -> PathBuf {
        self.directory.path().join("archive")
    }

    fn archive_url(&self) -> String {
        std::path::absolute(self.archive_dir())
            .ok()
            .and_then(|path| url::Url::from_file_path(path).ok())
            .map(String::from)
            .unwrap_or_default()
    }

    /// Path of the CA certificate that clients need.
    pub(crate) fn ca_path(&self) -> PathBuf {
        self.directory.path().join("ca.crt")
    }

    /// Shell commands that make etcdctl use this cluster.
    pub(crate) fn exports(&self) -> Vec<String> {
        let endpoints: Vec<_> = self.planned_members.iter().map(|member| self.endpoint(member)).collect();
        let mut exports = vec![format!("export ETCDCTL_ENDPOINTS={}", endpoints.join(","))];
        if self.tls {
            let ca_path = self.ca_path().display().to_string();
            exports.push(format!("export ETCDCTL_CACERT={}", types::shell::quote(&ca_path)));
        }
        exports
    }

    pub(crate) fn flags(&self, member: &PlannedMember) -> Vec<String> {
        let cluster = self
            .planned_members
            .iter()
            .map(|member| format!("{}={}", member.name, self.url(member.peer)))
            .collect::<Vec<_>>()
            .join(",");
        let mut flags = vec![
            format!("--name={}", member.name),
            format!("--data-dir={}", self.data_dir(member).display()),
            format!("--listen-client-urls={}", self.endpoint(member)),
            format!("--advertise-client-urls={}", self.endpoint(member)),
            format!("--listen-peer-urls={}", self.url(member.member_port)),
            format!("--initial-advertise-peer-urls={}", self.url(member.peer)),
            format!("--listen-metrics-urls=http://127.0.0.1:{}", member.metrics),
            format!("--initial-cluster={cluster}"),
            "--initial-cluster-token=demo".to_owned(),
            format!("--auto-replace-delay={REPLACE_DELAY}"),
            "--auto-replace-interval=0s".to_owned(),
            format!("--quota-backend-bytes={QUOTA_BYTES}"),
            format!("--archive-url={}", self.archive_url()),
            format!("--nospace-clear-delay={NOSPACE_CLEAR_DELAY}"),
        ];
        if self.tls {
            let file = |name: &str| self.directory.path().join(name).display().to_string();
            for role in ["", "peer-"] {
                flags.push(format!("--{role}cert-file={}", file("server.crt")));
                flags.push(format!("--{role}key-file={}", file("server.key")));
            }
            flags.push(format!("--peer-trusted-ca-file={}", file("ca.crt")));
        }
        flags
    }
}

/// Creates and locks the file that marks the directory as in use. The file is locked before it is renamed to
/// its final name, so that no other demo finds it unlocked.
fn lock_directory(directory: &Path) -> io::Result<File> {
    let unnamed = directory.join("alive.new");
    let file = File::create(&unnamed)?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    fs::rename(unnamed, directory.join(LOCK_FILE))?;
    Ok(file)
}

/// Removes the directories that killed demos of this user have left behind. Returns their paths.
pub(crate) fn remove_leftovers(parent: &Path) -> Vec<PathBuf> {
    let named = fs::read_dir(parent)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(DIRECTORY_PREFIX));
    let own = named.filter(|entry| {
        entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
    });
    own.map(|entry| entry.path())
        .filter(|directory| is_left_over(directory) && fs::remove_dir_all(directory).is_ok())
        .collect()
}

fn is_left_over(directory: &Path) -> bool {
    let lock = File::open(directory.join(LOCK_FILE));
    lock.is_ok_and(|lock| flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok())
}

/// Chooses the ports of all members, and returns listeners on their peer ports. A member gets the ports of
/// etcd's examples if all three are free, and otherwise ports that the kernel chooses. The peer ports stay
/// bound from now on, so that two demos can't choose the same ports.
fn plan_members(members: usize) -> io::Result<(Vec<PlannedMember>, Vec<TcpListener>)> {
    // These listeners stay open until all ports are chosen, so that no port is chosen twice.
    let mut held = Vec::new();
    let mut any = || -> io::Result<u16> {
        let listener = bind(0)?;
        let port = listener.local_addr()?.port();
        held.push(listener);
        Ok(port)
    };
    let plan_member = |number: usize| {
        let known = CLIENT_PORTS
            .get(number)
            .and_then(|client| Some((*client, bind_well_known_ports(*client)?, client + 2)));
        let (client, peer, metrics) = match known {
            Some(known) => known,
            None => (any()?, bind(0)?, any()?),
        };
        let member = PlannedMember {
            name: format!("etcd{}", number + 1),
            client,
            peer: peer.local_addr()?.port(),
            metrics,
            member_port: any()?,
        };
        Ok((member, peer))
    };
    (0..members).map(plan_member).collect()
}

/// Binds the peer port `client + 1`, provided that it, `client` and the metrics port `client + 2` are all
/// free.
fn bind_well_known_ports(client: u16) -> Option<TcpListener> {
    let peer = bind(client + 1).ok()?;
    let others = [client, client + 2];
    others.iter().all(|port| bind(*port).is_ok()).then_some(peer)
}

fn bind(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}

/// Creates a CA and one certificate for all members. Returns file names and contents.
fn certificates() -> Result<[(&'static str, String); 3], IssueError> {
    let ca = NewCertificate::authority("etcd demo CA", VALIDITY).issue(None)?;
    let hosts = ["localhost", "127.0.0.1"].map(str::to_owned);
    let server = NewCertificate::member("etcd demo", &hosts, VALIDITY).issue(Some(&ca))?;
    Ok([
        ("ca.crt", ca.certificate_pem()),
        ("server.crt", server.certificate_pem()),
        ("server.key", server.key_pem()),
    ])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn demo_clusters_do_not_share_ports() {
        // The listeners keep the peer ports of the first cluster in use.
        let (first, _listeners) = plan_members(MEMBERS_MAX).unwrap();
        let (second, _) = plan_members(MEMBERS_MAX).unwrap();
        let ports = |member: &PlannedMember| [member.client, member.peer, member.member_port, member.metrics];
        let all: BTreeSet<_> = first.iter().flat_map(ports).collect();
        assert_eq!(all.len(), MEMBERS_MAX * 4);
        let is_same = |one: &PlannedMember, other: &PlannedMember| {
            one.peer == other.peer || CLIENT_PORTS.contains(&one.client) && one.client == other.client
        };
        assert!(!second.iter().any(|one| first.iter().any(|other| is_same(one, other))));
    }

    #[test]
    fn demo_uses_tls_for_all_urls_except_metrics() {
        let plan = DemoPlan::new(1, true).unwrap();
        let flags = plan.flags(&plan.planned_members[0]).join(" ");
        assert_eq!(flags.matches("http://").count(), 1);
        assert!(flags.contains("--listen-metrics-urls=http://") && flags.contains("--peer-trusted-ca-file="));
        assert_eq!(plan.exports().len(), 2);
        assert!(plan.ca_path().is_file());
    }

    #[test]
    fn demo_removes_only_directories_of_killed_demos() {
        let parent = tempfile::tempdir().unwrap();
        let directory = |name: &str| {
            let directory = parent.path().join(name);
            fs::create_dir(&directory).unwrap();
            directory
        };
        let (dead, living, other) =
            (directory("etcd-demo-dead"), directory("etcd-demo-living"), directory("etcd-demonstrations"));
        let unfinished = directory("etcd-demo-unfinished");
        drop(lock_directory(&dead).unwrap());
        fs::create_dir(dead.join("etcd1")).unwrap();
        drop(lock_directory(&other).unwrap());
        let _lock = lock_directory(&living).unwrap();
        std::os::unix::fs::symlink(&other, parent.path().join("etcd-demo-link")).unwrap();
        assert_eq!(remove_leftovers(parent.path()), std::slice::from_ref(&dead));
        assert!(!dead.exists() && living.exists() && other.exists() && unfinished.exists());
    }
}
