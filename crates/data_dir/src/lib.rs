//! A member's data directory, without a running server.
//!
//! ```text
//!   member/snap/*.snap   raft snapshots: the index at which the log may start
//!   member/wal/          the raft log (elsewhere with --wal-dir)
//!   member/kv/           the store: what the member has applied, always at or before the end of the log
//! ```
//!
//! * [`Storage::open`] opens the directory when a member starts, or creates it for a new member. It also
//!   converts the directory of a Go member (`go_data`), and installs a snapshot that the leader had sent
//!   before a crash.
//! * [`load_state`] restores the state that a member keeps in memory from the store. [`Installer`] replaces
//!   the content of the store by a snapshot from the leader.
//! * [`convert`] converts a directory to Go's layout and back, [`restore`] creates one from a backup,
//!   [`recover`] reads what is left of a cluster without quorum, and [`maintain`] changes a directory that no
//!   server has open. `etcdutl` uses these modules.

pub mod convert;
mod force_new_cluster;
mod go_data;
mod history_files;
mod install;
pub mod maintain;
mod open;
pub mod recover;
pub mod restore;
mod state;

use std::path::{Path, PathBuf};

pub use history_files::HistoryFiles;
pub use install::{InstallError, Installer};
pub use open::{Options, Storage, StorageError, founder_count};
pub use state::{LoadStateError, LoadedState, StateOptions, count_keys, load_state};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDir {
    /// `--data-dir`.
    pub path: PathBuf,
    /// `--wal-dir`, if the log is not in the data directory.
    pub wal_dir: Option<PathBuf>,
}

impl DataDir {
    pub fn new(path: &Path, wal_dir: Option<&Path>) -> Self {
        DataDir {
            path: path.to_owned(),
            wal_dir: wal_dir.map(Path::to_owned),
        }
    }

    /// The directory of all data except a log in `wal_dir`.
    pub fn member(&self) -> PathBuf {
        self.path.join("member")
    }

    /// The directory of raft snapshots, and of databases that were received from the leader.
    pub fn snapshots(&self) -> PathBuf {
        self.member().join("snap")
    }

    pub fn wal(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.member().join("wal"))
    }
}
