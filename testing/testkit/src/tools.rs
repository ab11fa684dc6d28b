//! The binaries that a trial uses: this workspace's server, and the real etcd with its tools.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::binaries;

/// The version of etcd that Keelson replaces. The scripts in `conformance` were recorded with it.
pub const RECORDED_VERSION: &str = "3.7.5";
/// The minor versions of etcd that the trials can run, the oldest first.
pub const MINOR_VERSIONS: [&str; 3] = ["3.5", "3.6", "3.7"];

/// Paths of the server under test and of the binaries that it is compared with.
#[derive(Clone, Debug)]
pub struct Tools {
    /// The real `etcd`.
    pub reference: PathBuf,
    /// The real `etcdctl`.
    pub etcdctl: PathBuf,
    /// The real `etcdutl`.
    pub etcdutl: PathBuf,
    /// The server under test.
    pub ours: PathBuf,
    /// The version of the real etcd, or why there is none.
    pub reference_version: Result<String, String>,
}

impl Tools {
    /// Builds this workspace's binaries and looks for the real etcd. If the real etcd is missing, `reference`
    /// is a path without a file, and this workspace's own tools replace the real ones.
    ///
    /// The environment variable `KEELSON_ETCD` can name another server to test, and `KEELSON_REFERENCE` the
    /// directory of the real etcd.
    pub fn find() -> Result<Self, String> {
        let ours = match std::env::var_os("KEELSON_ETCD") {
            Some(path) => PathBuf::from(path),
            None => binaries::built()?.join("etcd"),
        };
        version(&ours).map_err(|error| format!("no server to test: {error}"))?;
        let directory = binaries::reference();
        let tools = Self {
            reference: directory.join("etcd"),
            etcdctl: directory.join("etcdctl"),
            etcdutl: directory.join("etcdutl"),
            ours,
            reference_version: version(&directory.join("etcd")),
        };
        Ok(if tools.reference.exists() { tools } else { tools.with_our_tools() })
    }

    /// The minor version of the real etcd, such as `3.5`. Fails if it is missing, or is not supported.
    pub fn reference_minor(&self) -> Result<&'static str, String> {
        let version = self
            .reference_version
            .as_ref()
            .map_err(|error| format!("no etcd to compare with ({error}): run `cargo xtask reference`"))?;
        let minor = version.rsplit_once('.').map_or("", |(minor, _)| minor);
        MINOR_VERSIONS
            .into_iter()
            .find(|it| *it == minor)
            .ok_or(format!("{} is etcd {version}, not 3.5, 3.6 or 3.7", self.reference.display()))
    }

    /// The same servers, with this workspace's own `etcdctl` and `etcdutl`.
    pub fn with_our_tools(&self) -> Self {
        Self {
            etcdctl: self.ours.with_file_name("etcdctl"),
            etcdutl: self.ours.with_file_name("etcdutl"),
            ..self.clone()
        }
    }

    /// The server binaries of three members, of which the first `ours` run the server under test.
    pub fn member_binaries(&self, ours: usize) -> [&Path; 3] {
        [0, 1, 2].map(|member| if member < ours { &*self.ours } else { &*self.reference })
    }

    /// False if the test code checks itself, with the real etcd on both sides.
    pub fn ours_is_keelson(&self) -> bool {
        self.ours != self.reference
    }
}

static TOOLS: LazyLock<Result<Tools, String>> = LazyLock::new(Tools::find);

/// Builds this workspace's server and returns its path.
///
/// # Panics
/// If the server does not build.
pub fn ours() -> &'static Path {
    &TOOLS.as_ref().expect("our server is there").ours
}

/// Path of the real etcd's server.
///
/// # Panics
/// If it is missing.
pub fn etcd() -> &'static Path {
    let tools = TOOLS.as_ref().expect("our server is there");
    tools.reference_minor().expect("the real etcd is there");
    &tools.reference
}

/// Trials name flags as etcd 3.5 does, and Keelson accepts that. Later versions of etcd need their
/// successors.
pub(crate) fn flag_for(binary: &Path, flag: &str) -> String {
    let is_later_etcd = || {
        binary.starts_with(binaries::reference()) && version(binary).is_ok_and(|it| !it.starts_with("3.5."))
    };
    match flag.strip_prefix("--experimental-").filter(|_| is_later_etcd()) {
        None => flag.to_owned(),
        Some("compact-hash-check-enabled=true") => "--feature-gates=CompactHashCheck=true".to_owned(),
        Some("initial-corrupt-check=true") => "--feature-gates=InitialCorruptCheck=true".to_owned(),
        Some(rest) => format!("--{rest}"),
    }
}

/// Reads the version from the output of `etcd --version`.
fn version(etcd: &Path) -> Result<String, String> {
    let output =
        Command::new(etcd).arg("--version").output().map_err(|e| format!("{}: {e}", etcd.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().next().and_then(|line| line.strip_prefix("etcd Version: "));
    version.map(str::to_owned).ok_or_else(|| format!("{} --version says {text:?}", etcd.display()))
}
