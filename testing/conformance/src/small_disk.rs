//! Small file systems in memory, which a trial can fill.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::TempDir;
use testkit::Server;
use testkit::binaries::write_script;
use testkit::server::full_size_log_command;

use crate::trial::TrialError;

/// Gives each server a file system of 512 MB, at the same path, which no other process sees.
pub struct SmallDisks {
    directory: TempDir,
    commands: usize,
}

impl SmallDisks {
    pub fn new() -> Result<Self, String> {
        let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
        fs::create_dir(directory.path().join("disk")).map_err(|error| error.to_string())?;
        Ok(SmallDisks { directory, commands: 0 })
    }

    pub fn mount_point(&self) -> PathBuf {
        self.directory.path().join("disk")
    }

    /// The flag that puts all data of a server on its disk.
    pub fn data_dir_flag(&self) -> String {
        format!("--data-dir={}/data", self.mount_point().display())
    }

    /// Makes a command that starts a binary with an empty disk, and with further flags.
    pub fn command(&mut self, binary: &Path, flags: &str) -> Result<PathBuf, TrialError> {
        let script = format!(
            "exec unshare --user --map-root-user --mount sh -c 'mount -t tmpfs -o size=512m none \"{}\" && \
             exec \"$0\" \"$@\"' \"${{BINARY:-{}}}\" \"$@\" {flags}",
            self.mount_point().display(),
            binary.display(),
        );
        self.commands += 1;
        let path = self.directory.path().join(format!("etcd-{}", self.commands));
        write_script(&path, &(full_size_log_command() + &script))?;
        match Command::new(&path).env("BINARY", "true").status() {
            Ok(status) if status.success() => Ok(path),
            _ => Err(TrialError::Unsupported("this user may not mount a file system in a namespace".into())),
        }
    }

    /// The disk of a server that was started with such a command.
    pub fn of(&self, server: &Server) -> Result<SmallDisk, String> {
        let pid = server.pid().ok_or("the member has stopped")?;
        let path = format!("/proc/{pid}/root{}", self.mount_point().display());
        Ok(SmallDisk(path.into()))
    }
}

/// The disk of one server, as seen from outside its namespace.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    pub fn free_bytes(&self) -> Result<u64, String> {
        let system = statvfs(&self.0).map_err(|error| error.to_string())?;
        Ok(system.f_bavail * system.f_frsize)
    }

    /// Fills the disk with a file, as another program would.
    pub fn leave_free(&self, bytes: u64) -> Result<(), String> {
        let len = self.free_bytes()? - bytes;
        let fill = || -> io::Result<()> {
            let filler = File::create_new(self.0.join("filler"))?;
            Ok(fallocate(filler, FallocateFlags::empty(), 0, len)?)
        };
        fill().map_err(|error| error.to_string())
    }

    pub fn remove_filler(&self) -> Result<(), String> {
        fs::remove_file(self.0.join("filler")).map_err(|error| error.to_string())
    }

    /// Counts the files of the raft log whose names have this ending.
    pub fn log_files(&self, ending: &str) -> Result<usize, String> {
        let entries = fs::read_dir(self.0.join("data/member/wal")).map_err(|error| error.to_string())?;
        // A file gets its length when its space is reserved.
        let files = entries.flatten().filter(|file| file.metadata().is_ok_and(|file| file.len() > 0));
        Ok(files.filter(|file| file.file_name().to_string_lossy().ends_with(ending)).count())
    }
}
