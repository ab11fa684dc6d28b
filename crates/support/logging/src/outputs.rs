//! Outputs of the log: standard output and error, files, and systemd's journal.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::journal::{Journal, SOCKET};
use crate::options::Options;
use crate::rotation::{Rotated, Rotation, open_to_append};
use crate::severity::Severity;

/// Permissions of a new log file, before the umask.
pub(crate) const LOG_MODE: u32 = 0o666;

/// An output, as `--log-outputs` or `--audit-log` names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    Stderr,
    Stdout,
    Journal,
    /// A file that is appended to.
    File(String),
    /// A file that is replaced by a new one when it gets too long.
    Rotated(String, Rotation),
}

impl Destination {
    /// The outputs that the flags name, without duplicates. Opens nothing. The errors have etcd's messages.
    pub fn all(options: &Options) -> Result<Vec<Self>, String> {
        let names: &[String] = match options.log_outputs.as_slice() {
            [] => &["default".to_owned()],
            names => names,
        };
        if names.len() > 1 && names.iter().any(|name| name == "default") {
            return Err("multi logoutput for \"default\" is not supported yet".into());
        }
        let rotation = rotation(options)?;
        let mut destinations = Vec::new();
        for name in names {
            let destination = Self::named(name, rotation.as_ref());
            if !destinations.contains(&destination) {
                destinations.push(destination);
            }
        }
        let files =
            destinations.iter().filter(|destination| matches!(destination, Destination::Rotated(..))).count();
        let is_no_file = matches!(destinations.as_slice(), [Destination::Stderr | Destination::Stdout]);
        if rotation.is_some() && (files > 1 || is_no_file && options.audit_log.is_empty()) {
            return Err(
                "--log-outputs requires a single file path when --log-rotate-config-json is defined".into()
            );
        }
        Ok(destinations)
    }

    /// Returns the destination of the audit log, if there is one. Fails if the audit log would share one of
    /// `others`, the main log's destinations.
    pub(crate) fn of_audit_log(options: &Options, others: &[Self]) -> Result<Option<Self>, String> {
        let name = match options.audit_log.as_str() {
            "" => return Ok(None),
            "/dev/stdout" => "stdout",
            "/dev/stderr" => "stderr",
            name => name,
        };
        // Never rotate a pipe or a device, because rotation would rename it.
        let is_special = Path::new(name).metadata().is_ok_and(|found| !found.is_file());
        let rotation = rotation(options)?.filter(|_| !is_special);
        let destination = Self::named(name, rotation.as_ref());
        let path = destination.absolute_path();
        if path.is_some() && others.iter().any(|other| other.absolute_path() == path) {
            return Err(format!("--audit-log and --log-outputs both name {name}; use two files"));
        }
        // Refuse a shared stream: a reader that falls behind the audit log would block the main log, and
        // thereby requests.
        let shares_stream = |other: &Self| {
            matches!(
                (other, &destination),
                (Destination::Stdout, Destination::Stdout) | (Destination::Stderr, Destination::Stderr)
            )
        };
        if others.iter().any(shares_stream) {
            return Err(format!("--audit-log and --log-outputs both name {name}; use two outputs"));
        }
        Ok(Some(destination))
    }

    fn absolute_path(&self) -> Option<PathBuf> {
        match self {
            Destination::File(path) | Destination::Rotated(path, _) => std::path::absolute(path).ok(),
            _ => None,
        }
    }

    fn named(name: &str, rotation: Option<&Rotation>) -> Self {
        // etcd's logging library also accepts a `file://` URL.
        let path = name.strip_prefix("file://").filter(|path| path.starts_with('/'));
        match (path.unwrap_or(name), rotation) {
            ("default" | "stderr", _) => Destination::Stderr,
            ("stdout", _) => Destination::Stdout,
            ("systemd/journal", _) => Destination::Journal,
            (path, None) => Destination::File(path.to_owned()),
            (path, Some(rotation)) => Destination::Rotated(path.to_owned(), rotation.clone()),
        }
    }

    /// Path of the file, if it is rotated.
    pub(crate) fn rotated_file(&self) -> Option<PathBuf> {
        match self {
            Destination::Rotated(path, _) => Some(path.into()),
            _ => None,
        }
    }

