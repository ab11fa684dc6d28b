//! The binaries that a trial uses: this workspace's server, and the real etcd with its tools.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::binaries;

/// Version of the real etcd. The scripts in `conformance` were recorded with it.
pub const REFERENCE_VERSION: &str = "3.5.30";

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
    /// Version that the server under test reports.
    pub ours_version: String,
}

impl Tools {
    /// Builds this workspace's binaries and looks for the real etcd. If the real etcd is missing, `reference`
    /// is a path without a file, and this workspace's own tools replace the real ones.
    ///
    /// The environment variable `KEELSON_ETCD` can name another server to test.
    pub fn find() -> Result<Self, String> {
        let ours = match std::env::var_os("KEELSON_ETCD") {
            Some(path) => PathBuf::from(path),
            None => binaries::built()?.join("etcd"),
        };
        let ours_version = version(&ours).map_err(|error| format!("no server to test: {error}"))?;
        let directory = binaries::reference();
        let tools = Self {
            reference: directory.join("etcd"),
            etcdctl: directory.join("etcdctl"),
            etcdutl: directory.join("etcdutl"),
            ours,
            ours_version,
        };
        Ok(if tools.reference.exists() {
            tools
        } else {
            tools.with_our_tools()
        })
    }

    /// Fails if the real etcd is missing or has the wrong version.
    pub fn check_reference(&self) -> Result<(), String> {
        match version(&self.reference) {
            Ok(version) if version == REFERENCE_VERSION => Ok(()),
            Ok(other) => Err(format!(
                "{} is etcd {other}, not {REFERENCE_VERSION}",
                self.reference.display()
            )),
            Err(error) => Err(format!(
                "no etcd to compare with ({error}): run `cargo xtask reference`"
            )),
        }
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
        [0, 1, 2].map(|member| {
            if member < ours {
                &*self.ours
            } else {
                &*self.reference
            }
        })
    }

    /// The minor version before that of this server, such as `3.4` for 3.5.30.
    pub fn previous_minor(&self, binary: &Path) -> String {
        let version = if binary == self.reference {
            REFERENCE_VERSION
        } else {
            &self.ours_version
        };
        let mut numbers = version
            .split('.')
            .map(|number| number.parse::<u64>().unwrap_or(0));
        let (major, minor) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        format!("{major}.{}", minor.saturating_sub(1))
    }

    /// Whether the server under test is newer than the real etcd, so that the known differences apply. It is
    /// not when the test code checks itself with the real etcd on both sides.
    pub fn ours_is_newer(&self) -> bool {
        self.ours_version != REFERENCE_VERSION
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
    tools.check_reference().expect("the real etcd is there");
    &tools.reference
}

/// Reads the version from the output of `etcd --version`.
fn version(etcd: &Path) -> Result<String, String> {
    let output = Command::new(etcd)
        .arg("--version")
        .output()
        .map_err(|e| format!("{}: {e}", etcd.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text
        .lines()
        .next()
        .and_then(|line| line.strip_prefix("etcd Version: "));
    version
        .map(str::to_owned)
        .ok_or_else(|| format!("{} --version says {text:?}", etcd.display()))
}
