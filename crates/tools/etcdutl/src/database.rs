//! Provides the database file that a command reads. If the user names a data directory, the file is a
//! temporary backup of that directory.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cli::activity::Activity;
use data_dir::removal::NewDir;
use data_dir::source::{Backup, RestoreSource};
use disk::{Disk, RealDisk};

use crate::failure::Failure;

/// Compression programs, and the bytes with which their files begin. A database begins with zeros.
const COMPRESSORS: [(&str, &[u8]); 6] = [
    ("gzip", b"\x1f\x8b"),
    ("bzip2", b"BZh"),
    ("xz", b"\xfd7zXZ"),
    ("zstd", b"\x28\xb5\x2f\xfd"),
    ("lz4", b"\x04\x22\x4d\x18"),
    ("zip", b"PK\x03\x04"),
];

pub struct Database {
    pub file: PathBuf,
    /// If `file` is temporary, the directory that holds it. Dropping this field deletes the file.
    _scratch: Option<NewDir>,
}

impl Database {
    /// Returns the database at `path`. As in etcd, the error for a missing file begins with `operation`, such
    /// as `open` or `stat`.
    ///
    /// `data_dir` is the directory that the command will create, or empty. Temporary files are placed next to
    /// it.
    pub fn at(path: &Path, operation: &str, data_dir: &str) -> Result<Database, Failure> {
        if path == Path::new("-") {
            return Database::from_stdin(scratch(data_dir)?);
        }
        check_no_stream(path)?;
        let mut source = RestoreSource::at(path);
        if let Some(alone) = source.without_log() {
            eprintln!(
                "Warning: there is no member/wal, so the last writes may be missing. If the raft log is \
                 elsewhere (--wal-dir), make member/wal a symbolic link to it."
            );
            source = alone;
        }
        if let RestoreSource::File(file) = source {
            check_exists(&file, operation)?;
            check_uncompressed(&file, file.display())?;
            if file.ends_with("snap/db") && disk::parent(disk::parent(&file)).join("kv").is_dir() {
                eprintln!(
                    "Warning: this member also has a store, so the file may be outdated or empty. To read \
                     the member's data, give the path of its data directory."
                );
            }
            return Ok(Database { file, _scratch: None });
        }
        let scratch = scratch(data_dir)?;
        let activity = Activity::new("reading the data directory");
        let backup = source.read(&scratch.path().join("member"), SystemTime::now())?;
        drop(activity);
        if let Some(warning) = unused_log(path, &backup) {
            eprintln!("Warning: {warning}");
        }
        Ok(Database { file: backup.file, _scratch: Some(scratch) })
    }

    /// Copies standard input to a file in `scratch`. Standard input is the only way to get a backup into a
    /// container that has no `tar`.
    pub fn from_stdin(scratch: NewDir) -> Result<Database, Failure> {
        if io::stdin().is_terminal() {
            return Err(Failure::new(1, "standard input is a terminal").advice(
                "Name the backup's file, or redirect it with <backup.db. Omit -t from `kubectl exec` or \
                 `docker exec`.",
            ));
        }

        let file = scratch.path().join("stdin");
        let mut copy = File::create(&file).map_err(disk::error_at(&file))?;
        let bytes = io::copy(&mut io::stdin(), &mut copy).map_err(disk::error_at(&file))?;
        disk::check_close(&copy).map_err(disk::error_at(&file))?;
        if bytes == 0 {
            return Err(Failure::new(1, "standard input is empty").advice(
                "Redirect the backup with <backup.db. `kubectl exec` and `docker exec` pass it on only \
                 with -i.",
            ));
        }

        check_uncompressed(&file, "standard input")?;
        Ok(Database { file, _scratch: Some(scratch) })
    }
}

/// Refuses a compressed file, which would otherwise be reported as damaged.
fn check_uncompressed(file: &Path, name: impl Display) -> Result<(), Failure> {
    // A file that can't be read gets its error from the command.
    let Ok(start) = RealDisk.open(file).and_then(|file| file.read_to_vec_at(disk::SECTOR, 0)) else {
        return Ok(());
    };

    match COMPRESSORS.iter().find(|(_, magic)| start.starts_with(magic)) {
        Some((program, _)) => Err(Failure::new(1, format!("{name} is compressed with {program}"))
            .advice("Decompress it first. The backup in it may be intact.")),
        None => Ok(()),
    }
}

/// If the data directory at `path` was read without its raft log, returns a warning that writes may be
/// missing.
pub fn unused_log(path: &Path, backup: &Backup) -> Option<String> {
    let error = backup.log_error.as_ref()?;
    Some(format!(
        "{} was read without its raft log, so writes after revision {} (log entry {}) may be missing. \
         The log can't be used: {error}",
        path.display(),
        backup.copy.revision,
        backup.copy.last.1,
    ))
}

/// Creates a directory for temporary files. The files may be large, so the directory is placed next to the
/// new data directory if possible.
pub fn scratch(data_dir: &str) -> Result<NewDir, Failure> {
    if let Ok(data_dir) = std::path::absolute(data_dir)
        && let Ok(beside) = NewDir::temporary(disk::parent(&data_dir))
    {
        return Ok(beside);
    }
    let parent = data_dir::temporary::directory();
    NewDir::temporary(parent).map_err(|error| {
        let text = format!("cannot create a directory in {}: {error}", parent.display());
        Failure::new(1, text).advice("Set TMPDIR to a directory with room for twice the data.")
    })
}

fn check_exists(file: &Path, operation: &str) -> Result<(), Failure> {
    let failed = |why: &dyn Display| {
        let text = format!("{operation} {}: {why}", file.display());
        Err(Failure::new(1, text))
    };
    match file.try_exists() {
        Ok(true) => Ok(()),
        Ok(false) => failed(&"no such file or directory"),
        Err(error) => failed(&error),
    }
}

/// Refuses standard input and other streams, which would look like empty files.
pub fn check_no_stream(file: &Path) -> Result<(), Failure> {
    let is_stream = match file.metadata().map(|metadata| metadata.file_type()) {
        Ok(kind) => kind.is_fifo() || kind.is_socket() || kind.is_char_device(),
        Err(_) => file == Path::new("-"),
    };
    if is_stream {
        Err(Failure::new(1, format!("{} is not a regular file", file.display())).advice(
            "A backup is not read in order, so it can't come from a pipe. Write it to a file first, or \
                 give `-` as the file name to read standard input.",
        ))
    } else {
        Ok(())
    }
}