    /// Settings of rotation, if the file is rotated.
    pub fn rotation(&self) -> Option<&Rotation> {
        match self {
            Destination::Rotated(_, rotation) => Some(rotation),
            _ => None,
        }
    }

    /// Checks that the destination can probably be opened, without creating a file.
    pub fn check(&self) -> Result<(), String> {
        let (path, creates_directories) = match self {
            Destination::File(path) => (path, false),
            Destination::Rotated(path, _) => (path, true),
            Destination::Stderr | Destination::Stdout | Destination::Journal => {
                return self.open(LOG_MODE).map(drop);
            }
        };
        may_write(path.as_ref(), creates_directories).map_err(|error| format!("open {path}: {error}"))
    }

    /// Opens the destination. `mode` gives the permissions of a newly created file, unless the file is
    /// rotated.
    pub(crate) fn open(&self, mode: u32) -> Result<Output, String> {
        let failed = |path: &str, error: io::Error| format!("open {path}: {error}");
        Ok(match self {
            Destination::Stderr => Output::Stream(Box::new(io::stderr())),
            Destination::Stdout => Output::Stream(Box::new(io::stdout())),
            Destination::Journal => Output::Journal(
                Journal::connect(SOCKET.as_ref()).map_err(|error| format!("can't find journal ({error})"))?,
            ),
            Destination::File(path) => {
                Output::File(open_to_append(path.as_ref(), mode).map_err(|error| failed(path, error))?)
            }
            Destination::Rotated(path, rotation) => Output::Rotated(
                Rotated::open(path.into(), rotation.clone()).map_err(|error| failed(path, error))?,
            ),
        })
    }
}

fn rotation(options: &Options) -> Result<Option<Rotation>, String> {
    options.enable_log_rotation.then(|| Rotation::parse(&options.log_rotation_config_json)).transpose()
}

/// Checks that the file can be appended to or created. With `creates_directories`, missing parent directories
/// are fine if they can be created.
fn may_write(path: &Path, creates_directories: bool) -> io::Result<()> {
    match path.metadata() {
        Ok(found) if found.is_dir() => {
            Err(io::Error::from_raw_os_error(rustix::io::Errno::ISDIR.raw_os_error()))
        }
        Ok(_) => Ok(access(path, Access::WRITE_OK)?),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Err(error) => {
            let mut directories = path
                .ancestors()
                .skip(1)
                .map(|directory| if directory.as_os_str().is_empty() { Path::new(".") } else { directory });
            let nearest = if creates_directories {
                directories.find(|directory| directory.exists())
            } else {
                directories.next().filter(|directory| directory.exists())
            };
            let nearest = nearest.ok_or(error)?;
            Ok(access(nearest, Access::WRITE_OK | Access::EXEC_OK)?)
        }
    }
}

pub(crate) enum Output {
    Stream(Box<dyn Write + Send>),
    File(File),
    Rotated(Rotated),
    Journal(Journal),
}

impl Output {
    /// Reopens `destination` if the open file was moved or deleted. If reopening fails, a moved file stays in
    /// use, but a deleted file causes an error, because lines written to it could never be read.
    pub(crate) fn follow(&mut self, destination: &Destination, mode: u32) -> io::Result<()> {
        let (open, path) = match (&*self, destination) {
            (Output::File(file), Destination::File(path)) => (file.metadata()?, path),
            (Output::Rotated(rotated), Destination::Rotated(path, _)) => (rotated.file().metadata()?, path),
            _ => return Ok(()),
        };
        let is_open = |found: std::fs::Metadata| (found.dev(), found.ino()) == (open.dev(), open.ino());
        if !open.is_file() || Path::new(path).metadata().is_ok_and(is_open) {
            return Ok(());
        }
        match destination.open(mode) {
            Ok(output) => *self = output,
            Err(error) if open.nlink() == 0 => {
                return Err(io::Error::other(format!("it was removed; {error}")));
            }
            Err(_) => {}
        }
        Ok(())
    }

    pub(crate) fn write_line(&mut self, severity: Severity, line: &str) -> io::Result<()> {
        match self {
            Output::Stream(stream) => stream.write_all(line.as_bytes()),
            Output::File(file) => file.write_all(line.as_bytes()),
            Output::Rotated(file) => file.write_line(line.as_bytes()),
            Output::Journal(journal) => {
                journal.send(severity, line).or_else(|_| io::stderr().write_all(line.as_bytes()))
            }
        }
    }
}
