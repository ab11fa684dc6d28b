//! A member whose syncs a trial can delay.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use tempfile::TempDir;

use crate::binaries::write_script;
use crate::server::full_size_log_command;
use crate::tools::Tools;

/// A command that starts our server as `etcd demo` does: it reads the delay of syncs from a pipe.
pub struct AdjustableDisk {
    pub binary: PathBuf,
    delays: File,
    _directory: TempDir,
}

impl AdjustableDisk {
    pub fn new(tools: &Tools) -> Result<Self, String> {
        let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
        let (binary, pipe) = (directory.path().join("etcd"), directory.path().join("delays"));
        mknodat(CWD, &pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).map_err(|error| error.to_string())?;
        let command = format!("exec '{}' demo-member \"$@\" <'{}'", tools.ours.display(), pipe.display());
        write_script(&binary, &(full_size_log_command() + &command))?;
        // For writing and reading, so that neither this nor the member waits for the other.
        let delays = File::options().read(true).write(true).open(&pipe);
        Ok(AdjustableDisk {
            binary,
            delays: delays.map_err(|error| error.to_string())?,
            _directory: directory,
        })
    }

    pub fn set_delay(&self, delay_ms: u32) -> Result<(), String> {
        writeln!(&self.delays, "{delay_ms}").map_err(|error| error.to_string())
    }
}
