//! A small file system in memory for one server.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::binaries::write_script;

use crate::trial::TrialError;

/// Makes a command that starts a binary with a file system of 512 MB at `disk`, which no other process sees.
pub fn with_small_disk(binary: &Path, disk: &Path) -> Result<PathBuf, TrialError> {
    fs::create_dir(disk).map_err(|error| error.to_string())?;
    let script = format!(
        "exec unshare --user --map-root-user --mount sh -c \
         'mount -t tmpfs -o size=512m none \"{}\" && exec \"$0\" \"$@\"' \"${{BINARY:-{}}}\" \"$@\"",
        disk.display(),
        binary.display(),
    );
    let path = disk.with_file_name("etcd-with-small-disk");
    write_script(&path, &script)?;
    match Command::new(&path).env("BINARY", "true").status() {
        Ok(status) if status.success() => Ok(path),
        _ => Err(TrialError::Unsupported(
            "this user may not mount a file system in a namespace".into(),
        )),
    }
}
